//! Writes to the catalog: local changes, records of other regions, and state transfers.
//!
//! A catalog record holds no other effect, except for the reply to a forwarded command at its end.
//! It belongs to the common partition, so every node gets it.

use std::collections::BTreeMap;

use trefoil_clock::{Dot, Lsn, ShardId};

use crate::catalog::{Change, Deletion, LockedCatalog, Namespace};
use crate::crdt::CrdtState;
use crate::keyspace::Keyspace;
use crate::record::{CatalogEntries, CatalogEntry, Note};
use crate::txn::{Outcome, Txn, Writer};

use super::{Foreign, MergeOptions};

/// Applies and logs `changes` as one record. If a name occurs twice, the last change counts.
/// The caller is inside the exclusive gate or holds it, and `writer` has no open record.
///
/// # Panics
/// The node is a follower.
pub fn change_catalog(
    keyspace: &Keyspace,
    writer: &mut Writer,
    namespace: Namespace,
    changes: &[Change],
) -> Outcome {
    change_catalog_with(keyspace, writer, namespace, changes, Deletion::LastWriterWins, |_| {})
}

/// Like [`change_catalog`], with a choice of how deletions merge. If there is a record, `complete`
/// may add a completion to it.
pub fn change_catalog_with(
    keyspace: &Keyspace,
    writer: &mut Writer,
    namespace: Namespace,
    changes: &[Change],
    deletion: Deletion,
    complete: impl FnOnce(&mut Txn<'_>),
) -> Outcome {
    if changes.is_empty() {
        return Outcome::default();
    }
    let changes: BTreeMap<&[u8], Option<&[u8]>> =
        changes.iter().map(|change| (&change.name[..], change.value.as_deref())).collect();
    let sizes = changes.iter().map(|(name, value)| name.len() + value.map_or(0, <[u8]>::len) + 42);
    let mut catalog = keyspace.catalog().lock();
    let mut txn = Txn::several(keyspace, writer, 0, &mut Vec::new());
    txn.assert_may_change();
    let dot = txn.begin_common(sizes.sum());
    let mut bytes = Vec::new();
    for (name, value) in changes {
        // The new timestamp exceeds that of the stored entry, and so its generation too.
        let is_final = value.is_none() && deletion == Deletion::Final;
        let generation = if is_final { dot.stamp } else { catalog.generation(namespace, name) };
        CatalogEntry { namespace, name, generation, dot, value }.encode(&mut bytes);
    }
    txn.put_catalog(&mut catalog, CatalogEntries(&bytes));
    complete(&mut txn);
    txn.commit()
}

/// Merges the catalog that came with a state transfer. Entries that win are logged with their
/// original dots, so they cannot overwrite a later write anywhere.
pub fn merge_catalog_state(keyspace: &Keyspace, writer: &mut Writer, entries: CatalogEntries<'_>) {
    let mut catalog = keyspace.catalog().lock();
    let mut newer = Vec::new();
    for entry in entries.iter().filter(|entry| catalog.is_newer(entry)) {
        // The next local write to this entry has to win over it.
        keyspace.sequencer().resume(Lsn::ZERO, entry.dot.stamp);
        entry.encode(&mut newer);
    }
    if !newer.is_empty() {
        let mut txn = Txn::several(keyspace, writer, 0, &mut Vec::new());
        txn.begin_common(newer.len());
        txn.put_catalog(&mut catalog, CatalogEntries(&newer));
        txn.commit();
    }
}

/// Merges a catalog record of another region.
pub(super) fn merge_record(
    keyspace: &Keyspace,
    crdt: &CrdtState,
    writer: &mut Writer,
    foreign: &Foreign<'_>,
    entries: CatalogEntries<'_>,
) -> Outcome {
    let mut catalog = keyspace.catalog().lock();
    let mut txn = Txn::several(keyspace, writer, 0, &mut Vec::new());
    txn.begin_merged(crdt, foreign, &MergeOptions::default());
    txn.put_catalog(&mut catalog, entries);
    txn.commit()
}

impl Txn<'_> {
    /// Opens a record in the common partition and returns its dot.
    pub(super) fn begin_common(&mut self, size_hint: usize) -> Dot {
        self.is_common = true;
        let stamp = self.begin(size_hint).hlc;
        match self.keyspace.crdt() {
            Some(crdt) => crdt.name(stamp, ShardId(0)),
            None => Dot { stamp, ..Dot::STABLE },
        }
    }

    pub(super) fn put_catalog(
        &mut self,
        catalog: &mut LockedCatalog<'_>,
        entries: CatalogEntries<'_>,
    ) {
        Note::Catalog { entries }.encode(self.writer.log.effects());
        catalog.merge(entries);
    }
}
