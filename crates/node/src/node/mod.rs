//! The state that all workers share: the replica, and the registries of clients.

mod console;
mod cross_slot;
mod editor_limits;
mod eviction;
mod gossip;
mod host;
mod load;
mod memory;
mod proxy;
pub mod pubsub;
mod slot_errors;
mod users;

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use trefoil_clock::{EpochTable, Identity, NodeId, Position};
use trefoil_config::settings::Settings;
use trefoil_replica::Replica;
use trefoil_replica::feed::outbox::Outbox;
use trefoil_replica::storage::wal::LogQueue;
use trefoil_replica::topology::Topology;
use trefoil_replication::single_leader::Token;
use trefoil_store::Keyspace;
use trefoil_telemetry::client_counts::ClientCounts;
use trefoil_telemetry::counters::Counters;

use crate::acl::Acl;
use crate::activity::Activity;
use crate::clients::{ClientRecord, Clients, Mark};
use crate::journal::Streams;
use crate::long_calls::LongCalls;
use crate::mail::{Mail, Post};
use crate::monitors::Monitors;
use crate::scripting::Scripting;
use crate::table::TABLE;
use crate::tracking::Tracking;
use crate::waiters::{State, Waiters};

pub use cross_slot::{CrossSlotCalls, CrossSlotSample};
pub use eviction::RemoteEviction;
pub(crate) use eviction::Unsent;
pub use memory::{Allocator, AllocatorStats, MemoryState};
pub use proxy::{Proxy, ProxyView};
use pubsub::messages::Messages;
use pubsub::{EarlyPushes, Enrollment, EventCoverage, Hub, Taps};
pub use slot_errors::SlotErrors;
pub use users::load_users;

/// A replica that serves clients.
pub struct Node {
    /// The store, the log and the replication state.
    pub replica: Arc<Replica>,
    /// This node's id, which can be read without a lock.
    pub(crate) id: NodeId,
    /// Users and the log of denials.
    pub acl: Acl,
    /// Connection counts.
    pub client_counts: ClientCounts,
    /// The registry of connections.
    pub clients: Arc<Clients>,
    /// Delivers mail between workers.
    pub post: Arc<dyn Post>,
    /// Statistics for INFO and the metrics.
    pub counters: Counters,
    /// The busiest keys and clients, while somebody asks for them.
    pub activity: Activity,
    /// The allocator, and the progress of the work that frees memory.
    pub memory: MemoryState,
    /// Read reports and eviction requests for other nodes.
    pub remote_eviction: RemoteEviction,
    /// The connections in MONITOR mode.
    pub monitors: Arc<Monitors>,
    /// A random id of this process: 40 hexadecimal digits.
    pub run_id: String,
    /// A random number that tells this process's messages and clients from those of others.
    pub(crate) nonce: u64,
    pub(crate) messages: Messages,
    /// The pub/sub subscriptions.
    pub hub: Arc<Hub>,
    /// Published messages on their way to this node's leader or peers.
    pub broadcasts: Outbox,
    pub(crate) enrollment: Enrollment,
    pub(crate) event_coverage: EventCoverage,
    pub(crate) early_pushes: EarlyPushes,
    /// Published messages on their way to proxies.
    pub taps: Arc<Taps>,
    /// A proxy's view of its cluster. It stays empty on any other node.
    pub proxy: Proxy,
    /// The subscribers on the Sentinel port.
    pub sentinel_hub: Arc<Hub>,
    /// The keys that clients may have cached.
    pub tracking: Arc<Tracking>,
    /// The counters of the WebSocket listener.
    pub editors: crate::editors::EditorCounts,
    /// The errors of the changes slots that this node appends for.
    pub slot_errors: SlotErrors,
    /// The calls that a partitioned cluster may refuse.
    pub cross_slot: Arc<CrossSlotCalls>,
    /// The background runner of long commands.
    pub long_calls: LongCalls,
    /// The script cache and the running scripts.
    pub scripting: Scripting,
    /// The clients that are blocked on keys.
    pub waiters: Waiters,
    /// The forwarding streams whose replies are logged.
    pub(crate) streams: Streams,
    /// The address of the HTTP listener, if there is one.
    pub http: std::sync::OnceLock<std::net::SocketAddr>,
    /// The console's access token, once the console is served.
    console_token: std::sync::OnceLock<String>,
    /// The last hour of load, for the web console.
    load: std::sync::Mutex<load::LoadRecorder>,
}

impl Node {
    /// What kind of node this is.
    #[inline]
    #[must_use]
    pub fn topology(&self) -> Topology {
        self.replica.topology()
    }

    /// Whether a migration has fenced this node, and its cutover no longer holds commands.
    #[must_use]
    pub fn has_moved(&self) -> bool {
        self.replica.is_fenced() && !self.replica.is_held_for_cutover()
    }

    /// A session token for a position in this node's log, without a version vector.
    #[must_use]
    pub fn token_for(&self, position: Position) -> Token {
        Token {
            shard: self.replica.sharding.shard(),
            ..Token::new(self.replica.replication.cluster(), position)
        }
    }

    /// Makes every worker take a turn.
    pub(crate) fn wake_workers(&self) {
        (0..self.replica.workers as u32).for_each(|worker| self.post.post(worker, Mail::Wake));
    }

    /// Takes a connection out of the registry, before `Mail::Kill` has its worker close it. Returns
    /// false if it has already been killed.
    pub fn unregister(&self, record: &ClientRecord) -> bool {
        let is_open = self.clients.remove(record.address.id).is_some();
        // Nothing may be popped for it in the meantime.
        if is_open
            && record.is_marked(Mark::BLOCKED)
            && let Some(waiter) = self.waiters.find(record.address.id)
        {
            waiter.claim(State::TimedOut);
        }
        is_open
    }

    /// Creates a node from the result of recovery. The command table must be installed.
    #[must_use]
    pub fn new(
        keyspace: Keyspace,
        log: Arc<LogQueue>,
        history: (Identity, EpochTable),
        workers: usize,
        settings: Settings,
        post: Arc<dyn Post>,
    ) -> Node {
        let (hub, monitors) = (Arc::default(), Arc::default());
        let (sentinel_hub, taps) = (Arc::default(), Arc::default());
        let cross_slot = Arc::new(CrossSlotCalls::new(workers));
        let host = Box::new(host::NodeHost {
            cross_slot: Arc::clone(&cross_slot),
            post: Arc::clone(&post),
            hub: Arc::clone(&hub),
            sentinel_hub: Arc::clone(&sentinel_hub),
            monitors: Arc::clone(&monitors),
            taps: Arc::clone(&taps),
        });
        let (id, acl) = (history.0.node, Acl::new(keyspace.catalog()));
        let replica = Arc::new(Replica::new(keyspace, log, history, workers, settings, host));
        let counters = Counters::new(workers, TABLE.len(), Arc::clone(&replica.traffic));
        Node {
            id,
            acl,
            replica,
            client_counts: ClientCounts::new(workers),
            clients: Arc::default(),
            post,
            hub,
            sentinel_hub,
            monitors,
            broadcasts: Outbox::default(),
            enrollment: Enrollment::default(),
            event_coverage: EventCoverage::default(),
            early_pushes: EarlyPushes::default(),
            taps,
            proxy: Proxy::default(),
            tracking: Arc::default(),
            editors: crate::editors::EditorCounts::default(),
            slot_errors: SlotErrors::default(),
            cross_slot,
            long_calls: LongCalls::default(),
            scripting: Scripting::new(workers),
            memory: MemoryState::default(),
            remote_eviction: RemoteEviction::default(),
            waiters: Waiters::default(),
            streams: Streams::default(),
            http: std::sync::OnceLock::new(),
            console_token: std::sync::OnceLock::new(),
            load: std::sync::Mutex::default(),
            counters,
            activity: Activity::new(workers),
            run_id: new_run_id(),
            nonce: RandomState::new().hash_one(0),
            messages: Messages::default(),
        }
    }
}

/// Derives the id from a hasher's keys, which the operating system seeds randomly.
fn new_run_id() -> String {
    let words: [u64; 3] = std::array::from_fn(|i| RandomState::new().hash_one(i));
    format!("{:016x}{:016x}{:08x}", words[0], words[1], words[2] as u32)
}
