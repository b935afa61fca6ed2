//! Whether the cluster is whole: the condition for starting the faults, and for ending the run.

use std::collections::BTreeSet;

use trefoil_cluster::control::ControlView;
use trefoil_cluster::state::Preference;
use trefoil_node::node::Node;
use trefoil_replica::health::readiness::readiness;
use trefoil_replica::single_leader::replication::FollowerState;
use trefoil_replica::topology::Mode;
use trefoil_replication::multi_leader::homes::KeyHome;

use super::cluster::Cluster;
use crate::invariants::{alerts, digest, diverged_key, has_foreign_keys};
use crate::world::Host;

impl Cluster {
    /// Why the cluster is not healthy, if it is not.
    pub(super) fn complaint(&self) -> Option<String> {
        self.active_hosts()
            .find_map(|host| Some(format!("n{host}: {}", self.complaint_about(host)?)))
    }

    /// Why ordered commands do not yet run where the plan wants them, if they do not.
    pub(super) fn unsettled_default_home(&self) -> Option<String> {
        self.active_hosts().find_map(|host| {
            let node = self.world.machines[host].node()?;
            if node.topology().mode != Mode::MultiLeader {
                return None;
            }
            let default = node.replica.home_table().and_then(|table| table.default_home());
            let is_planned =
                |it: KeyHome| it.awaits.is_none() && it.is_local != self.plan.has_default_home;
            if default.is_some_and(is_planned) {
                return None;
            }
            Some(format!("the default home of n{host} is {default:?}"))
        })
    }

    /// Whether a node has a default home that the plan does not want.
    pub(super) fn has_unwanted_home(&self, node: &Node) -> bool {
        let default = node.replica.home_table().and_then(|table| table.default_home());
        !self.plan.has_default_home && default.is_some_and(|it| !it.is_local)
    }

    /// An alert that a healed cluster must not have. Archives remain until an operator drops them,
    /// and timestamps stay paced for a while.
    pub(super) fn lasting_alert(&self) -> Option<String> {
        let alerts = alerts(&self.world, self.active_hosts().next()?);
        alerts
            .into_iter()
            .filter(|alert| !alert.text.ends_with("ahead after a fast clock"))
            .find(|alert| !alert.advice.contains("diverged list"))
            .map(|alert| alert.text)
    }

    fn complaint_about(&self, host: Host) -> Option<String> {
        let machine = &self.world.machines[host];
        let Some(node) = machine.node().filter(|_| machine.is_serving()) else {
            return Some(machine.rejoin_problem().unwrap_or_else(|| "down".to_owned()));
        };
        machine.clock.enter(self.world.now);
        if let Err(reason) = readiness(&node.replica) {
            let trouble = node.replica.replication.leader().and_then(|link| link.trouble);
            let import = node.replica.merging.import();
            return Some(format!("{reason} (link: {trouble:?}, import: {import:?})"));
        }
        let own = node.replica.replication.identity().node;
        if self.plan.is_managed() && !self.plan.is_merging() {
            let view = node.replica.control_plane.view().filter(|view| view.raft_leader.is_some());
            let Some(view) = view.filter(|view| view.state.members.contains_key(&own)) else {
                return Some("not part of a control plane with a leader".to_owned());
            };
            if view.state.members.len() != self.active_hosts().count()
                || view.voters.len() < self.plan.voting_nodes()
            {
                return Some(format!(
                    "{} members and {} voters",
                    view.state.members.len(),
                    view.voters.len()
                ));
            }
            if let Some(complaint) = misplacement(&view).filter(|_| !self.plan.zones.is_empty()) {
                return Some(complaint.to_owned());
            }
        }
        let leader = if self.plan.is_managed() { self.leader_near(host) } else { self.intended };
        let Some(leading) = self.world.machines[leader].node() else {
            return Some("no leader".to_owned());
        };
        let streams = |node: &Node| {
            let followers = node.replica.replication.followers();
            followers.iter().any(|row| row.node == own && row.state == FollowerState::Streaming)
        };
        let is_streaming = match self.relay_of(host, leader) {
            Some(zone) => {
                zone.iter().filter_map(|it| self.world.machines[*it].node()).any(|it| streams(it))
            }
            None => streams(leading),
        };
        match machine.peers()?.leader() {
            Some(core) if host == leader => {
                let is_settled = core.is_policy_in_force() && !core.is_degraded();
                (!is_settled).then(|| "its policy is not in force".to_owned())
            }
            _ if self.plan.witness == Some(host) || is_streaming => None,
            _ => Some(format!("not streaming from n{leader}")),
        }
    }

    /// The machines of which one must relay the log to `host`, so that its zone gets one stream.
    fn relay_of(&self, host: Host, leader: Host) -> Option<Vec<Host>> {
        let node = self.world.machines[host].node().filter(|_| self.plan.is_read_replica(host))?;
        let view = node.replica.control_plane.view()?;
        let has_source = !view.state.sources_of(view.own, self.node_id(leader)?).is_empty();
        has_source.then(|| self.plan.hosts_in(self.plan.zones[host]))
    }

    /// A key on which regions or leaderless replicas disagree, if there is one.
    pub(super) fn diverged_key(&self) -> Option<String> {
        let nodes =
            self.world.machines.iter().filter_map(|machine| machine.node().map(|node| &**node));
        let leaders: Vec<_> = nodes.filter(|node| node.replica.replication.is_leading()).collect();
        diverged_key(&leaders).filter(|_| self.plan.is_merging())
    }

    /// A node that has not reached its leader's data, if there is one.
    pub(super) fn laggard(&self) -> Option<Host> {
        let state = |host: Host| {
            let node = self.world.machines[host].node()?;
            let last = node.replica.keyspace.sequencer().last_lsn();
            (node.replica.log.appended() == last && !has_foreign_keys(node))
                .then(|| (node.replica.replication.position(last), digest(&node.replica.keyspace)))
        };
        let mut hosts = self.active_hosts().filter(|host| self.plan.witness != Some(*host));
        hosts.find(|&host| state(host).is_none() || state(host) != state(self.leader_near(host)))
    }
}

/// Why the voters or the leader are not where the cluster should have moved them.
fn misplacement(ControlView { state, voters, shard, .. }: &ControlView) -> Option<&'static str> {
    let zones: BTreeSet<_> =
        voters.iter().map(|node| state.location(*node).map(|it| &it.zone)).collect();
    let leader = state.shards.get(shard)?.leader;
    let is_better = |node| {
        state.preference(node) != Preference::Barred
            && state.zone_rank(node) < state.zone_rank(leader)
    };
    if zones.len() < voters.len() {
        return Some("two voters share a zone");
    }
    state.nodes_of(*shard).any(is_better).then_some("the leader is not in the preferred zone")
}
