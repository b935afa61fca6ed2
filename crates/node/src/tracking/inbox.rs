//! Invalidations queued for one client. Any thread adds to them; the client's worker sends them.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use trefoil_replica::sync::lock;

use super::{Name, SERVED};
use crate::mail::{Address, Mail, Post};

/// Queued keys that need more memory than this are replaced by one full invalidation.
const BYTES_MAX: usize = 8 << 20;
/// Memory per queued key besides its name.
const KEY_OVERHEAD_BYTES: usize = 48;

/// A bounded set of keys that overflows into "all keys".
#[derive(Default)]
pub(crate) struct KeySet {
    /// If set, `keys` is empty.
    pub(crate) is_all: bool,
    pub(crate) keys: BTreeSet<Name>,
    pub(crate) bytes: usize,
}

impl KeySet {
    pub(crate) fn all() -> KeySet {
        KeySet { is_all: true, ..KeySet::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.is_all && self.keys.is_empty()
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.is_all || self.keys.contains(key)
    }

    pub(crate) fn insert(&mut self, key: &Name) {
        if !self.is_all && self.keys.insert(Arc::clone(key)) {
            self.bytes += key.len() + KEY_OVERHEAD_BYTES;
        }
        if self.bytes > BYTES_MAX {
            *self = KeySet::all();
        }
    }
}

/// The queue of one connection, from CLIENT TRACKING ON until OFF.
pub(crate) struct Inbox {
    pub(super) address: Address,
    /// The connection is another node's invalidation feed.
    pub(super) is_feed: bool,
    /// It is a feed that gets each key with its author appended.
    pub(super) wants_authors: bool,
    /// The author of the connection's writes under NOLOOP. It is never 0.
    author: AtomicU64,
    is_closed: AtomicBool,
    pending: Mutex<KeySet>,
    /// The keys that the client's blocked command has changed, until it has its reply.
    after_reply: Mutex<KeySet>,
    post: Arc<dyn Post>,
}

impl Inbox {
    pub(crate) fn new(
        address: Address,
        author: u64,
        is_feed: bool,
        wants_authors: bool,
        post: Arc<dyn Post>,
    ) -> Inbox {
        let (is_closed, pending, after_reply) = Default::default();
        Inbox {
            address,
            is_feed,
            wants_authors,
            author: author.into(),
            is_closed,
            pending,
            after_reply,
            post,
        }
    }

    pub(crate) fn author(&self) -> u64 {
        self.author.load(Relaxed)
    }

    /// Takes a new author, so that the earlier writes count as another client's. Returns it.
    pub(crate) fn renew_author(&self) -> u64 {
        // An odd step that is far from the authors of this node's other clients.
        self.author.store(self.author().wrapping_add(0x9e37_79b9_7f4a_7c15).max(1), Relaxed);
        self.author()
    }

    pub(crate) fn push(&self, key: &Name) {
        if SERVED.get() == Some(self.address.id) {
            return lock(&self.after_reply).insert(key);
        }
        self.update(|pending| pending.insert(key));
    }

    /// Queues the invalidations that have waited for a blocked command's reply.
    pub(crate) fn on_replied(&self) {
        let KeySet { is_all, keys, .. } = std::mem::take(&mut *lock(&self.after_reply));
        if is_all {
            self.push_all();
        }
        keys.iter().for_each(|key| self.push(key));
    }

    pub(crate) fn push_all(&self) {
        self.update(|pending| *pending = KeySet::all());
    }

    /// Only the first invalidation of a batch wakes the worker.
    fn update(&self, change: impl FnOnce(&mut KeySet)) {
        if self.is_closed() {
            return;
        }
        let mut pending = lock(&self.pending);
        let was_empty = pending.is_empty();
        change(&mut pending);
        drop(pending);
        if was_empty {
            self.post.post(self.address.worker, Mail::Invalidated(self.address));
        }
    }

    pub(crate) fn take(&self) -> KeySet {
        std::mem::take(&mut *lock(&self.pending))
    }

    /// The key table drops its references to a closed inbox lazily.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Relaxed);
        self.take();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }
}
