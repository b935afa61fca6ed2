//! A session: what the node remembers of one connection.
//!
//! Small, because ten thousand idle ones must be cheap: what few connections need is boxed.

mod cancel;
mod forwarded;
mod freshness;
pub(crate) mod invalidation;
mod login;
mod retry;
mod routes;
mod sentinel;
pub mod subscriptions;
pub mod tracking;
pub mod transaction;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use trefoil_clock::Lsn;
use trefoil_replica::diverged::{Diff, Reapply};
use trefoil_replica::redis_links::Handshake;
use trefoil_wire::resp::{Protocol, ProtocolError};

use crate::clients::{ClientRecord, Mark, NO_COMMAND};
use crate::long_calls::Completion;
use crate::mail::Address;
use crate::mail::transfer::Migration;
use crate::node::Node;
use crate::session::subscriptions::Subscriptions;
use crate::session::tracking::ClientTracking;
use crate::session::transaction::Transaction;
use crate::waiters::Waiter;

pub use forwarded::ForwardedRequest;
pub use freshness::Freshness;
pub use login::{Caller, Identity, Login};
pub use routes::Routes;

/// Why a session is not served the plain way. One branch tells whether any holds.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Restrictions(u16);

impl Restrictions {
    /// AUTH is needed first.
    pub const UNAUTHENTICATED: Restrictions = Restrictions(1);
    /// MULTI was given: commands are queued.
    pub const IN_MULTI: Restrictions = Restrictions(2);
    /// RESP2 and subscribed: only commands about channels.
    pub const SUBSCRIBED: Restrictions = Restrictions(4);
    /// CLIENT REPLY OFF, or SKIP: replies are dropped.
    pub const SILENT: Restrictions = Restrictions(8);
    /// CLIENT NO-TOUCH: reads are no uses.
    pub const NO_TOUCH: Restrictions = Restrictions(16);
    /// Commands are at the leader: what comes behind them follows them or waits.
    pub const IN_FLIGHT: Restrictions = Restrictions(32);
    /// WATCH or MULTI was given to the leader.
    pub const AT_LEADER: Restrictions = Restrictions(64);
    /// A command waits for data: the next one that runs is the same, see [`Session::waiting`].
    pub const WAITS: Restrictions = Restrictions(128);
    /// Connected to the Sentinel port.
    pub const SENTINEL: Restrictions = Restrictions(1 << 15);

    /// Whether there is none.
    #[inline]
    #[must_use]
    pub fn is_none(self) -> bool {
        self.0 == 0
    }

    /// Whether this one holds.
    #[must_use]
    pub fn has(self, one: Restrictions) -> bool {
        self.0 & one.0 != 0
    }

    /// Adds one.
    pub fn set(&mut self, one: Restrictions) {
        self.0 |= one.0;
    }

    /// Takes one away.
    pub fn clear(&mut self, one: Restrictions) {
        self.0 &= !one.0;
    }
}

/// The state of one client connection.
pub struct Session {
    /// Where the connection is; its id is never reused while the process lives.
    pub address: Address,
    /// The selected database.
    pub db: u8,
    /// RESP2 until HELLO says otherwise.
    pub protocol: Protocol,
    /// What keeps it from being served the plain way.
    pub restrictions: Restrictions,
    /// The ACL user that its commands run as.
    pub login: Login,
    /// What came behind the commands that were parsed is no frame: told once they ran, then closed.
    pub protocol_error: Option<ProtocolError>,
    /// What other workers know of it.
    pub record: Arc<ClientRecord>,
    /// The table's id of the last command.
    pub command: u16,
    /// The last command, and when, Unix seconds, as the record has them.
    published: (u16, u32),
    /// Which replies are dropped.
    pub silence: Silence,
    /// Several commands have come at once.
    pub is_pipelined: bool,
    /// The pending script gave up its stripe locks and has to run behind the exclusive gate.
    pub(crate) restarts_script: bool,
    /// How far REPLICATION DIVERGED APPLY has come.
    pub reapply: Option<Box<Reapply>>,
    /// The same of REPLICATION DIVERGED DIFF.
    pub diff: Option<Box<Diff>>,
    /// What WAIT, WAITAOF, BLPOP and others wait for.
    pub waiting: Option<Box<Waiting>>,
    /// What comes of a command that takes long; goes with [`Restrictions::WAITS`].
    pub promised: Option<Arc<Completion>>,
    /// A MIGRATE in progress; goes with [`Restrictions::WAITS`].
    pub(crate) migration: Option<Box<Migration>>,
    /// What WATCH and MULTI began.
    pub transaction: Option<Box<Transaction>>,
    /// What it listens to.
    pub(crate) subscriptions: Option<Box<Subscriptions>>,
    /// Set while CLIENT TRACKING is on.
    pub tracking: Option<Box<ClientTracking>>,
    /// Set by REPLCONF, SYNC and PSYNC.
    pub redis_handshake: Option<Box<Handshake>>,
    /// On a follower: how fresh its reads are to be, and what it has seen.
    pub freshness: Option<Box<Freshness>>,
    routes: Option<Box<Routes>>,
}

/// A command that is run again until the time is up.
pub struct Waiting {
    /// Until then, Unix milliseconds.
    pub until_ms: u64,
    /// For this record to be durable.
    pub target: Lsn,
    /// The reign in which it began to wait: in another one, that record may be another.
    pub role_generation: u64,
    /// For the answer to a request to the cluster.
    pub asked: Asked,
    /// When it was asked last, Unix milliseconds.
    pub asked_ms: u64,
    /// For data; goes with [`Restrictions::WAITS`].
    pub(crate) waiter: Option<Arc<Waiter>>,
    /// Sessions that wait, this one included.
    counted: Arc<AtomicU64>,
    /// The connection, if it waits for followers or the disk.
    record: Option<Arc<ClientRecord>>,
}

/// What a command waits for that has asked the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Asked {
    /// It has not, or has its answer.
    Nothing,
    /// The answer to the request of this number.
    Answer(u64),
    /// To ask again: it was too early.
    Again,
}

impl Waiting {
    /// Counts itself among the waiting ones until it is dropped.
    #[must_use]
    pub fn new(until_ms: u64, target: Lsn, counted: &Arc<AtomicU64>) -> Waiting {
        counted.fetch_add(1, Relaxed);
        let (asked, counted) = (Asked::Nothing, Arc::clone(counted));
        let (waiter, record) = (None, None);
        Waiting {
            until_ms,
            target,
            role_generation: 0,
            asked,
            asked_ms: 0,
            waiter,
            counted,
            record,
        }
    }

    /// The same for a connection that CLIENT UNBLOCK may find by its record.
    pub fn told_by(mut self, record: &Arc<ClientRecord>) -> Waiting {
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

/// CLIENT REPLY. Anything but `None` goes with [`Restrictions::SILENT`].
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Silence {
    /// Replies are sent.
    #[default]
    None,
    /// SKIP was given: the next command's reply is dropped.
    Next,
    /// The command that runs now is that one.
    This,
    /// OFF: all are dropped.
    Always,
}

impl Session {
    /// It is shown no more commands.
    pub fn end_monitoring(&self, node: &Node) {
        if self.record.is_marked(Mark::MONITOR) {
            self.record.unmark(Mark::MONITOR);
            node.monitors.remove(self.address);
            node.decide_notice();
        }
    }

    /// Its place among [`trefoil_config::OUTPUT_CLASSES`], by which its unread replies are limited.
    #[inline]
    #[must_use]
    pub fn output_class(&self) -> usize {
        if self.is_listener() { 2 } else { 0 }
    }

    /// Whether it gets messages without asking each time.
    #[inline]
    #[must_use]
    pub fn is_listener(&self) -> bool {
        self.record.is_marked(Mark::PUBSUB) || self.record.is_marked(Mark::MONITOR)
    }

    /// A new session for a connection; `restrictions`: [`crate::node::Node::first_restrictions`].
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
            restarts_script: false,
            reapply: None,
            diff: None,
            waiting: None,
            promised: None,
            migration: None,
            transaction: None,
            subscriptions: None,
            tracking: None,
            redis_handshake: None,
            freshness: None,
            routes: None,
        }
    }

    /// Changes the selected database.
    pub fn select(&mut self, db: u8) {
        self.db = db;
        self.record.set_db(db);
    }

    /// Changes the protocol, from the next reply on.
    pub fn speak(&mut self, protocol: Protocol) {
        self.protocol = protocol;
        self.record.set_protocol(protocol);
    }

    /// Something came in during this turn. Stores into the record only if the second or the command
    /// is another than last time.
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
    /// What a new session may not do yet.
    #[must_use]
    pub fn first_restrictions(&self) -> Restrictions {
        let mut restrictions = Restrictions::default();
        if self.requires_auth() {
            restrictions.set(Restrictions::UNAUTHENTICATED);
        }
        restrictions
    }
}
