//! A leader commits a record only when enough members have it (P3, P4 and safety rules 7, 9 and
//! 10), and every later history contains that record.

use trefoil_clock::{Epoch, Lsn, NodeId};
use trefoil_node::node::Node;
use trefoil_replica::storage::data_dir::load_members;
use trefoil_replication::single_leader::{AckLevel, AckPolicy, Acks, Leader, OnLost};

use super::observe::{Leading, ends};
use super::{Checker, Survivor};
use crate::world::{Host, Machine};

/// The policy in force, if it waits for followers. Under REPLICAOF, the operator may promote a
/// follower that a degraded leader has dropped.
fn strict_policy(core: &Leader, is_managed: bool) -> Option<AckPolicy> {
    let is_enforced = core.is_policy_in_force() && (is_managed || !core.is_degraded());
    Some(core.policy()).filter(|policy| is_enforced && policy.acks != Acks::Async)
}

impl Checker {
    /// Notes the commit position of a node that was the leader before this step.
    pub(super) fn observe_commit(&mut self, host: Host, machine: &Machine, node: &Node) {
        let core = machine.peers().and_then(|peers| peers.leader());
        let Some(leading) = &mut self.nodes[host].leading else { return };
        let (before, replication) = (*leading, &node.replica.replication);
        let core = core.filter(|core| replication.is_leading() && core.epoch() == before.epoch.0);
        let is_gated = core.map_or(before.is_gated, |_| replication.gates());
        // Without gating, replies leave before the state machine learns of their records.
        let commit = if is_gated { replication.commit() } else { node.replica.acknowledged() };
        let strict = core.and_then(|core| strict_policy(core, self.promises.is_managed));
        *leading = Leading { commit: commit.max(before.commit), is_gated, strict, ..before };
        if commit <= before.commit {
            return;
        }
        if core.is_some_and(|core| core.is_degraded() && core.members().is_empty()) {
            self.nodes[host].committed_alone = commit;
        }
        // A new leader starts with the commit position that it had as a follower.
        if is_gated && before.written > Lsn::ZERO && core.is_some() {
            self.check_barrier(host, before.epoch.0, commit);
        }
        let protection = core.zip(strict.filter(|_| strict == before.strict));
        for (epoch, last) in ends(&self.nodes[host].epochs, commit) {
            let progress = self.epochs.entry(epoch).or_default();
            progress.committed = progress.committed.max(last);
            if protection.is_some() {
                progress.protected = progress.protected.max(last);
            }
        }
        if let Some((core, policy)) = protection {
            self.check_quorum(host, machine, node, core, policy.level);
            self.check_election_rule(host, node, core);
        }
    }

    /// Safety rule 7: inherited records commit only together with a record of the new epoch.
    fn check_barrier(&mut self, host: Host, epoch: Epoch, commit: Lsn) {
        if self.nodes[host].epochs.position(commit).epoch != epoch && self.promises.is_managed {
            self.fail(
                "P9: barrier",
                format!("n{host} commits the inherited record {commit} in epoch {epoch}"),
            );
        }
    }

    fn check_quorum(
        &mut self,
        host: Host,
        machine: &Machine,
        node: &Node,
        core: &Leader,
        level: AckLevel,
    ) {
        let commit = core.commit();
        let is_file_damaged = self.damaged_files(host).any(|it| it == "replication.members");
        let Some(entry) = self.nodes[host].epochs.entry_of(commit) else { return };
        let progress = self.epochs.entry((entry.epoch, entry.leader)).or_default();
        let has_it = |member: &&NodeId| match level {
            AckLevel::Received => progress.logged_by(**member).appended >= commit,
            AckLevel::Flushed | AckLevel::Applied => progress.logged_by(**member).durable >= commit,
        };
        // A REPLICAOF leader that restarts knows only the members that it has saved.
        let members = match self.promises.is_managed || is_file_damaged {
            true => core.members(),
            false => load_members(&machine.disk).unwrap_or_default().nodes,
        };
        let view =
            node.replica.control_plane.view().filter(|_| core.policy().acks == Acks::CrossZone);
        let is_remote = |member: &NodeId| {
            view.as_ref().is_none_or(|it| it.state.location(*member) != it.state.location(it.own))
        };
        // Under `degrade`, the leader's own zone counts once no other zone has a member.
        let may_degrade =
            core.policy().on_lost == OnLost::Degrade && !members.iter().any(is_remote);
        let counts = |member: &&NodeId| may_degrade || is_remote(member);
        let holders = members.iter().filter(has_it).filter(counts).count();
        if core.needed_acks().is_some_and(|needed| holders < needed)
            && node.replica.replication.gates()
        {
            let text =
                format!("n{host} commits {commit}, which only {holders} members have {level:?}");
            self.fail("P3/P4: quorum", text);
        }
    }

    /// Safety rule 10: an election under the agreed electable set could not miss this commit.
    fn check_election_rule(&mut self, host: Host, node: &Node, core: &Leader) {
        let Some(agreed) =
            self.agreed.shard(node.replica.sharding.shard()).filter(|_| !self.promises.is_merging)
        else {
            return;
        };
        let Some(needed) = core.needed_acks().filter(|_| agreed.epoch == core.epoch()) else {
            return;
        };
        let members = core.members();
        let outside = members.iter().filter(|node| !agreed.electable.contains(node)).count();
        // In the worst case, the acknowledgements come from the members that are not electable.
        let is_electable = agreed.electable.contains(&node.replica.replication.identity().node);
        let holders = usize::from(is_electable) + needed.saturating_sub(outside);
        if agreed.electable.len().saturating_sub(holders) >= agreed.reports_needed() {
            let text = format!(
                "n{host} commits with {needed} of {members:?}, but {} of {:?} may elect",
                agreed.reports_needed(),
                agreed.electable
            );
            self.fail("P3/P4: rule 10", text);
        }
    }

    pub(super) fn check_commits_survive(&mut self, survivors: &[Survivor]) {
        let mut epochs = self
            .epochs
            .iter()
            .filter(|(_, it)| it.shard.is_none_or(|it| !self.promises.retired.contains(&it)));
        let lost = epochs.find(|(epoch, it)| it.protected > Survivor::last_of(survivors, **epoch));
        let is_promised = self.promises.keeps_commits && !self.promises.may_lose_commits;
        if let Some(((epoch, leader), progress)) = lost.filter(|_| is_promised) {
            let text =
                format!("record {} of epoch {epoch} (node {leader}) is lost", progress.protected);
            self.fail("P3/P4", text);
        }
    }
}

impl Survivor {
    /// The last record of an epoch that has survived.
    pub(super) fn last_of(survivors: &[Survivor], epoch: super::observe::EpochId) -> Lsn {
        let all = survivors.iter().flat_map(|survivor| ends(&survivor.epochs, survivor.end));
        all.filter(|(id, _)| *id == epoch).map(|(_, last)| last).max().unwrap_or_default()
    }
}
