//! The peers' clocks, measured as in Cristian's algorithm: a report was made within its round trip.

use super::SECOND_US;
use crate::{NodeId, SortedMap};

/// Two clocks agree if they differ by at most this much, plus the error of the measurement.
const AGREE_US: i64 = 400_000;
/// A peer whose last report is older than this is unreachable.
const FRESH_US: i64 = 3 * SECOND_US;
/// A slower report says too little about the peer's clock.
const ROUND_TRIP_US_MAX: i64 = 2 * SECOND_US;
/// Half the range of a stamp, which leaves room for pacing.
const MS_MAX: i64 = 1 << 47;

/// One node's clocks, as it reports them to a peer.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ClockReport {
    /// The node's time in Unix microseconds.
    pub time_us: i64,
    /// Its system clock.
    pub system_us: i64,
    /// See [`super::Timekeeper::is_checked`].
    pub is_checked: bool,
    /// Rises whenever an operator sets the cluster's time with `REPLICATION ACCEPT-CLOCK`. A node
    /// takes the time of a checked peer with a higher generation.
    pub generation: u64,
    /// The Unix time in milliseconds until which timestamps run ahead, or 0. See
    /// [`crate::paced_ms`].
    pub paced_until_ms: u64,
}

impl ClockReport {
    /// The numbers that are sent on a clock link.
    #[must_use]
    pub fn to_numbers(self) -> [i64; 5] {
        let (generation, until) =
            (self.generation.cast_signed(), self.paced_until_ms.cast_signed());
        [self.time_us, self.system_us, self.is_checked.into(), generation, until]
    }

    /// Reads a report, unless a number is missing or out of range. Later releases may append
    /// numbers.
    #[must_use]
    pub fn from_numbers(numbers: &[i64]) -> Option<ClockReport> {
        let &[time_us, system_us, checked, generation, until] = numbers.first_chunk()?;
        let in_range = [time_us / 1_000, system_us / 1_000, generation, until];
        in_range.iter().all(|number| (0..MS_MAX).contains(number)).then_some(ClockReport {
            time_us,
            system_us,
            is_checked: checked != 0,
            generation: generation.cast_unsigned(),
            paced_until_ms: until.cast_unsigned(),
        })
    }
}

/// A clock's offset from the local monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) offset_us: i64,
    error_us: i64,
}

impl Reading {
    pub(super) fn exact(offset_us: i64) -> Reading {
        Reading { offset_us, error_us: 0 }
    }

    pub(super) fn agrees_with(self, offset_us: i64) -> bool {
        (self.offset_us - offset_us).abs() <= AGREE_US + self.error_us
    }
}

/// The reading that most others agree with, and their number including itself. The earliest wins a
/// tie.
pub(super) fn most_common<I: Iterator<Item = Reading>>(
    readings: impl Fn() -> I,
) -> Option<(Reading, usize)> {
    let support = |of: Reading| readings().filter(|it| it.agrees_with(of.offset_us)).count();
    readings().map(|it| (it, support(it))).max_by_key(|(it, count)| (*count, -it.offset_us))
}

/// A peer's latest report.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) time: Reading,
    pub(super) system: Reading,
    pub(super) is_checked: bool,
    pub(super) generation: u64,
    pub(super) paced_until_ms: u64,
    received_us: i64,
}

#[derive(Default, Debug)]
pub(super) struct Samples(SortedMap<NodeId, Sample>);

impl Samples {
    pub(super) fn add(&mut self, now_us: i64, asked_us: i64, peer: NodeId, report: ClockReport) {
        if now_us - asked_us > ROUND_TRIP_US_MAX {
            return;
        }
        let error_us = (now_us - asked_us) / 2;
        let reading = |us: i64| Reading { offset_us: us - (now_us - error_us), error_us };
        let ClockReport { is_checked, generation, paced_until_ms, .. } = report;
        let (time, system) = (reading(report.time_us), reading(report.system_us));
        let received_us = now_us;
        let sample = Sample { time, system, is_checked, generation, paced_until_ms, received_us };
        self.0.insert(peer, sample);
    }

    pub(super) fn expire(&mut self, now_us: i64) {
        self.0.retain(|_, sample| now_us - sample.received_us <= FRESH_US);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Sample> {
        self.0.values()
    }
}
