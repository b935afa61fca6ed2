//! The messages between two shards' leaders. A link carries the shared catalog and at most one
//! migration.
//!
//! A frame is a kind byte, a little-endian `u32` length, and that many bytes. It has no checksum.
//!
//! The dialer sends its messages in this order:
//!
//! 1. `Catalog`. A link that only spreads the catalog ends after the reply.
//! 2. `Begin`, `Effects` with the copy of the slots and the writes made meanwhile, and `Sync`.
//! 3. A bounded number of rounds of `Effects` and `Replicate`.
//! 4. With the slots frozen, the last `Effects` and `Seal`.
//!
//! No message reports an error or the outcome. A side that fails during a migration proposes to
//! abort it, with its reason, and both sides learn the outcome from the control log.

use trefoil_clock::{ClusterId, Epoch, Lsn, Position};
use trefoil_store::record::codec::{TABLES, Table};

const HEADER_BYTES: usize = 5;

/// A message. The dialer sends all but `Done`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Message<'a> {
    /// The first message: the sender's cluster, and its shared catalog as one effect or nothing.
    /// That has all users, functions and policies, the slots of the changes feed and the shared
    /// entries of the Redis source, with tombstones. The receiver logs the entries that win.
    Catalog(ClusterId, &'a [u8]),
    /// Starts the migration with this id. The sender has each database in this table. The
    /// receiver deletes any keys that it has in the moving slots.
    Begin(u64, [Table; TABLES as usize]),
    /// Effects on keys of the moving slots, in order and without record headers. It has no reply,
    /// and may be empty. The receiver maps the tables to its own, and logs the effects under its
    /// own LSNs.
    Effects(&'a [u8]),
    /// Asks for a reply once all effects so far would survive a failover of the receiver.
    Replicate,
    /// Like `Replicate`, and they must be on disk as well.
    Sync,
    /// Like `Replicate`, after the last effect. It has the source's last record before the freeze.
    /// Before it replies, the receiver logs its new holdings and starts to hold commands on the
    /// slots.
    Seal(Position),
    /// The reply to every message except `Effects`.
    Done,
}

impl<'a> Message<'a> {
    /// Appends the frame, or returns `None` if the payload is too long for one.
    pub(super) fn encode(self, out: &mut Vec<u8>) -> Option<()> {
        let (kind, head, body): (u8, Vec<u8>, &[u8]) = match self {
            Message::Catalog(cluster, entries) => (1, cluster.0.to_le_bytes().into(), entries),
            Message::Begin(id, tables) => (2, [&id.to_le_bytes()[..], &tables].concat(), &[]),
            Message::Effects(effects) => (3, Vec::new(), effects),
            Message::Replicate => (4, Vec::new(), &[]),
            Message::Sync => (5, Vec::new(), &[]),
            Message::Seal(end) => (6, [end.epoch.0, end.lsn.0].map(u64::to_le_bytes).concat(), &[]),
            Message::Done => (7, Vec::new(), &[]),
        };
        let len = u32::try_from(head.len() + body.len()).ok()?;
        out.push(kind);
        for part in [&len.to_le_bytes()[..], &head, body] {
            out.extend_from_slice(part);
        }
        Some(())
    }

    /// Decodes a whole frame, as [`frame_len`] has measured it.
    pub(super) fn decode(frame: &'a [u8]) -> Option<Message<'a>> {
        let (&[kind, ..], payload) = frame.split_first_chunk::<HEADER_BYTES>()?;
        match (kind, payload) {
            (1, _) => {
                let (cluster, entries) = payload.split_first_chunk()?;
                Some(Message::Catalog(ClusterId(u128::from_le_bytes(*cluster)), entries))
            }
            (2, _) => {
                let (id, tables) = payload.split_first_chunk()?;
                let tables: [Table; TABLES as usize] = tables.try_into().ok()?;
                let is_permutation = (0..TABLES).all(|table| tables.contains(&table));
                is_permutation.then_some(Message::Begin(u64::from_le_bytes(*id), tables))
            }
            (3, effects) => Some(Message::Effects(effects)),
            (4, []) => Some(Message::Replicate),
            (5, []) => Some(Message::Sync),
            (6, _) => {
                let (epoch, lsn) = payload.split_first_chunk()?;
                let [epoch, lsn] = [*epoch, lsn.try_into().ok()?].map(u64::from_le_bytes);
                Some(Message::Seal(Position { epoch: Epoch(epoch), lsn: Lsn(lsn) }))
            }
            (7, []) => Some(Message::Done),
            _ => None,
        }
    }
}

/// The length of the first frame in `bytes`, if all of it is there.
pub(super) fn frame_len(bytes: &[u8]) -> Option<usize> {
    let (&[_, len @ ..], rest) = bytes.split_first_chunk::<HEADER_BYTES>()?;
    rest.get(..u32::from_le_bytes(len) as usize).map(|payload| HEADER_BYTES + payload.len())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4_096))]

        #[test]
        fn a_damaged_frame_is_refused_or_is_the_encoding_of_what_it_decodes_to(
            nth in 0..4_usize,
            changes in proptest::collection::vec((0..32_usize, 0..20_u8), 0..3),
        ) {
            let tables = std::array::from_fn(|table| table as u8);
            let sent = [
                Message::Catalog(ClusterId(7), b"users"),
                Message::Begin(9, tables),
                Message::Effects(b"effects"),
                Message::Seal(Position { epoch: Epoch(3), lsn: Lsn(1 << 40) }),
            ][nth];
            let (mut frame, mut again) = (Vec::new(), Vec::new());
            prop_assert!(sent.encode(&mut frame).is_some());
            let len = frame.len();
            changes.iter().for_each(|(at, byte)| frame[at % len] = *byte);
            match frame_len(&frame).and_then(|len| Message::decode(&frame[..len])) {
                Some(read) => {
                    prop_assert!(read.encode(&mut again).is_some());
                    prop_assert!(frame.starts_with(&again) && (read == sent || !changes.is_empty()));
                }
                None => prop_assert!(!changes.is_empty()),
            }
        }
    }
}
