//! Hybrid logical clock (HLC) timestamps: 48 bits of Unix milliseconds and a 16-bit counter.
//!
//! See Kulkarni, Demirbas, Madappa, Avva and Leone, "Logical Physical Clocks" (OPODIS 2014). A
//! timestamp is greater than every one that its node has issued or observed, so timestamp order
//! respects causality whatever the wall clock does. The caller passes the wall clock in.

use serde::{Deserialize, Serialize};

/// An HLC timestamp, ordered by milliseconds and then by counter.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct Hlc(pub u64);

const COUNTER_BITS: u32 = 16;

impl Hlc {
    /// The smallest timestamp of a millisecond.
    #[must_use]
    pub fn from_millis(unix_ms: u64) -> Hlc {
        Hlc(unix_ms << COUNTER_BITS)
    }

    /// The physical part, in Unix milliseconds.
    #[must_use]
    pub fn millis(self) -> u64 {
        self.0 >> COUNTER_BITS
    }
}

/// The physical part of a timestamp that is issued at `time_ms`.
///
/// Timestamps cannot decrease, so they stay ahead of the time after a fast clock is corrected.
/// Until `paced_until_ms` they advance at half speed, which closes the gap and still orders
/// concurrent writes by time.
#[inline]
#[must_use]
pub fn paced_ms(time_ms: u64, paced_until_ms: u64) -> u64 {
    time_ms + paced_until_ms.saturating_sub(time_ms) / 2
}

/// Issues strictly increasing timestamps, even if the wall clock steps back.
#[derive(Debug, Default)]
pub struct HlcClock {
    last: Hlc,
}

impl HlcClock {
    /// A clock whose timestamps exceed `last`, which is typically the newest one in the log.
    #[must_use]
    pub fn starting_after(last: Hlc) -> HlcClock {
        HlcClock { last }
    }

    /// Issues the next timestamp. A counter overflow carries into the milliseconds.
    #[inline]
    pub fn tick(&mut self, wall_ms: u64) -> Hlc {
        let wall = Hlc::from_millis(wall_ms).0;
        self.last = Hlc(wall.max(self.last.0 + 1));
        self.last
    }

    /// Records another node's timestamp, so that later local ones exceed it.
    pub fn observe(&mut self, seen: Hlc) {
        self.last = self.last.max(seen);
    }

    /// The highest timestamp issued or observed.
    #[must_use]
    pub fn last(&self) -> Hlc {
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_increase_when_the_wall_clock_steps_back() {
        let mut clock = HlcClock::default();
        let first = clock.tick(1_000);
        let second = clock.tick(10);
        assert!(second > first);
        assert_eq!(second.millis(), 1_000);
    }

    #[test]
    fn a_full_counter_borrows_from_the_next_millisecond() {
        let mut clock = HlcClock::starting_after(Hlc((5 << COUNTER_BITS) | 0xffff));
        assert_eq!(clock.tick(5).millis(), 6);
    }

    #[test]
    fn new_stamps_exceed_observed_ones() {
        let mut clock = HlcClock::default();
        clock.observe(Hlc::from_millis(77));
        assert!(clock.tick(3) > Hlc::from_millis(77));
    }
}
