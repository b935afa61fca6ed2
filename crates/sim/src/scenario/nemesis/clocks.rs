//! Steps of the system clocks of nodes that run the timekeeper.
//!
//! Some seeds of each cluster mode run the timekeeper, and make one or all system clocks wrong.
//! Without it, clocks are stepped only in single-leader modes.

use super::{Delayed, Nemesis};
use crate::rng::Rng;
use crate::scenario::cluster::Cluster;
use crate::scenario::variants::ClockSteps;
use crate::world::{Host, SECOND};

/// System clocks within this much of each other are right.
const SKEW_MS_MAX: u64 = 200;

impl Nemesis {
    /// Perhaps steps clocks, in addition to the fault that is due.
    pub(super) fn step_clocks(&mut self, cluster: &mut Cluster, host: Host) {
        let Some(steps) = cluster.plan.clock_steps else { return };
        let now = cluster.world.now;
        let mut rng = Rng::new(now);
        let is_right = cluster.world.machines[host].clock.offset_ms.unsigned_abs() < SKEW_MS_MAX;
        match (rng.below(5), steps) {
            (0, _) if is_right => set_clock(cluster, host, rng.below(SKEW_MS_MAX) as i64),
            (1 | 2, ClockSteps::Distinct) => {
                // No two machines can have the same error.
                let error_ms =
                    (host as i64 + 1) * rng.one_of([5_000, -5_000, 3_600_000, -3_600_000]);
                set_clock(cluster, host, error_ms);
                self.delay(now + rng.within(SECOND / 2..8 * SECOND), Delayed::CorrectClock(host));
                if rng.one_in(2)
                    && !cluster.plan.damages_files()
                    && self.may_lose_power(cluster, host)
                {
                    cluster.note("clocks: reboots with a wrong clock", host);
                    cluster.power_off(host);
                }
            }
            (1 | 2, ClockSteps::Shared(error_ms)) if cluster.checker.times.shared_error_ms == 0 => {
                cluster.checker.times.shared_error_ms = error_ms;
                let until = now + rng.within(4 * SECOND..10 * SECOND);
                for host in cluster.world.hosts() {
                    set_clock(cluster, host, error_ms);
                    self.delay(until, Delayed::CorrectClock(host));
                }
            }
            _ => {}
        }
    }
}

pub(in crate::scenario) fn set_clock(cluster: &mut Cluster, host: Host, error_ms: i64) {
    let before_ms = std::mem::replace(&mut cluster.world.machines[host].clock.offset_ms, error_ms);
    cluster
        .note(if error_ms < before_ms { "clock steps back" } else { "clock steps forward" }, host);
    cluster.world.trace(format_args!("    its error is {error_ms} ms"));
}
