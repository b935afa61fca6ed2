//! Writes data from several streams, or from or for a CRDT mode, as the first snapshot of a new
//! cluster.
//!
//! CRDT metadata names the old cluster's members, so it is dropped and each key keeps its visible
//! value. For a [`Member`], all values count as one causally stable write of epoch 0, which no node
//! ever leads. Members that restore the same point therefore agree without copying anything.

use std::ops::ControlFlow;

use trefoil_clock::{Dot, Epoch, EpochEntry, Hlc, Identity, Lsn, Origin, RegionId, VersionVector};
use trefoil_cluster::state::SlotSet;
use trefoil_commands::types::spec_of;
use trefoil_log::{FormatVersion, FsDisk, PieceHead, SnapshotEnd, SnapshotHeader, SnapshotWriter};
use trefoil_replica::DataOrigin;
use trefoil_replica::merging::homes::{Prefix, RestoredHome, restored_changes};
use trefoil_replica::storage::data_dir::PROGRESS_TABLE;
use trefoil_replica::storage::data_dir::SHARD;
use trefoil_store::catalog::{Change, Namespace};
use trefoil_store::collection::Direction;
use trefoil_store::crdt::clock_to_bytes;
use trefoil_store::record::codec::{TABLES, decode_version, encode_version};
use trefoil_store::record::{Effect, Note};
use trefoil_store::txn::{Txn, Writer, change_catalog};
use trefoil_store::{KeyHasher, Keyspace, Kind, Sequencer, walk};

use super::{Member, catalog, slots_of};
use crate::error::{Error, Result};

/// The position of the snapshot in the new log, and the version of every key.
const SEED_LSN: Lsn = Lsn(1);

/// The snapshot being written.
pub(super) struct Seed {
    file: SnapshotWriter<FsDisk>,
    /// An empty keyspace of the new node, which knows its origin and its shards.
    target: Keyspace,
    /// Holds only the new catalog.
    metadata: Keyspace,
    /// The encoded conflict handler.
    handler: Vec<u8>,
    newest: Hlc,
    /// Numbers the ranges of pieces. Recovery loads the pieces of one range in order.
    range: u64,
}

impl Seed {
    /// The catalog comes from the `first` stream. `implied` is its origin, unless it stores one.
    pub(super) fn create(
        disk: &FsDisk,
        identity: Identity,
        member: Option<&Member>,
        (first, implied): (&Keyspace, DataOrigin),
        homes: &[(Prefix, RestoredHome)],
    ) -> Result<Seed> {
        let header = SnapshotHeader {
            version: if homes.is_empty() { FormatVersion::V2 } else { FormatVersion::V5 },
            identity,
            shard: SHARD,
            start_lsn: SEED_LSN,
            start_hlc: Hlc::default(),
            epochs: vec![EpochEntry {
                epoch: Epoch(1),
                leader: identity.node,
                first_lsn: SEED_LSN,
            }],
        };
        let file = SnapshotWriter::create(disk.clone(), &header).map_err(Error::rebuild)?;
        let target = member.map_or_else(plain_keyspace, |member| member.prepare(plain_keyspace()));
        let (metadata, handler) = (new_catalog(first, implied, homes), encode_handler(first));
        Ok(Seed { file, target, metadata, handler, newest: Hlc(1), range: 0 })
    }

    /// Adds the keys of some slots.
    pub(super) fn add(&mut self, keyspace: &Keyspace, slots: SlotSet) -> Result<()> {
        self.newest = self.newest.max(keyspace.sequencer().last().hlc);
        let closing = catalog::closing(keyspace.catalog());
        change_catalog(
            &self.metadata,
            &mut Writer::new(0, 1),
            Namespace::Policies,
            closing.as_slice(),
        );
        let served = self.target.holdings().map_or(SlotSet::ALL, |it| slots_of(it.serves));
        let slots = slots.without(SlotSet::ALL.without(served));
        let is_crdt = self.target.standing().is_some();
        let converted =
            if is_crdt { plain_keyspace().with_crdt(seed_origin()) } else { plain_keyspace() };
        self.copy(
            keyspace,
            slots,
            (keyspace.standing().is_some() != is_crdt).then_some(&converted),
        )?;
        self.newest = self.newest.max(converted.sequencer().last().hlc);
        self.copy(&converted, slots, None)
    }

    /// Writes keys to the file. With `plain`, lists and streams are converted into that instead.
    fn copy(&mut self, from: &Keyspace, slots: SlotSet, plain: Option<&Keyspace>) -> Result<()> {
        let (mut entries, last) = (Vec::new(), from.sequencer().last_lsn());
        for table in (0..TABLES).filter(|table| from.has_table(*table)) {
            for stripe in slots.groups() {
                let mut next = Some(0);
                self.range += 1;
                while let Some(place) = next {
                    let piece = walk::piece(from, table, stripe, place, last, &mut entries);
                    for mut large in piece.large {
                        while large.encode_part(&mut entries) {
                            self.drain(from, table, &mut entries, plain)?;
                        }
                        self.drain(from, table, &mut entries, plain)?;
                    }
                    self.drain(from, table, &mut entries, plain)?;
                    next = piece.next_place;
                }
            }
        }
        Ok(())
    }

    /// Writes encoded entries as one piece, with new versions and without CRDT metadata.
    fn drain(
        &mut self,
        from: &Keyspace,
        table: u8,
        entries: &mut Vec<u8>,
        plain: Option<&Keyspace>,
    ) -> Result<()> {
        let (mut input, mut payload, mut keys) =
            (&entries[..], Vec::with_capacity(entries.len()), 0);
        let differs = |kind| match kind {
            Kind::Other(other) => spec_of(other).depends_on_mode(),
            _ => kind == Kind::List,
        };
        // SWAPDB may have renamed the table. In the new keyspace, each database has its own number.
        let db = from.db_of(table);
        while !input.is_empty() {
            decode_version(&mut input).map_err(Error::rebuild)?;
            match (Effect::decode(&mut input).map_err(Error::rebuild)?, plain) {
                (Effect::Note(Note::Remembered { .. }), _) => {}
                (Effect::Extend { content, .. }, Some(_)) if differs(content.kind()) => {}
                (Effect::PutCollection { key, content, deadline, .. }, Some(plain))
                    if differs(content.kind()) =>
                {
                    convert(from, plain, db, key, deadline);
                }
                (mut effect, _) => {
                    if let Effect::PutString { table, .. }
                    | Effect::PutCollection { table, .. }
                    | Effect::Extend { table, .. } = &mut effect
                    {
                        *table = db;
                    }
                    keys += u32::from(!matches!(effect, Effect::Extend { .. }));
                    encode_version(SEED_LSN.0, &mut payload);
                    effect.encode(&mut payload);
                }
            }
        }
        entries.clear();
        self.write(db, keys, &payload)
    }

    fn write(&mut self, table: u8, records: u32, payload: &[u8]) -> Result<()> {
        if payload.is_empty() {
            return Ok(());
        }
        let raw_len = u32::try_from(payload.len()).map_err(Error::rebuild)?;
        let head =
            PieceHead { table, lo: self.range, hi: self.range, lsn: SEED_LSN, records, raw_len };
        self.file.piece(&head, payload).map_err(Error::rebuild)
    }

    pub(super) fn finish(mut self) -> Result<()> {
        let mut payload = Vec::new();
        if let Some(progress) = self.target.standing() {
            let mut clock = VersionVector::default();
            for shard in progress.holdings.all().iter() {
                clock.advance(Dot { stamp: self.newest, origin: seed_origin().in_shard(shard) });
            }
            let clock = &clock_to_bytes(&clock)[..];
            let (origin, holdings) = (progress.origin, progress.holdings);
            Note::Progress { origin, clock, acked: clock, held: clock, stable: clock, holdings }
                .encode(&mut payload);
        }
        self.metadata.catalog().encode(&mut payload);
        payload.append(&mut self.handler);
        self.write(PROGRESS_TABLE, 0, &payload)?;
        self.file
            .finish(SnapshotEnd { lsn: SEED_LSN, hlc: self.newest })
            .map_err(Error::rebuild)?;
        Ok(())
    }
}

fn seed_origin() -> Origin {
    Origin::of_region(RegionId(0), Epoch(0))
}

pub(super) fn plain_keyspace() -> Keyspace {
    Keyspace::new(KeyHasher::new(rand::random()), Sequencer::starting_after(Lsn::ZERO, Hlc(0)), 1)
}

/// Copies the users, the functions and the entries that describe the data into an empty keyspace,
/// and adds the `homes`. Policies and feed slots stay with the old cluster.
fn new_catalog(
    keyspace: &Keyspace,
    implied: DataOrigin,
    homes: &[(Prefix, RestoredHome)],
) -> Keyspace {
    let (copy, mut writer) = (plain_keyspace(), Writer::new(0, 1));
    for namespace in [Namespace::Users, Namespace::Functions] {
        let entries = keyspace.catalog().entries(namespace).into_iter();
        let changes: Vec<Change> =
            entries.map(|(name, value)| Change { name, value: Some(value.to_vec()) }).collect();
        change_catalog(&copy, &mut writer, namespace, &changes);
    }
    let origin = DataOrigin::stored_in(keyspace.catalog()).unwrap_or(implied);
    let mut entries = catalog::data_entries(keyspace.catalog());
    entries.extend((origin != DataOrigin::Native).then(|| origin.to_change()));
    change_catalog(&copy, &mut writer, Namespace::Policies, &entries);
    change_catalog(&copy, &mut writer, Namespace::Homes, &restored_changes(homes));
    copy
}

fn encode_handler(keyspace: &Keyspace) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Some(handler) = keyspace.handler().filter(|handler| !handler.source.is_empty()) {
        let dot = Dot { stamp: Hlc(1), origin: seed_origin() };
        Note::Handler { dot, name: &handler.name, source: &handler.source }.encode(&mut bytes);
    }
    bytes
}

/// Copies a list or a stream between a single-leader and a CRDT keyspace, which encode them
/// differently.
fn convert(from: &Keyspace, to: &Keyspace, db: u8, name: &[u8], deadline: Option<u64>) {
    let (mut reader, mut writer) = (Writer::new(0, 1), Writer::new(0, 1));
    let (old_key, key) = (from.key(name), to.key(name));
    let mut source = Txn::single(from, &mut reader, db, &old_key);
    let mut txn = Txn::single(to, &mut writer, db, &key);
    let value = source.peek_collection(&old_key).expect("the walk has just visited the key");
    if let Some(other) = value.other() {
        spec_of(other.data_type()).restore(&mut txn, &key, other).expect("the key is new");
    } else if let Some(list) = value.list(&source) {
        let mut copy = txn.edit_list(&key).expect("the key is new");
        list.walk(Direction::Forward, 0, |element| {
            copy.push(element);
            ControlFlow::Continue(())
        });
    }
    if deadline.is_some() {
        txn.set_deadline(&key, deadline);
    }
    txn.commit();
    source.commit();
}
