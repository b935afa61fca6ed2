//! The registry of connections, for CLIENT LIST and CLIENT KILL. Any worker can read it without
//! locking out the worker that serves a connection.
//!
//! Only its own worker writes a record, with relaxed stores, so other workers may see values that
//! are one turn old.
//!
//! Invariant: ids increase in order of arrival and are never reused.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{
    AtomicBool, AtomicI32, AtomicI64, AtomicU8, AtomicU16, AtomicU32, AtomicU64,
};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use trefoil_store::Count;
use trefoil_wire::resp::Protocol;

use crate::mail::Address;

mod detached;
mod eviction;
mod line;

pub use detached::{Detached, Registration};
pub use eviction::{Evictor, memory_rank};
pub use line::printable;

/// The command id of a connection that has not sent a command yet.
pub const NO_COMMAND: u16 = u16::MAX;

const SHORT_NAME_BYTES_MAX: usize = 1_024;

/// All connections of the node.
pub struct Clients {
    by_id: Mutex<BTreeMap<u64, Entry>>,
    next_id: AtomicU64,
    detached: Mutex<BTreeMap<u64, Arc<Detached>>>,
    /// The number of connections that were closed for `maxmemory-clients`.
    pub evicted: AtomicU64,
    /// The bytes that counted toward it at the last check, without those of editors.
    pub(crate) counted_bytes: AtomicU64,
    /// The minute in which an HTTP request was last logged.
    pub(crate) http_warned_in: AtomicU64,
}

struct Entry {
    record: Arc<ClientRecord>,
    /// A WebSocket hub has opened it, and accounts for its memory.
    serves_editors: bool,
    /// False for a node's own stream, and for one that repeats a client of this node.
    is_listed: bool,
}

impl Default for Clients {
    fn default() -> Clients {
        Clients {
            by_id: Mutex::default(),
            next_id: AtomicU64::new(1),
            detached: Mutex::default(),
            evicted: AtomicU64::new(0),
            counted_bytes: AtomicU64::new(0),
            http_warned_in: AtomicU64::new(0),
        }
    }
}

impl Clients {
    /// Registers a new connection. `slot` is its index in the worker's list, and `now_ms` is Unix
    /// time.
    pub fn register(
        &self,
        (worker, slot): (u32, u32),
        peer: SocketAddr,
        local: SocketAddr,
        now_ms: u64,
    ) -> Arc<ClientRecord> {
        let id = self.next_id.fetch_add(1, Relaxed);
        let address = Address { worker, slot, id };
        let record = Arc::new(ClientRecord::new(address, peer, local, now_ms));
        let entry = Entry { record: Arc::clone(&record), serves_editors: false, is_listed: true };
        self.lock().insert(id, entry);
        record
    }

    /// Removes a connection that is closing. One that no worker serves is closed.
    pub fn remove(&self, id: u64) -> Option<Arc<ClientRecord>> {
        let record = self.lock().remove(&id)?.record;
        if record.is_marked(Mark::DETACHED) {
            self.close_detached(id);
        }
        Some(record)
    }

    /// The connection with this id.
    #[must_use]
    pub fn find(&self, id: u64) -> Option<Arc<ClientRecord>> {
        self.lock().get(&id).map(|it| Arc::clone(&it.record))
    }

    /// All connections, oldest first.
    #[must_use]
    pub fn all(&self) -> Vec<Arc<ClientRecord>> {
        self.lock().values().map(|it| Arc::clone(&it.record)).collect()
    }

    /// The connections that CLIENT LIST shows, oldest first.
    #[must_use]
    pub fn listed(&self) -> Vec<Arc<ClientRecord>> {
        self.lock().values().filter(|it| it.is_listed).map(|it| Arc::clone(&it.record)).collect()
    }

    pub(crate) fn unlist(&self, id: u64) {
        self.lock().entry(id).and_modify(|it| it.is_listed = false);
    }

    /// Like [`Clients::all`], without the sessions of WebSocket hubs.
    pub(crate) fn without_editors(&self) -> Vec<Arc<ClientRecord>> {
        let all = self.lock();
        all.values().filter(|it| !it.serves_editors).map(|it| Arc::clone(&it.record)).collect()
    }

    pub(crate) fn assign_to_editors(&self, id: u64) {
        self.lock().entry(id).and_modify(|it| it.serves_editors = true);
    }

    /// The number of connections.
    #[must_use]
    pub fn len(&self) -> usize {
        self.lock().len()
    }

    /// Whether there are no connections.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Entry>> {
        self.by_id.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The part of a connection's state that all workers can read.
pub struct ClientRecord {
    /// The connection's worker, slot and id.
    pub address: Address,
    /// The client's socket address.
    pub peer: SocketAddr,
    /// The server's socket address.
    pub local: SocketAddr,
    /// When it was accepted, in Unix milliseconds.
    pub created_ms: u64,
    /// The number of channels that it subscribes to.
    pub channels: AtomicU32,
    /// The number of patterns that it subscribes to.
    pub patterns: AtomicU32,
    /// The number of shard channels that it subscribes to.
    pub shard_channels: AtomicU32,
    /// The number of commands queued since MULTI, or -1 outside a transaction.
    pub queued: AtomicI32,
    /// The number of keys that it watches.
    pub watched: AtomicU32,
    /// The client that receives its invalidations; 0: itself, -1: tracking is off.
    pub redirect: AtomicI64,
    /// Bytes of replies that the client has not read.
    pub output_bytes: AtomicU64,
    /// All memory that the connection holds, in bytes, as of the last second.
    pub memory_bytes: AtomicU64,
    /// Its buffers, as of the last second.
    pub(crate) buffers: BufferSizes,
    /// The bytes that it has sent to the server.
    pub(crate) received: Count,
    /// The bytes that the server has sent to it.
    pub(crate) sent: Count,
    /// The requests that it has completed, queued or forwarded.
    pub(crate) commands: Count,
    /// When it last sent a command, in Unix seconds.
    last_seen_s: AtomicU32,
    /// The id of its last command in the table, or [`NO_COMMAND`].
    last_command: AtomicU16,
    marks: AtomicU16,
    /// Whether it has sent CLIENT CAPA REDIRECT.
    pub follows_redirects: AtomicBool,
    /// A [`Wait`] as an integer.
    wait: AtomicU8,
    db: AtomicU8,
    resp: AtomicU8,
    labels: Mutex<Labels>,
}

/// The sizes of a connection's buffers in bytes, capped at 4 GiB.
#[derive(Default)]
pub(crate) struct BufferSizes {
    /// Requests that are incomplete or have not run.
    pub(crate) input: AtomicU32,
    /// The unused capacity of their buffer.
    pub(crate) input_free: AtomicU32,
    /// The commands queued since MULTI.
    pub(crate) queued: AtomicU32,
    /// The capacity of the reply buffer.
    pub(crate) output_capacity: AtomicU32,
}

/// The names attached to a connection.
#[derive(Clone, Default)]
pub struct Labels {
    /// The ACL user, once the connection has logged in.
    pub user: Option<Arc<[u8]>>,
    /// Set by CLIENT SETNAME; empty for none.
    pub name: Box<[u8]>,
    /// CLIENT SETINFO LIB-NAME.
    pub lib_name: Box<[u8]>,
    /// CLIENT SETINFO LIB-VER.
    pub lib_version: Box<[u8]>,
}

impl Labels {
    /// The start of the name, for records that outlive the connection or leave the node.
    pub fn short_name(&self) -> &[u8] {
        &self.name[..self.name.len().min(SHORT_NAME_BYTES_MAX)]
    }

    /// The name of the connection's ACL user.
    pub fn user(&self) -> &[u8] {
        self.user.as_deref().unwrap_or(DEFAULT_USER)
    }
}

/// The state of a connection's WAIT or WAITAOF.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Wait {
    /// The connection is not waiting.
    None = 0,
    /// The connection is waiting.
    Waits = 1,
    /// Ended by CLIENT UNBLOCK, as if it had timed out.
    TimedOut = 2,
    /// Ended by CLIENT UNBLOCK with an error.
    Refused = 3,
}

/// A connection flag. CLIENT LIST shows most of them as letters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mark(u16);

impl Mark {
    /// It has at least one subscription.
    pub const PUBSUB: Mark = Mark(1);
    /// Between MULTI and EXEC.
    pub const IN_MULTI: Mark = Mark(1 << 1);
    /// It will be closed once its replies are sent.
    pub const CLOSING: Mark = Mark(1 << 2);
    /// CLIENT NO-EVICT.
    pub const NO_EVICT: Mark = Mark(1 << 3);
    /// CLIENT NO-TOUCH.
    pub const NO_TOUCH: Mark = Mark(1 << 4);
    /// It is waiting in a blocking command.
    pub const BLOCKED: Mark = Mark(1 << 5);
    /// MONITOR.
    pub const MONITOR: Mark = Mark(1 << 6);
    /// It has sent SYNC or PSYNC.
    pub const REPLICA: Mark = Mark(1 << 7);
    /// CLIENT TRACKING is on.
    pub const TRACKING: Mark = Mark(1 << 8);
    /// Its REDIRECT target has disconnected.
    pub const REDIRECT_BROKEN: Mark = Mark(1 << 9);
    /// It tracks in BCAST mode.
    pub const BROADCAST: Mark = Mark(1 << 10);
    /// It has been sent an invalidation. Not shown.
    pub const INVALIDATED: Mark = Mark(1 << 11);
    /// It came through a client listener, and counts against `maxclients`. Not shown.
    pub const ACCEPTED: Mark = Mark(1 << 12);
    /// It has yet to log in. Not shown.
    pub const UNAUTHENTICATED: Mark = Mark(1 << 13);
    /// No worker serves it; see [`Detached`]. Not shown.
    pub const DETACHED: Mark = Mark(1 << 14);
    /// Connected through the Unix socket.
    pub const UNIX: Mark = Mark(1 << 15);

    /// The flag letters of CLIENT LIST, in Redis's order.
    const LETTERS: [(Mark, u8); 12] = [
        (Mark::MONITOR, b'O'),
        (Mark::REPLICA, b'S'),
        (Mark::PUBSUB, b'P'),
        (Mark::IN_MULTI, b'x'),
        (Mark::BLOCKED, b'b'),
        (Mark::TRACKING, b't'),
        (Mark::REDIRECT_BROKEN, b'R'),
        (Mark::BROADCAST, b'B'),
        (Mark::CLOSING, b'c'),
        (Mark::UNIX, b'U'),
        (Mark::NO_EVICT, b'e'),
        (Mark::NO_TOUCH, b'T'),
    ];
}

impl ClientRecord {
    pub(crate) fn new(
        address: Address,
        peer: SocketAddr,
        local: SocketAddr,
        now_ms: u64,
    ) -> ClientRecord {
        ClientRecord {
            address,
            peer,
            local,
            created_ms: now_ms,
            channels: AtomicU32::new(0),
            patterns: AtomicU32::new(0),
            shard_channels: AtomicU32::new(0),
            queued: AtomicI32::new(-1),
            watched: AtomicU32::new(0),
            redirect: AtomicI64::new(-1),
            output_bytes: AtomicU64::new(0),
            memory_bytes: AtomicU64::new(0),
            buffers: BufferSizes::default(),
            received: Count::default(),
            sent: Count::default(),
            commands: Count::default(),
            last_seen_s: AtomicU32::new((now_ms / 1_000) as u32),
            last_command: AtomicU16::new(NO_COMMAND),
            marks: AtomicU16::new(0),
            follows_redirects: AtomicBool::new(false),
            wait: AtomicU8::new(Wait::None as u8),
            db: AtomicU8::new(0),
            resp: AtomicU8::new(2),
            labels: Mutex::default(),
        }
    }

    /// Records the last command and its time in Unix seconds.
    pub fn seen(&self, command: u16, now_s: u32) {
        self.last_command.store(command, Relaxed);
        self.last_seen_s.store(now_s, Relaxed);
    }

    /// The seconds since its last command.
    #[must_use]
    pub fn idle_s(&self, now_ms: u64) -> u64 {
        (now_ms / 1_000).saturating_sub(u64::from(self.last_seen_s.load(Relaxed)))
    }

    /// Seconds since it was accepted.
    #[must_use]
    pub fn age_s(&self, now_ms: u64) -> u64 {
        (now_ms / 1_000).saturating_sub(self.created_ms / 1_000)
    }

    /// Records the selected database.
    pub fn set_db(&self, db: u8) {
        self.db.store(db, Relaxed);
    }

    /// The database that it has selected.
    #[must_use]
    pub fn db(&self) -> u8 {
        self.db.load(Relaxed)
    }

    /// Records the protocol version.
    pub fn set_protocol(&self, protocol: Protocol) {
        self.resp.store(if protocol == Protocol::Resp3 { 3 } else { 2 }, Relaxed);
    }

    /// Sets a mark. Only the connection's worker calls this.
    pub fn mark(&self, mark: Mark) {
        self.marks.store(self.marks.load(Relaxed) | mark.0, Relaxed);
    }

    /// Clears a mark. Only the connection's worker calls this.
    pub fn unmark(&self, mark: Mark) {
        self.marks.store(self.marks.load(Relaxed) & !mark.0, Relaxed);
    }

    /// Marks the connection as waiting for followers or the disk. Only its own worker calls this.
    pub(crate) fn begin_to_wait(&self) {
        self.wait.store(Wait::Waits as u8, Relaxed);
        self.mark(Mark::BLOCKED);
    }

    /// Ends the wait and returns its previous state. A second call returns `Wait::None`.
    pub fn end_waiting(&self) -> Wait {
        self.unmark(Mark::BLOCKED);
        match self.wait.swap(Wait::None as u8, Relaxed) {
            0 => Wait::None,
            1 => Wait::Waits,
            2 => Wait::TimedOut,
            _ => Wait::Refused,
        }
    }

    /// Whether CLIENT UNBLOCK has ended the wait.
    pub fn is_unblocked(&self) -> bool {
        self.wait.load(Relaxed) > Wait::Waits as u8
    }

    /// Ends the wait from any worker. Returns whether the connection was waiting.
    pub fn unblock(&self, how: Wait) -> bool {
        let waits = Wait::Waits as u8;
        self.wait.compare_exchange(waits, how as u8, Relaxed, Relaxed).is_ok()
    }

    /// Whether a mark is set.
    #[must_use]
    pub fn is_marked(&self, mark: Mark) -> bool {
        self.marks.load(Relaxed) & mark.0 != 0
    }

    /// A copy of the connection's labels.
    #[must_use]
    pub fn labels(&self) -> Labels {
        self.labels.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Reads the connection's labels without copying them.
    pub fn with_labels<T>(&self, read: impl FnOnce(&Labels) -> T) -> T {
        read(&self.labels.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// The memory that the connection holds, in bytes.
    #[must_use]
    pub fn memory(&self) -> u64 {
        let measured = self.memory_bytes.load(Relaxed).max(self.output_bytes.load(Relaxed));
        size_of::<ClientRecord>() as u64 + measured
    }

    /// The size of its buffer for requests, in bytes.
    #[must_use]
    pub fn input_memory(&self) -> u64 {
        let BufferSizes { input, input_free, .. } = &self.buffers;
        u64::from(input.load(Relaxed)) + u64::from(input_free.load(Relaxed))
    }

    /// Changes the connection's labels.
    pub fn relabel(&self, change: impl FnOnce(&mut Labels)) {
        change(&mut self.labels.lock().unwrap_or_else(PoisonError::into_inner));
    }
}

/// The user of connections that have not logged in. It cannot be deleted.
pub const DEFAULT_USER: &[u8] = b"default";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_thousand_idle_connections_cost_little() {
        assert!(size_of::<ClientRecord>() <= 256, "{}", size_of::<ClientRecord>());
    }

    #[test]
    fn connections_are_listed_in_the_order_of_arrival() {
        let clients = Clients::default();
        let end = SocketAddr::from(([127, 0, 0, 1], 1));
        let ids: Vec<u64> =
            (0..3).map(|slot| clients.register((0, slot), end, end, 0).address.id).collect();
        clients.remove(ids[1]);
        let listed: Vec<u64> = clients.all().iter().map(|record| record.address.id).collect();
        assert_eq!(listed, [ids[0], ids[2]]);
        assert!(clients.find(ids[1]).is_none());
        assert_eq!(clients.len(), 2);
    }
}
