//! Executes the actions of the control state machine.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Lsn;
use trefoil_clock::defect::{Defect, is_planted};
use trefoil_cluster::control::{Action, ControlView, Event, OldCopy};
use trefoil_cluster::state::Directive;
use trefoil_replica::control::network::ControlNetwork;
use trefoil_replica::control::state::Electable;
use trefoil_replica::control::storage::StorageJob;
use trefoil_replica::feed::outbox::Kind;
use trefoil_replica::single_leader::replication::PeerCommand;

use super::{ControlDriver, ControlError};

/// The pub/sub channel for cluster events.
const CHANNEL: &[u8] = b"__trefoil__:cluster";

impl<N: ControlNetwork> ControlDriver<N> {
    pub(super) fn execute(&mut self, actions: Vec<Action>) -> Result<(), ControlError> {
        let interim = &self.control.state().placement.interim;
        self.node.replica.control_plane.set_interim(interim.contains(&self.control.shard()));
        self.was_member |= self.control.is_start_agreed();
        self.publish_slot_map();
        actions.into_iter().try_for_each(|action| self.execute_one(action))
    }

    /// A new leader must know the outcome of its predecessor's migration, so this precedes
    /// directives.
    fn publish_slot_map(&mut self) {
        let (state, shard) = (self.control.state(), self.control.shard());
        let seen = Some((state.cluster, self.control.applied()));
        if std::mem::replace(&mut self.slot_map_at, seen) == seen {
            return;
        }
        let has_map = self.node.topology().is_sharded();
        // A node that joins or restarts may first have a state from before its admission. With
        // that state's map, it would take itself for a member of the first shard.
        if !has_map && !state.members.contains_key(&self.own.node) {
            return;
        }
        let skips = is_planted(Defect::StaleSlotMap)
            && has_map
            && !self.node.replica.replication.is_leading();
        if !skips && self.node.replica.sharding.set_state(state, shard) {
            self.node.replica.note_answer();
        }
        let is_placed =
            state.sharding.is_enabled() && self.control.is_start_agreed() && state.is_managed();
        let manifest = self.node.replica.manifest.get().filter(|_| is_placed);
        if let Some(Err(error)) = manifest.map(|manifest| manifest.set_shard(shard)) {
            tracing::error!("cannot record this node's shard in the manifest: {error}");
        }
    }

    fn execute_one(&mut self, action: Action) -> Result<(), ControlError> {
        match action {
            Action::Send { to, node, datagram } => self.send_control(node, &to, &datagram),
            Action::Persist { ticket, write } => self.jobs.push(StorageJob::Write(ticket, write)),
            Action::Admitted { cluster } => {
                self.discovery.on_joined();
                tracing::info!("joined cluster {cluster}");
            }
            Action::Directive(directive) => self.on_directive(directive),
            Action::Lease { until_ms } => self.on_lease(until_ms),
            Action::Electable { epoch, electable, acks } => {
                let published = Electable { epoch, nodes: electable, acks };
                self.command_peers(PeerCommand::Published(published));
            }
            Action::Pause { to, deadline_ms } => {
                let within_ms = deadline_ms.saturating_sub(self.now_ms);
                self.command_peers(PeerCommand::HandOver { to, within_ms });
            }
            Action::Resume => self.command_peers(PeerCommand::LeadOn),
            Action::Answer { id, result } => {
                self.record_request.take_if(|request| *request == id);
                if let Some(request) = self.requests.remove(&id) {
                    self.node.replica.control_plane.requests.answer(request, result);
                    self.node.replica.note_answer();
                }
            }
            Action::Published(view) => self.publish_view(view),
            Action::Event(event) => self.on_event(&event)?,
            // A node that is removed while it runs must not come straight back through a restart.
            Action::Removed
                if self.node.replica.settings.network.rejoins_after_removal.load(Relaxed) =>
            {
                self.jobs.push(StorageJob::MarkRemoved { stops: !self.was_member });
            }
            Action::Removed => {}
        }
        Ok(())
    }

    fn on_lease(&mut self, until_ms: u64) {
        // The lease shrinks when other nodes become voters, and when it is given up.
        if self.lease_until_ms.is_some_and(|before| until_ms < before) {
            self.node.replica.control_plane.lease.end();
        }
        self.lease_until_ms = Some(until_ms);
        self.node.replica.renew_lease(until_ms);
    }

    fn on_directive(&mut self, directive: Directive) {
        self.become_managed();
        if !matches!(directive, Directive::Lead { .. }) {
            self.lease_until_ms = None;
        }
        let cluster = self.control.state().cluster;
        self.command_peers(PeerCommand::Agreed { cluster, directive });
    }

    fn on_event(&mut self, event: &Event) -> Result<(), ControlError> {
        match event {
            Event::Rejoining { .. } => {
                self.node.replica.reset_feature_level_to_rejoin()?;
                self.lease_until_ms = None;
                self.on_directive(Directive::Fence {
                    epoch: self.node.replica.replication.epoch(),
                });
            }
            Event::Replaced { node, .. } if self.node.replica.replication.is_leading() => {
                // A vote that moves to another zone leaves a working node behind.
                let followers = self.node.replica.replication.followers();
                let is_linked =
                    followers.iter().any(|it| it.node == *node && it.silent_ms < u64::MAX);
                if !is_linked && *node != self.own.node {
                    self.command_peers(PeerCommand::Forget(*node));
                }
            }
            Event::Fenced { .. } => self.jobs.push(StorageJob::Fence),
            Event::Unreadable(_) | Event::OldCopy(OldCopy::Own) => {
                self.halted = Some(event.clone());
                // A standalone leader has no lease that the halt could end.
                let replication = &self.node.replica.replication;
                if replication.is_leading() {
                    self.on_directive(Directive::Fence { epoch: replication.epoch() });
                }
            }
            _ => {}
        }
        log_event(event);
        let (node, text) = (&self.node, event.to_string());
        node.hub.publish(&*node.post, Kind::Plain, (CHANNEL, text.as_bytes()), Lsn::ZERO);
        Ok(())
    }

    /// Passes a new view to the network, gossip and the rest of the node.
    fn publish_view(&mut self, view: Arc<ControlView>) {
        let is_managed = view.state.is_managed();
        self.set_members(&view.state);
        self.adopt_policy(&view.state);
        if is_managed {
            self.introduce_members(&view);
        }
        let has_new_timers = view.state.timers != self.node.replica.control_plane.timers();
        self.node.replica.publish_view(view);
        if has_new_timers {
            self.command_peers(PeerCommand::Reconfigure);
        }
        if is_managed {
            self.become_managed();
        }
        self.node.replica.note_answer();
    }

    /// From now on the cluster chooses the leader, which needs a lease.
    fn become_managed(&self) {
        if self.node.topology().is_managed() {
            return;
        }
        self.node.replica.control_plane.lease.require();
        self.node.replica.topology.set_managed(true);
        self.publish_lease();
    }

    /// Queues a command for the replication driver.
    pub(super) fn command_peers(&self, command: PeerCommand) {
        self.node.replica.replication.orders.put(command);
        self.node.post.wake_peers();
    }
}

fn log_event(event: &Event) {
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
}
