//! Lock-free connection counts. The acceptor increments them, and each worker decrements its own.
//!
//! Invariant: a connection is counted before its worker receives it and until it is closed.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crossbeam_utils::CachePadded;

/// Connection statistics for INFO and metrics.
pub struct ClientCounts {
    open: Box<[CachePadded<AtomicU64>]>,
    accepted: AtomicU64,
    refused: AtomicU64,
}

impl ClientCounts {
    /// Creates zeroed counts for this many workers.
    #[must_use]
    pub fn new(workers: usize) -> ClientCounts {
        ClientCounts {
            open: (0..workers).map(|_| CachePadded::default()).collect(),
            accepted: AtomicU64::new(0),
            refused: AtomicU64::new(0),
        }
    }

    /// Connections that are open.
    #[must_use]
    pub fn open(&self) -> u64 {
        self.open.iter().map(|count| count.load(Relaxed)).sum()
    }

    /// Connections accepted since the start.
    #[must_use]
    pub fn accepted(&self) -> u64 {
        self.accepted.load(Relaxed)
    }

    /// Connections refused since the start because there were too many.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }

    /// Assigns a new connection to the worker with the fewest, avoiding those that are stuck.
    /// Returns `None` if `max` are open. Only one thread may call this.
    pub fn admit(&self, max: u64, is_stuck: impl Fn(usize) -> bool) -> Option<usize> {
        if self.open() >= max {
            self.refused.fetch_add(1, Relaxed);
            return None;
        }
        let (worker, count) = self
            .open
            .iter()
            .enumerate()
            .min_by_key(|(worker, count)| (is_stuck(*worker), count.load(Relaxed)))?;
        count.fetch_add(1, Relaxed);
        self.accepted.fetch_add(1, Relaxed);
        Some(worker)
    }

    /// Records that one of this worker's connections has closed.
    pub fn on_close(&self, worker: usize) {
        self.open[worker].fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worker_with_the_fewest_clients_gets_the_next() {
        let counts = ClientCounts::new(2);
        assert_eq!(counts.admit(3, |_| false), Some(0));
        assert_eq!(counts.admit(3, |_| false), Some(1));
        assert_eq!(counts.admit(3, |_| false), Some(0));
        assert_eq!(counts.admit(3, |_| false), None, "the limit of three clients is reached");
        counts.on_close(1);
        assert_eq!(counts.admit(3, |_| false), Some(1));
        assert_eq!((counts.open(), counts.accepted(), counts.refused()), (3, 4, 1));
    }
}
