//! Partial failures: the process lives, but a thread, the disk or the clock does not work.

use super::{Delayed, Nemesis};
use crate::scenario::cluster::Cluster;
use crate::world::{Host, MS, Thread};

const BACKGROUND: [Thread; 6] = [
    Thread::Applier,
    Thread::Peers,
    Thread::Control,
    Thread::Slots,
    Thread::Receivers,
    Thread::Membership,
];

impl Nemesis {
    /// Makes the followers' data lag behind their slot map.
    pub(super) fn stall_applier(&mut self, cluster: &mut Cluster, host: Host) {
        let until = self.draw_end(cluster);
        let followers = cluster.world.hosts().filter(|it| cluster.leader_near(*it) != *it);
        for follower in followers.collect::<Vec<_>>() {
            cluster.world.machines[follower].stall(&[Thread::Applier], until);
        }
        cluster.note("stuck appliers", host);
    }

    pub(super) fn fail_in_part(&mut self, cluster: &mut Cluster, host: Host) {
        let until = self.draw_end(cluster);
        let (machine, rng) = (&mut cluster.world.machines[host], &mut cluster.world.rng);
        let name = match rng.below(12) {
            0..=2 => {
                machine.stall(&Thread::ALL, until);
                "pauses"
            }
            3 => {
                machine.stall(
                    &[Thread::WORKERS[rng.below(machine.config.workers as u64) as usize]],
                    until,
                );
                "stuck workers"
            }
            4 | 5 => {
                machine.stall(&[rng.one_of(BACKGROUND)], until);
                "stuck background threads"
            }
            6 => {
                machine.stall(&Thread::WRITERS, until);
                "hung disks"
            }
            7 => {
                machine.syncs_hang_until = machine.syncs_hang_until.max(until);
                "hung syncs"
            }
            8 => {
                let usual =
                    std::mem::replace(&mut machine.sync_time, rng.within(30 * MS..300 * MS));
                self.delay(until, Delayed::RestoreSyncTime(host, usual));
                "slow disks"
            }
            9 | 10 => {
                let capacity = machine.disk.used_bytes() + rng.below(200);
                machine.plan_disk(|faults| faults.capacity_bytes = Some(capacity));
                self.delay(until, Delayed::FreeDisk(host));
                "full disks"
            }
            // The merging modes need the timekeeper, whose runs have their own steps.
            _ if cluster.plan.is_merging() || machine.keeps_time => return,
            _ => {
                let offset_ms = rng.below(6_000) as i64 - 3_000;
                let before = std::mem::replace(&mut machine.clock.offset_ms, offset_ms);
                cluster.checker.promises.clock_stepped_at = Some(cluster.world.now);
                if offset_ms < before { "clock steps back" } else { "clock steps forward" }
            }
        };
        cluster.note(name, host);
        cluster.world.trace(format_args!("    until {until}"));
    }
}
