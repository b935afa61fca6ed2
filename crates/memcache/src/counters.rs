//! Counts requests by operation and outcome, for `stats`.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::format::Operation;
use crate::reply::{Refusal, Reply, state};

/// How a request ended.
#[derive(Clone, Copy)]
pub(crate) enum Outcome {
    Hit,
    Miss,
    Mismatch,
    OutOfMemory,
    Failed,
}

impl Outcome {
    pub(crate) const ALL: [Outcome; 5] =
        [Outcome::Hit, Outcome::Miss, Outcome::Mismatch, Outcome::OutOfMemory, Outcome::Failed];

    #[inline]
    fn of(reply: &Reply<'_>) -> Outcome {
        match reply {
            Reply::Done(item) if item.state & state::CREATED == 0 => Outcome::Hit,
            Reply::Done(_) | Reply::Refused(Refusal::NotFound) => Outcome::Miss,
            Reply::Refused(Refusal::Exists) => Outcome::Mismatch,
            Reply::Error(text) if text.starts_with(b"OOM") => Outcome::OutOfMemory,
            Reply::Refused(_) | Reply::Error(_) => Outcome::Failed,
        }
    }
}

/// The counters of one worker. Only that worker increments them, so it needs no atomic addition.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct Counters([[AtomicU64; Outcome::ALL.len()]; Operation::Other as usize + 1]);

impl Counters {
    #[inline]
    pub(crate) fn count(&self, operation: Operation, reply: &Reply<'_>) {
        let counter = &self.0[operation as usize][Outcome::of(reply) as usize];
        counter.store(counter.load(Relaxed) + 1, Relaxed);
    }

    pub(crate) fn get(&self, operation: Operation, outcome: Outcome) -> u64 {
        self.0[operation as usize][outcome as usize].load(Relaxed)
    }

    pub(crate) fn reset(&self) {
        self.0.iter().flatten().for_each(|counter| counter.store(0, Relaxed));
    }
}
