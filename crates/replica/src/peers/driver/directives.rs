//! Executes the control plane's directives: lead, follow, fence or hand over.
//!
//! Invariants: a managed node leads only in epochs granted to it; after reporting an epoch as
//! fenced it accepts no record of that epoch; after resigning it acknowledges nothing.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{ClusterId, Epoch, NodeId, Position};
use trefoil_cluster::state::{Addresses, Directive, FIRST_SHARD, ResignReason};
use trefoil_log::Disk;
use trefoil_replication::single_leader::{LinkId, Proposals};

use super::leading::leader_options;
use super::transition::{NextEpoch, Transition};
use super::{Part, Peers};
use crate::Held;
use crate::control::state::{Electable, Resigned, ShardStatus};
use crate::single_leader::replication::{PeerCommand, Role};
use crate::storage::data_dir::{LeaderAddress, PortKind, SavedMembers};
use crate::storage::wal::LogHealth;

/// How many milliseconds a handover's write pause outlasts its deadline. The role change normally
/// ends it sooner.
const PAUSE_MARGIN_MS: u64 = 1_000;

/// This node's progress in executing directives.
#[derive(Default)]
pub(super) struct ControlState {
    /// The epoch that was revoked, until another one is granted.
    fenced: Option<Epoch>,
    /// The node that the latest directive named as the leader.
    pub(super) leader: Option<NodeId>,
    handover: Option<Handover>,
    /// The epoch that this node starts once it has taken over the cluster id.
    pub(super) leads_after_adopting: Option<Epoch>,
    /// Proposed electable sets that are not yet committed.
    pub(super) asked: Proposals<SavedMembers>,
    /// The resignation to report once this node has stopped acknowledging.
    parting: Option<Resigned>,
    /// The log had no room for an epoch, and still refuses writes.
    pub(super) lacks_room: bool,
}

/// A majority home that reaches no other region does not hold up a handover for longer.
const CONFIRM_MS_MAX: u64 = 1_000;

/// A handover in progress.
struct Handover {
    to: NodeId,
    until_ms: u64,
    /// Until then, it waits for other regions to confirm the replies of a majority home.
    confirms_until_ms: u64,
    /// Whether all running writes have finished.
    quiet: bool,
}

impl ControlState {
    pub(super) fn is_fenced(&self) -> bool {
        self.fenced.is_some()
    }
}

impl LeaderAddress {
    pub(super) fn of_member(addresses: &Addresses) -> LeaderAddress {
        let (host, port) = (addresses.peers.host(), addresses.peers.port());
        LeaderAddress { host, port, door: PortKind::Peers }
    }
}

impl<D: Disk> Peers<D> {
    pub(super) fn is_managed(&self) -> bool {
        self.replica.topology().is_managed()
    }

    /// Whether `node` is missing from this shard's latest known membership.
    pub(super) fn is_unknown_node(&self, node: NodeId) -> bool {
        let view = self.replica.control_plane.view().filter(|_| self.is_managed());
        view.is_some_and(|view| {
            !view.state.members.contains_key(&node) || view.state.shard_of(node) != view.shard
        })
    }

    /// Starts a managed node, which idles until it gets a directive.
    pub(super) fn await_directive(&mut self) {
        Peers::<D>::publish_role(&self.replica, Role::Following);
        self.part = Part::Idle;
    }

    /// Accepts a directive from the control plane.
    pub(super) fn take_directive(&mut self, cluster: ClusterId, directive: Directive) {
        match directive {
            Directive::Nothing => {}
            Directive::Fence { epoch } => self.fence(epoch),
            Directive::Decline { epoch } if is_planted(Defect::EpochMinted) => {
                self.begin_lead(epoch.next());
            }
            Directive::Decline { epoch } => self.refuse_grant(epoch),
            Directive::Lead { epoch, members, acks } => {
                self.agreed.fenced = None;
                if let Part::Leading(leading) = &mut self.part {
                    if self.replica.replication.epoch() == epoch {
                        // Another node has joined this formerly standalone leader.
                        let options =
                            leader_options(&self.replica, self.replica.replication.identity());
                        leading.core.set_absent_after(options.absent_after_ms);
                        return;
                    }
                    // This node still leads an old epoch: step down first, then retry.
                    let again = PeerCommand::Agreed {
                        cluster,
                        directive: Directive::Lead { epoch, members, acks },
                    };
                    self.replica.replication.orders.put(again);
                    self.change = Some(Transition::Depose);
                    self.advance_transition();
                    return;
                }
                let nodes = members.into_iter().collect();
                self.members = SavedMembers { acks, nodes };
                self.agreed.asked.clear();
                self.agreed.leads_after_adopting = self.must_adopt(cluster).then_some(epoch);
                self.change = Some(match self.agreed.leads_after_adopting {
                    Some(_) => Transition::adopt(cluster),
                    None => Transition::lead(NextEpoch::Granted(epoch)),
                });
                self.advance_transition();
            }
            Directive::Follow { leader, addresses, .. } => {
                self.agreed.leader = Some(leader);
                self.follow_member(cluster, &addresses);
            }
        }
    }

    /// The first node of a new shard starts the shard's log, and has no leader to take the cluster
    /// id from.
    fn must_adopt(&self, cluster: ClusterId) -> bool {
        self.replica.sharding.shard() != FIRST_SHARD
            && self.replica.replication.cluster() != cluster
    }

    fn follow_member(&mut self, cluster: ClusterId, addresses: &Addresses) {
        let address = LeaderAddress::of_member(addresses);
        let was_fenced = self.agreed.fenced.take().is_some();
        if let Part::Following(following) = &mut self.part
            && following.leader == address
            && !was_fenced
        {
            return;
        }
        let adopts = self.replica.replication.cluster() != cluster;
        self.change = Some(Transition::follow(address, adopts));
        self.advance_transition();
    }

    /// Stops accepting and sending records of this epoch.
    fn fence(&mut self, epoch: Epoch) {
        self.agreed.fenced = Some(epoch);
        self.agreed.asked.clear();
        match &self.part {
            Part::Leading(_) | Part::Recovering(_) => {
                self.change = Some(Transition::Depose);
                self.advance_transition();
            }
            Part::Following(_) => {
                let links: Vec<LinkId> = self.inbound.keys().copied().collect();
                for link in links {
                    self.drop_link(link);
                }
            }
            Part::Idle => {}
        }
    }

    /// Whether this node is fenced and must not connect to a leader.
    pub(super) fn is_fenced(&self) -> bool {
        self.agreed.is_fenced()
    }

    /// Declines a granted epoch.
    pub(super) fn refuse_grant(&mut self, epoch: Epoch) {
        let end = self.replica.replication.position(self.log_end());
        self.replica.control_plane.proposals.resign(Resigned {
            epoch,
            end,
            to: None,
            reason: ResignReason::Unclean,
        });
        self.replica.host.wake_control();
    }

    /// Reports this node's status to the control plane.
    pub(super) fn stand(&mut self) {
        if self.change.is_some() {
            return;
        }
        let replication = &self.replica.replication;
        let logged = self.log_end();
        let taken_in = match &self.part {
            Part::Following(following) => following.core.end(),
            Part::Idle | Part::Leading(_) | Part::Recovering(_) => {
                replication.position(self.replica.keyspace.sequencer().last_lsn())
            }
        };
        let is_logged = logged >= taken_in.lsn;
        // The report still counts in an election, but electing this node again would only use up
        // epochs.
        self.agreed.lacks_room &= self.replica.log.health() != LogHealth::Writing;
        let standing = ShardStatus {
            led: matches!(self.part, Part::Leading(_)).then(|| replication.epoch()),
            fenced: self.agreed.fenced.filter(|_| is_logged),
            end: if is_logged { taken_in } else { Position::default() },
            whole: logged >= self.options.ready_after && !self.agreed.lacks_room,
            intact: self.is_intact(),
        };
        if self.replica.control_plane.proposals.stand(standing) {
            self.replica.host.wake_control();
        }
    }

    /// Proposes an electable set. [`Peers::on_published`] confirms it.
    pub(super) fn publish(&mut self, saved: SavedMembers) {
        if *self.agreed.asked.newest().unwrap_or(&self.members) == saved {
            return;
        }
        let own = self.replica.replication.identity().node;
        let electable = Electable {
            epoch: self.replica.replication.epoch(),
            nodes: saved.nodes.iter().copied().chain([own]).collect(),
            acks: saved.acks,
        };
        if is_planted(Defect::ElectableEarly) {
            self.replica.replication.orders.put(PeerCommand::Published(electable.clone()));
        }
        self.agreed.asked.add(saved);
        self.replica.control_plane.proposals.publish(electable);
        self.replica.host.wake_control();
    }

    /// Whether the pending rule must go through consensus first, so that an election finds the
    /// writes acknowledged under either rule (safety rule 10).
    pub(super) fn is_rule_unpublished(&mut self) -> bool {
        if !self.is_managed() || !matches!(self.part, Part::Leading(_)) {
            return false;
        }
        let acks = self.election_acks();
        let members = self.next_members().len();
        // An earlier proposal may still commit, and elections would then use its rule.
        let is_careful =
            |asked: &SavedMembers| asked.acks.more_careful(acks, members) == asked.acks;
        if self.members.acks == acks && self.agreed.asked.all().all(is_careful) {
            return false;
        }
        let nodes = self.next_members().to_vec();
        self.publish(SavedMembers { acks, nodes });
        true
    }

    /// The next electable set, including pending proposals, which the leader is waiting for.
    pub(super) fn next_members(&self) -> &[NodeId] {
        &self.agreed.asked.newest().unwrap_or(&self.members).nodes
    }

    /// Proposes again without nodes that have left the cluster, which would never be accepted.
    pub(super) fn drop_unknown_nodes(&mut self) {
        let is_unknown_node = |node: &&NodeId| self.is_unknown_node(**node);
        let Some(&stranger) = self.next_members().iter().find(is_unknown_node) else { return };
        self.lead(|core, _, out| core.on_member_refused(stranger, out));
        let Part::Leading(leading) = &self.part else { return };
        if self.next_members().contains(&stranger) {
            let saved = SavedMembers { acks: self.election_acks(), nodes: leading.core.members() };
            self.publish(saved);
        }
    }

    /// Handles a committed electable set, and proposes any later change.
    pub(super) fn on_published(&mut self, published: &Electable) {
        if !matches!(self.part, Part::Leading(_))
            || published.epoch != self.replica.replication.epoch()
        {
            return;
        }
        let own = self.replica.replication.identity().node;
        let nodes = published.nodes.iter().copied().filter(|&node| node != own).collect();
        self.members = SavedMembers { acks: published.acks, nodes };
        self.agreed.asked.on_agreed(&self.members);
        self.replica.replication.set_members(self.members.nodes.clone());
        let mut more = Vec::new();
        if let Part::Leading(leading) = &mut self.part {
            leading.core.on_members_persisted(&self.members.nodes, &mut more);
        }
        self.lead(|_, _, out| out.append(&mut more));
        self.publish_watermarks();
    }

    /// Starts handing leadership over to a follower, with a timeout.
    pub(super) fn begin_handover(&mut self, to: NodeId, within_ms: u64) {
        if !matches!(self.part, Part::Leading(_)) {
            return;
        }
        let until_ms = self.now_ms + within_ms;
        let confirms_until_ms = self.now_ms + CONFIRM_MS_MAX.min(within_ms / 2);
        self.agreed.handover = Some(Handover { to, until_ms, confirms_until_ms, quiet: false });
        self.advance_handover();
    }

    /// Pauses writes, and resigns once the successor has all of them.
    pub(super) fn advance_handover(&mut self) {
        let Some(handover) = self.agreed.handover.take() else { return };
        if !matches!(self.part, Part::Leading(_)) {
            self.replica.unpause();
            return;
        }
        if self.now_ms >= handover.until_ms {
            tracing::warn!(
                "failover cancelled: node {} did not catch up in time, so this node remains \
                 the leader",
                handover.to
            );
            return self.undo_handover();
        }
        // This precedes the pause, in which no acknowledgement of another region is read.
        let is_confirming = self.replica.merging.suspend_majority_home(&self.replica, true);
        if is_confirming && self.now_ms < handover.confirms_until_ms {
            self.agreed.handover = Some(handover);
            return;
        }
        let handover = Handover { confirms_until_ms: 0, ..handover };
        let left_ms = handover.until_ms - self.now_ms + PAUSE_MARGIN_MS;
        let wall_ms = (self.options.wall_ms)();
        self.replica.pause(Held::Writes, wall_ms + left_ms);
        let quiet = handover.quiet
            || self.run_exclusive(|replica| replica.merging.hand_over_homes(replica, wall_ms));
        let to = handover.to;
        self.agreed.handover = Some(Handover { quiet, ..handover });
        if !quiet {
            return;
        }
        self.update_leader_progress();
        let last = self.replica.keyspace.sequencer().last_lsn();
        let flushes = self.policy().wants_flush();
        let Part::Leading(leading) = &self.part else { return };
        let rows = leading.core.rows(self.now_ms);
        let has_all = rows
            .iter()
            .any(|row| row.node == to && row.received >= last && (!flushes || row.flushed >= last));
        let settled = has_all && self.log_end() >= last && leading.core.released() >= last;
        if !settled || !self.replica.control_plane.lease.holds() {
            return;
        }
        let (epoch, end) =
            (self.replica.replication.epoch(), self.replica.replication.position(last));
        // All writes are committed, so their pending replies may still be sent.
        let parted = match self.replica.topology().merges() {
            false => last,
            // Peers may not have acknowledged all of them.
            true => last.min(self.replica.released()),
        };
        self.replica.replication.set_final_commit(parted);
        self.agreed.handover = None;
        self.agreed.fenced = Some(epoch);
        self.change = Some(Transition::Depose);
        self.advance_transition();
        let reason = ResignReason::Asked;
        self.agreed.parting = Some(Resigned { epoch, end, to: Some(to), reason });
        self.report_resignation();
    }

    /// Aborts a handover that timed out, unless this node has already resigned.
    pub(super) fn abort_handover(&mut self) {
        if self.agreed.handover.take().is_some() {
            self.undo_handover();
        }
    }

    fn undo_handover(&mut self) {
        // The handover may still have a claim on the gate, which blocks all other commands.
        self.replica.wake(self.pass.abandon(&self.replica.exclusive));
        self.replica.unpause();
        self.replica.merging.suspend_majority_home(&self.replica, false);
        self.replica.control_plane.proposals.keep_leading();
        self.replica.host.wake_control();
    }

    /// Reports the resignation once this node has stopped acknowledging.
    pub(super) fn report_resignation(&mut self) {
        if self.change.is_none()
            && let Some(resigned) = self.agreed.parting.take()
        {
            self.replica.control_plane.proposals.resign(resigned);
            self.replica.host.wake_control();
        }
    }

    /// Whether a handover is in progress and needs frequent polling.
    pub(super) fn is_handing_over(&self) -> bool {
        self.agreed.handover.is_some()
    }

    /// Resumes the commands that waited for a role change.
    pub(super) fn end_pause(&mut self) {
        self.replica.host.wake_waiting();
        if self.is_managed() && self.agreed.handover.is_none() {
            self.replica.unpause();
        }
    }
}
