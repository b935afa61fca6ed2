//! Reservations, which keep two leaderless primaries from running one ONCE or XADD IDMP (ADR 53).
//!
//! A deposed primary's unconfirmed run is normally void. A record with a flush never is, and may
//! surface long after that primary was deposed. A primary therefore reserves a request that could
//! share its record with a flush, and runs it only once a majority has the reservation. Releases up
//! to 0.5.0 reserve every request.
//!
//! A successor that finds a reservation without a reply revokes it, and waits until the revocation
//! is causally stable. By then the earlier run has arrived with its reply, or can no longer happen.
//!
//! Invariant: a request runs in the transaction that checks its reservation, so a run is never
//! causally after the revocation.

use trefoil_clock::{Dot, Hlc, Lsn, Origin};

use crate::key::Key;
use crate::txn::{Deadline, Txn};

const SUFFIX: &[u8] = b":reserved";
const VERSION: u8 = 1;
/// A reservation lasts this much longer than a reply, whose time starts later. One that was
/// left unused for half as long is written again.
const MARGIN_MS: u64 = 60_000;

/// The state of a request on its primary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reserved {
    /// It has a stored reply, or needs no reservation.
    Unnecessary,
    /// It is reserved in this term since this time, and may run once a majority has this record.
    Held(u64, Lsn),
    /// An earlier primary may have run it. Its reservation was revoked at this time.
    InDoubt(u64),
}

#[derive(Clone, Copy)]
struct Reservation {
    /// The holder's term, or `None` after a revocation.
    term: Option<Dot>,
    written_ms: u64,
}

impl Reservation {
    fn encode(self) -> Vec<u8> {
        let mut bytes = [&[VERSION][..], &self.written_ms.to_le_bytes()].concat();
        if let Some(Dot { stamp, origin }) = self.term {
            bytes.extend_from_slice(&stamp.0.to_le_bytes());
            bytes.extend_from_slice(&origin.0.to_le_bytes());
        }
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Reservation> {
        let (written_ms, rest) = bytes.strip_prefix(&[VERSION])?.split_first_chunk()?;
        let term = rest.split_first_chunk().and_then(|(stamp, origin)| {
            let origin = Origin(u32::from_le_bytes(origin.try_into().ok()?));
            Some(Dot { stamp: Hlc(u64::from_le_bytes(*stamp)), origin })
        });
        Some(Reservation { term, written_ms: u64::from_le_bytes(*written_ms) })
    }

    fn load(txn: &mut Txn<'_>, key: &Key<'_>) -> Option<Reservation> {
        Reservation::decode(txn.peek_string(key).ok()??.bytes())
    }
}

/// Whether an attempt of a request has left a reservation, which may be revoked.
pub fn exists(txn: &mut Txn<'_>, reply_key: &[u8]) -> bool {
    txn.peek(&txn.key(&[reply_key, SUFFIX].concat())).is_some()
}

/// Takes the next step towards running a request that has no reply in `reply_key`, where it would
/// be kept for `ttl_ms`.
///
/// # Errors
/// The error in `may_write`, if the step is a write.
pub fn reserve<E>(
    txn: &mut Txn<'_>,
    reply_key: &[u8],
    ttl_ms: u64,
    may_write: Result<(), E>,
) -> Result<Reserved, E> {
    let (name, now_ms) = ([reply_key, SUFFIX].concat(), txn.now_ms());
    let key = txn.key(&name);
    let Some(own) = txn.term_of(&key) else { return Ok(Reserved::Unnecessary) };
    let version = |txn: &mut Txn<'_>| Lsn(txn.peek(&key).map_or(u64::MAX, |it| it.version));
    let is_free = match Reservation::load(txn, &key) {
        Some(it) if it.term == Some(own) && now_ms.abs_diff(it.written_ms) < MARGIN_MS / 2 => {
            return Ok(Reserved::Held(it.written_ms, version(txn)));
        }
        // A node has all records of its current origin, so it would have the reply.
        Some(Reservation { term: Some(term), .. }) => {
            term.origin == own.origin && txn.siblings(&key).is_empty()
        }
        Some(it) if !txn.is_causally_stable(&key) => return Ok(Reserved::InDoubt(it.written_ms)),
        _ => true,
    };
    may_write?;
    let value = Reservation { term: is_free.then_some(own), written_ms: now_ms }.encode();
    txn.put(&key, value[..].into(), Deadline::At(now_ms + ttl_ms + MARGIN_MS));
    Ok(if is_free { Reserved::Held(now_ms, version(txn)) } else { Reserved::InDoubt(now_ms) })
}

/// Whether a primary must not run a request, because its reservation is revoked or is another's.
pub fn is_lost(txn: &mut Txn<'_>, reply_key: &[u8]) -> bool {
    let Some(own) = txn.term_of(&txn.key(reply_key)) else { return false };
    let name = [reply_key, SUFFIX].concat();
    let key = txn.key(&name);
    Reservation::load(txn, &key).is_some_and(|it| it.term != Some(own))
}

/// Deletes the reservation of a request whose reply this transaction stores.
pub fn release(txn: &mut Txn<'_>, reply_key: &[u8]) {
    if txn.term_of(&txn.key(reply_key)).is_some() {
        txn.delete(&txn.key(&[reply_key, SUFFIX].concat()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reservation_keeps_its_version_1_bytes() {
        let held = b"\x01\x09\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x02\0\0\0";
        let term = Dot { stamp: Hlc(7), origin: Origin(2) };
        for (term, bytes) in [(Some(term), &held[..]), (None, &held[..9])] {
            assert_eq!(Reservation { term, written_ms: 9 }.encode(), bytes);
            let decoded = Reservation::decode(bytes).expect("the encoding is valid");
            assert_eq!((decoded.term, decoded.written_ms), (term, 9));
        }
    }
}
