//! Damaged files. During the other faults only one machine has them, because a crash then costs its
//! copy of the data. Once the cluster has healed, all machines get some at once.

use trefoil_replica::storage::identity;

use super::losses::member_voters;
use super::{Ambush, Delayed, Nemesis, ambush};
use crate::scenario::cluster::Cluster;
use crate::scenario::damage::holds_records;
use crate::world::{Host, SECOND};

const AMBUSHES: [Ambush; 3] = [
    ambush("Repairing it from memory", false, "kill -9 during a repair"),
    ambush("repaired the damage", false, "kill -9 after a repair"),
    ambush("joining as a new node", false, "kill -9 during a rejoin"),
];

impl Nemesis {
    /// Damages a file on the run's bad disk. The first call chooses that disk.
    pub(super) fn damage_file(&mut self, cluster: &mut Cluster, host: Host) {
        let lasting_nodes = cluster.plan.nodes - cluster.plan.spare_nodes();
        let voters = member_voters(cluster);
        if let Some(voters) = voters.filter(|it| (1..lasting_nodes.min(3)).contains(it)) {
            return cluster.world.trace(format_args!("    no damage with only {voters} voters"));
        }
        let host = *self.bad_disk.get_or_insert(host % lasting_nodes);
        match cluster.world.rng.below(8) {
            0 => return self.corrupt_write(cluster, host),
            1 if cluster.is_running(host) => {
                cluster.note("nodes damaged while stopped", host);
                cluster.kill(host);
            }
            2 | 3 => self.ambushes.push(cluster.world.rng.one_of(AMBUSHES)),
            _ => {}
        }
        let hits_records = cluster.world.rng.one_in(2);
        self.damage_one(cluster, host, hits_records);
        for host in
            cluster.world.hosts().filter(|it| self.copies[*it].is_none()).collect::<Vec<_>>()
        {
            self.copies[host] = cluster.world.machines[host].copy_disk().ok();
        }
    }

    fn damage_one(&mut self, cluster: &mut Cluster, host: Host, hits_records: bool) {
        let (older, node) = (&mut self.copies[host], cluster.node_id(host));
        older.take_if(|disk| identity::read(disk).ok().flatten().map(|it| it.node) != node);
        cluster.damage_any(host, |name| holds_records(name) == hits_records, older.as_ref());
    }

    fn corrupt_write(&mut self, cluster: &mut Cluster, host: Host) {
        let prefix = cluster.world.rng.one_of(["wal-", "snap-"]);
        if cluster.may_damage(host, prefix) {
            let until = cluster.world.now + SECOND;
            cluster.note("damage: corrupted writes", host);
            cluster.world.machines[host].disk.corrupt_next_write(prefix);
            cluster.checker.on_damaged(host, prefix, until);
            self.delay(until, Delayed::EndCorruption(host));
        }
    }

    /// Damages the records and one other file of every node.
    pub(in crate::scenario) fn damage_all_nodes(&mut self, cluster: &mut Cluster) {
        for host in cluster.active_hosts().collect::<Vec<_>>() {
            self.damage_one(cluster, host, true);
            self.damage_one(cluster, host, false);
        }
    }
}
