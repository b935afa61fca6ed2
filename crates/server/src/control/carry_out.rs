//! Carries out what the core wants, and tells it what the node wants.

use std::io;
use std::sync::Arc;

use trefoil_clock::{Epoch, Lsn};
use trefoil_cluster::control::{Action, ControlView, Event, LocalReport};
use trefoil_cluster::state::{DEFAULT_KEYSPACE, Directive, Failover, ResignReason};
use trefoil_replica::control_plane::Electable;
use trefoil_replica::outbox::Kind;
use trefoil_replica::replication::{FollowerState, PeerCommand};

use super::ControlThread;
use super::storage::Job;
use crate::clock::uptime_ms;

/// Where what happens to the cluster is published, for clients that subscribe.
const CHANNEL: &[u8] = b"__trefoil__:cluster";

impl ControlThread {
    pub(super) fn carry_out(&mut self, actions: Vec<Action>) -> io::Result<()> {
        self.publish_slot_map();
        for action in actions {
            self.do_one(action)?;
        }
        Ok(())
    }

    /// A new leader must know the outcome of its predecessor's migration, so this precedes directives.
    fn publish_slot_map(&mut self) {
        let (state, shard) = (self.control.state(), self.control.shard());
        let seen = Some((state.cluster, self.control.applied()));
        if std::mem::replace(&mut self.slot_map_at, seen) == seen {
            return;
        }
        if self.node.sharding.set_state(state, shard) {
            self.node.note_answer();
        }
        let is_placed =
            state.sharding.is_enabled() && self.control.is_start_agreed() && state.is_managed();
        let manifest = self.node.manifest.get().filter(|_| is_placed);
        if let Some(Err(error)) = manifest.map(|manifest| manifest.set_shard(shard)) {
            tracing::error!("cannot record this node's shard in the manifest: {error}");
        }
    }

    fn do_one(&mut self, action: Action) -> io::Result<()> {
        let node = &self.node;
        match action {
            Action::Send { to, node, datagram } => self.send_control(node, &to, &datagram),
            Action::Persist { ticket, write } => {
                self.keep(Job::Write(ticket, write))?;
            }
            Action::Admitted { cluster } => {
                self.discovery.on_joined();
                tracing::info!("joined cluster {cluster}");
            }
            Action::Directive(directive) => self.direct(directive),
            Action::Lease { until_ms } => {
                // It falls when others begin to vote, and when it is over.
                if self.lease_until_ms.is_some_and(|before| until_ms < before)
                    && node.control_plane.lease.is_required()
                {
                    node.control_plane.lease.require();
                }
                self.lease_until_ms = Some(until_ms);
                node.renew_lease(until_ms);
            }
            Action::Electable { epoch, electable, acks } => {
                let published = Electable { epoch, nodes: electable, acks };
                node.replication.orders.put(PeerCommand::Published(published));
                node.post.wake_peers();
            }
            Action::Pause { to, deadline_ms } => {
                let within_ms = deadline_ms.saturating_sub(uptime_ms());
                node.replication.orders.put(PeerCommand::HandOver { to, within_ms });
                node.post.wake_peers();
            }
            Action::Resume => {
                node.replication.orders.put(PeerCommand::LeadOn);
                node.post.wake_peers();
            }
            Action::Answer { id, result } => {
                if let Some(asked) = self.asked.remove(&id) {
                    node.control_plane.requests.answer(asked, result);
                    node.note_answer();
                }
            }
            Action::Published(view) => self.publish(view)?,
            Action::Event(event @ Event::Rejoining { .. }) => {
                node.reset_feature_level_to_rejoin()?;
                self.lease_until_ms = None;
                self.direct(Directive::Fence { epoch: self.node.replication.epoch() });
                self.tell(&event);
            }
            Action::Event(event @ Event::Replaced { node: old, .. }) => {
                if node.replication.is_leading() {
                    node.replication.orders.put(PeerCommand::Forget(old));
                    node.post.wake_peers();
                }
                self.tell(&event);
            }
            Action::Event(event @ Event::Fenced { .. }) => {
                self.tell(&event);
                self.keep(Job::Fence)?;
            }
            Action::Event(event) => self.tell(&event),
        }
        Ok(())
    }

    /// Passes a new view to the network, gossip and the node's other threads.
    fn publish(&mut self, view: Arc<ControlView>) -> io::Result<()> {
        let managed = view.state.is_managed();
        self.set_members(&view.state);
        self.take_policy(&view.state);
        if managed {
            self.gossiping.meet(uptime_ms(), &view);
            self.carry_out_gossip()?;
        }
        self.node.publish_view(view);
        self.become_managed(managed);
        self.node.note_answer();
        Ok(())
    }

    pub(super) fn keep(&self, job: Job) -> io::Result<()> {
        let gone = |_| io::Error::other("the control log thread has exited");
        self.jobs.send(job).map_err(gone)
    }

    /// The cluster decides from now on who leads.
    fn become_managed(&mut self, managed: bool) {
        if !managed || self.node.control_plane.is_managed() {
            return;
        }
        self.node.control_plane.lease.require();
        self.node.control_plane.set_managed(true);
        self.look_at_lease();
    }

    fn direct(&mut self, directive: Directive) {
        self.become_managed(true);
        if !matches!(directive, Directive::Lead { .. }) {
            self.lease_until_ms = None;
        }
        let cluster = self.control.state().cluster;
        self.directive = Some(directive.clone());
        self.node.replication.orders.put(PeerCommand::Agreed { cluster, directive });
        self.node.post.wake_peers();
    }

    fn tell(&self, event: &Event) {
        match event {
            Event::OldCopy(_) | Event::JoinRefused(_) | Event::Unreadable(_) => {
                tracing::error!("{event}");
            }
            Event::Revoked { .. }
            | Event::ElectionWaits { .. }
            | Event::MayLack { .. }
            | Event::Damped { .. }
            | Event::MigrationAborted(..)
            | Event::HandoverUndone { .. } => tracing::warn!("{event}"),
            _ => tracing::info!("{event}"),
        }
        let text = event.to_string();
        let node = &self.node;
        node.hub.publish(&*node.post, Kind::Plain, (CHANNEL, text.as_bytes()), Lsn::ZERO);
    }

    /// What the node's threads and clients want of the agreement.
    pub(super) fn take_wishes(&mut self) -> io::Result<()> {
        let now_ms = uptime_ms();
        let mut out = Vec::new();
        let free = self.node.settings.replication.failovers_free();
        self.control.limit_failovers(now_ms, free, &mut out);
        // Before its standing, which shows that it leads no more but not why.
        if let Some(resigned) = self.node.control_plane.proposals.take_resigned() {
            self.lease_until_ms = None;
            let (epoch, end, to) = (resigned.epoch, resigned.end, resigned.to);
            self.control.resign(now_ms, epoch, end, to, resigned.reason, &mut out);
        }
        let standing = self.node.control_plane.proposals.standing();
        if self.node.control_plane.is_managed() {
            let report = self.report();
            self.control.on_local(now_ms, report, &mut out);
        } else if let Some(epoch) = standing.led
            && self.agreed_epoch() < epoch
        {
            self.control.advance(now_ms, epoch, &mut out);
        }
        if let Some(wanted) = self.node.control_plane.proposals.take_electable() {
            let Electable { epoch, nodes, acks } = wanted;
            self.control.propose_electable(now_ms, epoch, nodes, acks, &mut out);
        }
        if self.node.control_plane.proposals.take_handover_aborted() {
            self.control.keep_leading(now_ms, &mut out);
        }
        while let Some(asked) = self.node.control_plane.requests.take() {
            self.note_requested_policy(&asked.request);
            let id = self.control.request(now_ms, asked.request, &mut out);
            self.asked.insert(id, asked.id);
        }
        self.tell_own_policy(now_ms, &mut out);
        self.carry_out(out)?;
        self.resign_if_sick(now_ms);
        Ok(())
    }

    pub(super) fn agreed_epoch(&self) -> Epoch {
        self.control
            .state()
            .shards
            .get(&self.control.shard())
            .map_or(Epoch::default(), |shard| shard.epoch)
    }

    fn report(&mut self) -> LocalReport {
        let standing = self.node.control_plane.proposals.standing();
        let followers = self.node.replication.followers();
        let caught_up =
            followers.iter().filter(|row| row.is_member && row.state == FollowerState::Streaming);
        LocalReport {
            led: standing.led,
            fenced: standing.fenced,
            end: standing.end,
            applied: self.node.keyspace.sequencer().last_lsn(),
            whole: standing.whole,
            intact: standing.intact,
            healthy: self.health.is_well(),
            caught_up: caught_up.map(|row| row.node).collect(),
        }
    }

    /// A leader that can't write, or whose loop stands still, lets another one lead.
    fn resign_if_sick(&mut self, now_ms: u64) {
        let trouble = self.health.look(&self.node, now_ms);
        let leads = self.node.replication.is_leading() && self.node.control_plane.is_managed();
        if let Some(reason) = trouble
            && leads
            && !self.is_led_by_people()
            && self.others_are_well()
        {
            tracing::warn!("stepping down as leader: {}", said(reason));
            self.node.replication.orders.put(PeerCommand::StepDown(reason));
            self.node.post.wake_peers();
        }
    }

    /// Whether another leader is a person's decision: a sick one still answers reads.
    fn is_led_by_people(&self) -> bool {
        let policy = self.control.state().keyspaces.get(DEFAULT_KEYSPACE);
        policy.is_some_and(|policy| policy.failover == Failover::Manual)
    }

    /// Whether a follower could take over.
    fn others_are_well(&self) -> bool {
        let followers = self.node.replication.followers();
        followers.iter().any(|row| row.is_member && row.state.is_online())
    }
}

fn said(reason: ResignReason) -> &'static str {
    match reason {
        ResignReason::SickDisk => "the write-ahead log cannot be written",
        ResignReason::StalledLoop => "a worker thread is stalled",
        ResignReason::Asked | ResignReason::Stopping | ResignReason::Unclean => {
            "a step-down was requested"
        }
    }
}
