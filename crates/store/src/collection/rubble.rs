//! What is left of large collections that are gone, to be freed a little at a time.
//!
//! Whoever deletes one holds its key, and must not free millions of rows meanwhile: he leaves his share of it here.
//! A worker takes it apart between commands. What somebody else still shares (a snapshot, a reply) is his to free.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use super::large::SharedLarge;
use super::tree::Node;
use crate::sync::{Mutex, lock};

/// See the module.
#[derive(Default)]
pub(crate) struct Rubble {
    /// What was left and not looked at yet. Locked for a moment only: keys are held.
    left: Mutex<Vec<SharedLarge>>,
    nodes: Mutex<Nodes>,
    is_there: AtomicBool,
    pub(crate) counts: LazyFreeCounts,
}

/// Counts the collections that pass through the lazy-free queue.
#[derive(Default)]
pub struct LazyFreeCounts {
    /// Waiting or partly freed.
    pub pending: AtomicU64,
    /// Freed since the statistics were reset.
    pub freed: AtomicU64,
}

/// Parts of trees that nobody knows any more.
#[derive(Default)]
pub(super) struct Nodes {
    /// A collection has been taken from the queue and is not yet counted as freed.
    is_freeing: bool,
    pub(super) lists: Vec<Node<()>>,
    pub(super) tables: Vec<Node<u64>>,
    pub(super) sorted: Vec<Node<super::sorted::From>>,
    pub(super) stream_pages: Vec<crate::stream::Page>,
}

impl Rubble {
    /// Bytes from which on a collection is worth the care: some hundred rows.
    pub(crate) const MEMORY_MIN: usize = 128 << 10;

    /// Takes a share of a collection; the caller lets go of his other ones at once.
    pub(crate) fn leave(&self, large: SharedLarge) {
        self.counts.pending.fetch_add(1, Relaxed);
        lock(&self.left).push(large);
        self.is_there.store(true, Relaxed);
    }

    /// Whether there is something to be freed.
    #[inline]
    pub(crate) fn is_there(&self) -> bool {
        self.is_there.load(Relaxed)
    }

    /// Frees up to `rows` rows, about. Whether something is left.
    pub(crate) fn clear_away(&self, rows: usize) -> bool {
        let mut nodes = lock(&self.nodes);
        for _ in 0..rows {
            if nodes.free_one() {
                continue;
            }
            if std::mem::take(&mut nodes.is_freeing) {
                self.counts.pending.fetch_sub(1, Relaxed);
                self.counts.freed.fetch_add(1, Relaxed);
            }
            let mut left = lock(&self.left);
            let Some(large) = left.pop() else {
                self.is_there.store(false, Relaxed);
                return false;
            };
            drop(left);
            nodes.is_freeing = true;
            if let Some(large) = SharedLarge::into_inner(large) {
                large.fell(&mut nodes);
            }
        }
        true
    }
}

impl Nodes {
    /// Frees a node. False: there is none.
    fn free_one(&mut self) -> bool {
        if let Some(node) = self.lists.pop() {
            node.fell(&mut self.lists);
        } else if let Some(node) = self.tables.pop() {
            node.fell(&mut self.tables);
        } else if let Some(node) = self.sorted.pop() {
            node.fell(&mut self.sorted);
        } else {
            return self.stream_pages.pop().is_some();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collection::Large;
    use crate::{KeyHasher, Kind};

    #[test]
    fn what_is_left_is_freed_little_by_little_and_what_is_shared_by_others_is_not() {
        let (rubble, hasher) = (Rubble::default(), KeyHasher::new(1));
        let mut sets = [Large::empty(Kind::Set), Large::empty(Kind::Set)];
        for set in &mut sets {
            for member in 0..10_000u32 {
                let name = &member.to_le_bytes()[..];
                set.put_field(
                    &hasher,
                    crate::collection::Field { name, value: b"", deadline: None },
                );
            }
        }
        let [mine, shared] = sets.map(SharedLarge::new);
        let others = SharedLarge::clone(&shared);
        rubble.leave(shared);
        assert!(rubble.clear_away(1) && !rubble.clear_away(1) && !rubble.is_there());
        assert_eq!((others.len(), SharedLarge::strong_count(&others)), (10_000, 1));

        rubble.leave(SharedLarge::clone(&mine));
        drop(mine);
        let counts = || [&rubble.counts.pending, &rubble.counts.freed].map(|it| it.load(Relaxed));
        assert!(rubble.clear_away(2));
        assert_eq!(counts(), [1, 1]);
        let steps = (1..1_000).take_while(|_| rubble.clear_away(10)).count();
        assert!(steps > 10, "one call frees no more than it is asked to: {steps}");
        assert_eq!(counts(), [0, 2]);
        assert!(!rubble.is_there());
    }
}
