//! Clients that wait for a list, a sorted set or a stream, by the keys that they wait for.
//!
//! Whoever changes such a key serves them, in the order in which they came, before it lets go of the key's stripe
//! (`worker::serve`). A client is told by mail to its worker, which then runs the command again: that finds the
//! answer.
//!
//! Invariants: a client is put here while the stripes of all its keys are held, so whoever brings something
//! later sees it; the state of a [`Waiter`] is claimed before anything is taken out for it, so nothing is taken
//! for one whose time is up; locks are taken in the order stripe, queue, mailbox, and one queue at a time.

mod waiter;

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::sync::{Arc, PoisonError};

use crossbeam_utils::CachePadded;
use hashbrown::{DefaultHashBuilder, HashMap};
use trefoil_store::Kind;

use crate::sync::{Mutex, MutexGuard};

pub use waiter::{Answer, Request, State, Waiter};

const SHARDS: usize = 64;

/// The clients that are blocked on keys.
pub struct Waiters {
    hasher: DefaultHashBuilder,
    shards: Box<[CachePadded<Mutex<Queues>>]>,
}

/// Who is to be served next.
pub(crate) enum Next {
    /// Nobody waits.
    Nobody,
    /// One who needs more than is held: nobody behind him is served before him.
    OutOfReach,
    /// This one; nobody else serves him.
    Claimed(Arc<Waiter>),
}

/// Who waits for a key, in the order in which they came; of all databases, since few share names.
type Queues = HashMap<Vec<u8>, VecDeque<Arc<Waiter>>>;

impl Default for Waiters {
    fn default() -> Waiters {
        let shards = (0..SHARDS).map(|_| CachePadded::new(Mutex::new(Queues::new()))).collect();
        Waiters { hasher: DefaultHashBuilder::default(), shards }
    }
}

impl Waiters {
    /// Puts a client behind those that wait for its keys already. The caller holds the keys' stripes.
    pub(crate) fn add(&self, waiter: &Arc<Waiter>) {
        for key in waiter.keys() {
            self.lock(key).entry_ref(key).or_default().push_back(Arc::clone(waiter));
        }
    }

    /// Forgets a client that waits no more.
    pub(crate) fn remove(&self, waiter: &Arc<Waiter>) {
        for key in waiter.keys() {
            let mut queues = self.lock(key);
            let Some(queue) = queues.get_mut(key) else { continue };
            queue.retain(|other| !Arc::ptr_eq(other, waiter));
            if queue.is_empty() {
                queues.remove(key);
            }
        }
    }

    /// Claims the one who has waited longest for such a value of a key, if `reaches` says that all he needs is
    /// held. The caller holds the key's stripe, and takes out of the key what it has.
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

    /// The one who has waited longest for such a value of a key.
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

    /// All blocked clients, once for each of their keys.
    pub(crate) fn all(&self) -> Vec<Arc<Waiter>> {
        let mut all = Vec::new();
        for shard in &self.shards {
            all.extend(
                shard.lock().unwrap_or_else(PoisonError::into_inner).values().flatten().cloned(),
            );
        }
        all
    }

    /// The clients blocked on a stream, longest waiting first.
    pub(crate) fn stream_readers(&self, db: u8, key: &[u8]) -> Vec<Arc<Waiter>> {
        let queues = self.lock(key);
        let all = queues.get(key).into_iter().flatten();
        all.filter(|it| it.waits_for(db, Kind::Stream) && it.state() == State::Waiting)
            .cloned()
            .collect()
    }

    /// How many keys anybody waits for.
    pub fn keys(&self) -> usize {
        let shards = self.shards.iter();
        shards.map(|shard| shard.lock().unwrap_or_else(PoisonError::into_inner).len()).sum()
    }

    /// The keys of these databases that anybody waits for.
    pub(crate) fn keys_of(&self, databases: [u8; 2]) -> Vec<(u8, Box<[u8]>)> {
        let mut keys = Vec::new();
        for shard in &self.shards {
            for (key, queue) in &*shard.lock().unwrap_or_else(PoisonError::into_inner) {
                let is_in = |&db: &u8| queue.iter().any(|waiter| waiter.db == db);
                keys.extend(databases.into_iter().filter(is_in).map(|db| (db, key[..].into())));
            }
        }
        keys
    }

    /// The client with this id, if it waits. Looks at all: for those who ask by hand.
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
