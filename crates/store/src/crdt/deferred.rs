//! Buffers a stripe's writes as raw effects, so that uncontended writes never build a dot map.

use trefoil_clock::{Dot, VersionVector};

use crate::prefetch::prefetch;
use crate::record::{Cause, Edit, Effect};

/// The capacity, which bounds the linear scan of a lookup.
const WRITES_MAX: usize = 1_024;
/// Superseded writes are not pruned below this length.
const WRITES_FEW: usize = if cfg!(test) { 2 } else { 64 };

/// The capacity in reserved cells, which bounds the time to apply all writes to the dot store.
const CELLS_MAX: usize = 16 << 10;
/// The approximate memory of a cell without its value. A bulk write reserves this for each element,
/// because an outage or a concurrent write turns it into cells, here or on another replica.
pub(super) const CELL_BYTES: usize = 144;
/// The memory of a write itself covers this many elements.
const CELLS_FREE: usize = 2;

/// The properties of a deferred write that its effect does not show.
#[derive(Clone, Copy, Default)]
pub(crate) struct WriteDetails {
    /// It changes a string but not its deadline.
    pub(crate) is_narrow: bool,
    /// The deadline that it [keeps](super::KeptDeadline), in Unix milliseconds.
    pub(crate) deadline_ms: Option<u64>,
    /// Its [term](super::Write::term). Only a large write is deferred with one.
    pub(crate) term: Option<Dot>,
}

/// Writes not yet applied to the dot store. Each had observed all earlier writes to its key.
#[derive(Default)]
pub(super) struct DeferredWrites {
    /// Oldest first.
    writes: Vec<Write>,
    /// A hash of each write's key, in the same order.
    tags: Vec<u32>,
    /// Each write's key, its encoded effect, and the deadline that it keeps, if any.
    bytes: Vec<u8>,
    /// Covers the dots of all writes.
    by: VersionVector,
    /// The length at which superseded writes are next pruned.
    thin_out_at: usize,
    /// The sum of [`Write::cells`].
    cells: usize,
}

#[derive(Clone, Copy)]
struct Write {
    dot: Dot,
    /// It changes the value but not the deadline.
    is_narrow: bool,
    /// It supersedes all earlier writes to its key.
    replaces: bool,
    /// The number of cells that it reserves memory for.
    cells: u32,
    /// Its end offset in `bytes`.
    end: usize,
    key_len: usize,
}

impl DeferredWrites {
    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    /// Heap usage in bytes, plus the reserve for cells.
    pub(super) fn memory(&self) -> usize {
        let writes = self.writes.capacity() * (size_of::<Write>() + size_of::<u32>());
        writes + self.bytes.capacity() + self.cells * CELL_BYTES
    }

    pub(super) fn is_full(&self) -> bool {
        self.writes.len() >= WRITES_MAX || self.cells >= CELLS_MAX
    }

    /// Prefetches the memory that the next small write will touch.
    pub(super) fn prefetch(&self) {
        let bytes = self.bytes.as_ptr_range().end;
        let write = self.writes.as_ptr_range().end;
        let ends =
            [write.cast(), write.wrapping_add(1).cast(), self.tags.as_ptr_range().end.cast()];
        ends.into_iter().for_each(prefetch);
        [self.by.address(), bytes, bytes.wrapping_add(64), bytes.wrapping_add(128)]
            .into_iter()
            .for_each(prefetch);
    }

    pub(super) fn push(
        &mut self,
        dot: Dot,
        key: &[u8],
        effect: &Effect<'_>,
        WriteDetails { is_narrow, deadline_ms, term }: WriteDetails,
    ) {
        debug_assert!(term.is_none(), "the buffer does not store terms");
        if self.writes.len() >= self.thin_out_at.max(WRITES_FEW) {
            self.thin_out();
        }
        let (replaces, elements) = match *effect {
            // Unlike an overwrite, a write that creates its key supersedes no earlier metadata.
            Effect::PutString { creates, .. } => (!is_narrow && !creates, 0),
            Effect::Delete { cause, .. } => (cause == Cause::Command, 0),
            Effect::Edit { edits, .. } => (false, edits.iter().count()),
            Effect::PutCollection { content, .. } => (true, Edit::of_content(content).count()),
            _ => (false, 0),
        };
        let cells = elements.saturating_sub(CELLS_FREE) as u32;
        self.cells += cells as usize;
        self.tags.push(tag(key));
        self.bytes.extend_from_slice(key);
        effect.encode(&mut self.bytes);
        if let Some(deadline_ms) = deadline_ms {
            self.bytes.extend_from_slice(&deadline_ms.to_le_bytes());
        }
        let (end, key_len) = (self.bytes.len(), key.len());
        self.writes.push(Write { dot, is_narrow, replaces, cells, end, key_len });
        self.by.advance(dot);
    }

    /// Whether `seen` covers the writes to all keys, with false negatives.
    pub(super) fn are_all_seen(&self, seen: &VersionVector) -> bool {
        seen.includes(&self.by)
    }

    /// Whether `seen` covers all deferred writes to `key`.
    pub(super) fn is_seen(&self, key: &[u8], seen: &VersionVector) -> bool {
        // The last write had observed the earlier ones.
        let last = || self.tagged(key).rev().find(|at| self.key(*at) == key);
        seen.includes(&self.by) || last().is_none_or(|at| seen.covers(self.writes[at].dot))
    }

    /// Whether it has a write to `key`.
    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.tagged(key).any(|at| self.key(at) == key)
    }

    /// Drains the writes to `key`, or all writes if it is `None`.
    pub(super) fn take(
        &mut self,
        key: Option<&[u8]>,
        mut visit: impl FnMut(&[u8], Dot, &Effect<'_>, WriteDetails),
    ) {
        if self.writes.is_empty() || key.is_some_and(|key| self.tagged(key).next().is_none()) {
            return;
        }
        self.retain(|_, write, bytes| {
            let (of, mut rest) = bytes.split_at(write.key_len);
            if key.is_some_and(|key| key != of) {
                return true;
            }
            let effect = Effect::decode(&mut rest).expect("this node encoded the bytes");
            let deadline_ms = rest.try_into().ok().map(u64::from_le_bytes);
            let details = WriteDetails { is_narrow: write.is_narrow, deadline_ms, term: None };
            visit(of, write.dot, &effect, details);
            false
        });
    }

    /// Drops causally stable writes.
    pub(super) fn compact(&mut self, stable: &VersionVector) {
        // Only a prefix is dropped: writes after an unstable one stay as long as it does.
        let mut are_stable = self.writes.first().is_some_and(|first| stable.covers(first.dot));
        if are_stable {
            self.retain(|_, write, _| {
                are_stable = are_stable && stable.covers(write.dot);
                !are_stable
            });
            // A trickle of writes must not keep the capacity of an earlier burst alive.
            if self.bytes.len() < self.bytes.capacity() / 8 {
                self.bytes.shrink_to_fit();
                self.writes.shrink_to_fit();
                self.tags.shrink_to_fit();
            }
        }
    }

    /// Prunes superseded writes, so that a hot key does not fill the buffer.
    fn thin_out(&mut self) {
        // The latest replacement per tag, in an open-addressed table that is at most half full.
        let mut last = [u16::MAX; 2 * WRITES_MAX];
        let mut is_replaced = [false; WRITES_MAX];
        for (at, &tag) in self.tags.iter().enumerate().rev() {
            let mut place = tag as usize % last.len();
            while self.tags.get(usize::from(last[place])).is_some_and(|other| *other != tag) {
                place = (place + 1) % last.len();
            }
            match last[place] {
                u16::MAX if self.writes[at].replaces => last[place] = at as u16,
                u16::MAX => {}
                later => is_replaced[at] = self.key(later.into()) == self.key(at),
            }
        }
        self.retain(|at, _, _| !is_replaced[at]);
        // Doubling amortizes the cost when little was pruned.
        self.thin_out_at = 2 * self.writes.len();
    }

    fn retain(&mut self, mut stays: impl FnMut(usize, &Write, &[u8]) -> bool) {
        let (mut start, mut end, mut left) = (0, 0, 0);
        for at in 0..self.writes.len() {
            let write = self.writes[at];
            let bytes = start..write.end;
            start = bytes.end;
            if stays(at, &write, &self.bytes[bytes.clone()]) {
                self.bytes.copy_within(bytes.clone(), end);
                end += bytes.len();
                self.writes[left] = Write { end, ..write };
                self.tags[left] = self.tags[at];
                left += 1;
            } else {
                self.cells -= write.cells as usize;
            }
        }
        if left == 0 {
            *self = DeferredWrites::default();
            return;
        }
        self.bytes.truncate(end);
        self.writes.truncate(left);
        self.tags.truncate(left);
        self.thin_out_at = self.thin_out_at.min(2 * left);
    }

    fn key(&self, at: usize) -> &[u8] {
        let start = at.checked_sub(1).map_or(0, |before| self.writes[before].end);
        &self.bytes[start..start + self.writes[at].key_len]
    }

    /// The indexes of the writes to `key`, with false positives.
    fn tagged(&self, key: &[u8]) -> impl DoubleEndedIterator<Item = usize> {
        let tag = tag(key);
        self.tags.iter().enumerate().filter(move |(_, it)| **it == tag).map(|(at, _)| at)
    }
}

/// A cheap hash of a key.
fn tag(key: &[u8]) -> u32 {
    let mix =
        |hash: u64, word: u64| (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(31);
    let (words, rest) = key.as_chunks();
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    let words = words.iter().chain([&last]).map(|word| u64::from_le_bytes(*word));
    words.fold(key.len() as u64, mix) as u32
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Hlc, Origin};

    use super::*;

    fn dot(stamp: u64) -> Dot {
        Dot { stamp: Hlc(stamp), origin: Origin(1) }
    }

    fn put(deferred: &mut DeferredWrites, stamp: u64, key: &[u8], creates: bool) {
        let value = &stamp.to_le_bytes();
        let effect = Effect::PutString {
            table: 0,
            key,
            value,
            deadline: None,
            raw: false,
            creates,
            item: None,
        };
        deferred.push(dot(stamp), key, &effect, WriteDetails::default());
    }

    /// Drains writes and returns their timestamps.
    fn take(deferred: &mut DeferredWrites, key: Option<&[u8]>) -> Vec<u64> {
        let mut stamps = Vec::new();
        deferred.take(key, |of, dot, effect, _| {
            assert!(key.is_none_or(|key| key == of));
            let Effect::PutString { value, .. } = effect else { panic!("something else") };
            assert_eq!(**value, dot.stamp.0.to_le_bytes());
            stamps.push(dot.stamp.0);
        });
        stamps
    }

    #[test]
    fn superseded_writes_to_a_hot_key_are_pruned() {
        let mut deferred = DeferredWrites::default();
        put(&mut deferred, 1, b"old", false);
        put(&mut deferred, 2, b"busy", true);
        (3..10_000).for_each(|stamp| put(&mut deferred, stamp, b"busy", false));
        put(&mut deferred, 10_000, b"new", true);
        assert!(deferred.len() <= 2 * 4, "{}", deferred.len());
        assert!(!deferred.is_seen(b"busy", &VersionVector::default()));
        assert_eq!(take(&mut deferred, Some(b"busy")).last(), Some(&9_999));
        assert_eq!(take(&mut deferred, None), [1, 10_000]);
    }

    #[test]
    fn writes_that_create_their_key_prune_nothing() {
        let mut deferred = DeferredWrites::default();
        (1..=100).for_each(|stamp| put(&mut deferred, stamp, b"key", true));
        assert_eq!(take(&mut deferred, None).len(), 100);
    }

    #[test]
    fn the_buffer_fills_up_and_compacts_oldest_first() {
        let mut deferred = DeferredWrites::default();
        let writes = 1..=WRITES_MAX as u64;
        writes.clone().for_each(|stamp| put(&mut deferred, stamp, &stamp.to_le_bytes(), false));
        assert!(deferred.is_full());
        let mut stable = VersionVector::default();
        stable.advance(dot(24));
        deferred.compact(&stable);
        assert!(!deferred.is_full());
        assert_eq!(take(&mut deferred, None), writes.skip(24).collect::<Vec<_>>());
    }
}
