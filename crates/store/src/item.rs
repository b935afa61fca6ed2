//! The memcached attributes of a string: the client's flags, a CAS value and the recache state.
//!
//! Only strings that were written through the memcached protocol have them, and the locks of a
//! default home, whose mark has to be stored and merged with the value in the same way.

use trefoil_clock::Hlc;

/// The encoded length of attributes without flags or recache state.
pub(crate) const SHORT_LEN: usize = 8;
/// The encoded length of any other attributes.
pub(crate) const LONG_LEN: usize = 13;

/// CAS values have 63 bits, because some clients parse them as signed integers.
const CAS_MASK: u64 = u64::MAX >> 1;
/// Set in [`Item::stamp`] once the value has changed without a new stamp.
const EDITED: u64 = !CAS_MASK;

/// Tells apart the CAS values of writers whose clocks may give the same timestamp.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct CasIssuer {
    /// The region or leaderless node; 0 in single-leader mode.
    pub replica: u64,
    /// The leader's epoch.
    pub epoch: u64,
}

/// The memcached attributes of a string.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Item {
    /// The CAS value of the last memcached write, and [`EDITED`].
    stamp: u64,
    /// Opaque to the server. Clients record the value's serialization in them.
    pub flags: u32,
    /// The item was invalidated, and is served until a client replaces it.
    pub is_stale: bool,
    /// A client has been given the token to recache it.
    pub is_claimed: bool,
    /// See [`crate::txn::Txn::is_lock`].
    pub(crate) is_lock: bool,
}

impl Item {
    /// The implied attributes of a string that has none.
    pub const PLAIN: Item =
        Item { stamp: EDITED, flags: 0, is_stale: false, is_claimed: false, is_lock: false };
    pub(crate) const LOCK: Item = Item { is_lock: true, ..Item::PLAIN };

    /// The attributes of a fresh item with these client flags.
    #[must_use]
    pub fn with_flags(flags: u32) -> Item {
        Item { flags, ..Item::PLAIN }
    }

    /// Gives the item the CAS value of a write at `hlc`.
    pub(crate) fn stamped(self, hlc: Hlc, issuer: CasIssuer) -> Item {
        let stamp = (hlc.0 << 10) | ((issuer.replica % 64) << 4) | (issuer.epoch % 16);
        Item { stamp: (stamp & CAS_MASK).max(1), ..self }
    }

    /// The attributes after a change to the value by APPEND, INCR or a merge.
    pub(crate) fn edited(self) -> Item {
        Item { stamp: self.stamp | EDITED, ..self }
    }

    /// The CAS value, which is never 0. If the stamp does not cover the last change, it is a hash
    /// that every replica computes alike.
    pub(crate) fn cas(self, value: &[u8], version: u64) -> u64 {
        if self.stamp & EDITED == 0 {
            return self.stamp;
        }
        let hash = rapidhash::v3::rapidhash_v3;
        let parts = [hash(value), self.stamp, version].map(u64::to_le_bytes);
        (hash(parts.as_flattened()) & CAS_MASK).max(1)
    }

    /// How many bytes of [`Item::to_bytes`] have to be stored.
    #[inline]
    pub(crate) fn encoded_len(self) -> usize {
        if self.flags == 0 && self.state() == 0 { SHORT_LEN } else { LONG_LEN }
    }

    #[inline]
    pub(crate) fn to_bytes(self) -> [u8; LONG_LEN] {
        let mut bytes = [0; LONG_LEN];
        bytes[..8].copy_from_slice(&self.stamp.to_le_bytes());
        bytes[8..12].copy_from_slice(&self.flags.to_le_bytes());
        bytes[12] = self.state();
        bytes
    }

    #[inline]
    fn state(self) -> u8 {
        u8::from(self.is_stale) | u8::from(self.is_claimed) << 1 | u8::from(self.is_lock) << 2
    }

    /// Decodes the short or the long form.
    #[inline]
    pub(crate) fn of_bytes(bytes: &[u8]) -> Option<Item> {
        let (stamp, rest) = bytes.split_first_chunk()?;
        let [flags @ .., state]: [u8; 5] =
            if rest.is_empty() { [0; 5] } else { rest.try_into().ok()? };
        Some(Item {
            stamp: u64::from_le_bytes(*stamp),
            flags: u32::from_le_bytes(flags),
            is_stale: state & 1 != 0,
            is_claimed: state & 2 != 0,
            is_lock: state & 4 != 0,
        })
    }
}

/// Starts a CRDT register value that holds attributes. Any other value is a bare string.
const ENVELOPE: &[u8; 16] = b"\xff\x00item\x9d\x41\xc7\x0e\x5b\xe2\x86\x13\xfa\x68";

/// The register value that stands for the key's stored string. [`wrap`] never returns it.
pub(crate) const STORED: &[u8] = b"\xff\x00item\x9d\x41\xc7\x0e\x5b\xe2\x86\x13\xfa\x68stored";

/// Packs a string and its attributes into one register value, so that they win or lose together.
pub(crate) fn wrap(value: &[u8], item: Option<Item>) -> Box<[u8]> {
    if item.is_none() && !value.starts_with(ENVELOPE) {
        return value.into();
    }
    [&ENVELOPE[..], &item.unwrap_or(Item::PLAIN).to_bytes(), value].concat().into()
}

/// The inverse of [`wrap`].
pub(crate) fn unwrap(register: &[u8]) -> (&[u8], Option<Item>) {
    match register.strip_prefix(ENVELOPE).and_then(|rest| rest.split_at_checked(LONG_LEN)) {
        Some((item, value)) => (value, Item::of_bytes(item).filter(|item| *item != Item::PLAIN)),
        None => (register, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_string_that_looks_like_an_envelope_stays_intact() {
        let item = Some(Item { flags: 7, is_stale: true, ..Item::PLAIN });
        let lookalike = wrap(b"value", item);
        for value in [&b""[..], b"value", ENVELOPE, STORED, &lookalike] {
            for item in [None, item] {
                assert_ne!(*wrap(value, item), *STORED);
                assert_eq!(unwrap(&wrap(value, item)), (value, item));
            }
        }
    }

    #[test]
    fn equal_timestamps_in_other_epochs_or_replicas_give_other_cas_values() {
        let hlc = Hlc::from_millis(1_800_000_000_000);
        let cas =
            |replica, epoch| Item::PLAIN.stamped(hlc, CasIssuer { replica, epoch }).cas(b"", 0);
        let values = std::collections::BTreeSet::from([cas(0, 1), cas(0, 2), cas(1, 1), cas(1, 2)]);
        assert_eq!(values.len(), 4);
    }
}
