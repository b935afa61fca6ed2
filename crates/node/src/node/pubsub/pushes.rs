//! Counts the pushes that may have overtaken their writes on the way to a follower (ADR 12).
//!
//! A client that is told of a change may read it on any connection, whatever its session. So after
//! such a push, each connection's next session read first probes the leader. A push needs no count
//! if the follower sends it only after applying the write, as it does with its leader's messages.
//!
//! Invariant: a push is counted before its client can receive it.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};

use crossbeam_utils::CachePadded;

/// The number of pushes that a node or proxy has sent ahead of the data that it reads from.
#[derive(Default)]
pub(crate) struct EarlyPushes(CachePadded<AtomicU64>);

impl EarlyPushes {
    pub(crate) fn add(&self) {
        self.0.fetch_add(1, Release);
    }

    #[inline]
    pub(crate) fn count(&self) -> u64 {
        self.0.load(Acquire)
    }
}
