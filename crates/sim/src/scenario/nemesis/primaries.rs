//! Deposes a primary between a write and its replication, which random timing rarely does.

use trefoil_clock::{Lsn, SortedMap};

use super::network::{isolate_until, mute_until, partition_until};
use super::{Delayed, Nemesis};
use crate::scenario::cluster::Cluster;
use crate::world::{Host, MS, Micros, SECOND, Thread};

/// Watches for the next write of a primary.
#[derive(Default)]
pub(super) struct PrimaryTrap {
    pub(super) is_armed: bool,
    /// Each node's last record after its previous step.
    last_lsns: SortedMap<Host, Lsn>,
    /// The last victim, which may still take itself for the primary, and when it returns.
    victim: Option<(Host, Micros)>,
}

impl Nemesis {
    /// Springs the trap if this step was a primary's write.
    pub(in crate::scenario) fn on_step(
        &mut self,
        cluster: &mut Cluster,
        host: Host,
        thread: Thread,
    ) {
        if cluster.checker.transactions.placement.is_none() {
            return;
        }
        let (trap, now) = (&mut self.primary_trap, cluster.world.now);
        let Some(node) = cluster.world.machines.get(host).and_then(|it| it.node()) else { return };
        let last = node.replica.keyspace.sequencer().last_lsn();
        let has_written = trap.last_lsns.insert(host, last).is_some_and(|before| before < last)
            && matches!(thread, Thread::FirstWorker | Thread::SecondWorker);
        let is_away = trap.victim.is_some_and(|(victim, until)| victim == host && now < until);
        let is_primary = || !node.replica.merging.led_partitions().is_empty();
        if trap.is_armed && has_written && !is_away && is_primary() {
            self.depose(cluster, host);
        }
    }

    /// Takes a primary away for long enough that a successor serves its keys.
    fn depose(&mut self, cluster: &mut Cluster, host: Host) {
        let now = cluster.world.now;
        let until = now + cluster.world.rng.within(3_200..4_500) * MS;
        let (other, has_five) = (cluster.any_host(), cluster.plan.shards >= 5);
        match cluster.world.rng.below(if has_five { 6 } else { 4 }) {
            0 => {
                cluster.note("primaries isolated during a write", host);
                isolate_until(cluster, host, until);
            }
            1 => mute_until(cluster, host, until, "primaries that cannot send a write"),
            2 => {
                cluster.note("primaries restarted in isolation", host);
                isolate_until(cluster, host, until);
                let at = now + cluster.world.rng.within(10 * MS..2 * SECOND);
                self.delay(at, Delayed::Kill(host));
            }
            3 => {
                cluster.note("primaries killed during a write", host);
                isolate_until(cluster, host, until);
                self.delay(now + 10 * MS, Delayed::KillUntil(host, until));
            }
            _ => partition_until(cluster, &[host, other], until, "primaries left in a minority"),
        }
        (self.primary_trap.is_armed, self.primary_trap.victim) = (false, Some((host, until)));
        // The clients go on while the former primary returns.
        self.quiet_at = self.quiet_at.max(until + SECOND);
        // Five nodes also survive the loss of the successor.
        let overlaps = has_five && cluster.world.rng.one_in(2);
        self.next_at = self.until.min(if overlaps { now + 2 * SECOND } else { until + 300 * MS });
    }
}
