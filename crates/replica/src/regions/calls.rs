//! Who has just begun to listen here can be heard again, too: whoever waits to dial him need not wait any longer.
//!
//! It matters where commands wait for others: as long as one replica hears another and the next one does not yet, what the first one says
//! counts for nothing with the next.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use trefoil_clock::RegionId;

use crate::sync::lock;

/// See the module.
#[derive(Default)]
pub(super) struct Calls {
    /// Regions that have called since they were waited for last, a bit for each.
    called: Mutex<u64>,
    change: Condvar,
}

impl Calls {
    pub(super) fn on_call(&self, region: RegionId) {
        *lock(&self.called) |= 1 << region.0;
        self.change.notify_all();
    }

    /// Waits for a call of a region, so long at most.
    pub(super) fn wait(&self, region: RegionId, at_most: Duration) {
        let is_silent = |called: &mut u64| *called & 1 << region.0 == 0;
        let called = self.change.wait_timeout_while(lock(&self.called), at_most, is_silent);
        *called.unwrap_or_else(PoisonError::into_inner).0 &= !(1 << region.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_ends_the_wait_for_this_region_only() {
        let (calls, long) = (Calls::default(), Duration::from_secs(600));
        calls.on_call(RegionId(1));
        calls.wait(RegionId(1), long);
        std::thread::scope(|scope| {
            scope.spawn(|| calls.wait(RegionId(2), long));
            calls.wait(RegionId(1), Duration::from_millis(1));
            calls.on_call(RegionId(2));
        });
        assert_eq!(*lock(&calls.called), 0);
    }
}
