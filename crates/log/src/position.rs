//! Positions in the log: frame and segment numbers, and the LSN of each `(shard, origin)` stream.

use std::fmt;

pub use trefoil_clock::{ClusterId, Identity};
use trefoil_clock::{Lsn, Origin, ShardId, SortedMap};

/// The sequence number of a frame in a node's log. Numbers are consecutive from 1, and 0 means
/// "before the first frame".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct FrameSeq(pub u64);

impl FrameSeq {
    /// The number after this one.
    #[must_use]
    pub fn next(self) -> FrameSeq {
        FrameSeq(self.0 + 1)
    }
}

impl fmt::Display for FrameSeq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The number of a segment. A node never reuses one, so the stale frames in a recycled file are
/// never mistaken for frames of the current segment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct SegmentNo(pub u64);

impl SegmentNo {
    /// The number after this one.
    #[must_use]
    pub fn next(self) -> SegmentNo {
        SegmentNo(self.0 + 1)
    }
}

impl fmt::Display for SegmentNo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// One sequence of records: those of one shard from one origin.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Stream {
    /// The shard.
    pub shard: ShardId,
    /// The origin that assigned the LSNs.
    pub origin: Origin,
}

impl Stream {
    /// The stream of a single-leader shard.
    #[must_use]
    pub fn leader(shard: ShardId) -> Stream {
        Stream { shard, origin: Origin::LEADER }
    }
}

impl fmt::Display for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "shard {} origin {}", self.shard.0, self.origin.0)
    }
}

/// The last LSN of each stream. A stream without an entry is at [`Lsn::ZERO`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Positions {
    lsns: SortedMap<Stream, Lsn>,
}

impl Positions {
    /// Creates positions without any entry.
    #[must_use]
    pub fn new() -> Positions {
        Positions::default()
    }

    /// The last LSN of `stream`.
    #[must_use]
    pub fn get(&self, stream: Stream) -> Lsn {
        self.lsns.get(&stream).copied().unwrap_or(Lsn::ZERO)
    }

    /// Whether `stream` has an entry.
    #[must_use]
    pub fn contains(&self, stream: Stream) -> bool {
        self.lsns.contains_key(&stream)
    }

    /// Sets the last LSN of `stream`. It may move backwards.
    pub fn set(&mut self, stream: Stream, lsn: Lsn) {
        self.lsns.insert(stream, lsn);
    }

    /// The entries, sorted by stream.
    pub fn iter(&self) -> impl Iterator<Item = (Stream, Lsn)> + '_ {
        self.lsns.iter().map(|(stream, lsn)| (*stream, *lsn))
    }

    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.lsns.len()
    }

    /// Whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.lsns.is_empty()
    }
}

impl FromIterator<(Stream, Lsn)> for Positions {
    fn from_iter<I: IntoIterator<Item = (Stream, Lsn)>>(iter: I) -> Positions {
        Positions { lsns: iter.into_iter().collect() }
    }
}
