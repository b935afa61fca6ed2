//! A proxy's main driver: it asks for links, ends the start-up and publishes the proxy's health.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use trefoil_replica::health::watchdog::Watchdog;
use trefoil_replica::sync::lock;

use super::requester::Requester;
use super::tracker::{Seeds, Tracker};
use crate::node::Node;

/// How long the start waits for all nodes, to notice a seed that belongs to another cluster.
const SEEDS_WAIT_MS: u64 = 1_000;

/// Follows a cluster on behalf of a proxy's workers. Its times are those of the lease clock.
pub struct Watcher {
    node: Arc<Node>,
    tracker: Arc<Mutex<Tracker>>,
    watchdog: Watchdog,
    started_ms: u64,
}

impl Watcher {
    /// The longest time between two steps.
    pub const INTERVAL_MS: u64 = 50;

    /// Makes `node` a proxy that looks for its cluster at `seeds`.
    #[must_use]
    pub fn new(node: &Arc<Node>, seeds: Seeds, now_ms: u64) -> Watcher {
        Watcher {
            node: Arc::clone(node),
            tracker: Arc::new(Mutex::new(Tracker::new(node, seeds))),
            watchdog: Watchdog::default(),
            started_ms: now_ms,
        }
    }

    /// Updates the proxy's health, and returns the links that the caller must dial and carry.
    pub fn step(&mut self, now_ms: u64) -> Vec<Requester> {
        let mut tracker = lock(&self.tracker);
        let due = tracker.step(&self.node, now_ms);
        let problem = tracker.check_leaders(&self.node, now_ms);
        drop(tracker);
        self.watchdog.sample(&self.node.replica, now_ms, problem.into_iter().collect());
        due.into_iter().map(|contact| Requester::new(&self.node, &self.tracker, contact)).collect()
    }

    /// The time until the next step. It is shorter during a cutover.
    #[must_use]
    pub fn pause_ms(&self) -> u64 {
        lock(&self.tracker).pause_ms(Watcher::INTERVAL_MS)
    }

    /// Returns the reason why the proxy cannot accept clients yet, or `None` once it can.
    ///
    /// # Errors
    /// The cluster is unsuitable, or its leader has not answered within `leader-wait`.
    pub fn try_start(&self, now_ms: u64) -> Result<Option<String>, String> {
        let waited_ms = now_ms - self.started_ms;
        let timeout_ms = self.node.replica.settings.freshness.leader_wait_ms.load(Relaxed);
        match lock(&self.tracker).try_start(&self.node, waited_ms < SEEDS_WAIT_MS, now_ms)? {
            Some(reason) if waited_ms >= timeout_ms.max(2 * SEEDS_WAIT_MS) => Err(reason),
            reason => Ok(reason),
        }
    }
}
