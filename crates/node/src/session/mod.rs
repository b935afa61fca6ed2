//! A session: the node's state for one connection.
//!
//! Idle connections must be cheap, so rarely used state is boxed.

mod blocking;
mod cancel;
mod celery;
mod census;
pub mod change_reads;
mod clock;
mod forwarded;
mod freshness;
mod homes;
mod hops;
pub(crate) mod invalidation;
mod login;
mod outage;
mod presentation;
mod probe;
mod repeats;
mod retry;
mod routes;
mod sentinel;
pub mod subscriptions;
mod suspended;
pub mod tracking;
pub mod transaction;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use trefoil_clock::Lsn;
use trefoil_replica::export::redis_links::Handshake;
use trefoil_replica::repair::rejoin::state::SoleCopyPermit;
use trefoil_wire::resp::{Protocol, ProtocolError};

use crate::clients::{ClientRecord, Mark, NO_COMMAND};
use crate::journal::Journal;
use crate::mail::Address;
use crate::node::Node;
use crate::session::subscriptions::Subscriptions;
use crate::session::tracking::ClientTracking;
use crate::session::transaction::Transaction;
use crate::table::Names;
use crate::waiters::Waiter;

pub use blocking::{BlockingCall, IdleMark};
pub use forwarded::ForwardedRequest;
pub use freshness::Freshness;
pub(crate) use homes::HomeWatch;
pub(crate) use hops::CLIENT_HOPS;
pub use login::{Caller, Identity, Login};
pub use presentation::{ClusterEmulation, PartitionMap, Presentation, ServerMode};
pub(crate) use probe::{Probe, ProbeProgress};
pub(crate) use repeats::unknown_instead_of;
pub use routes::Routes;
pub(crate) use routes::SlotWatch;
pub use suspended::{Comparisons, ScriptRestart, Suspended};

/// The conditions that take a session off the fast path. One branch tests all of them.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Restrictions(u16);

impl Restrictions {
    /// The client must authenticate first.
    pub const UNAUTHENTICATED: Restrictions = Restrictions(1);
    /// Inside MULTI: commands are queued.
    pub const IN_MULTI: Restrictions = Restrictions(2);
    /// A subscribed RESP2 client, which may run only pub/sub and a few connection commands.
    pub const SUBSCRIBED: Restrictions = Restrictions(4);
    /// CLIENT REPLY OFF, or SKIP: replies are dropped.
    pub const SILENT: Restrictions = Restrictions(8);
    /// CLIENT NO-TOUCH: reads do not update access times.
    pub const NO_TOUCH: Restrictions = Restrictions(16);
    /// Forwarded commands are in flight. Later commands must be forwarded too, or wait.
    pub const IN_FLIGHT: Restrictions = Restrictions(32);
    /// WATCH or MULTI was forwarded to the leader.
    pub const AT_LEADER: Restrictions = Restrictions(64);
    /// A command is blocked, and is the next one to run again; see [`Session::waiting`].
    pub const WAITS: Restrictions = Restrictions(128);
    /// The input starts with commands that may have run on a former leader.
    pub const REPEATS: Restrictions = Restrictions(256);
    /// Connected to the Sentinel port.
    pub const SENTINEL: Restrictions = Restrictions(1 << 15);

    /// Whether no restriction is set.
    #[inline]
    #[must_use]
    pub fn is_none(self) -> bool {
        self.0 == 0
    }

    /// Whether a restriction is set.
    #[must_use]
    pub fn has(self, one: Restrictions) -> bool {
        self.0 & one.0 != 0
    }

    /// Sets a restriction.
    pub fn set(&mut self, one: Restrictions) {
        self.0 |= one.0;
    }

    /// Clears a restriction.
    pub fn clear(&mut self, one: Restrictions) {
        self.0 &= !one.0;
    }
}

/// The state of one client connection.
pub struct Session {
    /// The connection's worker, slot and id.
    pub address: Address,
    /// The selected database.
    pub db: u8,
    /// RESP2, unless HELLO has changed it.
    pub protocol: Protocol,
    /// The conditions that take it off the fast path.
    pub restrictions: Restrictions,
    /// The ACL user that its commands run as.
    pub login: Login,
    /// A protocol error after the parsed commands. It is reported once they have run, and closes
    /// the connection.
    pub protocol_error: Option<ProtocolError>,
    /// The state that other workers can read.
    pub record: Arc<ClientRecord>,
    /// The id of the last command in the command table.
    pub command: u16,
    /// The last command and its time in Unix seconds, as stored in `record`.
    published: (u16, u32),
    /// Which replies are dropped.
    pub silence: Silence,
    /// Several commands arrived together.
    pub is_pipelined: bool,
    /// Its last INFO asked for the Sentinel section alone, to find out the kind of server.
    pub probes_with_info: bool,
    /// Its last REPLICAOF was refused.
    pub is_replicaof_refused: bool,
    /// It has sent a blocking data command, or acknowledges tasks.
    is_consumer: bool,
    /// The client has closed its sending side.
    pub(crate) has_ended: bool,
    /// It belongs to a Celery worker, and keeps the index of its unacknowledged tasks.
    acknowledges_tasks: bool,
    /// The state of a command that runs in several steps.
    pub suspended: Option<Suspended>,
    /// The state of a pending WAIT, WAITAOF, BLPOP or other waiting command.
    pub waiting: Option<Box<Waiting>>,
    /// Its thread for CHANGES. A pending job goes with [`Restrictions::WAITS`].
    pub(crate) change_reads: Option<Box<change_reads::ChangeReads>>,
    /// The WATCH and MULTI state.
    pub transaction: Option<Box<Transaction>>,
    /// Its pub/sub subscriptions.
    pub(crate) subscriptions: Option<Box<Subscriptions>>,
    /// Set while CLIENT TRACKING is on.
    pub tracking: Option<Box<ClientTracking>>,
    /// Set by REPLCONF, SYNC and PSYNC.
    pub redis_handshake: Option<Box<Handshake>>,
    /// Consistency settings, the session clock and forwarding state.
    pub freshness: Option<Box<Freshness>>,
    /// Held if the connection's last write waited for no other member.
    pub(crate) sole_copies: Option<SoleCopyPermit>,
    routes: Option<Box<Routes>>,
    /// Set on a forwarding stream whose replies are logged.
    pub(crate) journal: Option<Box<Journal>>,
    pub(crate) history: clock::HistoryMarks,
    /// How its command names are looked up.
    pub names: Names,
}

/// The state of a command that is retried until its deadline.
pub struct Waiting {
    /// The deadline, in Unix milliseconds.
    pub until_ms: u64,
    /// When a blocked command runs again if the deadline is later, in Unix milliseconds.
    pub(crate) due_ms: u64,
    /// The record that must become durable. For a pinned read, the last one that it has seen.
    pub target: Lsn,
    /// The role generation when the wait began. In another generation, `target` may name a
    /// different record.
    pub role_generation: u64,
    /// The state of its request to the control plane.
    pub asked: Asked,
    /// When the request was last sent, in Unix milliseconds.
    pub asked_ms: u64,
    /// Set if it is blocked on keys; goes with [`Restrictions::WAITS`].
    pub(crate) waiter: Option<Arc<Waiter>>,
    /// The waiter's command has been pinned, and has yet to replace the one in the client's input.
    pub(crate) replaces_input: bool,
    /// It waits for the end of an outage; goes with [`Restrictions::WAITS`].
    pub(crate) is_held_back: bool,
    /// How long the command ran before it blocked on keys.
    pub(crate) ran: Duration,
    /// The count of waiting sessions, including this one.
    counted: Arc<AtomicU64>,
    /// The connection's record, if it waits for followers or the disk.
    record: Option<Arc<ClientRecord>>,
}

/// The state of a command's request to the control plane.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Asked {
    /// No request is pending.
    Nothing,
    /// Waiting for the answer to the request with this number.
    Answer(u64),
    /// The request came too early and must be repeated.
    Again,
}

impl Waiting {
    /// Starts a wait, which is included in `counted` until it is dropped.
    #[must_use]
    pub fn new(until_ms: u64, target: Lsn, counted: &Arc<AtomicU64>) -> Waiting {
        counted.fetch_add(1, Relaxed);
        let (asked, counted) = (Asked::Nothing, Arc::clone(counted));
        let (waiter, record) = (None, None);
        Waiting {
            until_ms,
            due_ms: u64::MAX,
            target,
            role_generation: 0,
            asked,
            asked_ms: 0,
            waiter,
            replaces_input: false,
            is_held_back: false,
            ran: Duration::ZERO,
            counted,
            record,
        }
    }

    /// Lets CLIENT UNBLOCK end the wait through the connection's record.
    pub fn unblockable_through(mut self, record: &Arc<ClientRecord>) -> Waiting {
        record.begin_to_wait();
        self.record = Some(Arc::clone(record));
        self
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.counted.fetch_sub(1, Relaxed);
        if let Some(record) = &self.record {
            record.end_waiting();
        }
    }
}

/// The CLIENT REPLY mode. In any mode but `None`, the session has [`Restrictions::SILENT`].
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Silence {
    /// Replies are sent.
    #[default]
    None,
    /// After SKIP: the next command's reply is dropped.
    Next,
    /// The current command's reply is dropped.
    This,
    /// After OFF: all replies are dropped.
    Always,
}

impl Session {
    /// Leaves MONITOR mode.
    pub fn end_monitoring(&self, node: &Node) {
        if self.record.is_marked(Mark::MONITOR) {
            self.record.unmark(Mark::MONITOR);
            node.monitors.remove(self.address);
            node.replica.decide_notice();
        }
    }

    /// The index into [`trefoil_config::OUTPUT_CLASSES`] that selects its output buffer limit.
    #[inline]
    #[must_use]
    pub fn output_class(&self) -> usize {
        if self.is_listener() { 2 } else { 0 }
    }

    /// Whether it receives unsolicited messages.
    #[inline]
    #[must_use]
    pub fn is_listener(&self) -> bool {
        self.record.is_marked(Mark::PUBSUB) || self.record.is_marked(Mark::MONITOR)
    }

    /// Creates a connection's session. `restrictions` comes from
    /// [`crate::node::Node::first_restrictions`].
    #[must_use]
    pub fn new(record: Arc<ClientRecord>, restrictions: Restrictions) -> Session {
        Session {
            address: record.address,
            db: 0,
            protocol: Protocol::Resp2,
            restrictions,
            login: Login::default(),
            protocol_error: None,
            record,
            command: NO_COMMAND,
            published: (NO_COMMAND, 0),
            silence: Silence::None,
            is_pipelined: false,
            probes_with_info: false,
            is_replicaof_refused: false,
            is_consumer: false,
            has_ended: false,
            acknowledges_tasks: false,
            suspended: None,
            waiting: None,
            change_reads: None,
            transaction: None,
            subscriptions: None,
            tracking: None,
            redis_handshake: None,
            freshness: None,
            sole_copies: None,
            routes: None,
            journal: None,
            history: clock::HistoryMarks::default(),
            names: Names::Client,
        }
    }

    /// Changes the selected database.
    pub fn select(&mut self, db: u8) {
        self.db = db;
        self.record.set_db(db);
    }

    /// Changes the protocol, from the next reply on.
    pub fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
        self.record.set_protocol(protocol);
    }

    /// Records activity. The shared record is written only if the second or the command has
    /// changed.
    #[inline]
    pub fn publish(&mut self, now_ms: u64) {
        let now = (self.command, (now_ms / 1_000) as u32);
        if now != self.published {
            self.published = now;
            self.record.seen(now.0, now.1);
        }
    }
}

impl Node {
    /// The restrictions of a new session.
    #[must_use]
    pub fn first_restrictions(&self) -> Restrictions {
        let mut restrictions = Restrictions::default();
        if self.requires_auth() {
            restrictions.set(Restrictions::UNAUTHENTICATED);
        }
        restrictions
    }
}
