//! Faults that destroy data. They stay within the losses that the run's policy promises to survive.

use trefoil_clock::ShardId;
use trefoil_log::FaultDisk;
use trefoil_replica::control::storage;
use trefoil_replication::single_leader::{AckLevel, Acks};

use super::Nemesis;
use crate::scenario::Topology;
use crate::scenario::cluster::Cluster;
use crate::scenario::plan::Focus;
use crate::world::{Host, SECOND};

impl Nemesis {
    pub(super) fn lose_data(&mut self, cluster: &mut Cluster, host: Host) {
        match cluster.world.rng.below(12) {
            0..=2 if self.may_lose_power(cluster, host) => {
                cluster.note("power failures", host);
                cluster.power_off(host);
            }
            3 if self.may_lose_power(cluster, host) => {
                cluster.note("failed syncs", host);
                let machine = &mut cluster.world.machines[host];
                let next = machine.disk.syncs_done() + 1;
                machine.plan_disk(|faults| faults.fail_sync = Some(next));
            }
            4 if cluster.world.hosts().all(|host| self.may_lose_power(cluster, host)) => {
                cluster.note("power failures everywhere", host);
                for host in cluster.world.hosts() {
                    if cluster.is_running(host) {
                        cluster.power_off(host);
                    }
                }
            }
            5 | 6 => self.lose_disk(cluster, host),
            7..=10 if cluster.plan.is_managed() && !cluster.plan.is_merging() => {
                self.restore_old_copy(cluster, host);
            }
            11 => self.strike_disaster(cluster),
            _ => {}
        }
    }

    /// Replaces a disk by an empty one, if the cluster can survive that.
    pub(super) fn lose_disk(&mut self, cluster: &mut Cluster, host: Host) {
        if self.may_lose_disk(cluster, host) {
            cluster.note("disks lost", host);
            self.copies[host] = None;
            cluster.replace_disk(host, FaultDisk::new());
        }
    }

    /// Counts a loss, unless the policy covers no further one.
    fn take_loss(&mut self, cluster: &Cluster) -> bool {
        let plan = &cluster.plan;
        let is_promised = plan.policy.acks != Acks::Async
            || plan.alters_policy
            || plan.topology == Topology::Leaderless
            || plan.focus == Some(Focus::Races)
            || cluster.checker.transactions.spread.is_some();
        self.losses += 1;
        !(is_promised && cluster.checker.promises.keeps_commits) || self.losses <= plan.losses_max()
    }

    pub(super) fn may_lose_power(&mut self, cluster: &Cluster, host: Host) -> bool {
        let plan = &cluster.plan;
        let may_ack_unsynced = plan.policy.level == AckLevel::Received || plan.alters_policy;
        let is_promised = plan.policy.acks != Acks::Async || plan.alters_policy;
        // An operator cannot tell that a follower has lost records, and `max-loss` counts received
        // ones.
        if plan.max_loss.is_some() || (may_ack_unsynced && is_promised && !plan.is_managed()) {
            return false;
        }
        let node = cluster.world.machines[host].node();
        let is_synced = node
            .is_some_and(|node| node.replica.log.durable() >= node.replica.replication.commit());
        // A failed sync strikes later, so a leader that does not sync each record always counts.
        let keeps_commits = !may_ack_unsynced
            && is_synced
            && (plan.syncs_always || cluster.leader_near(host) != host);
        keeps_commits || self.take_loss(cluster)
    }

    /// Whether the cluster can lose this node for good, and needs no recovery.
    fn may_lose_disk(&mut self, cluster: &Cluster, host: Host) -> bool {
        let Some(node) = cluster.world.machines[host].node() else { return false };
        if cluster.plan.is_merging() {
            // Removing a member by force needs a majority of the others.
            let is_whole = cluster.active_hosts().all(|host| cluster.is_running(host))
                && host + 1 < cluster.plan.nodes
                && !member_voters(cluster).is_some_and(|voters| (1..3).contains(&voters));
            return (cluster.plan.topology == Topology::Leaderless || can_lose_region(cluster))
                && !cluster.is_changing_static_list()
                && is_whole
                && self.take_loss(cluster);
        }
        let lost = &cluster.checker.promises.lost;
        let is_other_holder = |other: Host| {
            let holder =
                cluster.world.machines[other].node().filter(|it| it.replica.replication.is_ready());
            let holder = holder.filter(|it| {
                other != host
                    && it.replica.replication.cluster() == node.replica.replication.cluster()
                    && cluster.shard_of[other] == cluster.shard_of[host]
            });
            let electable = cluster
                .checker
                .agreed
                .shard(node.replica.sharding.shard())
                .map(|shard| &shard.electable);
            holder.map(|it| it.replica.replication.identity().node).is_some_and(|id| {
                !lost.contains(&id) && electable.is_none_or(|electable| electable.contains(&id))
            })
        };
        let keeps_majority = !cluster.plan.is_managed() || can_lose_voter(cluster);
        !self.needs_recovery
            && keeps_majority
            && cluster.world.hosts().any(is_other_holder)
            && self.take_loss(cluster)
    }

    /// Puts an old copy of a disk back under the same identity, once the others know that the node
    /// had more.
    pub(super) fn restore_old_copy(&mut self, cluster: &mut Cluster, host: Host) {
        let Some(node) = cluster.node_id(host) else { return };
        let Some(Ok(log)) = self.copies[host].as_ref().map(|copy| storage::read(copy, node)) else {
            for (copy, machine) in self.copies.iter_mut().zip(&cluster.world.machines) {
                *copy = machine.copy_disk().ok();
            }
            return;
        };
        let last =
            log.entries.last().map(|it| it.index).or(log.snapshot.as_ref().map(|it| it.index));
        // A sole voter asks nobody for a vote, so the others cannot bar it.
        let snapshot = log.snapshot.as_ref().map(|it| &it.config);
        let mut configs = log.entries.iter().rev().filter_map(|it| it.config()).chain(snapshot);
        if configs.next().is_some_and(|config| config.voters.iter().eq([&node])) {
            self.copies[host] = None;
            return;
        }
        let knows = |other: Host| {
            let Some(view) =
                cluster.world.machines[other].node().and_then(|it| it.replica.control_plane.view())
            else {
                return false;
            };
            last.is_some() && view.state.synced.get(&node).copied() > last
        };
        let is_known = cluster.active_hosts().filter(|other| *other != host).all(knows);
        if is_known
            && self.may_lose_disk(cluster, host)
            && let Some(copy) = self.copies[host].take()
        {
            cluster.note("old copies restored", host);
            let leader = cluster.leader_near(host);
            cluster.checker.promises.restored.insert(node);
            cluster.replace_disk(host, copy);
            // It does most harm where few others know better.
            if leader != host && cluster.world.rng.one_in(2) {
                self.isolate(cluster, leader);
            }
        }
    }

    /// Destroys the disks of a majority of the voters, or of all electable nodes, if another node
    /// has data.
    fn strike_disaster(&mut self, cluster: &mut Cluster) {
        let is_allowed = cluster.plan.is_reckless
            && cluster.plan.shards == 1
            && cluster.checker.promises.lost.is_empty();
        let Some(view) = cluster.checker.agreed.newest().filter(|_| is_allowed) else {
            return;
        };
        let has_data = |host: Host| {
            cluster.world.machines[host]
                .node()
                .is_some_and(|node| node.replica.replication.is_ready())
                && cluster.plan.witness != Some(host)
        };
        let hosts = |nodes: Vec<_>| -> Vec<Host> {
            nodes.into_iter().filter_map(|it| cluster.host_of(it)).collect()
        };
        let electable = hosts(view.state.shards[&ShardId(0)].electable.iter().copied().collect());
        let majority = hosts(view.voters.iter().copied().take(view.voters.len() / 2 + 1).collect());
        let disasters = [
            ("all electable nodes lose their disks", electable),
            ("a majority of the voters lose their disks", majority),
        ];
        let leaves_data = |lost: &[Host]| {
            cluster.world.hosts().any(|host| !lost.contains(&host) && has_data(host))
        };
        let Some((name, lost)) = disasters.into_iter().find(|(_, lost)| leaves_data(lost)) else {
            return;
        };
        self.needs_recovery = true;
        self.copies.fill(None);
        (cluster.checker.promises.is_forced, cluster.checker.promises.keeps_commits) =
            (true, false);
        for host in lost {
            cluster.note(name, host);
            cluster.replace_disk(host, FaultDisk::new());
        }
    }
}

/// The number of voters for the member table. Until a new table has three, the loss of one is the
/// loss of the majority. A change still needs the old voters until every node has heard of it.
pub(super) fn member_voters(cluster: &Cluster) -> Option<usize> {
    let nodes = cluster.world.machines.iter().filter_map(|it| it.node());
    let counts = nodes.filter_map(|it| Some(it.replica.control_plane.live.view()?.voters.len()));
    // A node that has not received the table's log yet knows no voters.
    counts.min_by_key(|count| (*count == 0, *count))
}

/// Whether regions of one node keep a majority if one of them is lost. P24 excludes that loss.
fn can_lose_region(cluster: &Cluster) -> bool {
    cluster.plan.shard_size == 1
        && cluster.plan.shards > 2
        && !cluster.plan.has_homes()
        && cluster.checker.promises.lost.is_empty()
}

/// Whether a majority of the voters keeps its disks if one more is lost.
pub(super) fn can_lose_voter(cluster: &Cluster) -> bool {
    let agreed = &cluster.checker.agreed;
    let Some(newest) = agreed.newest() else { return false };
    let mut views = cluster
        .world
        .machines
        .iter()
        .filter_map(|machine| machine.node()?.replica.control_plane.view());
    let is_settled = agreed.voters_changed_at + 2 * SECOND < cluster.world.now
        && views.all(|view| view.voters == newest.voters)
        && newest.state.barred.is_empty();
    let lost = newest.voters.intersection(&cluster.checker.promises.lost).count();
    is_settled && lost + 1 < newest.voters.len().div_ceil(2)
}

#[cfg(test)]
mod tests {
    use trefoil_config::settings::Settings;

    use super::*;
    use crate::rng::Rng;
    use crate::scenario::plan::Plan;
    use crate::world::{Keep, World};

    #[test]
    fn regions_whose_clients_race_lose_one_copy_but_not_all() {
        for (focus, expected) in [(Some(Focus::Races), [true, false]), (None, [true, true])] {
            let drawn = Plan::draw(Topology::Regions, &mut Rng::new(1));
            let plan = Plan { focus, policy: Settings::default().policy(), ..drawn };
            let mut nemesis = Nemesis::new(plan.nodes);
            let cluster = Cluster::new(plan, World::new(Rng::new(1), Keep::Hash));
            assert_eq!([0, 1].map(|host| nemesis.may_lose_power(&cluster, host)), expected);
        }
    }
}
