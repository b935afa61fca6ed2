//! Marks and lists provisional records, and logs what the primaries' core has decided about them;
//! see [`crate::crdt::Provisional`].

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Dot, Hlc, Lsn, Shards, VersionVector};

use super::Foreign;
use crate::catalog::Namespace;
use crate::crdt::{CrdtState, Part, Provisional, ProvisionalWrite, Terms};
use crate::keyspace::Keyspace;
use crate::record::codec::Table;
use crate::record::{CatalogEntries, CatalogEntry, DecodeError, Effect, Note};
use crate::txn::{Mode, Txn, Writer};

/// What a replica does with a remote record that is provisional.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Admission {
    /// It applies the record, and lists its keys.
    #[default]
    Provisional,
    /// It applies the record, which a majority has with that.
    Confirmed,
    /// It logs the record without applying it, and lists its keys.
    Void,
}

/// How the writes of a command merge, also at a change of primary; see the fields of [`Writer`].
#[derive(Clone, Default, Debug)]
pub struct WriteOrder {
    /// [`Writer::terms`].
    pub terms: Option<Terms>,
    /// [`Writer::led`].
    pub led: Shards,
    /// [`Writer::lacks_majority`].
    pub lacks_majority: bool,
    /// [`Writer::is_ordered`].
    pub is_ordered: bool,
}

impl Writer {
    /// Sets the order of the next writes, and returns the previous one.
    #[inline]
    pub fn set_order(&mut self, order: WriteOrder) -> WriteOrder {
        WriteOrder {
            terms: std::mem::replace(&mut self.terms, order.terms),
            led: std::mem::replace(&mut self.led, order.led),
            lacks_majority: std::mem::replace(&mut self.lacks_majority, order.lacks_majority),
            is_ordered: std::mem::replace(&mut self.is_ordered, order.is_ordered),
        }
    }
}

impl Keyspace {
    /// The records that a change of primary can still void, or `None` in single-leader mode.
    #[inline]
    #[must_use]
    pub fn provisional(&self) -> Option<&Provisional> {
        self.crdt().map(|crdt| &crdt.provisional)
    }

    /// Whether a key has a write that is neither confirmed nor undone. The answer holds only while
    /// its stripe is locked.
    #[must_use]
    pub fn has_provisional_write(&self, db: u8, key: &[u8]) -> bool {
        let Some(crdt) = self.crdt() else { return false };
        let stripe = self.key(key).stripe();
        crdt.provisional.is_listed(stripe as u16)
            && crdt.provisional.has_key(crdt.partition_of(stripe), (self.table_of(db), key))
    }

    /// The partitions whose records this replica merges.
    #[must_use]
    pub fn merged_partitions(&self) -> Shards {
        self.holdings().map_or(Shards::COMMON, |it| it.merges())
    }
}

/// The keys that voiding a record would taint. A record with a flush is never void.
fn keys_of(mut effects: &[u8]) -> impl Iterator<Item = (Table, &[u8])> {
    let mut keys = Vec::new();
    while let Ok(effect) = Effect::decode(&mut effects) {
        if matches!(effect, Effect::Flush { .. }) {
            keys.clear();
            break;
        }
        keys.extend(effect.key().filter(|key| keys.last() != Some(key)));
    }
    keys.into_iter()
}

/// Logs the catalog entries with which this node's terms begin. `lineages` returns their names,
/// dots and values, given the version vector and the stable frontier. The caller merges.
///
/// # Panics
///
/// The keyspace is in single-leader mode.
pub fn log_lineages(
    keyspace: &Keyspace,
    writer: &mut Writer,
    lineages: impl FnOnce(&VersionVector, &VersionVector) -> Vec<(Vec<u8>, Dot, Vec<u8>)>,
) {
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    let mut catalog = keyspace.catalog().lock();
    let mut txn = Txn::several(keyspace, writer, 0, &mut Vec::new());
    txn.begin_common(256);
    // Read after this record is numbered, so that it covers all local records before it.
    let clock = crdt.clock();
    let stable = crdt.known().stable.clone();
    let mut bytes = Vec::new();
    for (name, dot, value) in lineages(&clock, &stable) {
        let namespace = Namespace::Primaries;
        CatalogEntry { namespace, name: &name, generation: Hlc(0), dot, value: Some(&value) }
            .encode(&mut bytes);
    }
    txn.put_catalog(&mut catalog, CatalogEntries(&bytes));
    txn.commit();
}

/// Logs a record without effects, which the other replicas acknowledge like a write. The caller is
/// inside the exclusive gate, and `writer` has no open record.
pub fn log_fence(keyspace: &Keyspace, writer: &mut Writer) {
    let mut catalog = keyspace.catalog().lock();
    let mut txn = Txn::several(keyspace, writer, 0, &mut Vec::new());
    txn.begin_common(16);
    txn.put_catalog(&mut catalog, CatalogEntries(&[]));
    txn.commit();
}

/// Tells followers and recovery which provisional records are confirmed. `logged` is the position
/// that the last call returned, and `finished` one up to which all transactions have ended.
///
/// # Panics
///
/// The keyspace is in single-leader mode.
pub fn log_confirmed(keyspace: &Keyspace, writer: &mut Writer, logged: Lsn, finished: Lsn) -> Lsn {
    debug_assert!(logged <= finished, "only finished records are confirmed");
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    let confirmed = crdt.provisional.confirmed(Shards::ALL).min(finished);
    if confirmed.min(crdt.provisional.last()) <= logged {
        return logged;
    }
    let mut txn = Txn::several(keyspace, writer, 0, &mut Vec::new());
    txn.begin_unreplicated(16);
    Note::Unconfirmed { confirmed, writes: &[] }.encode(txn.writer.log.effects());
    txn.commit();
    confirmed
}

/// A flush names no keys that could be corrected, so its record is never void.
pub(super) fn has_flush(mut effects: &[u8]) -> Result<bool, DecodeError> {
    while !effects.is_empty() {
        if let Effect::Flush { .. } = Effect::decode(&mut effects)? {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Txn<'_> {
    /// Opens a record that has no dot, and is not sent to other replicas.
    pub(super) fn begin_unreplicated(&mut self, size_hint: usize) -> Lsn {
        self.mode = Mode::Merging;
        let lsn = self.begin(size_hint).lsn;
        Note::Spans { shards: Shards::NONE }.encode(self.writer.log.effects());
        lsn
    }

    /// Decides in which partitions the local record that is about to begin is provisional.
    #[inline(never)]
    pub(in crate::txn) fn choose_terms(&mut self, crdt: &CrdtState) {
        let provisional = &crdt.provisional;
        let led = self.writer.terms.as_ref().map_or(Shards::NONE, |_| self.writer.led);
        let builds_on_one = self.may_be_voided(crdt)
            && !is_planted(Defect::DependentsNotVoided)
            && match self.exclusive {
                true => !provisional.unconfirmed().among(self.spans).is_empty(),
                false => self.held_stripes().any(|id| provisional.is_listed(id.stripe)),
            };
        let partitions = if builds_on_one { self.spans } else { self.spans.among(led) };
        if self.is_common
            || partitions.is_empty()
            || self.held_stripes().count() == 0 && !self.exclusive
        {
            return;
        }
        let Writer { terms, record_terms, .. } = &mut *self.writer;
        let own =
            |partition| terms.as_ref().filter(|_| led.has(partition))?.get(&partition).copied();
        record_terms.clear();
        provisional.terms_for(partitions, own, record_terms);
        self.provisional = record_terms.iter().fold(Shards::NONE, |all, it| all.with(it.1));
    }

    /// Whether the record may be voided with one that it builds on. Different primaries could
    /// decide differently about its parts.
    fn may_be_voided(&self, crdt: &CrdtState) -> bool {
        !self.writer.lacks_majority && (self.spans.len() <= 1 || crdt.provisional.is_shared())
    }

    /// The partitions whose parts of the record have one fate.
    fn joint_partitions(&self, crdt: &CrdtState) -> Shards {
        if crdt.provisional.is_shared() { self.provisional } else { Shards::NONE }
    }

    /// Logs the notes for [`Txn::choose_terms`].
    pub(in crate::txn) fn log_terms(&mut self, crdt: &CrdtState) {
        let spans = self.joint_partitions(crdt);
        let Writer { record_terms, log, .. } = &mut *self.writer;
        for &mut (term, partitions) in record_terms {
            Note::Provisional { term, shards: partitions, spans }.encode(log.effects());
        }
    }

    /// Whether the record has not begun, or has the fate that a write of `client` needs.
    #[must_use]
    pub fn may_write_for(&self, client: &WriteOrder) -> bool {
        let led = self.keyspace.provisional().map_or(Shards::NONE, Provisional::led);
        self.stamp.is_none()
            || match client.lacks_majority {
                true => self.provisional.is_empty(),
                false => self.provisional.includes(client.led.among(led).among(self.spans)),
            }
    }

    /// Runs `write` for another client than the transaction's own.
    pub fn write_for<T>(&mut self, client: WriteOrder, write: impl FnOnce(&mut Self) -> T) -> T {
        let own = self.writer.set_order(client);
        let result = write(self);
        self.writer.set_order(own);
        result
    }

    /// Lists a key that the local record `dot` writes, if that is provisional.
    #[inline]
    pub(super) fn list_local(
        &self,
        crdt: &CrdtState,
        dot: Dot,
        stripe: usize,
        key: (Table, &[u8]),
    ) {
        let partition = dot.origin.shard();
        if let Some(stamp) = self.stamp.filter(|_| self.provisional.has(partition))
            && let Some(&(term, _)) = self.writer.record_terms.iter().find(|it| it.1.has(partition))
        {
            let part = Part {
                lsn: stamp.lsn,
                dot,
                term,
                spans: self.joint_partitions(crdt),
                is_applied: true,
            };
            crdt.provisional.add([part.write_in(stripe, key, true)]);
        }
    }

    /// Takes the keys of the open record off the list, because it has a flush.
    pub(super) fn unlist_local(&mut self, crdt: &CrdtState) {
        if let Some(stamp) = self.stamp.filter(|_| !self.provisional.is_empty()) {
            crdt.provisional.edit(|list| list.forget(|it| it.part.lsn == stamp.lsn));
            self.provisional = Shards::NONE;
        }
    }

    /// Whether a write to a key would stand if an earlier one to it were voided.
    pub(super) fn outlives_listed(&self, crdt: &CrdtState, stripe: usize, key: &[u8]) -> bool {
        let stands = || {
            let may_span = self.exclusive || self.rest.len() > 1;
            self.writer.lacks_majority || (may_span && !crdt.provisional.is_shared())
        };
        crdt.provisional.is_listed(stripe as u16)
            && stands()
            && crdt.provisional.has_key(crdt.partition_of(stripe), (self.table, key))
    }

    /// Lists the keys of a remote record that is in the version vector, if it is provisional.
    #[inline]
    pub(super) fn list_remote(&self, crdt: &CrdtState, record: &Foreign<'_>, admission: Admission) {
        let Some(stamp) = self.stamp.filter(|_| Note::is_provisional(record.effects)) else {
            return;
        };
        crdt.provisional.on_logged(stamp.lsn);
        if admission == Admission::Confirmed {
            return;
        }
        let merged = self.keyspace.merged_partitions();
        let writes = keys_of(record.effects).filter_map(|key| {
            let stripe = self.keyspace.key(key.1).stripe();
            let dot = record.dot_at(crdt, || stripe);
            let (term, spans) = Note::term_in(record.effects, dot.origin.shard())?;
            let is_applied = admission != Admission::Void;
            let part = Part { lsn: stamp.lsn, dot, term, spans, is_applied };
            let is_whole = record.partitions().includes(spans.among(merged));
            merged.has(dot.origin.shard()).then(|| part.write_in(stripe, key, is_whole))
        });
        let writes = Vec::from_iter(writes);
        crdt.provisional.edit(|list| writes.into_iter().for_each(|write| list.add_judged(write)));
    }

    /// Lists the keys of a local record that is replayed, if it is provisional.
    pub(super) fn list_replayed(
        &self,
        crdt: &CrdtState,
        effects: &[u8],
    ) -> Result<(), DecodeError> {
        let mut rest = effects;
        if Note::is_spans(rest) {
            Effect::decode(&mut rest)?;
        }
        while let Some(stamp) = self.stamp.filter(|_| Note::is_provisional(rest))
            && let Effect::Note(Note::Provisional { term, shards: partitions, spans }) =
                Effect::decode(&mut rest)?
        {
            let origin = crdt.own.origin();
            crdt.provisional.add(keys_of(rest).filter_map(|key| {
                let partition = crdt.partition_of(self.keyspace.key(key.1).stripe());
                let dot = Dot { stamp: stamp.hlc, origin: origin.in_shard(partition) };
                let part = Part { lsn: stamp.lsn, dot, term, spans, is_applied: true };
                partitions.has(partition).then(|| part.write(key, true))
            }));
        }
        Ok(())
    }
}

/// Applies a [`Note::Unconfirmed`] of the local log or of a snapshot.
pub(super) fn recall_unconfirmed(
    crdt: &CrdtState,
    confirmed: Lsn,
    writes: &[u8],
) -> Result<(), DecodeError> {
    let writes = ProvisionalWrite::decode_all(writes)?;
    crdt.provisional.edit(|list| list.forget(|it| it.part.lsn <= confirmed));
    crdt.provisional.add(writes);
    Ok(())
}

/// Appends a [`Note::Unconfirmed`] with `writes`, unless there are none.
pub(super) fn encode_unconfirmed(writes: &[ProvisionalWrite], out: &mut Vec<u8>) {
    if !writes.is_empty() {
        Note::Unconfirmed { confirmed: Lsn::ZERO, writes: &writes_to_bytes(writes) }.encode(out);
    }
}

pub(super) fn writes_to_bytes(writes: &[ProvisionalWrite]) -> Vec<u8> {
    let mut bytes = Vec::new();
    writes.iter().for_each(|write| write.encode(&mut bytes));
    bytes
}
