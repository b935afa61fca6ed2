//! Remembers how far the readers that follow a stream by id have come on this node.
//!
//! With several writers, an entry can arrive below that position, and such a reader never gets it.
//! The position is neither logged nor compared, and nothing but monitoring depends on it.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::{Name, Stream, StreamId};

/// An id that a read can change. The stripe's lock keeps its two halves together.
#[derive(Default, Debug)]
pub(super) struct ReadPosition {
    ms: AtomicU64,
    seq: AtomicU64,
}

impl ReadPosition {
    fn get(&self) -> StreamId {
        StreamId { ms: self.ms.load(Relaxed), seq: self.seq.load(Relaxed) }
    }
}

impl Clone for ReadPosition {
    fn clone(&self) -> ReadPosition {
        let StreamId { ms, seq } = self.get();
        ReadPosition { ms: ms.into(), seq: seq.into() }
    }
}

impl Stream {
    /// Notes that a reader will continue after `id`.
    pub fn note_reader(&self, id: StreamId) {
        if self.is_merged() && id > self.read_to.get() {
            // A reader that is beyond the last id has got those entries from another node.
            let StreamId { ms, seq } = id.min(self.counters().last_id);
            self.read_to.ms.store(ms, Relaxed);
            self.read_to.seq.store(seq, Relaxed);
        }
    }

    /// Whether a reader has followed the stream on this node.
    pub(crate) fn is_followed(&self) -> bool {
        self.read_to.get() != StreamId::MIN
    }

    /// Whether the element with this encoded name is a new entry that a reader has passed.
    pub(crate) fn is_late(&self, name: &[u8]) -> bool {
        self.is_followed()
            && matches!(Name::decode(name), Some(Name::Entry(id)) if self.has_skipped(id))
    }

    /// Takes over the readers of the value that this one replaces. Returns the number of new
    /// entries that they have passed.
    pub(crate) fn inherit_readers(&self, former: &Stream) -> u64 {
        let read_to = former.read_to.get();
        self.note_reader(read_to);
        let passed = self.ascending(StreamId::MIN).take_while(|entry| entry.id() <= read_to);
        passed.filter(|entry| former.has_skipped(entry.id())).count() as u64
    }

    fn has_skipped(&self, id: StreamId) -> bool {
        id <= self.read_to.get() && !self.has_added(id)
    }
}
