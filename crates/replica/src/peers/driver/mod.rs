//! The peer thread's driver. It connects the state machine of the node's single-leader role to the
//! log, the keyspace and the links, and runs the senders of the merging modes (`subscribers`).
//!
//! The server or the simulator moves bytes between sockets and links, and calls [`Peers::step`] on
//! each event and at [`Peers::deadline`]. Nothing here blocks.
//!
//! Invariants: only the current role's state machine runs; messages wait during a transition; the
//! role changes only while no command is running.

mod batching;
mod comparison;
mod directives;
mod feature_level;
mod following;
mod inline;
mod intact;
mod leading;
mod link;
mod lookups;
mod pacing;
mod promotion;
mod publications;
mod recovering;
mod relay;
mod report;
mod rollback;
mod saved;
mod snapshots;
mod sources;
mod step;
mod subscribers;
mod tail;
#[cfg(all(test, not(shuttle)))]
mod tests;
mod topology;
mod traffic;
mod transition;

use std::net::IpAddr;
use std::sync::Arc;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Identity, Lsn, NodeId, SortedMap};
use trefoil_log::Disk;
use trefoil_replication::single_leader::{AckPolicy, Acks, Leader, LinkId};
use trefoil_wire::peer::{
    Credentials, Fence, Hello, Message, Peer, Refuse, RefuseReason, SecretState, VersionRange,
};

use crate::exclusive::{GateHandle, Seat};
use crate::replica::Replica;
use crate::single_leader::replication::{LagMonitor, PeerCommand, Role};
use crate::storage::data_dir::{LeaderAddress, PortKind, SavedMembers, SavedRole};
use directives::ControlState;
use following::Following;
use intact::{Found, LogIntegrity};
use leading::Leading;
use link::Inbound;
pub use link::Outbound;
use lookups::Pass;
use recovering::RecoveryDriver;
use subscribers::Subscribers;
use transition::Transition;

/// The handshake timeout.
const HANDSHAKE_TIMEOUT_MS: u64 = 5_000;
/// The polling interval during a transition, in milliseconds.
const CHANGE_POLL_MS: u64 = 1;
/// The maximum number of open links.
const LINKS_MAX: usize = 256;
/// The maximum number of links still in their handshake, so that unidentified peers can't use up
/// file descriptors.
const HANDSHAKES_MAX: usize = 32;

/// The environment and startup facts that the server or simulator provides.
pub struct PeersOptions {
    /// Random bytes for handshake nonces and snapshot ids.
    pub random: Box<dyn FnMut() -> [u8; 32] + Send>,
    /// The wall clock in Unix milliseconds, for timestamps and key deadlines. Replication timeouts
    /// don't use it.
    pub wall_ms: Box<dyn Fn() -> u64 + Send>,
    /// This node's client port.
    pub client_port: u16,
    /// The last stop was clean, so the last epoch continues.
    pub clean: bool,
    /// The last shutdown was clean, in any role, so the log is complete.
    pub stopped_cleanly: bool,
    /// The machine's boot id, if known.
    pub boot: Option<String>,
    /// The end of a snapshot loaded from another node. The data is consistent once this record is
    /// applied.
    pub ready_after: Lsn,
}

/// A connection for the caller to open.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Dial {
    /// The address to connect to.
    pub leader: LeaderAddress,
}

/// The replication driver: the current role's state machine and all peer links.
pub struct Peers<D: Disk> {
    replica: Arc<Replica>,
    disk: D,
    options: PeersOptions,
    now_ms: u64,
    part: Part<D>,
    change: Option<Transition>,
    pass: GateHandle,
    inbound: SortedMap<LinkId, Inbound>,
    outbound: SortedMap<LinkId, Outbound>,
    last_link: u64,
    role: SavedRole,
    members: SavedMembers,
    lag_watch: LagMonitor,
    /// Snapshots are suspended, because the data is being replaced or is not yet consistent.
    snapshots_held: bool,
    /// An electable set that could not be saved and must be retried.
    unsaved_members: Option<Vec<NodeId>>,
    /// Until when, and from which record, the log is retained for a former leader's followers.
    keeps_log: (u64, Lsn),
    /// When the status for metrics and commands must next be refreshed.
    report_at_ms: u64,
    /// The change counter when waiters were last woken.
    changes: u64,
    /// The log's queue or the applier's has new work, and its thread has not been woken.
    has_received: bool,
    /// A probe was answered or lost in this step.
    has_probe_result: bool,
    /// The last record accepted under `async`. The new rule takes effect once the log has it.
    waits_from: Option<Lsn>,
    /// The last handshake with a leader of another cluster, whose level applies if its data is
    /// adopted.
    foreign_leader: Option<Peer>,
    agreed: ControlState,
    intact: LogIntegrity,
    subscribers: Subscribers<D>,
    pacing: pacing::Pacing,
    batching: batching::Batching,
    sources: sources::Sources,
    lookups: Option<Pass<D>>,
    comparison: comparison::Comparison,
}

/// The state machine of the node's current role.
enum Part<D: Disk> {
    /// None: the node is in a transition, deposed or waiting for a directive.
    Idle,
    Leading(Box<Leading<D>>),
    Recovering(Box<RecoveryDriver>),
    Following(Box<Following<D>>),
}

impl<D: Disk> Part<D> {
    /// The state machine that sends the log: the leader's, or a follower's relay.
    fn sender(&mut self) -> Option<&mut Leading<D>> {
        match self {
            Part::Leading(leading) => Some(leading),
            Part::Following(following) => following.relay.as_mut().map(|relay| &mut relay.sender),
            Part::Idle | Part::Recovering(_) => None,
        }
    }
}

impl<D: Disk> Peers<D> {
    /// Starts in the saved role.
    pub fn new(
        replica: Arc<Replica>,
        disk: D,
        options: PeersOptions,
        (role, members): (SavedRole, SavedMembers),
        now_ms: u64,
    ) -> Peers<D> {
        let pass = replica.gate_handle(Seat::Peers);
        let is_empty = replica.log.appended() == Lsn::ZERO;
        let found = Found { stopped_cleanly: options.stopped_cleanly, is_empty };
        let intact = LogIntegrity::find(&disk, options.boot.clone(), found);
        intact.restore_doubt(&replica);
        let mut peers = Peers {
            replica,
            disk,
            options,
            now_ms,
            part: Part::Idle,
            change: None,
            pass,
            inbound: SortedMap::new(),
            outbound: SortedMap::new(),
            last_link: 0,
            role: role.clone(),
            members,
            lag_watch: LagMonitor::default(),
            snapshots_held: false,
            unsaved_members: None,
            keeps_log: (0, Lsn::ZERO),
            report_at_ms: now_ms,
            changes: 0,
            has_received: false,
            has_probe_result: false,
            waits_from: None,
            foreign_leader: None,
            agreed: ControlState::default(),
            intact,
            subscribers: Subscribers::default(),
            pacing: pacing::Pacing::default(),
            batching: batching::Batching::default(),
            sources: sources::Sources::default(),
            lookups: None,
            comparison: comparison::Comparison::default(),
        };
        // No client has seen any of the data yet.
        peers.replica.replication.set_ready(false);
        if peers.replica.log.appended() < peers.options.ready_after {
            peers.hold_snapshots();
        }
        let continues_epoch = peers.options.clean || is_planted(Defect::OldEpochContinued);
        match role {
            _ if peers.is_managed() => peers.await_directive(),
            SavedRole::Follower { leader, adopts } => {
                peers.remember_last_leader();
                peers.begin_as_follower(leader, adopts);
            }
            SavedRole::Leader if peers.awaits_promotion() => peers.await_promotion(),
            SavedRole::Leader if peers.members.nodes.is_empty() || continues_epoch => {
                peers.resume_leading();
            }
            SavedRole::Leader => peers.begin_recovering(),
        }
        let replication = &peers.replica.replication;
        replication.set_configured(replication.configuration());
        peers.report();
        peers
    }

    /// The connection to open now, if any. Each is returned once, and the caller reports back with
    /// [`Peers::on_dialled`] or [`Peers::on_dial_failed`].
    pub fn dial(&mut self) -> Option<Dial> {
        if !self.may_dial() {
            return None;
        }
        let now_ms = self.now_ms;
        let Part::Following(following) = &mut self.part else { return None };
        following.dial(now_ms)
    }

    fn may_dial(&self) -> bool {
        self.change.is_none() && !self.is_fenced()
    }

    /// Registers an established connection to the leader. Returns `None` if it is no longer wanted.
    pub fn on_dialled(&mut self, leader: &LeaderAddress, keys: Credentials) -> Option<LinkId> {
        let own = self.hello(self.versions_for_leader());
        let Part::Following(following) = &mut self.part else { return None };
        if following.address() != leader || self.change.is_some() || self.agreed.is_fenced() {
            following.hang_up(self.now_ms);
            return None;
        }
        self.last_link += 1;
        let link = LinkId(self.last_link);
        following.on_connected(link);
        let mut out = Outbound::default();
        let host = self.replica.announced_host();
        self.inbound.insert(link, Inbound::dialled(own, host, keys, self.now_ms, &mut out));
        self.outbound.insert(link, out);
        Some(link)
    }

    /// Reports a failed connection attempt.
    pub fn on_dial_failed(&mut self, error: String) {
        if let Part::Following(following) = &mut self.part {
            following.on_link_error(self.now_ms, error);
            following.source.iter_mut().for_each(|source| source.useful_ms = None);
        }
    }

    /// Registers an accepted connection. Returns `None` if there are too many links. The oldest of
    /// too many handshakes is dropped.
    pub fn on_accepted(&mut self, ip: Option<IpAddr>, keys: Credentials) -> Option<LinkId> {
        let handshakes =
            self.inbound.iter().filter(|(_, it)| it.handshake.is_some() && !it.dialled);
        let handshakes: Vec<LinkId> = handshakes.map(|(link, _)| *link).collect();
        if self.inbound.len() >= LINKS_MAX || handshakes.len() >= HANDSHAKES_MAX {
            self.drop_link(*handshakes.iter().min()?);
        }
        self.last_link += 1;
        let link = LinkId(self.last_link);
        let versions = VersionRange::since(self.replica.feature_level.required());
        let own = self.hello(versions);
        self.inbound.insert(link, Inbound::accepted(own, keys, self.now_ms, ip));
        self.outbound.insert(link, Outbound::default());
        Some(link)
    }

    /// Reports that a connection has closed.
    pub fn on_closed(&mut self, link: LinkId) {
        self.outbound.remove(&link);
        self.on_subscriber_gone(link);
        if self.inbound.remove(&link).is_none() {
            return;
        }
        match &mut self.part {
            Part::Idle => {}
            Part::Leading(_) => self.on_follower_gone(link),
            Part::Recovering(_) => self.on_reporter_gone(link),
            Part::Following(_) => {
                self.on_leader_gone(link);
                self.on_replica_gone(link);
            }
        }
    }

    /// The link's receive buffer, or `None` if it is full or closed.
    pub fn space(&mut self, link: LinkId) -> Option<&mut [u8]> {
        let busy = self.is_full();
        let inbound = self.inbound.get_mut(&link)?;
        let holds_back = busy && (inbound.dialled || matches!(self.part, Part::Recovering(_)));
        (inbound.has_room() && !holds_back).then(|| inbound.reader.space())
    }

    /// Reports that `bytes` were read into [`Self::space`].
    pub fn filled(&mut self, link: LinkId, bytes: usize) {
        if let Some(inbound) = self.inbound.get_mut(&link) {
            inbound.heard_ms = self.now_ms;
            inbound.has_news = true;
            inbound.reader.filled(bytes);
        }
    }

    /// A link's send buffer, or `None` if the link must be closed immediately.
    pub fn outbound(&mut self, link: LinkId) -> Option<&mut Outbound> {
        // Checked here, after the log was read, so that no record of a new level can slip through.
        if self.is_too_old(link) {
            return None;
        }
        let out = self.outbound.get_mut(&link)?;
        if out.is_overdue(self.now_ms) { None } else { Some(out) }
    }

    /// All links.
    pub fn links(&self) -> impl Iterator<Item = LinkId> + '_ {
        self.outbound.keys().copied()
    }

    /// Whether the peer thread needs to be woken when the log or the applier advances.
    #[must_use]
    pub fn is_interested(&self) -> bool {
        self.change.is_some() || !(self.inbound.is_empty() || self.pacing.is_polling())
    }

    /// The leader state machine, if this node leads.
    #[must_use]
    pub fn leader(&self) -> Option<&Leader> {
        if let Part::Leading(leading) = &self.part { Some(&leading.core) } else { None }
    }

    /// Whether the role or the data is changing. The log, the epochs and the keyspace may disagree
    /// meanwhile.
    #[must_use]
    pub fn is_in_transition(&self) -> bool {
        self.change.is_some()
    }

    /// Whether the log or the applier lags too much to accept more records from the leader.
    fn is_full(&self) -> bool {
        self.replica.log.is_behind() || self.replica.applier.is_full()
    }

    fn hello(&mut self, versions: VersionRange) -> Hello {
        let Identity { node, cluster } = self.replica.replication.identity();
        Hello {
            versions,
            node,
            cluster,
            nonce: (self.options.random)(),
            client_port: self.options.client_port,
            client_tls_port: self.replica.second_client_port(),
            secret: SecretState::Unset,
        }
    }

    /// The fence for messages sent outside a role's state machine.
    fn own_fence(&self) -> Fence {
        let Identity { node, cluster } = self.replica.replication.identity();
        Fence {
            cluster,
            shard: self.replica.sharding.shard(),
            epoch: self.replica.replication.epoch(),
            sender: node,
        }
    }

    fn log_end(&self) -> Lsn {
        self.replica.log.appended()
    }

    fn take_orders(&mut self) {
        while self.change.is_none() {
            let Some(order) = self.replica.replication.orders.take() else { return };
            match order {
                PeerCommand::Follow { host, port } => {
                    let door = PortKind::Clients;
                    self.order_follow(LeaderAddress { host, port, door });
                }
                PeerCommand::Lead => self.order_lead(),
                PeerCommand::Forget(node) => self.forget(node),
                PeerCommand::Reconfigure
                    if self.is_behind_old_rule() || self.is_rule_unpublished() =>
                {
                    self.replica.replication.orders.put(PeerCommand::Reconfigure);
                    return;
                }
                PeerCommand::Reconfigure => {
                    self.keep_policy();
                    self.reconfigure();
                }
                PeerCommand::SnapshotEnded => self.on_snapshot_ended(),
                PeerCommand::Agreed { cluster, directive } => {
                    self.take_directive(cluster, directive);
                }
                PeerCommand::Published(electable) => self.on_published(&electable),
                PeerCommand::LeadOn => self.abort_handover(),
                PeerCommand::HandOver { to, within_ms } => self.begin_handover(to, within_ms),
            }
        }
    }

    /// Drops a link, but still sends its buffered output.
    fn drop_link(&mut self, link: LinkId) {
        let rest = self.outbound.remove(&link);
        self.on_closed(link);
        if let Some(mut rest) = rest {
            rest.close();
            self.outbound.insert(link, rest);
        }
    }

    /// Advances a link's handshake. Returns false if the link must be dropped.
    fn greet(&mut self, link: LinkId, inbound: &mut Inbound) -> bool {
        let Some(handshake) = &mut inbound.handshake else { return true };
        let Some(out) = self.outbound.get_mut(&link) else { return false };
        let read = handshake.read(inbound.reader.unread(), out.handshake());
        match read {
            Ok(greeted) => {
                inbound.reader.consume(greeted.used);
                if let Some(peer) = greeted.peer {
                    let client_host = handshake.other_client_host().to_owned();
                    inbound.handshake = None;
                    inbound.peer = Some(peer.node);
                    inbound.client_port = peer.client_port;
                    if self.refuses_second_process(link, inbound) {
                        return false;
                    }
                    if let Err(error) = self.check_level(inbound, peer) {
                        self.on_dial_failed(error);
                        return false;
                    }
                    self.replica.note_announced(&peer, client_host);
                    let compresses = self.compresses_for(inbound);
                    self.outbound.entry(link).and_modify(|out| out.compresses = compresses);
                    self.on_handshake_done(link, peer.node);
                }
                true
            }
            Err(error) => {
                if inbound.dialled {
                    self.on_dial_failed(error.to_string());
                } else {
                    tracing::warn!("rejected a peer connection: {error}");
                }
                false
            }
        }
    }

    fn on_handshake_done(&mut self, link: LinkId, peer: NodeId) {
        match &mut self.part {
            Part::Leading(_) => self.on_visitor(link, peer),
            Part::Recovering(_) => self.on_reporter_link(link, peer),
            Part::Following(following) if following.is_dialled(link) => {
                self.replica.note_dialled(peer);
                self.on_leader_link(peer);
            }
            Part::Following(_) => self.on_replica_link(link, peer),
            Part::Idle => {}
        }
    }

    fn on_message(&mut self, link: LinkId, fence: &Fence, message: &Message<'_>) {
        if let (Part::Leading(_), Message::Subscribe(listen)) = (&self.part, message) {
            return self.on_subscribe(link, listen);
        }
        match message {
            Message::Inspect { payload } => return self.on_inspect(link, payload),
            Message::WantKeys { payload } => return self.on_want_keys(link, payload),
            Message::Relay { regions } => return self.on_relay(link, *regions),
            _ => {}
        }
        if let Some(peer) = self.subscribers.unannounced.remove(&link)
            && matches!(self.part, Part::Leading(_))
        {
            self.on_follower_link(link, peer);
        }
        match &self.part {
            Part::Leading(_) => self.on_follower_message(link, fence, message),
            Part::Recovering(_) => self.on_reporter_message(link, fence, message),
            Part::Following(following) if following.is_dialled(link) => {
                self.on_leader_message(fence, message);
            }
            Part::Following(_) => self.on_replica_message(link, fence, message),
            Part::Idle => self.turn_away(link),
        }
        self.on_comparison_message(link, message);
    }

    /// Refuses a would-be follower because this node is not the leader.
    fn turn_away(&mut self, link: LinkId) {
        let text = match &self.role {
            SavedRole::Follower { leader, .. } => {
                format!("this node is itself a follower of {}:{}", leader.host, leader.port)
            }
            SavedRole::Leader => "this node is not the leader".to_string(),
        };
        self.refuse(link, RefuseReason::NotLeader, &text);
    }

    fn refuse(&mut self, link: LinkId, reason: RefuseReason, text: &str) {
        let fence = self.own_fence();
        if let Some(out) = self.outbound.get_mut(&link) {
            out.put(&fence, &Message::Refuse(Refuse { reason, text }));
            out.close();
        }
    }

    fn report_log_progress(&mut self) {
        if self.change.is_some() {
            return;
        }
        match &self.part {
            Part::Idle => {}
            Part::Leading(_) => self.update_leader_progress(),
            Part::Recovering(_) => self.update_recovery_progress(),
            Part::Following(_) => self.update_follower_progress(),
        }
    }

    fn on_timeouts(&mut self) {
        // Only a leader's state machine times out accepted links, so other roles do it here.
        let leads = matches!(self.part, Part::Leading(_) | Part::Recovering(_));
        let late = |(id, link): &(&LinkId, &Inbound)| {
            let since_ms = match link.handshake {
                Some(_) => link.since_ms,
                None if self.subscribers.unannounced.contains_key(id) => link.since_ms,
                None if leads || link.dialled => return false,
                None => link.heard_ms,
            };
            self.now_ms >= since_ms + HANDSHAKE_TIMEOUT_MS
        };
        let silent: Vec<LinkId> = self.inbound.iter().filter(late).map(|(link, _)| *link).collect();
        for link in silent {
            self.drop_link(link);
        }
        if self.change.is_some() {
            return;
        }
        match &self.part {
            Part::Idle => {}
            Part::Leading(_) => self.on_leader_timeout(),
            Part::Recovering(_) => self.on_recovering_timeout(),
            Part::Following(_) => self.on_follower_timeout(),
        }
    }

    /// Runs `act` with exclusive access, while no command runs and no record is applied. Returns
    /// false if it must be retried.
    fn run_exclusive(&mut self, act: impl FnOnce(&Replica)) -> bool {
        let gate = &self.replica.exclusive;
        let is_exclusive = self.pass.try_exclusive(gate);
        if is_exclusive {
            act(&self.replica);
            self.pass.leave_exclusive(gate);
        }
        let wake = self.pass.end(gate);
        self.replica.wake(wake);
        is_exclusive
    }

    /// Suspends snapshots. Returns whether none is running any more.
    fn hold_snapshots(&mut self) -> bool {
        self.snapshots_held = true;
        self.replica.snapshots.hold()
    }

    /// Resumes snapshots once the data is consistent, which is when replay has reached the end of
    /// any installed snapshot.
    fn allow_snapshots(&mut self) {
        let whole = self.replica.keyspace.sequencer().last_lsn() >= self.options.ready_after;
        if self.snapshots_held && whole {
            self.snapshots_held = false;
            self.replica.snapshots.release();
        }
    }

    /// Publishes the role, and updates the lease requirement and write admission to match.
    fn publish_role(replica: &Replica, role: Role) {
        // The lease is renewed once the node is known to lead. Nothing is served before that.
        let needs_lease = role == Role::Leading && replica.topology().is_managed();
        if needs_lease {
            replica.control_plane.lease.require();
        }
        replica.replication.set_role(role);
        if role != Role::Leading {
            replica.end_home_confirmation();
        }
        if !needs_lease {
            // Only the change of role keeps a former leader's waiting replies from leaving now.
            replica.control_plane.lease.release();
        }
        replica.update_write_admission();
        // The control thread maintains the lease.
        replica.host.wake_control();
    }

    fn policy(&self) -> AckPolicy {
        self.replica.settings.policy()
    }

    fn acks(&self) -> Acks {
        self.replica.settings.policy().acks
    }
}
