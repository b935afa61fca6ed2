//! Client-side caching (CLIENT TRACKING): records which clients may have cached which keys, and
//! queues invalidations when the store reports a change.
//!
//! Tracking is local to the client's node, also for forwarded reads. A follower sees every change
//! when it applies the log, and a leaderless node learns of changes to keys that it doesn't store
//! through invalidation feeds from the other nodes.
//!
//! Invariants:
//! * A key is registered before it is read, or while its stripe is still held.
//! * A registration is removed only together with an invalidation (except under NOLOOP).
//! * An invalidation that overtakes the reply to a read is repeated after that reply.
//! * Lock order: stripe, registry, table shard, inbox, mailbox.

pub(crate) mod inbox;
pub(crate) mod table;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use trefoil_clock::{Epoch, Shards};
use trefoil_replica::Replica;
use trefoil_replica::health::readiness::replication_readiness;
use trefoil_store::observer::{Author, Observer};

use inbox::Inbox;
use table::{KeyTable, Source};

/// A key name. As in Redis, tracking doesn't distinguish databases.
pub(crate) type Name = Arc<[u8]>;

thread_local! {
    /// The blocked client whose command this thread is running.
    static SERVED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Runs the command of a blocked client. The invalidations that it causes for that client follow
/// its reply, as for any other command.
pub(crate) fn as_served_client<T>(client: u64, run: impl FnOnce() -> T) -> T {
    SERVED.set(Some(client));
    let result = run();
    SERVED.set(None);
    result
}

/// The tracking state shared by all threads of a node.
#[derive(Default)]
pub struct Tracking {
    registry: RwLock<Registry>,
    /// The clients that track each key.
    pub table: KeyTable,
}

#[derive(Default)]
struct Registry {
    /// All tracking connections, by client id.
    clients: BTreeMap<u64, Arc<Inbox>>,
    /// BCAST connections, by prefix. No list is empty.
    prefixes: BTreeMap<Name, Vec<Arc<Inbox>>>,
    continuity: Option<Continuity>,
}

/// While none of this changes, every change to a value that was read is reported key by key.
/// A failover, for example, can undo a write that was read from the leader and never arrived here.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Continuity {
    role_generation: u64,
    epoch: Epoch,
    is_ready: bool,
    shards: Shards,
}

impl Continuity {
    fn of(node: &Replica) -> Continuity {
        Continuity {
            role_generation: node.replication.role_generation(),
            epoch: node.replication.epoch(),
            is_ready: replication_readiness(node).is_ok() && !node.is_fenced(),
            shards: node.merging.served(),
        }
    }
}

impl Tracking {
    fn read(&self) -> RwLockReadGuard<'_, Registry> {
        self.registry.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Registry> {
        self.registry.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add_client(self: &Arc<Self>, node: &Replica, inbox: &Arc<Inbox>) {
        let continuity = Continuity::of(node);
        let mut registry = self.write();
        registry.continuity.get_or_insert(continuity);
        registry.clients.insert(inbox.address.id, Arc::clone(inbox));
        node.keyspace.observer().enable(Arc::<Tracking>::clone(self));
    }

    pub(crate) fn add_prefix(&self, prefix: Name, inbox: &Arc<Inbox>) {
        self.write().prefixes.entry(prefix).or_default().push(Arc::clone(inbox));
    }

    pub(crate) fn remove_client(&self, node: &Replica, inbox: &Arc<Inbox>, prefixes: &[Name]) {
        inbox.close();
        let mut registry = self.write();
        registry.clients.remove(&inbox.address.id);
        for prefix in prefixes {
            let Some(inboxes) = registry.prefixes.get_mut(prefix) else { continue };
            inboxes.retain(|other| !Arc::ptr_eq(other, inbox));
            if inboxes.is_empty() {
                registry.prefixes.remove(prefix);
            }
        }
        if registry.clients.is_empty() {
            node.keyspace.observer().disable();
            registry.continuity = None;
            self.table.clear();
        }
    }

    /// The number of tracking clients, not counting other nodes' invalidation feeds.
    #[must_use]
    pub fn clients(&self) -> usize {
        self.read().clients.values().filter(|inbox| !inbox.is_feed).count()
    }

    /// The number of distinct BCAST prefixes.
    pub fn prefixes(&self) -> usize {
        self.read().prefixes.len()
    }

    /// Periodic work: applies a lowered table limit, and invalidates all caches if replication was
    /// interrupted or has resumed.
    pub fn on_tick(&self, node: &Replica) {
        let Some(before) = self.read().continuity else { return };
        self.table.trim(&node.settings);
        let now = Continuity::of(node);
        if now != before {
            if let Some(continuity) = &mut self.write().continuity {
                *continuity = now;
            }
            self.on_all_changed();
        }
    }

    /// Another node's invalidation feed reported a change. It is not relayed to other feeds.
    pub fn on_remote_key_changed(&self, key: &[u8], author: u64) {
        self.table.invalidate(key, Author { id: author, is_remote: true }, Source::Forwarded);
        self.broadcast(key, author, |inbox| !inbox.is_feed);
    }

    /// Any key on another node may have changed: it was flushed, or its feed had a gap.
    pub fn on_remote_all_changed(&self) {
        self.table.invalidate_all_forwarded();
        let registry = self.read();
        for inbox in registry.prefixes.values().flatten().filter(|inbox| !inbox.is_feed) {
            inbox.push_all();
        }
    }

    fn broadcast(&self, key: &[u8], author: u64, receives: impl Fn(&Inbox) -> bool) {
        let registry = self.read();
        let matching = registry.prefixes.iter().filter(|(prefix, _)| key.starts_with(prefix));
        let mut name = None;
        for inbox in matching.flat_map(|(_, inboxes)| inboxes).filter(|inbox| receives(inbox)) {
            if inbox.wants_authors {
                inbox.push(&[key, &author.to_le_bytes()].concat().into());
            } else if inbox.author() != author {
                inbox.push(name.get_or_insert_with(|| Name::from(key)));
            }
        }
    }
}

impl Observer for Tracking {
    fn on_key_changed(&self, key: &[u8], author: Author) {
        self.table.invalidate(key, author, Source::Local);
        self.broadcast(key, author.id, |_| true);
    }

    fn on_all_changed(&self) {
        // In this order, so that every registration that is dropped is followed by a message.
        self.table.clear();
        self.read().clients.values().for_each(|inbox| inbox.push_all());
    }
}
