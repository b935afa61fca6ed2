//! The clients that are blocked on a list, a sorted set or a stream, indexed by key.
//!
//! The worker that changes such a key serves its clients in FIFO order before it unlocks the stripe
//! (`executor::serve`). It then mails each client's worker, which runs the command again and finds
//! the stored reply.
//!
//! Invariants:
//!
//! * A client is added while the stripes of all its keys are locked, so every later write sees it.
//! * A [`Waiter`] is claimed before anything is popped for it, so nothing is popped for a client
//!   that has timed out.
//! * Lock order: stripe, queue, mailbox. Only one queue is locked at a time.

mod marked;
mod waiter;

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::sync::{Arc, PoisonError};

use crossbeam_utils::CachePadded;
use hashbrown::{DefaultHashBuilder, HashMap};
use trefoil_commands::Flags;
use trefoil_store::Kind;

use crate::sync::{Mutex, MutexGuard};

pub use waiter::{Answer, Request, State, Waiter};

const SHARDS: usize = 64;

/// The clients that are blocked on keys.
pub struct Waiters {
    hasher: DefaultHashBuilder,
    shards: Box<[CachePadded<Mutex<Queues>>]>,
    pub(crate) marked: marked::MarkedPops,
}

/// The result of claiming a key's next blocked client.
pub(crate) enum Next {
    /// No client is blocked.
    Nobody,
    /// The next client needs a stripe that is not locked. Later clients must not overtake it.
    OutOfReach,
    /// The caller must serve this client; no other worker will.
    Claimed(Arc<Waiter>),
}

/// The blocked clients of each key in FIFO order. Databases share a queue, since they rarely share
/// names.
type Queues = HashMap<Vec<u8>, VecDeque<Arc<Waiter>>>;

impl Default for Waiters {
    fn default() -> Waiters {
        let shards = (0..SHARDS).map(|_| CachePadded::new(Mutex::new(Queues::new()))).collect();
        Waiters {
            hasher: DefaultHashBuilder::default(),
            shards,
            marked: marked::MarkedPops::default(),
        }
    }
}

impl Waiters {
    /// Appends a client to the queue of each of its keys. The caller holds the keys' stripes.
    pub(crate) fn add(&self, waiter: &Arc<Waiter>) {
        for key in waiter.keys() {
            self.lock(key).entry_ref(key).or_default().push_back(Arc::clone(waiter));
        }
    }

    /// Removes a client that is no longer blocked.
    pub(crate) fn remove(&self, waiter: &Arc<Waiter>) {
        assert_ne!(waiter.state(), State::Waiting, "a client is claimed before it is removed");
        self.marked.on_removed(waiter);
        for key in waiter.keys() {
            let mut queues = self.lock(key);
            let Some(queue) = queues.get_mut(key) else { continue };
            queue.retain(|other| !Arc::ptr_eq(other, waiter));
            if queue.is_empty() {
                queues.remove(key);
            }
        }
    }

    /// Claims the first client that waits for this kind of value, if `reaches` can lock all its
    /// keys. The caller holds the key's stripe and must then serve the client.
    pub(crate) fn claim_next(
        &self,
        (db, key): (u8, &[u8]),
        kind: Kind,
        mut reaches: impl FnMut(&Waiter) -> bool,
    ) -> Next {
        loop {
            let Some(waiter) = self.first(db, key, kind) else { return Next::Nobody };
            if !reaches(&waiter) {
                return Next::OutOfReach;
            }
            if waiter.claim(State::Served) {
                return Next::Claimed(waiter);
            }
        }
    }

    /// The first client that waits for this kind of value on a key.
    pub(crate) fn first(&self, db: u8, key: &[u8], kind: Kind) -> Option<Arc<Waiter>> {
        let mut queues = self.lock(key);
        let queue = queues.get_mut(key)?;
        let waits = |waiter: &Arc<Waiter>| waiter.state() == State::Waiting;
        while queue.front().is_some_and(|first| !waits(first)) {
            queue.pop_front();
        }
        queue.iter().find(|waiter| waits(waiter) && waiter.waits_for(db, kind)).cloned()
    }

    /// The clients blocked on a key, in any database.
    pub(crate) fn on_key(&self, key: &[u8]) -> Vec<Arc<Waiter>> {
        self.lock(key).get(key).into_iter().flatten().cloned().collect()
    }

    /// All blocked clients, once for each of their keys, ordered by address.
    pub(crate) fn all(&self) -> Vec<Arc<Waiter>> {
        let mut all: Vec<Arc<Waiter>> = Vec::new();
        for shard in &self.shards {
            all.extend(
                shard.lock().unwrap_or_else(PoisonError::into_inner).values().flatten().cloned(),
            );
        }
        all.sort_unstable_by_key(|waiter| waiter.address);
        all
    }

    /// The clients blocked on a value of a registered type, longest waiting first.
    pub(crate) fn readers(&self, db: u8, key: &[u8]) -> Vec<Arc<Waiter>> {
        let queues = self.lock(key);
        let all = queues.get(key).into_iter().flatten();
        all.filter(|it| it.db == db && it.blocking().is_some() && it.state() == State::Waiting)
            .cloned()
            .collect()
    }

    /// The number of keys with blocked clients.
    pub fn keys(&self) -> usize {
        let shards = self.shards.iter();
        shards.map(|shard| shard.lock().unwrap_or_else(PoisonError::into_inner).len()).sum()
    }

    /// The number of keys whose deletion ends a client's wait, as it does for XREADGROUP.
    pub fn keys_that_must_exist(&self) -> usize {
        let needs_key = |waiter: &Arc<Waiter>| {
            waiter.blocking().is_some() && waiter.request.entry.spec.flags.has(Flags::WRITE)
        };
        let count = |queues: &Queues| queues.values().filter(|it| it.iter().any(needs_key)).count();
        self.shards.iter().map(|it| count(&it.lock().unwrap_or_else(PoisonError::into_inner))).sum()
    }

    /// The sorted keys with blocked clients in these databases.
    pub(crate) fn keys_of(&self, databases: [u8; 2]) -> Vec<(u8, Box<[u8]>)> {
        let mut keys = Vec::new();
        for shard in &self.shards {
            for (key, queue) in &*shard.lock().unwrap_or_else(PoisonError::into_inner) {
                let is_in = |&db: &u8| queue.iter().any(|waiter| waiter.db == db);
                keys.extend(databases.into_iter().filter(is_in).map(|db| (db, key[..].into())));
            }
        }
        keys.sort_unstable();
        keys
    }

    /// Finds a blocked client by id. It scans all queues, so it is only for CLIENT UNBLOCK and the
    /// like.
    pub fn find(&self, id: u64) -> Option<Arc<Waiter>> {
        self.shards.iter().find_map(|shard| {
            let queues = shard.lock().unwrap_or_else(PoisonError::into_inner);
            queues.values().flatten().find(|waiter| waiter.address.id == id).cloned()
        })
    }

    fn lock(&self, key: &[u8]) -> MutexGuard<'_, Queues> {
        let shard = self.hasher.hash_one(key) as usize % SHARDS;
        self.shards[shard].lock().unwrap_or_else(PoisonError::into_inner)
    }
}
