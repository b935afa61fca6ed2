//! Merges a flush, which removes only the writes that its origin had observed.
//!
//! A key without CRDT metadata is causally stable, so the origin had observed all of it. In a large
//! table, such keys are therefore detached a stripe at a time, and only the others are joined.
//!
//! Invariant: the join of a whole delta logs the key's surviving value from scratch. The record can
//! thus start with an ordinary [`Effect::Flush`], even if concurrent writes survive.

use trefoil_clock::{Shards, VersionVector};

use super::catch_up;
use crate::crdt::effects::RecordDelta;
use crate::crdt::{Clocks, CrdtState, Delta};
use crate::entry::Entry;
use crate::key::{Key, STRIPES};
use crate::record::Effect;
use crate::record::codec::Table;
use crate::txn::Txn;
use crate::txn::flush::Logged;

impl Txn<'_> {
    /// Merges a flush of a table's `partitions` into every key that the record does not otherwise
    /// mention.
    pub(super) fn join_flush(
        &mut self,
        crdt: &CrdtState,
        table: Table,
        partitions: Shards,
        record: &RecordDelta,
        clocks: Clocks<'_>,
    ) {
        self.table = table;
        let deltas = || record.keys.iter().filter(|((of, _), _)| *of == table);
        let mut mentioned: Vec<_> = deltas().map(|((_, key), _)| self.key(key)).collect();
        mentioned.sort_by_key(Key::stripe);
        // A state transfer may have brought a stripe the result of this flush already.
        let is_new = |stripe: &usize| {
            let theirs = clocks.theirs.within(crdt.about(*stripe));
            !crdt.keys(table, *stripe).clock(clocks.own).includes(&theirs)
        };
        let stripes = (0..STRIPES).filter(|stripe| partitions.has(crdt.partition_of(*stripe)));
        let is_large = self.is_large(table);
        let mut logged = Logged::PerKey;
        if is_large
            && self.logs()
            && stripes.clone().filter(is_new).count() == STRIPES
            && deltas().all(|(_, it)| it.delta.is_whole)
        {
            self.encode(&Effect::Flush { table });
            self.keyspace.on_flush();
            logged = Logged::AsFlush;
        }
        for stripe in stripes {
            self.note_invisible_merge(crdt, stripe);
            let mentioned = &mentioned[mentioned.partition_point(|key| key.stripe() < stripe)..];
            let mentioned = &mentioned[..mentioned.partition_point(|key| key.stripe() == stripe)];
            let is_bulk = is_large && is_new(&stripe);
            if is_bulk {
                self.discard_observed(crdt, stripe, mentioned, clocks.theirs);
            }
            // Replay updates only the metadata here. The record's effects delete the values.
            let mut keys = self.keys_to_join(crdt, stripe, self.logs() && !is_large);
            keys.retain(|key| mentioned.binary_search_by(|it| it.bytes().cmp(key)).is_err());
            for key in &keys {
                self.join(crdt, key, Delta { is_whole: true, ..Delta::default() }, clocks);
            }
            self.let_go();
            if is_bulk && self.logs() {
                let joined = keys.iter().map(|key| self.keyspace.key(key));
                let spared: Vec<_> = joined.chain(mentioned.iter().copied()).collect();
                self.flush_stripe_except(stripe as u16, &spared, logged);
            }
        }
    }

    /// Saves building dot maps that the flush would empty. The `mentioned` keys get theirs.
    fn discard_observed(
        &self,
        crdt: &CrdtState,
        stripe: usize,
        mentioned: &[Key<'_>],
        observed: &VersionVector,
    ) {
        let mut metadata = crdt.keys(self.table, stripe);
        mentioned.iter().for_each(|key| catch_up(crdt, &mut metadata, Some(key.bytes())));
        metadata.discard_deferred(observed);
    }

    /// The keys of a stripe that have metadata, and optionally the stable ones, in order.
    fn keys_to_join(
        &mut self,
        crdt: &CrdtState,
        stripe: usize,
        includes_stable: bool,
    ) -> Vec<Box<[u8]>> {
        let mut metadata = crdt.keys(self.table, stripe);
        catch_up(crdt, &mut metadata, None);
        let mut keys: Vec<Box<[u8]>> = metadata.known.keys().map(Box::from).collect();
        drop(metadata);
        if includes_stable && self.keyspace.has_table(self.table) {
            let index = &self.held(stripe as u16).state().index;
            index.for_each(|pointer| keys.push(Entry::from_pointer(pointer).key().into()));
        }
        keys.sort_unstable();
        keys.dedup();
        keys
    }
}
