//! Times consecutive commands with one clock read each.
//!
//! A command starts when the previous one ends, so the caller restarts the watch before each batch.

use std::time::Duration;

use quanta::Clock;

/// A worker's command timer.
pub struct Stopwatch {
    clock: Clock,
    lap: Lap,
}

/// A point in time, in the clock's raw unit.
#[derive(Clone, Copy, Default, Debug)]
pub struct Lap(u64);

impl Default for Stopwatch {
    /// Creates a running stopwatch.
    fn default() -> Stopwatch {
        let clock = Clock::new();
        Stopwatch { lap: Lap(clock.raw()), clock }
    }
}

impl Stopwatch {
    /// Restarts the watch.
    #[inline]
    pub fn start(&mut self) {
        self.lap = self.now();
    }

    /// The current time.
    pub fn now(&self) -> Lap {
        Lap(self.clock.raw())
    }

    /// The time that has elapsed since `lap`.
    pub fn since(&self, lap: Lap) -> Duration {
        Duration::from_nanos(self.clock.delta_as_nanos(lap.0, self.clock.raw()))
    }

    /// The end of the last command, which is also the start of the next.
    #[inline]
    pub fn last(&self) -> Lap {
        self.lap
    }

    /// Ends a command that started at `begun`, and returns its duration in nanoseconds.
    #[inline]
    pub fn end(&mut self, begun: Lap) -> u64 {
        self.start();
        self.clock.delta_as_nanos(begun.0, self.lap.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_commands_count_toward_the_outer_one() {
        let mut watch = Stopwatch::default();
        let outer = watch.last();
        let inner = watch.end(watch.last()) + watch.end(watch.last());
        // Each duration is rounded down.
        assert!(watch.end(outer) + 2 >= inner);
    }
}
