//! The progress of a consumer group: which entries come next, and how many are left.
//!
//! With a single leader the position is one id, as in Redis. With several writers an entry can
//! arrive after entries with larger ids, so the position is a version vector: one cursor per
//! source.

use super::{ConsumerGroup, Counters, Position, Source, Stream, StreamEntry, StreamId};

impl Stream {
    /// Visits the first `count` entries that the group has not received, in id order.
    pub fn undelivered<'s>(
        &'s self,
        group: &ConsumerGroup,
        count: usize,
        visit: impl FnMut(StreamEntry<'s>),
    ) {
        if !self.is_merged() {
            if let Some(start) = group.position().last_id.successor() {
                self.ascending(start).take(count).for_each(visit);
            }
            return;
        }
        let mut ids = Vec::new();
        for (&source, index) in &self.by_source {
            if let Some(start) = delivered_to(group, source).successor() {
                ids.extend(index.ascending(start).take(count).map(|item| item.id));
            }
        }
        ids.sort();
        ids.into_iter().take(count).filter_map(|id| self.entry(id)).for_each(visit);
    }

    /// Whether the group has an entry left to receive.
    #[must_use]
    pub fn has_undelivered(&self, group: &ConsumerGroup) -> bool {
        if !self.is_merged() {
            return self.entries.last_id() > Some(group.position().last_id);
        }
        let mut sources = self.by_source.iter();
        sources.any(|(&source, index)| index.last_id() > Some(delivered_to(group, source)))
    }

    /// The exact number of entries that the group has not received.
    #[must_use]
    pub fn undelivered_len(&self, group: &ConsumerGroup) -> u64 {
        if !self.is_merged() {
            return self.entries.count_above(group.position().last_id);
        }
        let sources = self.by_source.iter();
        sources.map(|(&source, index)| index.count_above(delivered_to(group, source))).sum()
    }

    /// Whether a group has the id pending or has not yet received it.
    #[must_use]
    pub fn is_referenced(&self, id: StreamId) -> bool {
        let source = self.entry(id).map(StreamEntry::source);
        self.groups().any(|(_, group)| {
            let delivered =
                source.map_or_else(|| group.last_delivered_id(), |it| delivered_to(group, it));
            id > delivered || group.pending(id).is_some()
        })
    }

    /// `entries-read` of XINFO.
    #[must_use]
    pub fn entries_read(&self, group: &ConsumerGroup) -> Option<u64> {
        if !self.is_merged() {
            return group.position().entries_read;
        }
        Some(self.counters().added.saturating_sub(self.undelivered_len(group)))
    }

    /// `lag` of XINFO. With a single leader it is Redis's estimate, which deletions can make
    /// unknown.
    #[must_use]
    pub fn lag(&self, group: &ConsumerGroup) -> Option<i64> {
        let (position, added) = (group.position(), self.counters().added);
        if self.is_merged() || added == 0 {
            return Some(self.undelivered_len(group).cast_signed());
        }
        let read = self.trusted_count(position).or_else(|| self.ordinal(position.last_id))?;
        Some(added.wrapping_sub(read).cast_signed())
    }

    /// The group's position as one id, for DUMP. It lies before every undelivered entry, so a
    /// restored group may repeat entries but skips none.
    #[must_use]
    pub fn portable_position(&self, group: &ConsumerGroup) -> Position {
        let mut position =
            Position { last_id: group.last_delivered_id(), entries_read: self.entries_read(group) };
        self.undelivered(group, 1, |next| {
            if next.id() <= position.last_id {
                let last_id = next.id().predecessor().unwrap_or_default();
                position = Position { last_id, entries_read: None };
            }
        });
        position
    }

    /// A single-leader group's position after it has received its next entry, `id`.
    pub(crate) fn advanced(&self, position: Position, id: StreamId) -> Position {
        let untrimmed =
            self.trusted_count(position).filter(|_| position.last_id >= self.first_id());
        let counted = untrimmed.map(|read| read.saturating_add(1));
        Position { last_id: id, entries_read: counted.or_else(|| self.ordinal(id)) }
    }

    /// The group's own count, unless entries ahead of it were deleted.
    fn trusted_count(&self, Position { last_id, entries_read }: Position) -> Option<u64> {
        let deleted = self.counters().max_deleted_id;
        let has_gaps = !self.is_empty() && deleted != StreamId::MIN && last_id <= deleted;
        entries_read.filter(|_| !has_gaps)
    }

    /// How many entries were added up to `id`, where the counters alone determine that.
    fn ordinal(&self, id: StreamId) -> Option<u64> {
        let Counters { last_id, added, max_deleted_id, .. } = self.counters();
        if id == last_id || (self.is_empty() && id < last_id) {
            return Some(added);
        }
        let first = self.first_id();
        let trimmed = added.saturating_sub(self.len());
        let precedes_gap = id != StreamId::MIN && id < max_deleted_id;
        (id <= first && max_deleted_id < first && !precedes_gap)
            .then(|| trimmed + u64::from(id == first))
    }

    pub(super) fn is_merged(&self) -> bool {
        self.counters.first().is_none_or(|(source, _)| *source != Source::LEADER)
    }
}

fn delivered_to(group: &ConsumerGroup, source: Source) -> StreamId {
    group.cursor(source).last_id.max(group.position().last_id)
}
