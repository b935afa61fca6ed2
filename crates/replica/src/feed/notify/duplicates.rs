//! Drops the events that another replica of their shard has already delivered.
//!
//! A node takes a shard's events from one source, which raises each of them once. When the source
//! changes, the old and the new one overlap, or the new one lags. Each source's latest events are
//! therefore remembered, and those of any other source are checked against them.
//!
//! Invariant: a write is delivered by one source only. A source raises each member's writes in
//! order, so it has delivered those between two that are no longer remembered.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use trefoil_clock::{RegionId, ShardId, SortedMap};

use super::notifier::SourceId;
use super::{Event, WriteId};

/// The events that are remembered of each source in a shard.
const EVENTS_MAX: usize = 4_096;
/// The sources that are remembered in a shard.
const SOURCES_MAX: usize = 4;

/// The delivered events of all shards.
#[derive(Default)]
pub(super) struct Duplicates(SortedMap<ShardId, Vec<History>>);

/// The events that one source has delivered in a shard.
struct History {
    /// `None` once the source has stopped, so that no history spans a time without it.
    source: Option<SourceId>,
    /// Oldest first.
    recent: VecDeque<(u64, WriteId)>,
    fingerprints: BTreeSet<u64>,
    /// The timestamps of each member's oldest and newest write that has left `recent`.
    forgotten: SortedMap<RegionId, [u64; 2]>,
}

impl Duplicates {
    /// Returns whether to deliver an event, and remembers it if so.
    pub(super) fn admit(
        &mut self,
        source: SourceId,
        shard: ShardId,
        event: &Event,
        write: WriteId,
    ) -> bool {
        let (histories, fingerprint) =
            (self.0.entry(shard).or_default(), fingerprint(event, write));
        if histories.iter().any(|it| it.source != Some(source) && it.covers(fingerprint, write)) {
            return false;
        }
        // The source that has delivered last comes last.
        let own = histories
            .iter()
            .position(|it| it.source == Some(source))
            .map(|at| histories.remove(at));
        let mut own = own.unwrap_or_else(|| History::new(source));
        own.add(fingerprint, write);
        histories.push(own);
        if histories.len() > SOURCES_MAX {
            let History { recent, forgotten, .. } = histories.remove(0);
            let forgotten = forgotten
                .into_iter()
                .flat_map(|(member, ends)| ends.map(|stamp| WriteId { member, stamp }));
            let writes = recent.into_iter().map(|(_, write)| write).chain(forgotten);
            writes.for_each(|write| histories[0].forget(write));
        }
        true
    }

    /// Ends a source's history. Its later events begin a new one.
    pub(super) fn retire(&mut self, source: SourceId, shard: ShardId) {
        for history in self.0.get_mut(&shard).into_iter().flatten() {
            history.source.take_if(|it| *it == source);
        }
    }
}

impl History {
    fn new(source: SourceId) -> History {
        let (recent, fingerprints, forgotten) = Default::default();
        History { source: Some(source), recent, fingerprints, forgotten }
    }

    fn covers(&self, fingerprint: u64, write: WriteId) -> bool {
        let is_within = |[oldest, newest]: &[u64; 2]| (*oldest..=*newest).contains(&write.stamp);
        self.fingerprints.contains(&fingerprint)
            || self.forgotten.get(&write.member).is_some_and(is_within)
    }

    fn add(&mut self, fingerprint: u64, write: WriteId) {
        if self.fingerprints.insert(fingerprint) {
            self.recent.push_back((fingerprint, write));
        }
        if self.recent.len() > EVENTS_MAX
            && let Some((fingerprint, write)) = self.recent.pop_front()
        {
            self.fingerprints.remove(&fingerprint);
            self.forget(write);
        }
    }

    fn forget(&mut self, WriteId { member, stamp }: WriteId) {
        let ends = self.forgotten.entry(member).or_insert([stamp; 2]);
        *ends = [stamp.min(ends[0]), stamp.max(ends[1])];
    }
}

/// Replicas expire a key in records of their own, so an expiry is identified by its deadline.
fn fingerprint(Event { name, db, key, deadline_ms, .. }: &Event, write: WriteId) -> u64 {
    let mut hasher = DefaultHasher::new();
    (name, db, key, deadline_ms.ok_or(write)).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers member 0's write with this stamp, which is an expiry if it has a deadline.
    fn offer(filter: &mut Duplicates, source: u64, stamp: u64, deadline_ms: Option<u64>) -> bool {
        let event = Event { class: 1, name: "name".into(), db: 0, key: b"k".into(), deadline_ms };
        filter.admit(SourceId(source), ShardId(1), &event, WriteId { member: RegionId(0), stamp })
    }

    #[test]
    fn overlapping_sources_deliver_each_write_once() {
        let mut filter = Duplicates::default();
        let offers = [(1, 1), (2, 3), (1, 2), (1, 3), (1, 4), (2, 4), (2, 5), (2, 5), (1, 5)];
        let mut delivered = offers.to_vec();
        delivered.retain(|&(source, stamp)| offer(&mut filter, source, stamp, None));
        assert_eq!(delivered, [(1, 1), (2, 3), (1, 2), (1, 4), (2, 5), (2, 5)], "5 has two events");
    }

    #[test]
    fn an_expiry_is_recognized_by_its_deadline() {
        let mut filter = Duplicates::default();
        assert!(offer(&mut filter, 1, 10, Some(500)));
        assert!(!offer(&mut filter, 2, 11, Some(500)), "another replica has expired it too");
        assert!(offer(&mut filter, 2, 12, Some(900)), "the key was written again");
    }

    #[test]
    fn a_source_that_lags_beyond_the_history_repeats_and_loses_nothing() {
        let (mut filter, end) = (Duplicates::default(), 3 * EVENTS_MAX as u64);
        assert!((10..=end).all(|stamp| offer(&mut filter, 1, stamp, None)));
        assert!((1..10).all(|stamp| offer(&mut filter, 2, stamp, None)), "1 was asked too late");
        filter.retire(SourceId(1), ShardId(1));
        assert!((2 * end..3 * end).all(|stamp| offer(&mut filter, 1, stamp, None)));
        assert!(offer(&mut filter, 2, 2 * end - 1, None), "1 was not asked in between");
        for source in 3..10 {
            assert!((1..=end).all(|stamp| !offer(&mut filter, source, stamp, None)));
            assert!(offer(&mut filter, source, 3 * end + source, None));
        }
    }
}
