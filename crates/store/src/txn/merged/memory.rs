//! Reports and compacts the memory of CRDT metadata.
//!
//! Most writes are deferred: their raw effects are appended to a buffer and dropped unread once
//! they are causally stable. That is fast, but it grows with the number of writes. Compaction
//! applies them to the dot store, where only live values remain. It can't change the result of a
//! merge, because a merge does the same to a key before it reads its metadata.

use crate::key::STRIPES;
use crate::keyspace::Keyspace;
use crate::record::codec::Table;

use super::catch_up;
use super::defer::{SLICE_WRITES, fold_slice};

/// About this many bytes of deferred writes are compacted in one call.
const SLICE_BYTES: usize = 512 << 10;

impl Keyspace {
    /// Bytes of CRDT metadata; 0 in single-leader mode.
    #[inline]
    #[must_use]
    pub fn metadata_memory(&self) -> u64 {
        self.crdt().map_or(0, |crdt| (crdt.usage.total() + crdt.strings.memory()) as u64)
    }

    /// Bytes of data and CRDT metadata together.
    #[must_use]
    pub fn used_memory(&self) -> u64 {
        self.memory() + self.metadata_memory()
    }

    /// Folds most of a stripe's deferred writes, for a reader that needs all its dot maps. Clients
    /// run between the slices, unless the caller holds the stripe.
    pub(crate) fn fold_backlog(&self, table: Table, stripe: u16) {
        let Some(crdt) = self.crdt() else { return };
        let slices = crdt.keys(table, stripe.into()).deferred_weight() / SLICE_WRITES;
        (0..slices).for_each(|_| fold_slice(crdt, &mut crdt.keys(table, stripe.into())));
    }

    /// Limits deferred writes to `deferred_bytes_max` from now on, and compacts a slice of any
    /// excess. Returns whether there was an excess.
    pub fn compact_metadata(&self, deferred_bytes_max: u64) -> bool {
        let Some(crdt) = self.crdt() else { return false };
        crdt.usage.limit_deferred(usize::try_from(deferred_bytes_max).unwrap_or(usize::MAX));
        crdt.strings.shrink_to(crdt.usage.history_max());
        if !crdt.usage.has_excess_deferred() {
            return false;
        }
        let mut compacted_bytes = 0;
        for table in self.tables() {
            for stripe in 0..STRIPES {
                let mut keys = crdt.keys(table, stripe);

                while keys.deferred_weight() > SLICE_WRITES && compacted_bytes < SLICE_BYTES {
                    compacted_bytes +=
                        keys.deferred_memory() * SLICE_WRITES / keys.deferred_weight();
                    fold_slice(crdt, &mut keys);
                }
                if keys.deferred_weight() <= SLICE_WRITES {
                    compacted_bytes += keys.deferred_memory();
                    catch_up(crdt, &mut keys, None);
                }
                if compacted_bytes >= SLICE_BYTES {
                    return true;
                }
            }
        }
        true
    }
}
