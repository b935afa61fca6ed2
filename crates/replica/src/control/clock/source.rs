//! The one source of time for everything in the process that stamps records or expires keys.

use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::UNIX_EPOCH;

use rustix::time::{ClockId, clock_gettime};

/// The node's time minus the monotonic clock. Tools, which run no node, leave it unset.
static OFFSET_US: AtomicI64 = AtomicI64::new(UNSET);
const UNSET: i64 = i64::MIN;

/// A reading of both clocks that took longer was interrupted, and could be mistaken for a step.
const READING_US_MAX: i64 = 200;
const READINGS_MAX: usize = 100;

/// The node's time in Unix milliseconds. It ignores steps of the system clock until they are
/// adopted.
#[inline]
#[must_use]
pub fn now_ms() -> u64 {
    now_us() / 1_000
}

/// Like [`now_ms`], in microseconds.
#[inline]
#[must_use]
pub fn now_us() -> u64 {
    let now_us = match OFFSET_US.load(Acquire) {
        UNSET => system_us(),
        offset_us => uptime_us() + offset_us,
    };
    now_us.max(0).cast_unsigned()
}

/// The monotonic clock. It keeps running while the machine is suspended.
#[inline]
#[must_use]
pub fn uptime_us() -> i64 {
    trefoil_platform::uptime_us()
}

/// The processor time of the calling thread. A limit on work that uses it is independent of the
/// machine's other load.
#[must_use]
pub fn thread_cpu_ms() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    (time.tv_sec * 1_000 + time.tv_nsec / 1_000_000).cast_unsigned()
}

/// The system clock in Unix microseconds.
#[must_use]
pub fn system_us() -> i64 {
    UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_micros() as i64)
}

/// The clocks of the machine on which a node runs.
pub trait MachineClocks: Send + Sync {
    /// The monotonic clock.
    fn uptime_us(&self) -> i64;

    /// The monotonic clock and the system clock at the same moment.
    fn read(&self) -> (i64, i64);

    /// Sets the node's time as an offset from the monotonic clock, and returns how far it moved.
    fn set_offset(&self, offset_us: i64) -> i64;

    /// Identifies the origin of the monotonic clock, if that is possible.
    fn boot_name(&self) -> Option<String>;
}

/// The operating system's clocks. A process is one node, so the time that it sets is global.
pub struct OsClocks;

impl MachineClocks for OsClocks {
    fn uptime_us(&self) -> i64 {
        uptime_us()
    }

    fn read(&self) -> (i64, i64) {
        let mut best = (i64::MAX, 0, 0);
        for _ in 0..READINGS_MAX {
            let (before_us, system_us, after_us) = (uptime_us(), system_us(), uptime_us());
            best = best.min((after_us - before_us, before_us.midpoint(after_us), system_us));
            if best.0 <= READING_US_MAX {
                break;
            }
        }
        (best.1, best.2)
    }

    fn set_offset(&self, offset_us: i64) -> i64 {
        match OFFSET_US.swap(offset_us, Release) {
            UNSET => 0,
            before_us => offset_us - before_us,
        }
    }

    fn boot_name(&self) -> Option<String> {
        trefoil_platform::uptime_origin()
    }
}
