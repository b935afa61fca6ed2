//! Drives a relay: a follower that passes the leader's log on to read replicas in its zone.
//!
//! Invariant: a relay exists only while this node itself receives that epoch's log, so a read
//! replica never takes a relay's heartbeats for those of a leader that is gone.

use std::collections::VecDeque;

use trefoil_clock::{Lsn, NodeId, SortedSet};
use trefoil_log::Disk;
use trefoil_replication::single_leader::{
    FollowerState, Leader, LeaderOptions, LeaderStart, LinkId,
};
use trefoil_wire::peer::{Fence, Message, Publish, RefuseReason};

use super::leading::{Leading, leader_options};
use super::{Part, Peers};
use crate::storage::wal::LogHealth;

/// How long the log is retained for a read replica that has disconnected.
const FORGET_AFTER_MS: u64 = 60_000;

/// The sending side of a follower.
pub(super) struct Relay<D: Disk> {
    pub(super) sender: Leading<D>,
    links: SortedSet<LinkId>,
    /// The probes that were passed on: this node's id for each, its link, and its id there.
    probes: VecDeque<(u64, LinkId, u64)>,
}

impl<D: Disk> Peers<D> {
    fn relay(&mut self) -> Option<&mut Relay<D>> {
        let Part::Following(following) = &mut self.part else { return None };
        following.relay.as_mut()
    }

    /// Why this node cannot relay now. After `Busy`, it soon will.
    fn obstacle_to_relaying(&self) -> Option<(RefuseReason, &'static str)> {
        let Part::Following(following) = &self.part else {
            return Some((RefuseReason::NotLeader, "it is not a follower"));
        };
        let Self { replica, .. } = self;
        match following.core.state() {
            _ if replica.log.health() != LogHealth::Writing || replica.vitals.is_stalled() => {
                Some((RefuseReason::NotLeader, "its disk or one of its threads is stuck"))
            }
            state if state == FollowerState::Detached || replica.vitals.is_leader_silent() => {
                Some((RefuseReason::NotLeader, "it has no link to the leader"))
            }
            FollowerState::Streaming if following.core.is_ready() && self.change.is_none() => None,
            _ => Some((RefuseReason::Busy, "it is still syncing")),
        }
    }

    /// Takes the link of a read replica that has connected to this follower.
    pub(super) fn on_replica_link(&mut self, link: LinkId, peer: NodeId) {
        let view = self.replica.control_plane.view();
        if !view.is_some_and(|view| view.state.is_read_replica(peer)) || self.is_unknown_node(peer)
        {
            return;
        }
        if let Some((reason, text)) = self.obstacle_to_relaying() {
            return self.refuse(link, reason, text);
        }
        self.update_relay();
        let (log, now_ms) = (self.log_state(), self.now_ms);
        let options = leader_options(&self.replica, self.replica.replication.identity());
        let Part::Following(following) = &mut self.part else { return };
        let epochs = following.core.epochs().clone();
        let Some(last) = epochs.last() else { return };
        let options = LeaderOptions {
            node: last.leader,
            client_port: following.leader_client_port.unwrap_or(0),
            forget_after_ms: FORGET_AFTER_MS,
            absent_after_ms: None,
            max_loss: None,
            ..options
        };
        let committed = following.core.commit().min(log.end);
        let start = LeaderStart { epochs, log, committed, members: Vec::new() };
        let relay = following.relay.get_or_insert_with(|| Relay {
            sender: Leading::new(Leader::relay(options, start, now_ms)),
            links: SortedSet::new(),
            probes: VecDeque::new(),
        });
        relay.links.insert(link);
        self.drive_sender(|core, now_ms, out| core.on_link(now_ms, link, peer, out));
    }

    /// Handles a message on a link that this follower has accepted.
    pub(super) fn on_replica_message(
        &mut self,
        link: LinkId,
        fence: &Fence,
        message: &Message<'_>,
    ) {
        self.update_relay();
        if self.relay().is_none_or(|relay| !relay.links.contains(&link)) {
            return self.turn_away(link);
        }
        let Message::Probe { id } = *message else {
            let hidden_fork = self.hidden_fork(fence, message);
            return self.drive_sender(|core, now_ms, out| {
                core.on_checked_message(now_ms, link, fence, message, hidden_fork, out);
            });
        };
        // Only the leader knows what it has acknowledged.
        let mut own = None;
        self.follow(None, |core, now_ms, out| own = core.probe(now_ms, out));
        if let Some((relay, own)) = self.relay().zip(own) {
            relay.probes.push_back((own, link, id));
        }
    }

    pub(super) fn on_replica_gone(&mut self, link: LinkId) {
        if self.relay().is_some_and(|relay| relay.links.remove(&link)) {
            self.on_follower_gone(link);
        }
    }

    /// Passes on the leader's answer to this node's probe `answered`, which covers the earlier
    /// ones.
    pub(super) fn relay_probe_answer(&mut self, answered: u64, commit: Lsn) {
        while let Some((_, link, id)) =
            self.relay().and_then(|it| it.probes.pop_front_if(|(own, ..)| *own <= answered))
        {
            self.drive_sender(|core, _, out| core.send_clock(link, out));
            self.put_as_leader(link, &Message::ProbeAnswer { id, commit });
        }
    }

    pub(super) fn relay_publication(&mut self, publish: Publish<'_>) {
        let links = self.relay().map(|relay| Vec::from_iter(relay.links.iter().copied()));
        links.into_iter().flatten().for_each(|link| self.put_publication(link, publish));
    }

    /// Passes this node's progress to the relay, or ends it.
    pub(super) fn update_relay(&mut self) {
        if self.relay().is_none() {
            return;
        }
        let (is_able, log) = (self.obstacle_to_relaying().is_none(), self.log_state());
        let Part::Following(following) = &mut self.part else { return };
        let Some(Relay { sender, .. }) = &following.relay else { return };
        let is_current =
            following.core.epochs().last().map(|it| it.epoch) == Some(sender.core.epoch());
        // A relay without a timer has forgotten all its read replicas.
        if !is_able || !is_current || sender.deadline().is_none() {
            return self.end_relay();
        }
        let commit = following.core.commit();
        let is_due = sender.deadline().is_some_and(|deadline| deadline <= self.now_ms);
        let view = is_due.then(|| self.replica.control_plane.view()).flatten();
        self.drive_sender(|core, now_ms, out| {
            core.on_log(now_ms, log, out);
            core.on_upstream_commit(commit, out);
            if let Some(view) = view {
                let replicas = view.state.read_replicas_of(view.shard).map(|it| it.node);
                core.set_shard_nodes(now_ms, replicas.collect(), SortedSet::new(), out);
            }
            if core.deadline().is_some_and(|deadline| deadline <= now_ms) {
                core.on_timeout(now_ms, out);
            }
        });
        let needed = self.part.sender().map(|sender| sender.core.needed_after());
        self.replica.log.set_needed_after(needed);
    }

    pub(super) fn end_relay(&mut self) {
        let Part::Following(following) = &mut self.part else { return };
        let Some(relay) = following.relay.take() else { return };
        for link in relay.links {
            // The link may be the one whose message is being handled.
            self.close_link(link);
        }
        self.replica.log.set_needed_after(None);
        self.replica.replication.set_followers(Vec::new());
    }
}
