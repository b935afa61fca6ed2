//! Wakes an event loop when its next batch is due.
//!
//! The loop checks its schedule after every poll, so it never asks whether the timer has expired.

use std::io;
use std::time::Duration;

use mio::{Registry, Token};
use trefoil_platform::Timer;

/// The shortest timer delay. At high rates, one wake-up then serves several batches, and the loop
/// does not spend its time setting timers.
const NEAREST_NS: u64 = 20_000;

/// The timer of one event loop.
#[derive(Debug)]
pub(crate) struct Wakeup {
    timer: Timer,
    /// The time that the timer is set to, on the run's clock; 0 if it is not set.
    armed_ns: u64,
}

impl Wakeup {
    pub(crate) fn register(registry: &Registry, token: Token) -> io::Result<Self> {
        let timer = Timer::register(registry, token)?;
        Ok(Self { timer, armed_ns: 0 })
    }

    /// Requests an event at `deadline_ns`, or shortly if that time has passed.
    pub(crate) fn arm(&mut self, now_ns: u64, deadline_ns: u64) -> io::Result<()> {
        let deadline_ns = deadline_ns.max(now_ns + NEAREST_NS);
        if self.armed_ns > now_ns && self.armed_ns <= deadline_ns {
            return Ok(());
        }
        self.timer.set(Duration::from_nanos(deadline_ns - now_ns), None)?;
        self.armed_ns = deadline_ns;
        Ok(())
    }

    /// The timeout for the poll that follows [`Wakeup::arm`].
    pub(crate) fn limit(&self, timeout: Duration) -> Duration {
        self.timer.limit(Some(timeout)).unwrap_or(timeout)
    }
}
