//! Tracks the records that later Truncate notes have voided.
//!
//! A truncation leaves the records in place, and appends a note that declares them void. A reader
//! that starts at the beginning of the log therefore sees those records before it sees the note.
//!
//! Invariant: the notes are sorted by frame.

use trefoil_clock::Lsn;

use crate::position::{FrameSeq, Stream};

/// One Truncate note.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Void {
    /// The truncated stream.
    pub stream: Stream,
    /// The note's frame. Only records in earlier frames are affected.
    pub seq: FrameSeq,
    /// The last record that is kept. Those above it are void.
    pub lsn: Lsn,
}

/// All Truncate notes of a log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Voids {
    list: Vec<Void>,
}

impl Voids {
    /// Whether the log has no Truncate note.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// The notes, ascending by frame.
    pub fn iter(&self) -> impl Iterator<Item = &Void> {
        self.list.iter()
    }

    /// The LSN above which the records of `stream` in frame `seq` are void, or `u64::MAX` if none
    /// are.
    #[must_use]
    pub fn end_of(&self, stream: Stream, seq: FrameSeq) -> Lsn {
        let later = self.list.iter().filter(|void| void.stream == stream && void.seq > seq);
        later.map(|void| void.lsn).min().unwrap_or(Lsn(u64::MAX))
    }

    /// The latest note for `stream`.
    #[must_use]
    pub fn newest(&self, stream: Stream) -> Option<Void> {
        self.list.iter().rev().find(|void| void.stream == stream).copied()
    }

    pub(crate) fn push(&mut self, void: Void) {
        let is_newest = self.list.last().is_none_or(|last| last.seq < void.seq);
        assert!(is_newest, "Truncate notes are sorted by frame");
        self.list.push(void);
    }

    /// Forgets the notes before `first_seq`. Their segments have been removed, and so have the
    /// records that they voided.
    pub(crate) fn forget_before(&mut self, first_seq: FrameSeq) {
        self.list.retain(|void| void.seq >= first_seq);
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::ShardId;

    use super::*;

    #[test]
    fn a_record_is_void_if_any_later_note_truncates_it() {
        let (stream, other) = (Stream::leader(ShardId(0)), Stream::leader(ShardId(1)));
        let mut voids = Voids::default();
        for (stream, seq, lsn) in [(stream, 10, 80), (other, 11, 5), (stream, 20, 90)] {
            voids.push(Void { stream, seq: FrameSeq(seq), lsn: Lsn(lsn) });
        }
        assert_eq!(voids.end_of(stream, FrameSeq(9)), Lsn(80));
        assert_eq!(voids.end_of(stream, FrameSeq(10)), Lsn(90));
        assert_eq!(voids.end_of(stream, FrameSeq(20)), Lsn(u64::MAX));
        assert_eq!(voids.end_of(other, FrameSeq(1)), Lsn(5));
        voids.forget_before(FrameSeq(11));
        assert_eq!(voids.end_of(stream, FrameSeq(9)), Lsn(90));
        assert_eq!(voids.newest(stream).map(|void| void.lsn), Some(Lsn(90)));
    }
}
