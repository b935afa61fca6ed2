//! Decides which records of a partition's earlier primaries are valid (ADR 76).
//!
//! A primary begins its term by logging a [`Lineage`], which says where each term that it builds on
//! has ended. Every replica follows the lineage of the highest term that it knows.
//!
//! Invariant: a record that a majority has confirmed is valid in every later lineage.

use trefoil_clock::defect::{Defect, planted};
use trefoil_clock::{Dot, VersionVector};

use super::{clock_of_bytes, clock_to_bytes};
use crate::record::codec::{put_bytes, take_bytes};
use crate::record::{DecodeError, put_dot, take_dot};

/// What a lineage says about a record that was written in a term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    /// It takes effect.
    Valid,
    /// It has no effect.
    Void,
    /// It was causally stable before the term began, so all replicas had agreed on it.
    Settled,
}

/// A term, and the ends of the terms before it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Lineage {
    /// The dot of the primary's claim.
    pub term: Dot,
    /// The stable frontier when the term began.
    settled: VersionVector,
    /// Each earlier term with valid records beyond `settled`, and a clock that covers those.
    ends: Vec<(Dot, VersionVector)>,
}

impl Lineage {
    /// The lineage of a primary that has followed `previous`, and has the records up to `end`.
    #[must_use]
    pub fn new(
        previous: Option<&Lineage>,
        term: Dot,
        end: &VersionVector,
        stable: &VersionVector,
    ) -> Lineage {
        debug_assert!(previous.is_none_or(|it| it.term <= term), "terms increase");
        let mut settled = stable.clone();
        previous.iter().for_each(|it| settled.join(&it.settled));
        let earlier = previous.iter().flat_map(|it| &it.ends).map(|(term, end)| (*term, end));
        let unsettled = |(term, end): (Dot, &VersionVector)| {
            let mut rest = VersionVector::default();
            end.ends().filter(|dot| !settled.covers(*dot)).for_each(|dot| rest.advance(dot));
            (rest != VersionVector::default()).then_some((term, rest))
        };
        let ends = earlier.chain(previous.map(|it| (it.term, end))).filter_map(unsettled).collect();
        let lineage = Lineage { term, settled, ends };
        debug_assert!(
            previous.is_none_or(|it| lineage.continues(it, end)),
            "a lineage voids no record that its primary has applied"
        );
        lineage
    }

    /// Whether no record is void that was valid under `previous`, whose own term ends at `end`.
    fn continues(&self, previous: &Lineage, end: &VersionVector) -> bool {
        let stands =
            |term, end: &VersionVector| end.ends().all(|it| self.fate(it, term) != Fate::Void);
        stands(previous.term, end) && previous.ends.iter().all(|(term, end)| stands(*term, end))
    }

    /// The fate of the record `dot`, which was written in `term`. A later term than this one is
    /// known only from a state transfer, and its lineage follows.
    #[must_use]
    pub fn fate(&self, dot: Dot, term: Dot) -> Fate {
        let is_included = |(ended, end): &(Dot, VersionVector)| *ended == term && end.covers(dot);
        if self.settled.covers(dot) {
            Fate::Settled
        } else if term >= self.term || self.ends.iter().any(is_included) || voids_nothing() {
            Fate::Valid
        } else {
            Fate::Void
        }
    }

    /// Whether `clock` covers all valid records of the earlier terms.
    pub(crate) fn is_reached_by(&self, clock: &VersionVector) -> bool {
        clock.includes(&self.settled) && self.ends.iter().all(|(_, end)| clock.includes(end))
    }

    /// The value of its catalog entry, whose dot is the term.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_bytes(&mut bytes, &clock_to_bytes(&self.settled));
        for (term, end) in &self.ends {
            put_dot(&mut bytes, *term);
            put_bytes(&mut bytes, &clock_to_bytes(end));
        }
        bytes
    }

    pub(crate) fn of_bytes(term: Dot, mut bytes: &[u8]) -> Result<Lineage, DecodeError> {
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
