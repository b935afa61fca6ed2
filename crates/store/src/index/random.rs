//! Picks entries of an index uniformly, however their places are spread.
//!
//! A random place would not do: keys with one hash tag occupy a sixteenth of the places.

use std::ptr::NonNull;

use super::Index;
use super::bucket::SLOTS;
use super::segment::Segment;
use crate::prefetch::prefetch;

/// After this many misses the directory has few segments for its size, so counting them is cheap.
const ATTEMPTS_MAX: usize = 512;

impl Index {
    /// Visits a random entry and those after it in its segment, up to `count` in all. The run wraps
    /// around, so every entry is equally likely to be in it.
    pub(crate) fn visit_random(
        &self,
        count: usize,
        mut random: impl FnMut() -> u64,
        visit: impl FnMut(NonNull<u8>),
    ) {
        if self.directory.is_empty() {
            return;
        }
        let hit = (0..ATTEMPTS_MAX).find_map(|_| self.try_slot(random()));
        let Some((segment, first)) = hit.or_else(|| self.nth(random().checked_rem(self.count())?))
        else {
            return;
        };
        let slots = (first..slot_count(segment)).chain(0..first);
        let run = slots.filter_map(|slot| entry_at(segment, slot)).take(count);
        run.clone().for_each(|entry| prefetch(entry.as_ptr()));
        run.for_each(visit);
    }

    /// One attempt of rejection sampling. Only a segment's first directory word counts, and the
    /// segments of one index have equal sizes, so all slots are equally likely.
    fn try_slot(&self, random: u64) -> Option<(Segment, usize)> {
        let word = self.directory.index_of(random);
        let covering = self.directory.at(word);
        if word.trailing_zeros() < self.directory.depth() - covering.depth {
            return None;
        }
        let segment = covering.segment();
        let slot = (usize::from(random as u16) * slot_count(segment)) >> u16::BITS;
        entry_at(segment, slot).map(|_| (segment, slot))
    }

    fn nth(&self, index: u64) -> Option<(Segment, usize)> {
        let (mut left, mut found) = (Some(index), None);
        self.for_each_segment(|segment| {
            let Some(index) = left else { return };
            left = index.checked_sub(segment.live().into());
            found = Some((segment, index as usize));
        });
        let (segment, index) = found?;
        let mut filled = (0..slot_count(segment)).filter(|at| entry_at(segment, *at).is_some());
        Some((segment, filled.nth(index)?))
    }
}

fn slot_count(segment: Segment) -> usize {
    segment.buckets() as usize * SLOTS
}

fn entry_at(segment: Segment, slot: usize) -> Option<NonNull<u8>> {
    segment.bucket((slot / SLOTS) as u32).get(slot % SLOTS)
}
