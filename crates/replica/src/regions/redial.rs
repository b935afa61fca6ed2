//! Reconnects to a peer as soon as it subscribes here, since that shows it is back.
//!
//! Until then, other peers' responses may depend on its records, and would stall quorum reads.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use trefoil_clock::RegionId;
use trefoil_replication::multi_leader::mask_bit;

use crate::sync::lock;

/// An interruptible reconnect delay for each peer.
#[derive(Default)]
pub struct Redial {
    /// A bit for each peer that has subscribed since its last wait.
    woken: Mutex<u64>,
    change: Condvar,
}

impl Redial {
    /// Ends the current or next wait for `peer`.
    pub fn wake(&self, peer: RegionId) {
        *lock(&self.woken) |= mask_bit(peer);
        self.change.notify_all();
    }

    /// Blocks until `peer` subscribes or the timeout passes.
    pub fn wait(&self, peer: RegionId, timeout: Duration) {
        let is_silent = |woken: &mut u64| *woken & mask_bit(peer) == 0;
        let woken = self.change.wait_timeout_while(lock(&self.woken), timeout, is_silent);
        *woken.unwrap_or_else(PoisonError::into_inner).0 &= !mask_bit(peer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waking_ends_only_that_peers_wait() {
        let (redial, long) = (Redial::default(), Duration::from_secs(600));
        redial.wake(RegionId(1));
        redial.wait(RegionId(1), long);
        std::thread::scope(|scope| {
            scope.spawn(|| redial.wait(RegionId(2), long));
            redial.wait(RegionId(1), Duration::from_millis(1));
            redial.wake(RegionId(2));
        });
        assert_eq!(*lock(&redial.woken), 0);
    }
}
