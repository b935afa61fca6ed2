//! Marks, lists and voids provisional records, and logs the lineage with which a term begins; see
//! [`crate::crdt::Provisional`].

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Dot, Hlc, Lsn, ShardId, Shards, VersionVector};

use super::Foreign;
use crate::catalog::Namespace;
use crate::crdt::provisional::{LINEAGE, Part, ProvisionalWrite};
use crate::crdt::{CrdtState, Lineage, Provisional, Terms};
use crate::keyspace::Keyspace;
use crate::record::codec::Table;
use crate::record::{CatalogEntries, CatalogEntry, DecodeError, Effect, Note};
use crate::txn::{Mode, Txn, Writer};

/// How a change of primary affects the writes of a command; see the fields of [`Writer`].
#[derive(Clone, Default, Debug)]
pub struct WriteOrder {
    /// [`Writer::terms`].
    pub terms: Option<Terms>,
    /// [`Writer::led`].
    pub led: Shards,
    /// [`Writer::lacks_majority`].
    pub lacks_majority: bool,
}

impl Writer {
    /// Sets the order of the next writes, and returns the previous one.
    #[inline]
    pub fn set_order(&mut self, order: WriteOrder) -> WriteOrder {
        WriteOrder {
            terms: std::mem::replace(&mut self.terms, order.terms),
            led: std::mem::replace(&mut self.led, order.led),
            lacks_majority: std::mem::replace(&mut self.lacks_majority, order.lacks_majority),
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

    /// Adopts the catalog's claims and lineages. Only the thread that merges may call this.
    pub fn follow_lineages(&self) {
        let end = || self.sequencer().last_lsn();
        self.provisional().iter().for_each(|it| it.follow(self.catalog(), end()));
    }

    /// A majority has the local log up to `agreed`, and knows no later claim on `partition` than
    /// this replica. Returns whether that confirms a record.
    pub fn confirm(&self, partition: ShardId, agreed: Lsn) -> bool {
        let Some(crdt) = self.crdt() else { return false };
        let may_be_incomplete = crdt.provisional.may_be_incomplete(partition);
        let has = may_be_incomplete.then(|| (crdt.clock(), merged_partitions(crdt)));
        let is_complete = |part| has.as_ref().is_some_and(|(clock, of)| has_all(part, clock, *of));
        crdt.provisional.confirm(partition, agreed, self.sequencer().last_lsn(), is_complete)
    }
}

/// The partitions whose records this replica merges.
fn merged_partitions(crdt: &CrdtState) -> Shards {
    crdt.holdings().map_or(Shards::COMMON, |it| it.merges())
}

/// Whether `clock` covers the parts that a record has in `partitions`.
fn has_all(part: Part, clock: &VersionVector, partitions: Shards) -> bool {
    let dot_in = |partition| Dot { origin: part.dot.origin.in_shard(partition), ..part.dot };
    part.spans
        .among(partitions)
        .with(part.dot.origin.shard().into())
        .iter()
        .all(|partition| clock.covers(dot_in(partition)))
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

/// Begins this node's terms in `partitions`: logs a lineage that ends the earlier terms at the
/// records that are here. The caller merges, has the newest claims, and has caught up with a
/// majority.
///
/// It does nothing and returns false while a key is tainted, or while a record lacks a part, unless
/// that `is_overdue`. Such a record was never confirmed, and is then voided.
///
/// # Panics
///
/// The keyspace is in single-leader mode.
pub fn log_lineage(
    keyspace: &Keyspace,
    writer: &mut Writer,
    partitions: Shards,
    is_overdue: bool,
) -> bool {
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    keyspace.follow_lineages();
    // Only in these partitions is a missing part proof that the record was not confirmed.
    let clock = crdt.clock();
    let is_partial =
        |it: &ProvisionalWrite| it.is_applied && !has_all(it.part(), &clock, partitions);
    let partial = crdt.provisional.writes(partitions, is_partial);
    if !crdt.provisional.tainted().among(partitions).is_empty()
        || !(partial.is_empty() || is_overdue)
    {
        return false;
    }
    let mut catalog = keyspace.catalog().lock();
    let mut txn = Txn::several(keyspace, writer, 0, &mut Vec::new());
    txn.begin_common(256);
    // Read after this record is numbered, so that it covers all local records before it.
    let (mut end, stable) = (VersionVector::default(), crdt.known().stable.clone());
    for dot in crdt.clock().ends() {
        let writer = dot.origin.in_shard(ShardId(0));
        let its = partial.iter().filter(|it| it.dot.origin.in_shard(ShardId(0)) == writer);
        let stamp = its.map(|it| Hlc(it.dot.stamp.0.saturating_sub(1))).fold(dot.stamp, Hlc::min);
        end.advance(Dot { stamp, ..dot });
    }
    let mut bytes = Vec::new();
    for partition in partitions.iter() {
        let Some(term) = crdt.provisional.claimed(partition) else { continue };
        let (end, stable) = (end.within(partition.into()), stable.within(partition.into()));
        let lineage =
            Lineage::new(crdt.provisional.lineage(partition).as_ref(), term, &end, &stable);
        let (name, value) = ([partition.0 as u8, LINEAGE], lineage.to_bytes());
        // With the claim's dot, the lineage of the highest term wins.
        CatalogEntry {
            namespace: Namespace::Primaries,
            name: &name,
            dot: term,
            value: Some(&value),
        }
        .encode(&mut bytes);
    }
    txn.put_catalog(&mut catalog, CatalogEntries(&bytes));
    txn.commit();
    drop(catalog);
    keyspace.follow_lineages();
    true
}

/// Forgets the provisional records that are causally stable, and tells followers and recovery which
/// are confirmed. `logged` is the position that the last call returned, and `finished` one up to
/// which all transactions have ended.
///
/// # Panics
///
/// The keyspace is in single-leader mode.
pub fn log_confirmed(keyspace: &Keyspace, writer: &mut Writer, logged: Lsn, finished: Lsn) -> Lsn {
    debug_assert!(logged <= finished, "only finished records are confirmed");
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    if !crdt.provisional.unconfirmed().is_empty() {
        let stable = crdt.known().stable.clone();
        crdt.provisional.forget_stable(&stable, merged_partitions(crdt));
    }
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

/// Whether a provisional record of this term is void. A flush names no keys that could be
/// corrected, so its record never is.
pub(super) fn is_void(
    keyspace: &Keyspace,
    crdt: &CrdtState,
    &Foreign { dot, mut effects, .. }: &Foreign<'_>,
    term: Dot,
) -> Result<bool, DecodeError> {
    keyspace.follow_lineages();
    let mut is_void = crdt.provisional.is_void(dot, term);
    while is_void && !effects.is_empty() {
        is_void = !matches!(Effect::decode(&mut effects)?, Effect::Flush { .. });
    }
    Ok(is_void)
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
            crdt.provisional.forget(|it| it.lsn == stamp.lsn);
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
    pub(super) fn list_remote(&self, crdt: &CrdtState, dot: Dot, effects: &[u8], is_applied: bool) {
        if !Note::is_provisional(effects) {
            return;
        }
        let (Some(stamp), Ok(Effect::Note(Note::Provisional { term, spans, .. }))) =
            (self.stamp, Effect::decode(&mut &effects[..]))
        else {
            return;
        };
        let part = Part { lsn: stamp.lsn, dot, term, spans, is_applied };
        let is_complete = spans.len() <= 1 || has_all(part, &crdt.clock(), merged_partitions(crdt));
        match self.mode {
            Mode::Replaying => {
                crdt.provisional.add(keys_of(effects).map(|key| part.write(key, is_complete)));
            }
            // A record that is confirmed at once is not decoded.
            _ => crdt.provisional.add_remote(
                part,
                is_complete,
                [effects].into_iter().flat_map(keys_of),
            ),
        }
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
    crdt.provisional.forget(|it| it.lsn <= confirmed);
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
