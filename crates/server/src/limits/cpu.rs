//! Decides whether a CPU quota pauses the process enough to endanger its leases.

use std::collections::VecDeque;

use trefoil_platform::cgroup::Throttling;

/// Throttling is judged over this many samples, so that a short burst does not count.
const WINDOW_SAMPLES: usize = 5;
/// It is reported for this long, so that the problem does not flap.
const REPORT_MS: u64 = 60_000;

/// The recent samples, and when throttling was last heavy.
#[derive(Default)]
pub(super) struct ThrottleWatch {
    samples: VecDeque<(u64, Vec<Throttling>)>,
    heavy_at_ms: Option<u64>,
}

impl ThrottleWatch {
    /// Takes a sample. Returns whether throttling has been heavy lately: in half of the quota's
    /// periods, and for half of the time. A renewal then meets a pause at several of its steps.
    pub(super) fn sample(&mut self, now_ms: u64, levels: Vec<Throttling>) -> bool {
        if self.samples.len() >= WINDOW_SAMPLES
            && let Some((then_ms, before)) = self.samples.pop_front()
        {
            let is_heavy = |(now, then): (&Throttling, &Throttling)| {
                let throttled = now.throttled.saturating_sub(then.throttled);
                throttled >= now.periods.saturating_sub(then.periods).div_ceil(2).max(1)
                    && now.paused_ms.saturating_sub(then.paused_ms) >= (now_ms - then_ms) / 2
            };
            if levels.iter().zip(&before).any(is_heavy) {
                self.heavy_at_ms = Some(now_ms);
            }
        }
        self.samples.push_back((now_ms, levels));
        self.heavy_at_ms.is_some_and(|at_ms| now_ms - at_ms < REPORT_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds with a report, if the first 10 have this many throttled periods and paused time.
    fn reported(throttled: u64, paused_ms: u64) -> Vec<u64> {
        let mut watch = ThrottleWatch::default();
        let is_reported = |&second: &u64| {
            let busy = second.min(10);
            let (throttled, paused_ms) = (900 + busy * throttled, 90_000 + busy * paused_ms);
            let parent = Throttling { periods: 900 + second * 10, throttled, paused_ms };
            watch.sample(second * 1_000, vec![Throttling::default(), parent])
        };
        (0..100).filter(is_reported).collect()
    }

    #[test]
    fn only_frequent_and_long_pauses_are_reported_and_only_for_a_minute() {
        assert_eq!(reported(6, 500), Vec::from_iter(5..70));
        for (throttled, paused_ms) in [(0, 0), (10, 400), (4, 2_000)] {
            assert!(reported(throttled, paused_ms).is_empty(), "{throttled} {paused_ms}");
        }
    }
}
