//! The causal context of consecutive records from one origin, which differ only in their own dot.

use trefoil_clock::{Dot, Shards, VersionVector};

use super::codec::put_dot;

/// A record's version vector, together with its encoding in the log.
#[derive(Default)]
pub struct RecordContext {
    clock: VersionVector,
    bytes: Vec<u8>,
    /// The record's dot, and the end of its timestamp in `bytes`.
    own: Option<(Dot, usize)>,
}

impl RecordContext {
    /// Makes it the context of the record `dot`, which follows `clock` in `partitions`.
    pub fn set(&mut self, clock: &VersionVector, partitions: Shards, dot: Dot) {
        self.clock.set_within(clock, partitions);
        self.clock.advance(dot);
        self.bytes.clear();
        self.own = None;
        for end in self.clock.ends() {
            put_dot(&mut self.bytes, end);
            self.own = self.own.or((end == dot).then_some((dot, self.bytes.len())));
        }
    }

    /// Makes it the context of the next record of the same origin. Returns false, and changes
    /// nothing, if `dot` is not that.
    #[inline]
    pub fn advance(&mut self, dot: Dot) -> bool {
        let follows = |(own, _): &&mut (Dot, usize)| own.origin == dot.origin && *own <= dot;
        let Some((own, end)) = self.own.as_mut().filter(follows) else { return false };
        *own = dot;
        self.bytes[*end - 8..*end].copy_from_slice(&dot.stamp.0.to_le_bytes());
        self.clock.advance(dot);
        true
    }

    /// The record whose context it is.
    #[inline]
    #[must_use]
    pub fn dot(&self) -> Option<Dot> {
        self.own.map(|(dot, _)| dot)
    }

    /// The version vector, including the record.
    #[inline]
    #[must_use]
    pub fn clock(&self) -> &VersionVector {
        &self.clock
    }

    /// The encoded version vector.
    #[inline]
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}
