//! The recent pops and lock grants of all replicas, to find those that were concurrent.
//!
//! A merge cannot show that two replicas popped the same job: the job is simply gone. Each replica
//! therefore remembers the [claims](Claim) of its own and of merged records until they are causally
//! stable, and compares each arriving claim with them.
//!
//! Invariants: nothing here affects a merge. At most [`CLAIMS_MAX`] claims are kept.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use trefoil_clock::{Dot, Hlc, Origin, Shards, VersionVector};

use crate::record::{Claim, ClaimKind};

/// When there are more, the oldest half and the newest half stay. After an outage, the other side's
/// records arrive oldest first and need the former. Replicas that are still connected need the
/// latter.
const CLAIMS_MAX: usize = if cfg!(test) { 64 } else { 1 << 16 };
/// A claim is compared with this many concurrent ones of each origin.
const RIVALS_MAX: usize = 8;
/// The approximate cost of one claim.
const CLAIM_BYTES: usize = 112;

/// A [`Claim`] of a known key, with the dot of its record.
#[derive(Debug)]
pub(crate) struct KeyClaim {
    pub(crate) dot: Dot,
    pub(crate) kind: ClaimKind,
    pub(crate) id: u64,
    pub(crate) written: Dot,
    pub(crate) label: Box<[u8]>,
}

impl KeyClaim {
    pub(crate) fn new(dot: Dot, Claim { kind, id, written, label, .. }: Claim<'_>) -> KeyClaim {
        KeyClaim { dot, kind, id, written, label: label.into() }
    }
}

/// Sorts the claims of one element together, by origin and time.
type Index = (u64, Origin, Hlc);

/// The write that a claim has consumed.
#[derive(Clone)]
enum Consumed {
    Write(Dot),
    /// Its dot was compacted away. All replicas had it then, so it is among these records.
    Among(Arc<VersionVector>),
}

/// The claims that are not causally stable yet.
#[derive(Default)]
pub(crate) struct RecentClaims {
    /// The claims that are never evicted. At most half of [`CLAIMS_MAX`].
    oldest: Vec<(Index, Consumed)>,
    /// The others, oldest first. At most half of [`CLAIMS_MAX`].
    newest: VecDeque<(Index, Consumed)>,
    /// Covers the records of all claims.
    by: VersionVector,
    /// All claims by element. It exists only while several replicas claim concurrently.
    sorted: Option<BTreeMap<Index, Consumed>>,
    /// `sorted` has been searched since the last cleanup.
    is_searched: bool,
    /// The records that all replicas are known to have.
    held: Arc<VersionVector>,
    /// The stable frontier at the last cleanup.
    stable: VersionVector,
}

impl RecentClaims {
    /// Remembers a claim of the record `dot`.
    pub(crate) fn add(&mut self, dot: Dot, id: u64, written: Dot) {
        let consumed = match written {
            Dot::STABLE => Consumed::Among(Arc::clone(&self.held)),
            written => Consumed::Write(written),
        };
        let index = (id, dot.origin, dot.stamp);
        self.by.advance(dot);
        if let Some(sorted) = &mut self.sorted {
            sorted.insert(index, consumed.clone());
        }
        if self.oldest.len() < CLAIMS_MAX / 2 {
            return self.oldest.push((index, consumed));
        }
        if self.newest.len() == CLAIMS_MAX / 2
            && let (Some((evicted, _)), Some(sorted)) = (self.newest.pop_front(), &mut self.sorted)
        {
            sorted.remove(&evicted);
        }
        self.newest.push_back((index, consumed));
    }

    /// A record that has claimed the same thing, and that the writer of `claim` had not `seen`.
    pub(crate) fn rival(&mut self, claim: &KeyClaim, seen: &VersionVector) -> Option<Dot> {
        if seen.includes_within(&self.by, claim.dot.origin.shard().into()) {
            return None;
        }
        self.is_searched = true;
        let all = self.oldest.iter().chain(&self.newest);
        let sorted = self.sorted.get_or_insert_with(|| all.cloned().collect());
        // An element that one side has added again, unknown to the other, is another element.
        let is_same = |consumed: &Consumed| match consumed {
            Consumed::Write(write) if claim.written == Dot::STABLE => seen.covers(*write),
            Consumed::Write(write) => *write == claim.written,
            Consumed::Among(held) => held.covers(claim.written),
        };
        let end_of = |origin| (claim.id, origin, Hlc(u64::MAX));
        let mut next = Origin(0);
        loop {
            let mut rest = sorted.range((claim.id, next, Hlc(0))..=end_of(Origin(u32::MAX)));
            let (&(_, origin, _), _) = rest.next()?;
            let first = (claim.id, origin, Hlc(seen.end(origin).0.saturating_add(1)));
            let mut concurrent = sorted.range(first..=end_of(origin)).take(RIVALS_MAX);
            if let Some((&(.., stamp), _)) = concurrent.find(|(_, consumed)| is_same(consumed)) {
                return Some(Dot { stamp, origin });
            }
            next = Origin(origin.0.checked_add(1)?);
        }
    }

    /// Forgets the claims that are causally stable, and those outside this replica's `partitions`.
    pub(crate) fn on_progress(
        &mut self,
        held: &VersionVector,
        stable: &VersionVector,
        partitions: Shards,
    ) {
        if *self.held != *held {
            self.held = Arc::new(held.clone());
        }
        if self.stable == *stable {
            return;
        }
        self.stable.clone_from(stable);
        let is_needed = |&(_, origin, stamp): &Index| {
            partitions.has(origin.shard()) && !stable.covers(Dot { stamp, origin })
        };
        self.oldest.retain(|(index, _)| is_needed(index));
        self.newest.retain(|(index, _)| is_needed(index));
        match (&mut self.sorted, std::mem::take(&mut self.is_searched)) {
            (Some(sorted), true) => sorted.retain(|index, _| is_needed(index)),
            (sorted, _) => *sorted = None,
        }
        if self.memory() == 0 {
            self.oldest = Vec::new();
            self.newest = VecDeque::new();
            self.by = VersionVector::default();
            self.sorted = None;
        }
    }

    /// Estimated heap usage in bytes.
    pub(crate) fn memory(&self) -> u64 {
        ((self.oldest.len() + self.newest.len()) * CLAIM_BYTES) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dot(origin: u32, stamp: u64) -> Dot {
        Dot { stamp: Hlc(stamp), origin: Origin(origin) }
    }

    #[test]
    fn a_full_table_keeps_its_oldest_and_newest_claims_until_they_are_stable() {
        let (mut claims, nothing) = (RecentClaims::default(), VersionVector::default());
        (1..=1000).for_each(|id| claims.add(dot(1, id), id, Dot::STABLE));
        let has_rival = |claims: &mut RecentClaims, id| {
            let (kind, label) = (ClaimKind::Pop, Box::default());
            let claim = KeyClaim { dot: dot(2, 1), kind, id, written: Dot::STABLE, label };
            claims.rival(&claim, &nothing) == Some(dot(1, id))
        };
        let kept: Vec<u64> = (1..=1000).filter(|id| has_rival(&mut claims, *id)).collect();
        assert_eq!(kept, Vec::from_iter((1..=32).chain(969..=1000)));
        let mut stable = VersionVector::default();
        stable.advance(dot(1, 999));
        claims.on_progress(&stable, &stable, Shards::ALL);
        assert!(has_rival(&mut claims, 1000));
        assert_eq!(claims.memory(), CLAIM_BYTES as u64);
        claims.on_progress(&nothing, &nothing, Shards::NONE);
        assert_eq!(claims.memory(), 0, "the partition has moved away");
    }
}
