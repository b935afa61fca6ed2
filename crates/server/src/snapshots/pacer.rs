//! Decides when the snapshot thread rests, and for how long. It reads no clock.
//!
//! The thread's low priority is not enough. The scheduler may let it keep a contended core until
//! the next timer tick, milliseconds later, and a CPU quota and a disk ignore priorities. A still
//! lower priority would starve the snapshot, and leave it descheduled while it holds a stripe lock.

use std::time::Duration;

/// How often the pacer needs a [`Usage`].
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);
/// The time constant of the moving averages. It spans several timer ticks, at which the kernel
/// updates CPU times.
const SMOOTHING: Duration = Duration::from_millis(40);

/// The work between two rests, which is about how long a request may have to wait for its core.
const SLICE_MIN: Duration = Duration::from_micros(50);
const SLICE_MAX: Duration = Duration::from_millis(1);
/// It bounds the delay of a shutdown, and the rest after a step that the disk held up.
const REST_MAX: Duration = Duration::from_millis(100);
/// A yielding snapshot rests this many times as long as it worked.
const REST_FACTOR: f64 = 2.0;
/// Under any load, a snapshot takes about one part in this many of a core or of the quota. The log
/// grows until it ends.
const GUARANTEED_PARTS: u32 = 10;

/// Activity below this share of the time is housekeeping or monitoring.
const ACTIVE_SHARE: f64 = 0.05;
/// The thread shares its core if it waits for it this long, relative to the time that it runs.
const CONTENDED_DELAY: f64 = 0.25;
/// The share of a CPU quota up to which a snapshot fills it. Using it up would pause every thread.
const QUOTA_TARGET: f64 = 0.8;
/// The default period over which the kernel enforces a quota.
const QUOTA_PERIOD: Duration = Duration::from_millis(100);

/// The processor time that the process may use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capacity {
    /// The cores that it may run on; at least 1.
    pub(super) cores: u32,
    /// Its cgroup's CPU limit in cores; above 0.
    pub(super) quota: Option<f64>,
}

/// The activity during one interval.
#[derive(Clone, Copy, Debug)]
pub(super) struct Usage {
    /// The length of the interval; above 0.
    pub(super) elapsed: Duration,
    /// The snapshot thread's CPU time.
    pub(super) own_cpu: Duration,
    /// The CPU time of the process's other threads, such as the workers and the applier.
    pub(super) other_cpu: Duration,
    /// How long the snapshot thread was ready to run but had no core.
    pub(super) run_delay: Duration,
    /// The log was synced while clients or other nodes may wait for its syncs.
    pub(super) has_urgent_sync: bool,
}

/// Moving averages of the fields of [`Usage`], as shares of the elapsed time.
#[derive(Clone, Copy)]
struct Load {
    own_cpu: f64,
    other_cpu: f64,
    run_delay: f64,
    urgent_syncs: f64,
}

/// The pacing of one snapshot.
pub(super) struct Pacer {
    capacity: Capacity,
    /// `None` until the first sample. The snapshot yields until then.
    load: Option<Load>,
    /// The CPU seconds that the process has lately used beyond [`QUOTA_TARGET`]; negative if it
    /// used less.
    quota_debt_s: f64,
}

impl Pacer {
    pub(super) fn new(capacity: Capacity) -> Pacer {
        Pacer { capacity, load: None, quota_debt_s: 0.0 }
    }

    pub(super) fn on_usage(&mut self, usage: Usage) {
        let share = |time: Duration| time.div_duration_f64(usage.elapsed);
        let new = Load {
            own_cpu: share(usage.own_cpu),
            other_cpu: share(usage.other_cpu),
            run_delay: share(usage.run_delay),
            urgent_syncs: f64::from(usage.has_urgent_sync),
        };
        let weight = usage.elapsed.div_duration_f64(SMOOTHING).min(1.0);
        self.load = Some(self.load.map_or(new, |old| old.blend(new, weight)));
        if let Some(quota) = self.capacity.quota {
            let allowed_s = |time: Duration| time.as_secs_f64() * quota * QUOTA_TARGET;
            let used_s = (usage.own_cpu + usage.other_cpu).as_secs_f64();
            // The kernel carries neither savings nor debts far into the next period.
            self.quota_debt_s = (self.quota_debt_s + used_s - allowed_s(usage.elapsed))
                .clamp(-allowed_s(SAMPLE_INTERVAL), allowed_s(QUOTA_PERIOD));
        }
    }

    /// How long to rest after a slice that took `worked`, including its waits for the disk.
    pub(super) fn rest(&self, worked: Duration) -> Duration {
        let is_needed = |load: Load| load.needs_core(self.capacity.cores) || load.needs_disk();
        let factor = match self.capacity.quota {
            Some(quota) if self.quota_debt_s > 0.0 => {
                (f64::from(GUARANTEED_PARTS) / quota - 1.0).max(REST_FACTOR)
            }
            _ if self.load.is_none_or(is_needed) => REST_FACTOR,
            _ => 0.0,
        };
        worked.mul_f64(factor).min(REST_MAX)
    }
}

/// How long to work after a rest that lasted `overslept` longer than intended. A saturated core
/// gives the thread few turns, so each has to be longer.
pub(super) fn slice(overslept: Duration) -> Duration {
    (overslept / (GUARANTEED_PARTS - REST_FACTOR as u32 - 1)).clamp(SLICE_MIN, SLICE_MAX)
}

impl Load {
    fn blend(self, new: Load, weight: f64) -> Load {
        let blend = |old: f64, new: f64| old + (new - old) * weight;
        Load {
            own_cpu: blend(self.own_cpu, new.own_cpu),
            other_cpu: blend(self.other_cpu, new.other_cpu),
            run_delay: blend(self.run_delay, new.run_delay),
            urgent_syncs: blend(self.urgent_syncs, new.urgent_syncs),
        }
    }

    /// Whether the node is active and leaves no core free. Other processes alone are left to the
    /// scheduler.
    fn needs_core(self, cores: u32) -> bool {
        let is_contended = self.run_delay > self.own_cpu * CONTENDED_DELAY;
        let spare_cores = if is_contended { 0 } else { cores.saturating_sub(1) };
        self.other_cpu > f64::from(spare_cores) + ACTIVE_SHARE
    }

    fn needs_disk(self) -> bool {
        self.urgent_syncs > ACTIVE_SHARE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Usage = Usage {
        elapsed: SAMPLE_INTERVAL,
        own_cpu: SAMPLE_INTERVAL,
        other_cpu: Duration::ZERO,
        run_delay: Duration::ZERO,
        has_urgent_sync: false,
    };

    fn busy(cores: f64) -> Usage {
        Usage { other_cpu: SAMPLE_INTERVAL.mul_f64(cores), ..IDLE }
    }

    fn yields_after(cores: u32, samples: &[Usage]) -> bool {
        let mut pacer = Pacer::new(Capacity { cores, quota: None });
        for &usage in samples {
            pacer.on_usage(usage);
        }
        !pacer.rest(SLICE_MIN).is_zero()
    }

    /// The cores that a snapshot uses in each quota period, after the first, while the node uses
    /// `other` cores.
    fn cores_under_quota(quota: f64, other: f64) -> Vec<f64> {
        let mut pacer = Pacer::new(Capacity { cores: 16, quota: Some(quota) });
        let sample = || {
            let share = SLICE_MIN.div_duration_f64(SLICE_MIN + pacer.rest(SLICE_MIN));
            pacer.on_usage(Usage { own_cpu: SAMPLE_INTERVAL.mul_f64(share), ..busy(other) });
            share
        };
        let shares: Vec<f64> = std::iter::repeat_with(sample).take(400).collect();
        shares.chunks(20).skip(1).map(|period| period.iter().sum::<f64>() / 20.0).collect()
    }

    #[test]
    fn an_idle_node_gets_full_speed_once_it_is_known_to_be_idle() {
        assert!(yields_after(1, &[]));
        assert!(!yields_after(1, &[IDLE]));
        assert!(!yields_after(1, &[IDLE, busy(0.2)]), "a single INFO command");
    }

    #[test]
    fn it_yields_only_if_the_node_leaves_no_core_free() {
        assert!(yields_after(1, &[busy(0.1)]));
        assert!(!yields_after(4, &[busy(2.9)]));
        assert!(yields_after(4, &[busy(3.5)]));
    }

    #[test]
    fn cores_that_other_processes_use_matter_only_to_an_active_node() {
        let run_delay = SAMPLE_INTERVAL / 2;
        assert!(yields_after(8, &[Usage { run_delay, ..busy(0.5) }]));
        assert!(!yields_after(8, &[Usage { run_delay, ..IDLE }]));
    }

    #[test]
    fn it_yields_at_once_to_new_load_and_outlasts_short_gaps() {
        let samples = [[IDLE; 40], [busy(0.7); 40], [IDLE; 40]].concat();
        let yields = [40, 41, 90, 120].map(|count| yields_after(1, &samples[..count]));
        assert_eq!(yields, [false, true, true, false]);
    }

    #[test]
    fn it_leaves_the_disk_to_urgent_syncs_for_twice_as_long_as_it_used_it() {
        let mut pacer = Pacer::new(Capacity { cores: 8, quota: None });
        pacer.on_usage(IDLE);
        pacer.on_usage(Usage { has_urgent_sync: true, ..IDLE });
        assert_eq!(pacer.rest(Duration::from_millis(10)), Duration::from_millis(20));
        assert_eq!(pacer.rest(Duration::from_secs(30)), REST_MAX);
    }

    #[test]
    fn it_uses_most_of_a_free_quota_but_never_all() {
        for (quota, other) in [(0.25, 0.0), (0.5, 0.0), (1.0, 0.0), (1.0, 0.5), (2.0, 1.2)] {
            for own in cores_under_quota(quota, other) {
                assert!((0.55 * quota..quota).contains(&(own + other)), "{quota} {other} {own}");
            }
        }
        assert!(cores_under_quota(2.0, 0.0).iter().all(|&own| own > 0.99));
    }

    #[test]
    fn it_keeps_a_tenth_of_a_quota_that_clients_use_up() {
        for own in cores_under_quota(0.5, 0.5) {
            assert!((own - 0.05).abs() < 0.001, "{own}");
        }
    }

    #[test]
    fn it_keeps_a_tenth_of_a_saturated_core() {
        let pacer = Pacer::new(Capacity { cores: 1, quota: None });
        for overslept in [0, 300, 1_000, 4_000, 7_000].map(Duration::from_micros) {
            let worked = slice(overslept);
            let share = worked.div_duration_f64(worked + pacer.rest(worked) + overslept);
            assert!((0.099..0.34).contains(&share), "{overslept:?} {share}");
        }
        assert_eq!(slice(Duration::from_secs(1)), SLICE_MAX);
    }
}
