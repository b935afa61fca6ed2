//! One node's part in membership: Raft for the table, and gossip for addresses and liveness.
//!
//! Invariant: the table's version only rises, and every table was committed by the group it names.

mod capacity;
mod cross_slot;
mod detector;
mod namesakes;
mod replicate;
mod requests;
#[cfg(test)]
mod tests;

use trefoil_clock::{NodeId, SortedMap, SortedSet};
use trefoil_cluster::memory::Memory;
use trefoil_cluster::state::{NodeName, PeerAddress};
use trefoil_consensus::Raft;

use crate::message::{Body, Envelope, Message};
use crate::stored::Stored;
use crate::table::{Command, Endpoints, Refusal, Table, Version};
use detector::Detector;
pub use detector::Liveness;
use namesakes::NameClaim;
use requests::Pending;
pub use requests::Request;

/// The interval at which proposals and address books are sent again.
const RETRY_MS: u64 = 300;

/// The effects of the calls since the last [`Agent::take_output`].
#[derive(Default, Debug)]
pub struct Output {
    /// The new `members` file. It must be durable before the caller sends, answers, or uses the
    /// table.
    pub file: Option<Vec<u8>>,
    /// Messages to send.
    pub messages: Vec<(NodeId, Message)>,
    /// The outcomes of operators' requests.
    pub answers: Vec<(u64, Result<(), Refusal>)>,
    /// Set if this node is a cluster of one, and another cluster looks for a member at its address.
    /// The value is that member's last start in Unix milliseconds, or 0 if it is unknown.
    pub missing_member_started_ms: Option<u64>,
}

/// The cluster as one node sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct View {
    /// The newest committed table.
    pub table: Table,
    /// The Raft leader, if one is reachable.
    pub leader: Option<NodeId>,
    /// A node with another Raft history. It or this node runs from an old copy of its directory.
    pub rival: Option<NodeId>,
    /// This node is the copy: it is the only voter, and has forgotten a table that `rival` has.
    pub is_old_copy: bool,
    /// The Raft voters.
    pub voters: SortedSet<NodeId>,
    /// The failure detector's verdict on each node.
    pub liveness: SortedMap<NodeId, Liveness>,
}

impl View {
    /// The view of a node that has not contacted any other yet.
    #[must_use]
    pub fn at_start(table: Table) -> View {
        View {
            table,
            leader: None,
            rival: None,
            is_old_copy: false,
            voters: SortedSet::new(),
            liveness: SortedMap::new(),
        }
    }
}

/// The membership state machine of one node. It stays on the thread that created it.
pub struct Agent {
    node: NodeId,
    endpoints: Endpoints,
    seed: u64,
    now_ms: u64,
    stored: Stored,
    is_dirty: bool,
    raft: Raft,
    /// The table at the Raft commit index. None until the first snapshot arrives.
    applied: Option<Table>,
    detector: Detector,
    /// The table version in each node's latest message. A recovery clears it to get current ones.
    versions: SortedMap<NodeId, Version>,
    /// A node with a table that this node must have committed, and has forgotten.
    ahead: Option<NodeId>,
    /// The latest step of a round that this node has completed.
    done: Option<u64>,
    pending: Vec<Pending>,
    /// This node's memory use, and what the others have reported since the latest request.
    memories: SortedMap<NodeId, Memory>,
    /// The limits of the nodes whose `Join` is about to arrive.
    limits: SortedMap<NodeId, u64>,
    /// A recent cross-slot call of each node in `memories` that has run one.
    cross_slot_calls: SortedMap<NodeId, String>,
    /// When the members were last asked for their calls on behalf of a new node.
    join_measured_ms: Option<u64>,
    /// The nodes with `force-join` whose `Join` is about to arrive.
    forced: SortedSet<NodeId>,
    /// The configured names of the nodes that are asking to join.
    claims: SortedMap<NodeId, NameClaim>,
    /// The name to record for this node.
    name: Option<NodeName>,
    retry_at_ms: u64,
    output: Output,
}

impl Agent {
    /// Starts from the stored state. `generation` must be higher at every start of the node.
    #[must_use]
    pub fn new(
        now_ms: u64,
        node: NodeId,
        endpoints: Endpoints,
        generation: u64,
        stored: Stored,
    ) -> Agent {
        let seed = generation ^ node.0 as u64;
        let (raft, applied) = replicate::start_raft(now_ms, node, seed, &stored);
        Agent {
            detector: Detector::new(
                now_ms,
                stored.table.cluster,
                node,
                generation,
                &endpoints.peer,
            ),
            node,
            endpoints,
            seed,
            now_ms,
            stored,
            is_dirty: false,
            raft,
            applied,
            versions: SortedMap::new(),
            ahead: None,
            done: None,
            pending: Vec::new(),
            memories: SortedMap::new(),
            limits: SortedMap::new(),
            cross_slot_calls: SortedMap::new(),
            join_measured_ms: None,
            forced: SortedSet::new(),
            claims: SortedMap::new(),
            name: None,
            retry_at_ms: now_ms,
            output: Output::default(),
        }
    }

    /// The newest committed table.
    #[must_use]
    pub fn table(&self) -> &Table {
        &self.stored.table
    }

    /// The state that operators see.
    #[must_use]
    pub fn view(&self) -> View {
        let nodes = self.table().nodes().map(|(node, _)| (node, self.detector.liveness(node)));
        View {
            table: self.table().clone(),
            leader: self.raft.leader(),
            rival: self.ahead.or(self.raft.rival(self.now_ms)),
            is_old_copy: self.ahead.is_some(),
            voters: self.raft.config().voters.clone(),
            liveness: nodes.collect(),
        }
    }

    /// The latest known peer address of a node.
    #[must_use]
    pub fn address_of(&self, node: NodeId) -> Option<&PeerAddress> {
        let recorded = || self.table().nodes().find(|(id, _)| *id == node).map(|(_, at)| &at.peer);
        self.detector.address_of(node).or_else(recorded)
    }

    /// Handles a message from an authenticated node.
    pub fn on_message(&mut self, now_ms: u64, from: NodeId, message: Message) {
        self.now_ms = now_ms;
        match message {
            Message::Join(request) => {
                if request.candidate.node == from && request.mismatch(self.table()).is_none() {
                    let candidate = request.candidate_in(self.table().mode);
                    let namesake = self.remove_namesake(&candidate);
                    let command = Command::Join(candidate);
                    let shortfall = || Some(self.shortfall_of_joiner(from, &command)?.to_string());
                    if let Some(reason) = namesake.or_else(shortfall) {
                        return self.output.messages.push((from, Message::Wait(reason)));
                    }
                    match self.check_calls_for_join(from, &command) {
                        Ok(()) => self.propose(command, None),
                        Err(Refusal::Measuring) => return,
                        Err(refusal) => {
                            let wait = Message::Wait(refusal.to_string());
                            return self.output.messages.push((from, wait));
                        }
                    }
                }
                self.send_table(from);
            }
            Message::JoinReplacing(request, former) => {
                match self.remove_predecessor(from, former) {
                    Some(reason) => self.output.messages.push((from, Message::Wait(reason))),
                    None => self.on_message(now_ms, from, Message::Join(request)),
                }
            }
            Message::Limit(limit) => self.on_limit(from, limit),
            Message::Force => self.on_force(from),
            Message::Name(name) => self.on_claim(from, name),
            Message::Wait(_) => {}
            // A removed node may have run a recovery of its own, which must not count here.
            Message::Table(_) if self.table().removed_nodes.contains(&from) => {}
            Message::Table(table) => self.adopt(*table),
            Message::Peer(envelope) => self.on_envelope(from, envelope),
        }
    }

    /// Handles a message from a node that is too old for the feature level, and returns the reply.
    /// Such a node only learns that it was removed, or shows that this node lost its disk.
    pub fn on_outdated_message(&mut self, from: NodeId, message: Message) -> Option<Message> {
        let Message::Peer(envelope) = message else { return None };
        if envelope.cluster != self.table().cluster {
            self.on_envelope(from, envelope);
            return None;
        }
        let is_removed = self.table().removed_nodes.contains(&from);
        let is_stale = envelope.version < self.table().version;
        (is_removed && is_stale).then(|| Message::Table(Box::new(self.table().clone())))
    }

    fn on_envelope(&mut self, from: NodeId, Envelope { cluster, version, body }: Envelope) {
        if cluster != self.table().cluster {
            if let Body::Addresses(book) = body
                && self.table().nodes().count() == 1
                && self.table().removed_nodes.is_empty()
            {
                let here = book.values().filter(|it| it.address == self.endpoints.peer);
                self.output.missing_member_started_ms =
                    here.map(|it| it.generation).max().or(Some(0));
            }
            return;
        }
        let own = self.table().version;
        self.versions.insert(from, version);
        // The others may have no leader without this node's vote, so Raft need not notice them.
        let knows_all = self.raft.is_sole_voter() && self.raft.is_ready() && self.applied.is_some();
        let is_removed = self.table().removed_nodes.contains(&from);
        if knows_all && !is_removed && version.group == own.group && version > own {
            self.ahead.get_or_insert(from);
        }
        if version < own && !matches!(body, Body::Raft(_)) {
            self.send_table(from);
        }
        match body {
            Body::Addresses(book) => {
                self.detector.on_addresses(self.now_ms, book, &self.stored.table);
            }
            Body::Gossip(packet) => self.detector.on_packet(self.now_ms, from, &packet),
            Body::Measure => self.on_measure(from),
            Body::Memory(memory) => self.on_memory(from, memory, None),
            Body::MemoryAndCall(memory, call) => self.on_memory(from, memory, Some(call)),
            Body::Raft(_) | Body::Propose(_) if version.group != own.group => {}
            Body::Raft(message) => {
                self.with_raft(|raft, now_ms, out| raft.on_message(now_ms, from, message, out));
            }
            Body::Propose(proposal) => self.append(&proposal),
        }
    }

    /// Runs the timers. Call it at least every 50 ms.
    pub fn on_tick(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.with_raft(Raft::on_timeout);
        self.maintain_group();
        let is_member = self.table().member_of(self.node).is_some();
        for (to, packet) in self.detector.poll(now_ms) {
            if is_member && self.table().member_of(to).is_some() {
                self.send(to, Body::Gossip(packet));
            }
        }
        if self.retry_at_ms <= now_ms {
            self.retry_at_ms = now_ms + RETRY_MS;
            self.forget_removed_nodes();
            self.retry_requests();
            if is_member {
                self.report();
            }
        }
    }

    /// Reports that this node has completed the phase with this step number.
    pub fn on_phase_done(&mut self, step: u64) {
        if self.done.replace(step) != Some(step) {
            self.retry_at_ms = 0;
        }
    }

    /// Returns what the caller has to do.
    pub fn take_output(&mut self) -> Output {
        // A restart would reject the file of an invalid table.
        debug_assert!(!self.is_dirty || self.table().is_valid(), "only a valid table is stored");
        let file = std::mem::take(&mut self.is_dirty).then(|| self.stored.encode());
        Output { file, ..std::mem::take(&mut self.output) }
    }

    /// Raft needs a removed node's address for as long as that node is in its configuration.
    fn forget_removed_nodes(&mut self) {
        let (table, config) = (&self.stored.table, self.raft.config());
        let is_needed =
            |node| !table.removed_nodes.contains(&node) || config.members().any(|it| it == node);
        self.detector.retain(is_needed);
        self.versions.retain(|node, _| is_needed(*node));
    }

    /// Sends whatever the others may not know about this node yet.
    fn report(&mut self) {
        self.propose(Command::Announce(self.node, self.endpoints.clone()), None);
        if let Some(name) = self.name.clone() {
            self.propose(Command::Name(self.node, name), None);
        }
        // A removal is not complete while Raft still counts on the removed node's vote.
        let votes = self.raft.quorum().nodes().all(|node| self.table().member_of(node).is_some());
        if let Some(step) = self.done.filter(|_| votes) {
            self.propose(Command::Done { node: self.node, step }, None);
        }
        let others = self.table().nodes().map(|(node, _)| node).filter(|node| *node != self.node);
        for node in others.collect::<Vec<_>>() {
            if self.detector.needs_addresses(node) || self.raft.leader().is_none() {
                self.send(node, Body::Addresses(self.detector.addresses()));
            }
        }
    }

    /// Takes over a committed table if it is newer.
    fn adopt(&mut self, table: Table) {
        let current = self.table();
        if table.cluster != current.cluster || table.version <= current.version {
            return;
        }
        if table.version.group == current.version.group {
            (self.stored.table, self.is_dirty) = (table, true);
        } else {
            self.enter_group(Stored::of_joiner(table));
        }
        if !self.pending.is_empty() {
            self.retry_at_ms = 0;
        }
    }

    fn send(&mut self, to: NodeId, body: Body) {
        let Table { cluster, version, .. } = self.stored.table;
        self.output.messages.push((to, Message::Peer(Envelope { cluster, version, body })));
    }

    fn send_table(&mut self, to: NodeId) {
        self.output.messages.push((to, Message::Table(Box::new(self.table().clone()))));
    }
}
