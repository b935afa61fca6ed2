//! The leader lease, which prevents split brain (safety rules 5 to 11). The control thread renews
//! it. Workers check it after executing commands and before replying. A standalone node needs none.
//!
//! Invariants: the expiry time only rises, except in [`Lease::require`] and [`Lease::end`]; it is
//! compared with a clock reading taken after the commands ran.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use trefoil_clock::defect::{Defect, is_planted};

/// The value of `until_ms` while no lease is required.
const FREE: u64 = u64::MAX;

/// The time until which this node may reply as the leader.
#[derive(Default)]
pub struct Lease {
    /// The expiry time, in milliseconds on `clock`.
    until_ms: AtomicU64,
    /// When the expiry was noticed, in milliseconds on `clock`, or 0.
    expired_since_ms: AtomicU64,
    /// A monotonic clock that keeps running while the machine is suspended.
    clock: OnceLock<fn() -> u64>,
}

impl Lease {
    /// Creates a lease that is not required.
    #[must_use]
    pub fn free() -> Lease {
        Lease { until_ms: AtomicU64::new(FREE), ..Lease::default() }
    }

    /// Sets the lease clock. Call it once, before a lease is required.
    pub fn set_clock(&self, clock: fn() -> u64) {
        let _ = self.clock.set(clock);
    }

    /// The time on the lease clock, in milliseconds.
    pub fn now_ms(&self) -> u64 {
        // Without a clock, every lease counts as expired.
        self.clock.get().map_or(FREE, |clock| clock())
    }

    /// Whether replies need the lease.
    #[inline]
    #[must_use]
    pub fn is_required(&self) -> bool {
        self.until_ms.load(Ordering::Acquire) != FREE
    }

    /// Whether replies to commands that have already run may be sent.
    #[inline]
    #[must_use]
    pub fn holds(&self) -> bool {
        let until_ms = self.until_ms.load(Ordering::Acquire);
        until_ms == FREE || self.now_ms() < until_ms || is_planted(Defect::LeaseNotChecked)
    }

    /// Whether the lease is required and has not expired at `now_ms`.
    #[must_use]
    pub fn is_valid_at(&self, now_ms: u64) -> bool {
        (now_ms + 1..FREE).contains(&self.until_ms.load(Ordering::Acquire))
    }

    /// Makes the lease required and not yet held.
    pub fn require(&self) {
        self.until_ms.store(0, Ordering::Release);
    }

    /// Ends the lease now, if it is required.
    pub fn end(&self) {
        let end = |until_ms| (until_ms != FREE).then_some(0);
        let _ = self.until_ms.try_update(Ordering::SeqCst, Ordering::SeqCst, end);
    }

    /// Stops requiring the lease, because this node is not the leader or is standalone.
    pub fn release(&self) {
        self.until_ms.store(FREE, Ordering::Release);
        self.expired_since_ms.store(0, Ordering::Release);
    }

    /// Extends the lease if it is required. Returns whether it was newly acquired.
    pub fn renew(&self, until_ms: u64) -> bool {
        let renewed = self.until_ms.try_update(Ordering::AcqRel, Ordering::Acquire, |before| {
            (before != FREE).then_some(before.max(until_ms.min(FREE - 1)))
        });
        let now_ms = self.now_ms();
        let Ok(before) = renewed else { return false };
        if now_ms >= until_ms {
            return false;
        }
        let had_expired = self.expired_since_ms.swap(0, Ordering::AcqRel) != 0;
        had_expired || now_ms >= before
    }

    /// Records that the lease has expired. Returns false if that was already known.
    pub fn mark_expired(&self) -> bool {
        if self.holds() {
            return false;
        }
        let since_ms = self.now_ms().max(1);
        self.expired_since_ms
            .compare_exchange(0, since_ms, Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
    }

    /// Milliseconds since the expiry was noticed, or `None` if it has not expired.
    #[must_use]
    pub fn expired_for_ms(&self) -> Option<u64> {
        match self.expired_since_ms.load(Ordering::Acquire) {
            0 => None,
            since_ms => Some(self.now_ms().saturating_sub(since_ms)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static NOW: AtomicU64 = AtomicU64::new(1_000);

    #[test]
    fn a_lease_holds_until_its_end_and_expires_once() {
        let lease = Lease::free();
        assert!(lease.holds() && !lease.is_required());
        assert!(!lease.renew(5), "no lease is required");
        lease.set_clock(|| NOW.load(Ordering::Relaxed));
        lease.require();
        assert!(!lease.holds());
        assert!(lease.mark_expired() && !lease.mark_expired());
        assert_eq!(lease.expired_for_ms(), Some(0));
        assert!(lease.renew(1_350));
        assert!(lease.holds() && lease.expired_for_ms().is_none());
        assert!(!lease.renew(1_200), "the expiry time never decreases");
        NOW.store(1_349, Ordering::Relaxed);
        assert!(lease.holds());
        NOW.store(1_350, Ordering::Relaxed);
        assert!(!lease.holds() && lease.mark_expired());
        lease.release();
        assert!(lease.holds() && lease.expired_for_ms().is_none());
    }
}
