//! Reconnects to a peer as soon as it subscribes here, since that shows it is back.
//!
//! Until then, other peers' responses may depend on its records, and would stall quorum reads.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use trefoil_clock::RegionId;
use trefoil_replication::multi_leader::mask_bit;

/// The peers whose receivers may end their reconnect delay.
#[derive(Default)]
pub(in crate::merging) struct Redial {
    /// A bit for each peer that has subscribed since its receiver last looked.
    subscribed: AtomicU64,
}

impl Redial {
    /// Ends the current or next delay for `peer`.
    pub(crate) fn wake(&self, peer: RegionId) {
        self.subscribed.fetch_or(mask_bit(peer), SeqCst);
    }

    /// Whether `peer` has subscribed since the last call.
    pub(crate) fn take(&self, peer: RegionId) -> bool {
        self.subscribed.fetch_and(!mask_bit(peer), SeqCst) & mask_bit(peer) != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waking_ends_only_that_peers_delay() {
        let redial = Redial::default();
        redial.wake(RegionId(1));
        assert!(!redial.take(RegionId(2)));
        assert!(redial.take(RegionId(1)));
        assert!(!redial.take(RegionId(1)));
    }
}
