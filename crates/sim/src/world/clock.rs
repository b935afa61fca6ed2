//! A machine's clocks. They drift, and the wall clock can be stepped.
//!
//! Production code takes its clocks as plain functions. These return the time of the machine that
//! was last [entered](Clock::enter) on this thread.

use std::cell::Cell;

use super::{MS, Micros};

/// The wall clock at the start of a run, in Unix milliseconds.
pub(crate) const START_MS: u64 = 1_800_000_000_000;

thread_local! {
    static UPTIME_MS: Cell<u64> = const { Cell::new(0) };
    static WALL_MS: Cell<u64> = const { Cell::new(0) };
}

pub(super) fn uptime_ms() -> u64 {
    UPTIME_MS.get()
}

pub(super) fn wall_ms() -> u64 {
    WALL_MS.get()
}

/// The clocks of one machine.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Clock {
    /// How much faster than true time both clocks run, in parts per million.
    pub(crate) drift_ppm: i64,
    /// The monotonic clock's reading at the start of the run.
    pub(crate) initial_uptime_ms: u64,
    /// The wall clock's error, besides drift.
    pub(crate) offset_ms: i64,
}

impl Clock {
    fn elapsed_ms(&self, now: Micros) -> u64 {
        now.saturating_add_signed(now as i64 * self.drift_ppm / 1_000_000) / MS
    }

    pub(crate) fn uptime_ms(&self, now: Micros) -> u64 {
        self.initial_uptime_ms + self.elapsed_ms(now)
    }

    pub(crate) fn wall_ms(&self, now: Micros) -> u64 {
        (START_MS + self.elapsed_ms(now)).saturating_add_signed(self.offset_ms)
    }

    /// The true time that passes while this clock advances by `ms`, rounded up.
    pub(super) fn true_duration(&self, ms: u64) -> Micros {
        (ms.min(3_600_000) * MS * 1_000_000)
            .div_ceil(1_000_000u64.saturating_add_signed(self.drift_ppm))
    }

    /// Runs `work` under this clock, and returns to the clock that was entered before.
    pub(crate) fn during<T>(&self, now: Micros, work: impl FnOnce() -> T) -> T {
        let (uptime_ms, wall_ms) = (UPTIME_MS.get(), WALL_MS.get());
        self.enter(now);
        let result = work();
        UPTIME_MS.set(uptime_ms);
        WALL_MS.set(wall_ms);
        result
    }

    /// Makes this the clock that production code reads.
    pub(crate) fn enter(&self, now: Micros) {
        UPTIME_MS.set(self.uptime_ms(now));
        WALL_MS.set(self.wall_ms(now));
    }
}
