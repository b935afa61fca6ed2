//! Defers writes of whole large collections, as from RENAME, so that they build no cell for each
//! element unless they meet a concurrent write.
//!
//! They are kept outside the stripe's [buffer](super::deferred), so that they share their elements
//! with the command that has prepared them.
//!
//! Invariants: a key has at most one, and no dot map meanwhile. It precedes the key's writes in
//! the buffer.

use std::collections::BTreeMap;
use std::sync::Arc;

use trefoil_clock::{Dot, VersionVector};

use super::deferred::CELL_BYTES;
use super::{Folded, WriteDetails};
use crate::collection::Content;
use crate::kind::{Kind, Marks};
use crate::record::codec::Table;
use crate::record::{Edit, Effect};

/// A collection with more bytes than this is large.
const SMALL_BYTES_MAX: usize = if cfg!(test) { 4 } else { 16 << 10 };

/// An [`Effect::PutCollection`] without its key. Creating it takes linear time, so that is best
/// done before the key is locked. Clones share the elements.
#[derive(Clone)]
pub(crate) struct OwnedPut {
    table: Table,
    kind: Kind,
    elements: Arc<Vec<u8>>,
    count: usize,
    deadline: Option<u64>,
    marks: Marks,
}

impl OwnedPut {
    /// Takes `count` elements that the store has encoded.
    pub(crate) fn new(
        table: Table,
        (kind, marks): (Kind, Marks),
        (elements, count): (Vec<u8>, usize),
        deadline: Option<u64>,
    ) -> OwnedPut {
        OwnedPut { table, kind, elements: Arc::new(elements), count, deadline, marks }
    }

    /// Copies an effect if it writes a large collection.
    #[inline]
    pub(crate) fn of_large(effect: &Effect<'_>) -> Option<OwnedPut> {
        let Effect::PutCollection { table, content, deadline, marks, .. } = *effect else {
            return None;
        };
        (content.elements().len() > SMALL_BYTES_MAX).then(|| {
            let elements = (content.elements().to_vec(), Edit::of_content(content).count());
            OwnedPut::new(table, (content.kind(), marks), elements, deadline)
        })
    }

    pub(crate) fn is_large(&self) -> bool {
        self.elements.len() > SMALL_BYTES_MAX
    }

    /// The effect that writes the collection to `key`.
    pub(crate) fn effect<'e>(&'e self, key: &'e [u8]) -> Effect<'e> {
        let OwnedPut { table, kind, ref elements, deadline, marks, .. } = *self;
        let content = Content::from_trusted(kind, elements);
        Effect::PutCollection { table, key, content, deadline, marks }
    }

    /// Heap usage in bytes, plus a reserve for the cells that it may turn into.
    fn memory(&self) -> usize {
        self.elements.len() + self.count * CELL_BYTES
    }
}

pub(super) struct LargeWrite {
    pub(super) dot: Dot,
    pub(super) details: WriteDetails,
    pub(super) put: OwnedPut,
}

impl LargeWrite {
    pub(super) fn fold(&self, key: &[u8], visit: impl FnOnce(Folded<'_>)) {
        visit(Folded { dot: self.dot, effect: &self.put.effect(key), details: self.details });
    }
}

/// The deferred large writes of a stripe.
#[derive(Default)]
pub(super) struct LargeWrites {
    by_key: BTreeMap<Box<[u8]>, LargeWrite>,
    memory: usize,
}

impl LargeWrites {
    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// The sum of [`OwnedPut::memory`].
    pub(super) fn memory(&self) -> usize {
        self.memory
    }

    #[inline]
    pub(super) fn get(&self, key: &[u8]) -> Option<&LargeWrite> {
        self.by_key.get(key)
    }

    /// Adds a write, which supersedes the key's earlier one.
    pub(super) fn insert(&mut self, key: &[u8], write: LargeWrite) {
        self.remove(key);
        self.memory += write.put.memory();
        self.by_key.insert(key.into(), write);
    }

    #[inline]
    pub(super) fn remove(&mut self, key: &[u8]) -> Option<LargeWrite> {
        self.by_key.remove(key).inspect(|write| self.memory -= write.put.memory())
    }

    /// Drops the writes that `clock` covers.
    pub(super) fn remove_covered(&mut self, clock: &VersionVector) {
        for (_, write) in self.by_key.extract_if(.., |_, write| clock.covers(write.dot)) {
            self.memory -= write.put.memory();
        }
    }

    /// The keys that have a write.
    pub(super) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.by_key.keys().map(|key| &**key)
    }
}
