//! Decides which records of a partition's earlier primaries are valid (ADR 76).
//!
//! A primary begins its term by logging a [`Lineage`], which says where each term that it builds on
//! has ended. Every replica follows the lineage of the highest term that it knows.
//!
//! For example, A writes records 1 and 2 in its term, and B takes over with only the first. B's
//! lineage ends A's term at 1, so 2 is void. If C takes over without ever having seen that lineage,
//! and has both records, its own ends A's term at 2, and omits B's term. That is safe, because no
//! majority can have acknowledged B's lineage, and so nothing was confirmed under it.

use trefoil_clock::defect::{Defect, is_planted, planted};
use trefoil_clock::{Dot, Shards, VersionVector};
use trefoil_store::crdt::{ProvisionalWrite, clock_of_bytes, clock_to_bytes};
use trefoil_store::record::codec::{put_bytes, take_bytes};
use trefoil_store::record::{DecodeError, put_dot, take_dot};

/// What a lineage says about a record that was written in a term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fate {
    /// It takes effect.
    Valid,
    /// It has no effect.
    Void,
    /// It was causally stable before the term began, so all replicas had agreed on it.
    Settled,
}

/// A term, and the ends of the terms before it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Lineage {
    /// The dot of the primary's claim.
    pub(super) term: Dot,
    /// The stable frontier when the term began.
    settled: VersionVector,
    /// Each earlier term with valid records beyond `settled`, and a clock that covers those.
    ends: Vec<(Dot, VersionVector)>,
}

impl Lineage {
    /// The lineage of a primary that has followed `previous`, and has the records up to `end`.
    pub(super) fn new(
        previous: Option<&Lineage>,
        term: Dot,
        end: &VersionVector,
        stable: &VersionVector,
    ) -> Lineage {
        assert!(previous.is_none_or(|it| it.term <= term), "terms increase");
        let mut settled = stable.clone();
        previous.iter().for_each(|it| settled.join(&it.settled));
        let mut ends = Vec::new();
        let earlier = previous.iter().flat_map(|it| &it.ends).map(|(term, end)| (*term, end));
        for (ended, their_end) in earlier.chain(previous.map(|it| (it.term, end))) {
            // A lineage can arrive before the records of its partition. If this primary has caught
            // up without one of them, no majority has it, and it must not take effect later.
            let mut valid = their_end.clone();
            if !is_planted(Defect::MissingRecordStaysValid) {
                valid.meet(end, Shards::ALL);
            }
            let mut unsettled = VersionVector::default();
            valid.ends().filter(|dot| !settled.covers(*dot)).for_each(|dot| unsettled.advance(dot));
            if unsettled != VersionVector::default() {
                ends.push((ended, unsettled));
            }
        }
        Lineage { term, settled, ends }
    }

    /// The fate of the record `dot`, which was written in `term`. A later term than this one is
    /// known only from a state transfer, and its lineage follows.
    pub(super) fn fate(&self, dot: Dot, term: Dot) -> Fate {
        let is_included = |(ended, end): &(Dot, VersionVector)| *ended == term && end.covers(dot);
        if self.settled.covers(dot) {
            Fate::Settled
        } else if term >= self.term || self.ends.iter().any(is_included) || voids_nothing() {
            Fate::Valid
        } else {
            Fate::Void
        }
    }

    /// Whether a write has left its key in a state that this lineage does not allow.
    pub(super) fn taints(&self, write: &ProvisionalWrite) -> bool {
        match self.fate(write.part.dot, write.part.term) {
            Fate::Valid => !write.part.is_applied,
            Fate::Void => write.part.is_applied,
            // No record becomes stable while a replica knows that it has tainted a key.
            Fate::Settled => write.is_tainted,
        }
    }

    /// Whether `clock` covers all valid records of the earlier terms.
    pub(super) fn is_reached_by(&self, clock: &VersionVector) -> bool {
        clock.includes(&self.settled) && self.ends.iter().all(|(_, end)| clock.includes(end))
    }

    /// The value of its catalog entry, whose dot is the term.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_bytes(&mut bytes, &clock_to_bytes(&self.settled));
        for (term, end) in &self.ends {
            put_dot(&mut bytes, *term);
            put_bytes(&mut bytes, &clock_to_bytes(end));
        }
        bytes
    }

    pub(super) fn of_bytes(term: Dot, mut bytes: &[u8]) -> Result<Lineage, DecodeError> {
        let (settled, mut ends) = (clock_of_bytes(take_bytes(&mut bytes)?)?, Vec::new());
        while !bytes.is_empty() {
            ends.push((take_dot(&mut bytes)?, clock_of_bytes(take_bytes(&mut bytes)?)?));
        }
        Ok(Lineage { term, settled, ends })
    }
}

/// Fencing by term decides only about records that are not void, so its defect needs this too.
fn voids_nothing() -> bool {
    matches!(planted(), Some(Defect::DeposedRecordsApplied | Defect::DeposedWriteWins))
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Hlc, Origin};

    use super::*;

    fn dot(stamp: u64, origin: u32) -> Dot {
        Dot { stamp: Hlc(stamp), origin: Origin(origin) }
    }

    fn clock_of(dots: impl IntoIterator<Item = Dot>) -> VersionVector {
        let mut clock = VersionVector::default();
        dots.into_iter().for_each(|dot| clock.advance(dot));
        clock
    }

    #[test]
    fn a_lineage_keeps_its_bytes() {
        let (none, stable) = (VersionVector::default(), clock_of([dot(5, 1)]));
        let first = Lineage::new(None, dot(2, 1), &none, &none);
        let second = Lineage::new(Some(&first), dot(8, 2), &clock_of([dot(7, 1)]), &none);
        let end = clock_of([dot(7, 1), dot(300, 2)]);
        let third = Lineage::new(Some(&second), dot(400, 3), &end, &stable);
        let end = |origin: u8, stamp: u64| [&[origin][..], &stamp.to_le_bytes()].concat();
        let parts =
            [vec![9], end(1, 5), vec![2, 1, 9], end(1, 7), vec![8, 2, 18], end(1, 7), end(2, 300)];
        let bytes = parts.concat();
        assert_eq!(first.to_bytes(), [0]);
        assert_eq!(third.to_bytes(), bytes);
        assert!(Lineage::of_bytes(third.term, &bytes[..bytes.len() - 1]).is_err());
        for lineage in [first, second, third] {
            assert_eq!(Lineage::of_bytes(lineage.term, &lineage.to_bytes()), Ok(lineage));
        }
    }
}
