//! Runs a member's [`Agent`]: stores its table, puts that in force, and reports completed phases.
//!
//! Invariant: a table is on disk before it is put in force, and in force before that is reported.
//! While the table cannot be written, the member is silent, so a full disk suspends membership but
//! does not end the process.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::NodeId;
use trefoil_cluster::state::PeerAddress;
use trefoil_log::Disk;
use trefoil_membership::table::State;
use trefoil_membership::{Agent, Liveness, Message, Output, View};

use super::TICK_MS;
use super::admission::Admitted;
use super::error::MembershipError;
use super::messages::{CHANNEL, MembershipInput};
use super::phases::Phases;
use crate::control::discovery::Discovery;
use crate::control::naming::own_name;
use crate::control::network::ControlNetwork;
use crate::replica::Replica;
use crate::storage::manifest::{ManifestFile, map_of, write_members};

const WRITE_RETRY_MS: u64 = 1_000;

/// A running node's part in live membership.
pub struct MembershipDriver<D> {
    replica: Arc<Replica>,
    disk: D,
    address: PeerAddress,
    agent: Agent,
    /// Tells nodes that are forming a cluster that one exists.
    discovery: Discovery,
    phases: Phases,
    /// Output whose file could not be written. It is tried again at the deadline.
    unwritten: Option<Output>,
    /// Whether the membership Raft group has counted on this process.
    was_member: bool,
    deadline_ms: u64,
}

impl<D: Disk> MembershipDriver<D> {
    /// Publishes the stored table as the replica's view of the members.
    #[must_use]
    pub fn new(replica: Arc<Replica>, disk: D, admitted: Admitted, now_ms: u64) -> Self {
        let Admitted { stored, endpoints, generation } = admitted;
        replica.control_plane.live.set_view(View::at_start(stored.table.clone()));
        let own = replica.replication.identity().node;
        let address = endpoints.peer.clone();
        let mut agent = Agent::new(now_ms, own, endpoints, generation, stored);
        agent.set_name(own_name(&replica.settings));
        MembershipDriver {
            address,
            agent,
            replica,
            disk,
            discovery: Discovery::default(),
            phases: Phases::default(),
            unwritten: None,
            was_member: false,
            deadline_ms: now_ms,
        }
    }

    /// The time at which the next step is due, unless a message arrives first.
    #[must_use]
    pub fn deadline(&self) -> u64 {
        self.deadline_ms
    }

    /// Handles messages, operators' requests and timers.
    ///
    /// # Errors
    /// This process must not go on.
    pub fn step(
        &mut self,
        now_ms: u64,
        network: &mut impl ControlNetwork,
        input: MembershipInput,
    ) -> Result<(), MembershipError> {
        let messages = input.dispatch(&mut self.discovery, network)?;
        if self.unwritten.is_some() {
            // The messages are dropped, and their senders retry.
            if let Some(output) = self.unwritten.take_if(|_| self.deadline_ms <= now_ms) {
                _ = self.carry_out(now_ms, network, output);
            }
            return Ok(());
        }
        self.agent.set_memory(self.replica.memory());
        self.agent.set_cross_slot_call(self.replica.host.recent_cross_slot_call());
        for (from, message) in messages {
            if !from.is_outdated {
                self.agent.on_message(now_ms, from.node, message);
            } else if let Some(reply) = self.agent.on_outdated_message(from.node, message) {
                network.reply(&from, &reply.encode());
            }
        }
        while let Some(queued) = self.replica.control_plane.live.requests.take() {
            self.agent.request(now_ms, queued.id, queued.request);
        }
        self.agent.on_tick(now_ms);
        let output = self.agent.take_output();
        let created_ms = self.replica.manifest.get().map_or(0, ManifestFile::created_ms);
        // A directory that is older than the member's last start belongs to an unrelated node.
        if output.missing_member_started_ms.is_some_and(|started_ms| started_ms <= created_ms) {
            return Err(MembershipError::SecondCluster);
        }
        if let Err(error) = self.carry_out(now_ms, network, output) {
            tracing::error!("cannot write the file `members`, retrying: {error}");
        }
        self.check_removal()
    }

    /// Under `rejoin-after-removal`, ends a process whose node was removed before it started. One
    /// that is removed while it runs stays, or a restart would bring it straight back.
    fn check_removal(&mut self) -> Result<(), MembershipError> {
        let Some(view) = self.replica.control_plane.live.view() else { return Ok(()) };
        let is_member = view.table.member_of(self.replica.replication.identity().node).is_some();
        self.was_member |= is_member && view.leader.is_some();
        let rejoins = self.replica.settings.network.rejoins_after_removal.load(Relaxed);
        match rejoins && !is_member && !self.was_member {
            true => Err(MembershipError::Removed),
            false => Ok(()),
        }
    }

    /// Stores the output's file and then acts on the rest, or keeps all of it for another try.
    fn carry_out(
        &mut self,
        now_ms: u64,
        network: &mut impl ControlNetwork,
        output: Output,
    ) -> std::io::Result<()> {
        if let Some(Err(error)) = output.file.as_ref().map(|it| write_members(&self.disk, it)) {
            self.unwritten = Some(output);
            self.deadline_ms = now_ms + WRITE_RETRY_MS;
            return Err(error);
        }
        self.deadline_ms = now_ms + TICK_MS;
        self.publish();
        for (to, message) in &output.messages {
            self.send(network, *to, message);
        }
        for (id, answer) in output.answers {
            self.replica.control_plane.live.requests.answer(id, answer);
            self.replica.note_answer();
        }
        if let Some(step) = self.phases.poll(&self.replica, self.agent.table(), now_ms) {
            self.agent.on_phase_done(step);
        }
        Ok(())
    }

    fn send(&self, network: &mut impl ControlNetwork, to: NodeId, message: &Message) {
        let body = message.encode();
        let Some(address) = self.agent.address_of(to) else {
            // A node without a known address can only be answered on the connection that it opened.
            network.deliver(CHANNEL, Some(to), &self.address, &body);
            return;
        };
        network.send(CHANNEL, Some(to), address, &body);
        if message.is_for_any_node() && !network.is_linked(to) {
            // The node at that address may be the member with an empty disk.
            network.deliver(CHANNEL, None, address, &body);
        }
    }

    /// Puts the agent's table in force, and shows its view to clients.
    fn publish(&self) {
        assert!(self.unwritten.is_none(), "a member table is in force before it is durable");
        let (replica, view) = (&self.replica, self.agent.view());
        let before = replica.control_plane.live.view().filter(|before| **before != view);
        let Some(before) = before else { return };
        let own = replica.replication.identity().node;
        if before.table != view.table {
            replica.merging.set_map(replica, map_of(&view.table, replica.members().own(), own));
            if let Some(placement) = &view.table.placement {
                replica.settings.replication.copies.store(placement.n - 1, Relaxed);
            }
            if view.table.state_of(own) == State::Removed {
                tracing::warn!("this node was removed from the cluster and can be stopped");
            }
        }
        replica.merging.is_old_copy.store(view.is_old_copy, Relaxed);
        log_changes(&before, &view);
        replica.control_plane.live.set_view(view);
    }
}

fn log_changes(before: &View, view: &View) {
    if view.is_old_copy && !before.is_old_copy {
        tracing::error!("writes are refused: this node's data directory is an old copy");
    }
    for (id, member) in view.table.members.iter().enumerate() {
        let (name, state) = (&member.name, member.state.name());
        if before.table.members.get(id).is_none_or(|old| old.state.name() != state) {
            tracing::info!("member {name} (replica id {id}) is {state}");
        }
        for node in member.nodes.keys().filter(|_| member.state >= State::Active) {
            match [before, view].map(|it| it.liveness.get(node) == Some(&Liveness::Down)) {
                [false, true] => tracing::warn!("node {node} of member {name} is unreachable"),
                [true, false] => tracing::info!("node {node} of member {name} is reachable"),
                _ => {}
            }
        }
    }
    if before.table.round.is_some() && view.table.round.is_none() {
        tracing::info!("the membership change is complete");
    }
}
