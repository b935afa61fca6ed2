//! Deposes a primary between a write and its replication, which random timing rarely does.
//!
//! Another fault kills a primary while it is the only link between the other two nodes. The scripts
//! in `script::in_doubt` depose one during other conditional commands too, and compare the replies
//! with every serial order.

use trefoil_clock::{Lsn, SortedMap};
use trefoil_store::key::shard_of_slot;
use trefoil_store::slot::slot_of;

use super::network::{isolate_until, leave_only_links_to, mute_until, partition_until};
use super::{Delayed, Nemesis, OWNER};
use crate::invariants::serializable::Group;
use crate::scenario::cluster::Cluster;
use crate::world::{Connection, Host, MS, Micros, SECOND, Thread, words};

/// Watches for the next write of a primary.
#[derive(Default)]
pub(super) struct PrimaryTrap {
    pub(super) is_armed: bool,
    /// Each node's last record after its previous step.
    last_lsns: SortedMap<Host, Lsn>,
    /// The last victim, which may still take itself for the primary, and when it returns.
    victim: Option<(Host, Micros)>,
    /// The connections on which the last fault has written.
    connections: Vec<Connection>,
}

impl PrimaryTrap {
    /// Sends a script that writes a batch, before a client's record can hold up the node's links.
    pub(super) fn run_script(&mut self, cluster: &mut Cluster, host: Host) {
        let transactions = &mut cluster.checker.transactions;
        let id = transactions.begin_batch();
        let keys = transactions.batch_keys(id);
        let source = "for\n_,key\nin\nipairs(KEYS)do\nredis.call('SET',key,1)end";
        let connection = Connection::open(&cluster.world.network, host, OWNER);
        connection.send(&[words(&format!("EVAL {source} {} {}", keys.len(), keys.join(" ")))]);
        self.connections.push(connection);
    }
}

impl Nemesis {
    /// Springs the trap if this step was a primary's write.
    pub(in crate::scenario) fn on_step(
        &mut self,
        cluster: &mut Cluster,
        host: Host,
        thread: Thread,
    ) {
        if cluster.checker.transactions.spread.is_none() {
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
        let mut until = now + cluster.world.rng.within(3_200..4_500) * MS;
        let (other, has_five) = (cluster.any_host(), cluster.plan.shards >= 5);
        let has_more_kinds = has_five || cluster.plan.spans_partitions();
        match cluster.world.rng.below(if has_more_kinds { 6 } else { 4 }) {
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
            _ if has_five => {
                partition_until(cluster, &[host, other], until, "primaries left in a minority");
            }
            // The primary's next records depend on writes of both other nodes, so each of those can
            // apply only some partitions of them. It dies before it relays the missing writes.
            _ => {
                let at = now + cluster.world.rng.within(400 * MS..1_200 * MS);
                // A receiver keeps a blocked message for a while, even if its sender is dead.
                let healed_at = if cluster.world.rng.one_in(4) { at } else { now + 2_200 * MS };
                // The others must get by without it, even if they wait for the missing parts first.
                until += 2_500 * MS;
                leave_only_links_to(cluster, host, healed_at, "primaries killed as the only link");
                self.primary_trap.connections = write_on_others(cluster, host);
                self.delay(now + 20 * MS, Delayed::RunScript(host));
                self.delay(at, Delayed::KillUntil(host, until));
            }
        }
        (self.primary_trap.is_armed, self.primary_trap.victim) = (false, Some((host, until)));
        // The clients go on while the former primary returns.
        self.quiet_at = self.quiet_at.max(until + SECOND);
        // Five nodes also survive the loss of the successor.
        let overlaps = has_five && cluster.world.rng.one_in(2);
        self.next_at = self.until.min(if overlaps { now + 2 * SECOND } else { until + 300 * MS });
    }
}

/// Has every node but the primary write to the last partition of the accounts. A transfer's earlier
/// partitions then have no missing dependency.
fn write_on_others(cluster: &Cluster, primary: Host) -> Vec<Connection> {
    let keys = cluster.checker.transactions.keys(Group::Accounts);
    let last = keys.iter().max_by_key(|key| shard_of_slot(slot_of(key.as_bytes())));
    let line = format!("SET {{{}}}.neighbor 1", last.expect("the accounts have keys"));
    let write = |host| {
        let connection = Connection::open(&cluster.world.network, host, OWNER);
        connection.send(&[words("CONSISTENCY EVENTUAL"), words(&line)]);
        connection
    };
    cluster.active_hosts().filter(|host| *host != primary).map(write).collect()
}
