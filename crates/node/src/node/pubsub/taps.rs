//! Copies a leader's pub/sub messages for the proxies that have subscribers.
//!
//! A proxy taps the leader of every shard, so each leader copies only the messages that entered the
//! cluster through its own shard. It likewise taps every leaderless node.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use trefoil_clock::NodeId;
use trefoil_replica::feed::outbox::{Outbox, Posted};
use trefoil_replica::sync::lock;

/// The taps of all connected proxies.
#[derive(Default)]
pub struct Taps {
    /// Spares publishers the lock while there are none.
    is_tapped: AtomicBool,
    all: Mutex<Vec<Arc<Tap>>>,
}

/// The messages that wait to be sent to one proxy.
pub struct Tap {
    /// The proxy's id.
    pub proxy: NodeId,
    /// The proxy also taps the other members, so their messages are left out.
    pub skips_relayed: AtomicBool,
    /// The bounded queue.
    pub queue: Outbox,
    /// Wakes the sender.
    pub wake: Box<dyn Fn() + Send + Sync>,
}

impl Taps {
    /// Starts copying messages to `tap`.
    pub fn add(&self, tap: &Arc<Tap>) {
        let mut all = lock(&self.all);
        all.push(Arc::clone(tap));
        self.is_tapped.store(true, Relaxed);
    }

    /// Stops copying messages to `tap`.
    pub fn remove(&self, tap: &Arc<Tap>) {
        let mut all = lock(&self.all);
        all.retain(|other| !Arc::ptr_eq(other, tap));
        self.is_tapped.store(!all.is_empty(), Relaxed);
    }

    /// Whether any proxy receives this node's messages.
    pub(crate) fn is_tapped(&self) -> bool {
        self.is_tapped.load(Relaxed)
    }

    /// Queues a message for all proxies but the one on which it was published.
    pub(crate) fn put(&self, posted: impl Fn() -> Posted, origin: Option<NodeId>) {
        self.put_where(posted, |tap| Some(tap.proxy) != origin);
    }

    /// Queues a message that was published in another region or on another leaderless node.
    pub(super) fn put_relayed(&self, posted: impl Fn() -> Posted) {
        self.put_where(posted, |tap| !tap.skips_relayed.load(Relaxed));
    }

    fn put_where(&self, posted: impl Fn() -> Posted, takes: impl Fn(&Tap) -> bool) {
        if !self.is_tapped() {
            return;
        }
        for tap in lock(&self.all).iter().filter(|tap| takes(tap)) {
            tap.queue.put(posted());
            (tap.wake)();
        }
    }
}
