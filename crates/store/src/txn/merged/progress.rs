//! A region's replication progress, and how it and the CRDT metadata are persisted in the log and
//! in snapshots.
//!
//! All of it can be rebuilt from the log. The leader logs its origin and the records that all
//! replicas are known to have ([`Note::Progress`]), then drops stable metadata. Replay does the
//! same.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Dot, Lsn, ShardId, Shards, VersionVector};

use crate::crdt::{
    Conflict, CrdtState, DotMap, ExpiryLimits, LastWrites, Provisional, RegionProgress,
    ShardOwnership,
};
use crate::entry::Entry;
use crate::key::{Key, STRIPES, shard_of_stripe};
use crate::keyspace::Keyspace;
use crate::record::codec::{Table, encode_version};
use crate::record::{DecodeError, Effect, Note};

use super::super::{Mode, Outcome, StripeId, Txn, Writer};
use super::catch_up;
use super::provisional::{encode_unconfirmed, recall_unconfirmed};

impl Keyspace {
    /// This region's replication progress, or `None` in single-leader mode.
    #[must_use]
    pub fn standing(&self) -> Option<RegionProgress> {
        let crdt = self.crdt()?;
        let known = crdt.known();
        let (acked, held) = (known.acked.clone(), known.held.clone());
        let (origin, clock) = (crdt.own.origin(), known.clock());
        let stable = known.stable(&clock);
        Some(RegionProgress { origin, clock, acked, held, stable, holdings: known.holdings })
    }

    /// This region's version vector. Empty in single-leader mode.
    #[must_use]
    pub fn clock(&self) -> VersionVector {
        self.crdt().map(CrdtState::clock).unwrap_or_default()
    }

    /// This region's version vector, restricted to `partitions`.
    #[must_use]
    pub fn clock_within(&self, partitions: Shards) -> VersionVector {
        self.crdt().map(|crdt| crdt.clock_within(partitions)).unwrap_or_default()
    }

    /// The writes that values of `partitions` may include, also during a state transfer.
    #[must_use]
    pub fn seen(&self, partitions: Shards) -> VersionVector {
        self.crdt().map(|crdt| crdt.seen(partitions)).unwrap_or_default()
    }

    /// The LSNs of the last local writes and of the end of the log.
    #[must_use]
    pub fn written(&self) -> LastWrites {
        let end = self.sequencer().last_lsn();
        self.crdt().map_or_else(|| LastWrites::new(end, end), |crdt| crdt.written(end))
    }

    /// The version vector, and the last record that has merged one of its dots into keys.
    #[must_use]
    pub fn clock_and_last_merged(&self) -> (VersionVector, Lsn) {
        let known = self.crdt().map(CrdtState::known);
        known.map(|known| (known.clock(), known.last_merged)).unwrap_or_default()
    }

    /// The records of `partitions` that all replicas are known to have. Empty in single-leader
    /// mode.
    #[must_use]
    pub fn held_by_all(&self, partitions: Shards) -> VersionVector {
        self.crdt().map(|crdt| crdt.known().held.within(partitions)).unwrap_or_default()
    }

    /// The partitions that this node stores, or `None` if the data is not partitioned.
    #[must_use]
    pub fn holdings(&self) -> Option<ShardOwnership> {
        self.crdt().and_then(CrdtState::holdings)
    }

    /// Whether this node serves a stripe to clients.
    pub(crate) fn serves(&self, stripe: u16) -> bool {
        let holdings = self.holdings();
        holdings.is_none_or(|holdings| holdings.serves.has(shard_of_stripe(stripe.into())))
    }

    /// Marks partitions that are about to move away. Their keys are no longer expired or evicted
    /// here, so that local writes to them stop.
    pub fn set_leaving(&self, partitions: Shards) {
        if let Some(crdt) = self.crdt() {
            crdt.leaving().store(partitions.bits(), Relaxed);
        }
    }

    /// Whether this node may expire or evict the keys of a stripe.
    pub(crate) fn decides(&self, stripe: u16) -> bool {
        let leaving = self.crdt().map_or(0, |crdt| crdt.leaving().load(Relaxed));
        let is_leaving = leaving != 0 && Shards::of_bits(leaving).has(self.shard_of(stripe.into()));
        let is_tainted = |it: &Provisional| it.tainted().has(self.shard_of(stripe.into()));
        !is_leaving && !self.provisional().is_some_and(is_tainted) && self.serves(stripe)
    }

    /// The limits on background expiry, or `None` in single-leader mode.
    #[must_use]
    pub fn expiry_limits(&self) -> Option<&ExpiryLimits> {
        self.crdt().map(|crdt| &crdt.expiry)
    }

    /// The partition that a stripe's records belong to.
    #[must_use]
    pub fn shard_of(&self, stripe: usize) -> ShardId {
        self.crdt().map_or(ShardId(0), |crdt| crdt.partition_of(stripe))
    }

    /// The newest progress record up to which a peer with version vector `holds` has all records of
    /// `partitions`.
    #[must_use]
    pub fn reached_by(&self, holds: &VersionVector, partitions: Shards) -> Option<Lsn> {
        self.crdt()?.known().resume_points.reached_by(holds, partitions)
    }

    /// The progress record `count` entries before the newest.
    #[must_use]
    pub fn stood_before(&self, count: usize) -> Option<Lsn> {
        self.crdt()?.known().resume_points.before(count)
    }

    /// The number of keys that have CRDT metadata.
    #[must_use]
    pub fn unsettled(&self) -> usize {
        self.crdt().map_or(0, CrdtState::len)
    }

    /// Drops the CRDT metadata of causally stable writes.
    pub fn drop_stable_metadata(&self) {
        if let Some(crdt) = self.crdt() {
            crdt.compact();
        }
    }

    /// Encodes the catalog, [`Keyspace::standing`] and the conflict handler for a snapshot. Call it
    /// after sampling the snapshot's start LSN.
    #[must_use]
    pub fn standing_to_bytes(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        if let Some((standing, handler)) = self.standing().zip(self.handler()) {
            standing.encode(&mut bytes);
            handler.encode(&mut bytes);
        }
        self.catalog().encode(&mut bytes);
        Some(bytes).filter(|bytes| !bytes.is_empty())
    }

    /// Encodes the conflict log, the provisional writes and the corrections for a snapshot. Call it
    /// after the snapshot's last piece.
    #[must_use]
    pub fn conflicts_to_bytes(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        self.conflicts()?.encode(&mut bytes);
        encode_unconfirmed(&self.provisional()?.writes(Shards::ALL, |_| true), &mut bytes);
        // After the list, so that a write which is corrected meanwhile is in one of the two.
        self.provisional()?.undone().encode(&mut bytes);
        Some(bytes).filter(|bytes| !bytes.is_empty())
    }

    /// Loads the output of [`Keyspace::standing_to_bytes`] or [`Keyspace::conflicts_to_bytes`].
    ///
    /// # Errors
    ///
    /// The bytes are malformed.
    pub fn restore_standing(&self, mut bytes: &[u8]) -> Result<(), DecodeError> {
        while !bytes.is_empty() {
            let Effect::Note(note) = Effect::decode(&mut bytes)? else {
                return Err(DecodeError::NotAPut);
            };
            if let Note::Catalog { entries } = note {
                self.catalog().lock().merge(entries);
                continue;
            }
            let Some(crdt) = self.crdt() else { continue };
            match note {
                Note::Progress { .. } => {
                    crdt.record_progress(None, &RegionProgress::decode(&note)?);
                }
                Note::Handler { .. } => drop(crdt.install_handler(&note)),
                Note::Unconfirmed { confirmed, writes } => {
                    recall_unconfirmed(crdt, confirmed, writes)?;
                }
                Note::Undone { records, keys } => {
                    let partition_of = |key: &[u8]| crdt.partition_of(self.key(key).stripe());
                    crdt.provisional.undone().load(records, keys, partition_of)?;
                }
                _ => crdt.conflicts().add(Conflict::decode(&note)?),
            }
        }
        Ok(())
    }
}

/// Logs this region's replication progress. Fills in [`RegionProgress::clock`], and adds it to the
/// acknowledged records if `may_acknowledge` is set. No thread may merge remote records
/// meanwhile. Call [`Keyspace::drop_stable_metadata`] once the log has the record.
///
/// # Panics
///
/// The keyspace is in single-leader mode.
pub fn stand(
    keyspace: &Keyspace,
    writer: &mut Writer,
    mut standing: RegionProgress,
    may_acknowledge: bool,
) -> Outcome {
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    let now_ms = writer.now_ms;
    let mut txn = Txn::several(keyspace, writer, 0, &mut Vec::new());
    txn.mode = Mode::Merging;
    let (stamp, mut clock) = crdt.number_behind(keyspace.sequencer(), now_ms);
    if crdt.is_divided() {
        clock = clock.within(standing.holdings.all());
    }
    if may_acknowledge {
        standing.acked.join(&clock);
    }
    standing.clock = clock;
    debug_assert!(standing.has_its_frontiers(), "a replica has the records in its frontiers");
    txn.open_record(stamp, 128);
    standing.encode(txn.writer.log.effects());
    crdt.record_progress(Some(stamp.lsn), &standing);
    txn.commit()
}

/// Writes the first record of a new leadership period and returns its dot. A replica that has this
/// record knows of the new period.
///
/// # Panics
///
/// The keyspace is in single-leader mode.
pub fn log_leadership_start(keyspace: &Keyspace, writer: &mut Writer) -> Dot {
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    let after = crdt.last_common();
    log_common_note(keyspace, writer, &Note::Begins { after })
}

/// Logs this node's new partition ownership for its peers and returns the record's dot. A call to
/// [`stand`] must follow to apply it locally, so a peer that sees this node acknowledge the record
/// knows that the ownership is durable.
///
/// # Panics
///
/// The keyspace is in single-leader mode.
pub fn log_ownership(keyspace: &Keyspace, writer: &mut Writer, holdings: ShardOwnership) -> Dot {
    log_common_note(keyspace, writer, &Note::Ownership { holdings })
}

/// Writes a record in the common partition, which every node receives.
fn log_common_note(keyspace: &Keyspace, writer: &mut Writer, note: &Note<'_>) -> Dot {
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    let mut txn = Txn::several(keyspace, writer, 0, &mut Vec::new());
    let dot = crdt.name(txn.begin(8).hlc, ShardId(0));
    note.encode(txn.writer.log.effects());
    txn.commit();
    dot
}

/// Deletes up to `count` keys of partitions that this node no longer stores, starting at stripe
/// `from`. No exclusive transaction may run concurrently. Returns the stripe to resume from if
/// there may be more.
///
/// # Panics
///
/// The keyspace is in single-leader mode.
pub fn delete_unowned_keys(
    keyspace: &Keyspace,
    writer: &mut Writer,
    from: u16,
    count: usize,
) -> Option<u16> {
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    let holdings = crdt.holdings()?;
    let mut left = count;
    let is_unowned = |stripe: &u16| !holdings.merges().has(shard_of_stripe((*stripe).into()));
    for stripe in (from..STRIPES as u16).filter(is_unowned) {
        for table in keyspace.tables() {
            let mut names: Vec<Box<[u8]>> = Vec::new();
            keyspace.hold(table, stripe).state().index.for_each(|pointer| {
                if names.len() < left {
                    names.push(Entry::from_pointer(pointer).key().into());
                }
            });
            if names.is_empty() {
                continue;
            }
            left -= names.len();
            let mut txn =
                Txn::several(keyspace, writer, 0, &mut vec![StripeId::new(table, stripe)]);
            txn.select_table(table);
            // Other nodes still store these keys, so the deletes must not replicate.
            txn.begin_unreplicated(names.len() * 32);
            names.iter().for_each(|name| _ = txn.delete(&keyspace.key(name)));
            txn.commit();
            if left == 0 {
                return Some(stripe);
            }
        }
    }
    None
}

/// Appends a stripe's CRDT metadata to a snapshot piece. The caller holds the stripe lock, and
/// `lsn` is the last record. Keys `changed` since the snapshot began get an entry even if they have
/// no metadata, or replay would mistake their new value for the old one.
pub(crate) fn keep(
    keyspace: &Keyspace,
    (table, stripe): (Table, u16),
    (mut changed, lsn): (BTreeSet<&[u8]>, Lsn),
    is_in: impl Fn(&Key<'_>) -> bool,
    out: &mut Vec<u8>,
) {
    let Some(crdt) = keyspace.crdt() else { return };
    let mut keep = |key: &[u8], dots: &DotMap| {
        encode_version(lsn.0, out);
        Note::Remembered { table, key, dots: &dots.to_bytes() }.encode(out);
    };
    let mut keys = crdt.keys(table, usize::from(stripe));
    catch_up(crdt, &mut keys, None);
    for key in keys.known.keys().filter(|key| is_in(&keyspace.key(key))) {
        changed.remove(key);
        keep(key, &keys.known.get(key).unwrap_or_default());
    }
    changed.into_iter().for_each(|key| keep(key, &DotMap::default()));
}

impl Txn<'_> {
    /// Whether every write that is concurrent with a key's value has arrived, whichever keys of its
    /// partition it changes.
    pub(crate) fn is_causally_stable(&mut self, key: &Key<'_>) -> bool {
        let Some(crdt) = self.keyspace.crdt() else { return true };
        let stable = crdt.known().stable.clone();
        self.with_dots(crdt, key, |dots| dots.is_stable(&stable)).unwrap_or(true)
    }

    /// Restores a key's CRDT metadata from a snapshot.
    pub(crate) fn recall(
        &mut self,
        table: Table,
        bytes: &[u8],
        dots: &[u8],
        lsn: Lsn,
    ) -> Result<(), DecodeError> {
        let Some(crdt) = self.keyspace.crdt() else { return Ok(()) };
        let stripe = self.keyspace.key(bytes).stripe();
        crdt.recall(table, stripe, bytes, DotMap::of_bytes(dots)?, lsn);
        Ok(())
    }

    /// Whether the loaded snapshot already reflects this record's change to a key of the selected
    /// table.
    pub(super) fn is_recalled(&self, crdt: &CrdtState, key: &[u8]) -> bool {
        let lsn = self.stamp.map_or(Lsn::ZERO, |stamp| stamp.lsn);
        matches!(self.mode, Mode::Replaying) && crdt.is_recalled(self.table, key, lsn)
    }
}
