//! Whether the cluster is whole: the condition for starting the faults, and for ending the run.

use trefoil_replica::readiness::readiness;
use trefoil_replica::replication::FollowerState;

use super::cluster::Cluster;
use crate::invariants::{alerts, digest, diverged_key, has_foreign_keys};
use crate::world::Host;

impl Cluster {
    /// Why the cluster is not healthy, if it is not.
    pub(super) fn complaint(&self) -> Option<String> {
        self.active_hosts()
            .find_map(|host| Some(format!("n{host}: {}", self.complaint_about(host)?)))
    }

    /// An alert that a healed cluster must not have. Archives remain until an operator drops them.
    pub(super) fn lasting_alert(&self) -> Option<String> {
        let alerts = alerts(&self.world, self.active_hosts().next()?);
        alerts
            .into_iter()
            .find(|alert| !alert.advice.contains("diverged list"))
            .map(|alert| alert.text)
    }

    fn complaint_about(&self, host: Host) -> Option<String> {
        let machine = &self.world.machines[host];
        let Some(node) = machine.node().filter(|_| machine.is_serving()) else {
            return Some("down".to_owned());
        };
        machine.clock.enter(self.world.now);
        if let Err(reason) = readiness(node) {
            let trouble = node.replication.leader().and_then(|link| link.trouble);
            let import = node.regions.as_ref().and_then(|regions| regions.import());
            return Some(format!("{reason} (link: {trouble:?}, import: {import:?})"));
        }
        let own = node.replication.identity().node;
        if self.plan.is_managed() && !self.plan.is_merging() {
            let view = node.control_plane.view().filter(|view| view.raft_leader.is_some());
            let Some(view) = view.filter(|view| view.state.members.contains_key(&own)) else {
                return Some("not part of a control plane with a leader".to_owned());
            };
            if view.state.members.len() != self.active_hosts().count()
                || view.voters.len() < self.plan.voters.into()
            {
                return Some(format!(
                    "{} members and {} voters",
                    view.state.members.len(),
                    view.voters.len()
                ));
            }
        }
        let leader = if self.plan.is_managed() { self.leader_near(host) } else { self.intended };
        let Some(leading) = self.world.machines[leader].node() else {
            return Some("no leader".to_owned());
        };
        let followers = leading.replication.followers();
        let is_streaming =
            followers.iter().any(|row| row.node == own && row.state == FollowerState::Streaming);
        match machine.peers()?.leader() {
            Some(core) if host == leader => {
                let is_settled =
                    core.is_policy_in_force() && !core.is_degrading() && !core.is_degraded();
                (!is_settled).then(|| "its policy is not in force".to_owned())
            }
            _ if self.plan.witness == Some(host) || is_streaming => None,
            _ => Some(format!("not streaming from n{leader}")),
        }
    }

    /// A key on which regions or leaderless replicas disagree, if there is one.
    pub(super) fn diverged_key(&self) -> Option<String> {
        let nodes =
            self.world.machines.iter().filter_map(|machine| machine.node().map(|node| &**node));
        let leaders: Vec<_> = nodes.filter(|node| node.replication.is_leading()).collect();
        diverged_key(&leaders).filter(|_| self.plan.is_merging())
    }

    /// A node that has not reached its leader's data, if there is one.
    pub(super) fn laggard(&self) -> Option<Host> {
        let state = |host: Host| {
            let node = self.world.machines[host].node()?;
            let last = node.keyspace.sequencer().last_lsn();
            (node.log.appended() == last && !has_foreign_keys(node))
                .then(|| (node.replication.epochs().position(last), digest(&node.keyspace)))
        };
        let mut hosts = self.active_hosts().filter(|host| self.plan.witness != Some(*host));
        hosts.find(|&host| state(host).is_none() || state(host) != state(self.leader_near(host)))
    }
}
