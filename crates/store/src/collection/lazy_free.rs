//! The lazy-free queue, which frees deleted large collections and flushed tables a little at a
//! time.
//!
//! A command that deletes a collection holds the key's lock, so it must not free millions of rows.
//! It queues its reference instead, and a worker frees the rows between commands. Parts that a
//! snapshot or a reply still shares are freed by their last owner.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use super::large::SharedCollection;
use super::tree::Node;
use crate::sync::{Mutex, lock};

/// Freeing a batch of flushed keys takes about as long as freeing this many rows.
const ROWS_PER_BATCH: usize = 32;

/// Keys that a flush has removed from the keyspace.
pub(crate) trait FlushedKeys: Send {
    /// Frees a batch of keys, and queues their large values. Returns their number, or `None` at the
    /// end.
    fn free_some(&mut self, queue: &LazyFreeQueue) -> Option<u64>;
}

enum Waiting {
    Collection(SharedCollection),
    Flushed(Box<dyn FlushedKeys>),
}

/// The deleted values that wait to be freed.
#[derive(Default)]
pub(crate) struct LazyFreeQueue {
    /// Not yet started. Locked only briefly, because callers hold stripe locks.
    waiting: Mutex<Vec<Waiting>>,
    nodes: Mutex<Nodes>,
    is_pending: AtomicBool,
    pub(crate) counts: LazyFreeCounts,
}

/// Counts the collections and flushed keys that pass through the lazy-free queue.
#[derive(Default)]
pub struct LazyFreeCounts {
    /// Waiting or partly freed.
    pub pending: AtomicU64,
    /// Freed since the statistics were reset.
    pub freed: AtomicU64,
}

/// Tree nodes that no collection refers to any more.
#[derive(Default)]
pub(super) struct Nodes {
    /// A collection has been taken from the queue and is not yet counted as freed.
    is_freeing: bool,
    flushed: Option<Box<dyn FlushedKeys>>,
    pub(super) lists: Vec<Node<()>>,
    pub(super) tables: Vec<Node<u64>>,
    pub(super) sorted: Vec<Node<super::sorted::ScoreBound>>,
    pub(super) others: Vec<crate::types::Garbage>,
}

impl LazyFreeQueue {
    /// The size in bytes from which a collection is freed lazily: several hundred rows.
    pub(crate) const MEMORY_MIN: usize = 128 << 10;

    /// Queues a reference to a collection. The caller drops its other references at once.
    pub(crate) fn push(&self, large: SharedCollection) {
        self.enqueue(Waiting::Collection(large), 1);
    }

    /// Queues `count` flushed keys.
    pub(crate) fn push_flushed(&self, keys: Box<dyn FlushedKeys>, count: u64) {
        self.enqueue(Waiting::Flushed(keys), count);
    }

    fn enqueue(&self, item: Waiting, objects: u64) {
        self.counts.pending.fetch_add(objects, Relaxed);
        lock(&self.waiting).push(item);
        self.is_pending.store(true, Relaxed);
    }

    /// Whether there is something to be freed.
    #[inline]
    pub(crate) fn is_pending(&self) -> bool {
        self.is_pending.load(Relaxed)
    }

    /// Frees about `rows` rows. Returns whether more remain.
    pub(crate) fn free_lazily(&self, mut rows: usize) -> bool {
        let mut nodes = lock(&self.nodes);
        while rows > 0 {
            rows -= 1;
            if nodes.free_one() {
                continue;
            }
            if let Some(keys) = nodes.flushed.as_mut().and_then(|it| it.free_some(self)) {
                self.on_freed(keys);
                rows = rows.saturating_sub(ROWS_PER_BATCH);
                continue;
            }
            nodes.flushed = None;
            if std::mem::take(&mut nodes.is_freeing) {
                self.on_freed(1);
            }
            let mut waiting = lock(&self.waiting);
            let Some(next) = waiting.pop() else {
                self.is_pending.store(false, Relaxed);
                return false;
            };
            drop(waiting);
            match next {
                Waiting::Flushed(keys) => nodes.flushed = Some(keys),
                Waiting::Collection(large) => {
                    nodes.is_freeing = true;
                    if let Some(large) = SharedCollection::into_inner(large) {
                        large.dismantle(&mut nodes);
                    }
                }
            }
        }
        true
    }

    fn on_freed(&self, objects: u64) {
        self.counts.pending.fetch_sub(objects, Relaxed);
        self.counts.freed.fetch_add(objects, Relaxed);
    }
}

impl Nodes {
    /// Frees one node. Returns false if none is left.
    fn free_one(&mut self) -> bool {
        if let Some(node) = self.lists.pop() {
            node.free_shallow(&mut self.lists);
        } else if let Some(node) = self.tables.pop() {
            node.free_shallow(&mut self.tables);
        } else if let Some(node) = self.sorted.pop() {
            node.free_shallow(&mut self.sorted);
        } else {
            return self.others.pop().is_some();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collection::LargeCollection;
    use crate::{KeyHasher, Kind};

    #[test]
    fn queued_collections_are_freed_incrementally_unless_shared() {
        let (queue, hasher) = (LazyFreeQueue::default(), KeyHasher::new(1));
        let mut sets = [LargeCollection::empty(Kind::Set), LargeCollection::empty(Kind::Set)];
        for set in &mut sets {
            for member in 0..10_000u32 {
                let name = &member.to_le_bytes()[..];
                set.put_field(
                    &hasher,
                    crate::collection::Field { name, value: b"", deadline: None },
                );
            }
        }
        let [mine, shared] = sets.map(SharedCollection::new);
        let others = SharedCollection::clone(&shared);
        queue.push(shared);
        assert!(queue.free_lazily(1) && !queue.free_lazily(1) && !queue.is_pending());
        assert_eq!((others.len(), SharedCollection::strong_count(&others)), (10_000, 1));

        queue.push(SharedCollection::clone(&mine));
        drop(mine);
        let counts = || [&queue.counts.pending, &queue.counts.freed].map(|it| it.load(Relaxed));
        assert!(queue.free_lazily(2));
        assert_eq!(counts(), [1, 1]);
        let steps = (1..1_000).take_while(|_| queue.free_lazily(10)).count();
        assert!(steps > 10, "one call frees no more than it is asked to: {steps}");
        assert_eq!(counts(), [0, 2]);
        assert!(!queue.is_pending());
    }
}
