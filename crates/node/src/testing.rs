//! A node for tests that runs command lines and returns replies, without sockets, threads or a
//! disk.
//!
//! The log queue is never written out, and mail between workers is kept for inspection. Each
//! command runs in its own turn.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use crate::mail::transfer::Transfer;
use crate::mail::{Mail, Post};
use crate::node::Node;
use crate::session::{Session, Suspended};
use crate::worker::{Flow, Worker};
use trefoil_clock::{ClusterId, EpochTable, Hlc, Identity, Lsn, NodeId};
use trefoil_config::map_history::MapHistory;
use trefoil_config::region_map::RegionMap;
use trefoil_config::settings::{Fsync, Settings};
use trefoil_replica::merging::state::handlers_of;
use trefoil_replica::single_leader::replication::Role;
use trefoil_replica::storage::wal::LogQueue;
use trefoil_replica::sync::lock;
use trefoil_store::{KeyHasher, Keyspace, Sequencer};
use trefoil_wire::resp::ReplyBuf;
use trefoil_wire::{Args, Span};

/// The time at which tests start, in Unix milliseconds.
pub const START_MS: u64 = 1_700_000_000_000;

/// A node for unit tests, without sockets.
pub struct TestNode {
    /// The node under test.
    pub node: Arc<Node>,
    /// Its workers, which the test drives.
    pub workers: Vec<Worker>,
    outbox: Arc<Outbox>,
    /// The time of the next turn.
    pub now_ms: u64,
    next_slot: u32,
}

/// A client connection to a test node.
pub struct TestClient {
    /// The connection's state.
    pub session: Session,
    /// The outcome of the last command.
    pub flow: Flow,
    /// The record that the last reply depends on.
    pub depends_on: Lsn,
    out: ReplyBuf,
}

/// Posted mail and started transfers that the test has not taken.
#[derive(Default)]
struct Outbox {
    mail: Mutex<Vec<(u32, Mail)>>,
    transfers: Mutex<Vec<Transfer>>,
}

impl Post for Outbox {
    fn post(&self, worker: u32, mail: Mail) {
        lock(&self.mail).push((worker, mail));
    }

    fn start_transfer(&self, transfer: Box<Transfer>) {
        lock(&self.transfers).push(*transfer);
    }
}

impl TestNode {
    /// Creates a node. The command table must be installed.
    pub fn with_workers(count: usize) -> TestNode {
        TestNode::with_settings(count, Settings::default())
    }

    /// Like [`TestNode::with_workers`], in the replication mode that the settings select. The node
    /// connects to no other.
    pub fn with_settings(count: usize, settings: Settings) -> TestNode {
        let sequencer = Sequencer::starting_after(Lsn::ZERO, Hlc::default());
        let mut keyspace = Keyspace::new(KeyHasher::new(42), sequencer, count + 1);
        if let Some(map) = RegionMap::configured(&settings.replication).expect("valid settings") {
            let handlers = handlers_of(MapHistory::of(&settings.replication, map.clone()));
            keyspace = map.prepare(keyspace).with_handlers(handlers);
        }
        let outbox = Arc::new(Outbox::default());
        let log = Arc::new(LogQueue::new(Fsync::No, Lsn::ZERO));
        let post = Arc::clone(&outbox) as Arc<dyn Post>;
        let identity = Identity { node: NodeId(1), cluster: ClusterId(2) };
        let place = (identity, EpochTable::default());
        let node = Node::new(keyspace, log, place, count, settings, post);
        node.replica.lead_alone();
        let node = Arc::new(node);
        let workers = (0..count).map(|index| Worker::new(Arc::clone(&node), index, 1)).collect();
        TestNode { node, workers, outbox, now_ms: START_MS, next_slot: 0 }
    }

    /// Connects another node's forwarding stream to the first worker.
    pub fn peer(&mut self) -> TestClient {
        let mut peer = self.client();
        let generation = self.node.replica.replication.role_generation();
        peer.session.freshness.get_or_insert_default().peer_generation = Some(generation);
        peer.session.names = crate::table::Names::Original;
        peer
    }

    /// Connects a client to the first worker.
    pub fn client(&mut self) -> TestClient {
        self.client_on(0)
    }

    /// Connects a client to the given worker.
    pub fn client_on(&mut self, worker: u32) -> TestClient {
        let slot = self.next_slot;
        self.next_slot += 1;
        let clients = &self.node.clients;
        let peer = SocketAddr::from(([127, 0, 0, 1], 40_000 + slot as u16));
        let local = SocketAddr::from(([127, 0, 0, 1], 6_379));
        let record = clients.register((worker, slot), peer, local, self.now_ms);
        let session = Session::new(record, self.node.first_restrictions());
        TestClient { session, flow: Flow::Continue, depends_on: Lsn::ZERO, out: ReplyBuf::new() }
    }

    /// Changes the role as if that happened just after each of the client's commands was admitted.
    pub fn set_role_after_admission(&self, client: &mut TestClient, role: Role) {
        self.node.replica.replication.set_role(role);
        client.session.history.checked_generation =
            self.node.replica.replication.role_generation() as u16;
    }

    /// Advances the simulated clock.
    pub fn pass_ms(&mut self, millis: u64) {
        self.now_ms += millis;
    }

    /// Takes the mail that was posted since the last call.
    pub fn mail(&self) -> Vec<(u32, Mail)> {
        std::mem::take(&mut *lock(&self.outbox.mail))
    }

    /// Takes the transfers that MIGRATE has started since the last call.
    pub fn transfers(&self) -> Vec<Transfer> {
        std::mem::take(&mut *lock(&self.outbox.transfers))
    }

    /// Runs the lines in order and checks each reply; see [`TestNode::run`].
    pub fn check(&mut self, client: &mut TestClient, cases: &[(&str, &str)]) {
        for (line, expected) in cases {
            assert_eq!(self.run(client, line), *expected, "{line}");
        }
    }

    /// Runs a line of space-separated or double-quoted words. Returns the reply with spaces for
    /// line endings, or an empty string.
    pub fn run(&mut self, client: &mut TestClient, line: &str) -> String {
        let words = words(line);
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        let reply = self.run_words(client, &words);
        String::from_utf8_lossy(&reply).replace("\r\n", " ").trim_end().to_string()
    }

    /// Runs a command and returns its raw reply.
    pub fn run_words(&mut self, client: &mut TestClient, words: &[&[u8]]) -> Vec<u8> {
        let worker = &mut self.workers[client.session.address.worker as usize];
        // The result of a long command is installed in the worker's next turn.
        for _ in 0..3 {
            worker.begin_turn(self.now_ms);
            client.run_within_turn(worker, words);
            client.session.publish(self.now_ms);
            let _wake = worker.end_turn();
            if client.flow != Flow::Retry
                || !matches!(client.session.suspended, Some(Suspended::Long(_)))
            {
                break;
            }
        }
        client.take()
    }
}

impl TestClient {
    /// Runs a command in a turn that the caller has begun.
    pub fn run_within_turn(&mut self, worker: &mut Worker, words: &[&[u8]]) {
        let mut bytes = Vec::new();
        let mut spans = Vec::new();
        for word in words {
            spans.push(Span { start: bytes.len() as u32, len: word.len() as u32 });
            bytes.extend_from_slice(word);
        }
        let args = Args::new(&bytes, &spans);
        let prepared = worker.prepare(&self.session, args);
        worker.begin_commands();
        let ran = worker.run(&mut self.session, args, &prepared, &mut self.out);
        (self.flow, self.depends_on) = (ran.flow, ran.depends_on());
    }

    /// Takes the output written since the last call.
    pub fn take(&mut self) -> Vec<u8> {
        let mut reply = Vec::new();
        while !self.out.is_empty() {
            let piece = self.out.next_slice(self.out.position());
            let len = piece.len();
            reply.extend_from_slice(piece);
            self.out.advance(len);
        }
        reply
    }
}

fn words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut rest = line.trim_start();
    while !rest.is_empty() {
        let (word, after) = match rest.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"').expect("a closing quote"),
            None => rest.split_once(' ').unwrap_or((rest, "")),
        };
        words.push(word.to_string());
        rest = after.trim_start();
    }
    words
}
