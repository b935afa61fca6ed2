//! Entry ids, and the writers that generate them.

use std::fmt;

use trefoil_clock::{Origin, ShardId};

/// The id of a stream entry. Entries are ordered by it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct StreamId {
    /// Unix milliseconds, unless the client chose the id.
    pub ms: u64,
    /// Orders entries with the same `ms`.
    pub seq: u64,
}

impl StreamId {
    /// `0-0`, which is smaller than the id of any entry.
    pub const MIN: StreamId = StreamId { ms: 0, seq: 0 };
    /// The largest id.
    pub const MAX: StreamId = StreamId { ms: u64::MAX, seq: u64::MAX };

    /// The smallest id above this one.
    #[must_use]
    pub fn successor(self) -> Option<StreamId> {
        self.number().checked_add(1).map(StreamId::of_number)
    }

    /// The largest id below this one.
    #[must_use]
    pub fn predecessor(self) -> Option<StreamId> {
        self.number().checked_sub(1).map(StreamId::of_number)
    }

    /// Big-endian bytes, which sort like the ids.
    #[must_use]
    pub fn to_bytes(self) -> [u8; 16] {
        self.number().to_be_bytes()
    }

    /// The inverse of [`StreamId::to_bytes`].
    #[must_use]
    pub fn from_bytes(bytes: [u8; 16]) -> StreamId {
        StreamId::of_number(u128::from_be_bytes(bytes))
    }

    fn number(self) -> u128 {
        u128::from(self.ms) << 64 | u128::from(self.seq)
    }

    fn of_number(number: u128) -> StreamId {
        StreamId { ms: (number >> 64) as u64, seq: number as u64 }
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

/// A writer whose entries reach every replica in id order: one region or leaderless node during one
/// epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Source(pub(super) u32);

/// The last six decimal digits of a generated sequence number identify its source.
const SUFFIXES: u64 = 1_000_000;

impl Source {
    /// The only source in single-leader mode, whichever node leads.
    pub const LEADER: Source = Source(0);

    pub(crate) fn of_origin(origin: Origin) -> Source {
        Source(origin.in_shard(ShardId(0)).0 + 1)
    }

    /// The smallest id in the millisecond `ms` that is above `last` and that no other source
    /// generates.
    pub(crate) fn id_after(self, last: StreamId, ms: u64) -> Option<StreamId> {
        let least = last.successor()?.max(StreamId { ms, seq: 0 });
        let skipped = self.0.checked_sub(1).map(Origin).map_or(0, |origin| {
            let suffix = origin.epoch().0 % 1_000 * 1_000 + u64::from(origin.region().0);
            (suffix + SUFFIXES - least.seq % SUFFIXES) % SUFFIXES
        });
        (least.ms == ms).then_some(StreamId { ms, seq: least.seq.checked_add(skipped)? })
    }
}
