//! Tells steady growth from bursts and from a saw-tooth.

use crate::health::Growth;

/// The lengths of the periods that are compared. Slow growth, or growth in steps, shows only in
/// the longer ones.
const PERIODS_MS: [u64; 4] = [2_000, 60_000, 900_000, 7_200_000];
/// Growth is steady if the minimum of each of this many periods exceeds that of the one before.
const RISES: usize = 4;
const HOUR_MS: u64 = 3_600_000;

/// The time that `rate` takes to fill `room`. More than 30 days is no forecast.
pub(super) fn time_to_fill_ms(room: u64, rate: u64) -> Option<u64> {
    let ms = (u128::from(room) * u128::from(HOUR_MS)).checked_div(rate.into())?;
    u64::try_from(ms).ok().filter(|ms| *ms <= 30 * 24 * HOUR_MS)
}

/// The history of one quantity.
#[derive(Default)]
pub(super) struct Trend([Periods; PERIODS_MS.len()]);

impl Trend {
    /// Adds a sample. `now_ms` is monotonic.
    pub(super) fn sample(&mut self, now_ms: u64, bytes: u64) -> Growth {
        let [brief, longer @ ..]: [u64; PERIODS_MS.len()] =
            std::array::from_fn(|at| self.0[at].sample(PERIODS_MS[at], now_ms, bytes));
        let sustained = longer.into_iter().max().unwrap_or(0);
        Growth { current: brief.max(sustained), sustained }
    }
}

#[derive(Clone, Copy)]
struct Period {
    start_ms: u64,
    minimum: u64,
}

/// The latest periods of one length, the running one first.
#[derive(Default)]
struct Periods([Option<Period>; RISES + 1]);

impl Periods {
    /// Returns the slowest of the rises, so that a burst does not count.
    fn sample(&mut self, period_ms: u64, now_ms: u64, bytes: u64) -> u64 {
        match &mut self.0[0] {
            Some(it) if now_ms < it.start_ms + period_ms => it.minimum = it.minimum.min(bytes),
            _ => {
                self.0.copy_within(..RISES, 1);
                self.0[0] = Some(Period { start_ms: now_ms, minimum: bytes });
            }
        }
        let rate = |at: usize| {
            let (new, old) = (self.0[at]?, self.0[at + 1]?);
            let rise = new.minimum.checked_sub(old.minimum)?;
            Some(rise.saturating_mul(HOUR_MS) / (new.start_ms - old.start_ms))
        };
        (0..RISES).map(|at| rate(at).unwrap_or(0)).min().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The growth after each second of two hours.
    fn history(bytes_at: fn(u64) -> u64) -> Vec<Growth> {
        let mut trend = Trend::default();
        (0..7_200).map(|second| trend.sample(second * 1_000, bytes_at(second))).collect()
    }

    #[test]
    fn only_lasting_growth_is_sustained() {
        let steady = history(|s| s);
        assert_eq!(steady[10], Growth { current: 3_600, sustained: 0 });
        assert_eq!(steady[240], Growth { current: 3_600, sustained: 3_600 });
        assert_eq!(history(|s| s / 300 * 300)[3_600].sustained, 3_600, "growth in steps");
        assert_eq!(history(|s| s % 7_000)[7_000], Growth::default(), "a deletion");
        let peak = |bytes_at| history(bytes_at).iter().map(|it| it.sustained).max();
        assert_eq!(peak(|s| s + (s.clamp(1_019, 1_139) << 20)), Some(3_600), "a bulk load");
        assert_eq!(peak(|s| s % 170), Some(0), "a saw-tooth");
        assert_eq!(
            [0, 1, 2_000].map(|it| time_to_fill_ms(1_000, it)),
            [None, None, Some(1_800_000)]
        );
    }
}
