//! A machine's clocks. They drift, and the system clock can be stepped.
//!
//! Production code takes its clocks as plain functions. These return the time of the machine that
//! was last [entered](Clock::enter) on this thread.

use std::cell::Cell;

use super::{MS, Micros};

/// The true time at the start of a run, in Unix milliseconds.
pub(crate) const START_MS: u64 = 1_800_000_000_000;

/// A machine's clocks at one moment.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    pub(super) uptime_us: i64,
    pub(super) system_us: i64,
    /// See [`Clock::time_offset_us`].
    pub(super) time_offset_us: Option<i64>,
}

thread_local! {
    pub(super) static ENTERED: Cell<Reading> =
        const { Cell::new(Reading { uptime_us: 0, system_us: 0, time_offset_us: None }) };
}

impl Reading {
    fn wall_ms(self) -> u64 {
        self.time_offset_us.map_or(self.system_us, |offset_us| self.uptime_us + offset_us) as u64
            / MS
    }
}

pub(super) fn uptime_ms() -> u64 {
    ENTERED.get().uptime_us as u64 / MS
}

pub(super) fn wall_ms() -> u64 {
    ENTERED.get().wall_ms()
}

/// The clocks of one machine.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Clock {
    /// How much faster than true time the clocks run, in parts per million.
    pub(crate) drift_ppm: i64,
    /// The monotonic clock's reading at the start of the run.
    pub(crate) initial_uptime_ms: u64,
    /// The system clock's error, besides drift.
    pub(crate) offset_ms: i64,
    /// The system clock is slewed, as by NTP, so that only the monotonic clock drifts.
    pub(crate) is_slewed: bool,
    /// The node's time minus the monotonic clock. Without a timekeeper, a node uses the system
    /// clock.
    pub(crate) time_offset_us: Option<i64>,
}

impl Clock {
    fn read(&self, now: Micros) -> Reading {
        let elapsed_us = now as i64 + now as i64 * self.drift_ppm / 1_000_000;
        let start_us = (START_MS as i64 + self.offset_ms) * 1_000;
        Reading {
            uptime_us: (self.initial_uptime_ms * MS) as i64 + elapsed_us,
            system_us: start_us + if self.is_slewed { now as i64 } else { elapsed_us },
            time_offset_us: self.time_offset_us,
        }
    }

    pub(crate) fn uptime_ms(&self, now: Micros) -> u64 {
        self.read(now).uptime_us as u64 / MS
    }

    /// The node's time.
    pub(crate) fn wall_ms(&self, now: Micros) -> u64 {
        self.read(now).wall_ms()
    }

    /// How far the node's time is ahead of the true time.
    pub(crate) fn error_ms(&self, now: Micros) -> i64 {
        self.wall_ms(now) as i64 - (START_MS + now / MS) as i64
    }

    /// The true time that passes while this clock advances by `ms`, rounded up.
    pub(super) fn true_duration(&self, ms: u64) -> Micros {
        (ms.min(3_600_000) * MS * 1_000_000)
            .div_ceil(1_000_000u64.saturating_add_signed(self.drift_ppm))
    }

    /// Runs `work` under this clock, and returns to the clock that was entered before.
    pub(crate) fn during<T>(&self, now: Micros, work: impl FnOnce() -> T) -> T {
        let before = ENTERED.replace(self.read(now));
        let result = work();
        ENTERED.set(before);
        result
    }

    /// Makes this the clock that production code reads.
    pub(crate) fn enter(&self, now: Micros) {
        ENTERED.set(self.read(now));
    }
}
