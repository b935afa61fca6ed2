//! Turns a plan into a snapshot and a write-ahead log, which ordinary recovery can load.

use std::cell::Cell;
use std::ops::ControlFlow;

use trefoil_clock::{Epoch, EpochEntry, Hlc, Identity, Lsn, Position};
use trefoil_log::{
    Disk as _, EpochCause, FsDisk, Note, Positions, Run, RunBuilder, RunHeader, RunList,
    SnapshotReader, Writer, WriterOptions, forget_seeds, import_snapshot, recover, write_all_at,
};
use trefoil_replica::DataOrigin;
use trefoil_replica::export::redis_links::{Cutover, POSITION, SOURCE};
use trefoil_replica::storage::data_dir::{PROGRESS_TABLE, SHARD, stream};
use trefoil_store::catalog::{Change, Namespace};
use trefoil_store::record::{self, Effect};
use trefoil_store::{KeyHasher, Keyspace, Sequencer, txn};

use super::seed::plain_keyspace;
use super::{Restore, catalog, is_holdings};
use crate::error::{Error, Result};
use crate::layout::{self, Segment};
use crate::manifest::Chunk;
use crate::point::{Point, format_position};
use crate::timeline::Plan;

const DOWNLOAD: &str = "restore.part";

/// The use of the unpacked files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// They become the data directory of a single-leader node.
    Serve,
    /// They are loaded into memory.
    Load,
}

/// A description of the files that a plan has produced.
pub(super) struct Unpacked {
    /// The last record in the files.
    pub(super) end: Point,
    /// The cluster was sharded after the base backup began, so they may lack slots.
    pub(super) has_holdings: bool,
    /// Holds only the catalog of a single-leader stream, as it was at the restore point.
    pub(super) original: Keyspace,
}

impl Restore<'_> {
    /// Writes the files under a new identity.
    pub(super) fn unpack(
        &self,
        plan: &Plan<'_>,
        disk: &FsDisk,
        identity: Identity,
        purpose: Purpose,
    ) -> Result<Unpacked> {
        let (backup, part) = (plan.base.backup, plan.base.part);
        let id = &part.source.stream;
        let files =
            |chunks: &[Chunk]| chunks.iter().map(|it| (backup.path(&it.file), it.bytes)).collect();
        let segments = plan.steps.iter().map(|(segment, _)| {
            (segment.path(id), self.inventory.segment_bytes(id, segment).unwrap_or(0))
        });
        let names: [Vec<(String, u64)>; 3] =
            [files(&part.snapshot), files(&part.log), segments.collect()];
        let total = names.iter().flatten().map(|(_, bytes)| bytes).sum();
        let download = Download { restore: self, done: Cell::new(0), total };
        let [snapshot, base_log, segments] = &names;

        let (file, mut offset) = (disk.create(DOWNLOAD).map_err(Error::rebuild)?, 0);
        download.each(snapshot, |_, content| {
            write_all_at(&file, content, offset).map_err(|it| Error::rebuild(it.source))?;
            offset += content.len() as u64;
            Ok(())
        })?;
        let imported = import_snapshot(disk, DOWNLOAD, identity).map_err(Error::rebuild)?;
        let mut log = NewLog::create(disk, identity, &imported.name)?;

        // A run may span several chunks.
        let mut pending = Vec::new();
        download.each(base_log, |_, content| {
            pending.extend_from_slice(content);
            let mut runs = RunList::new(&pending);
            runs.try_for_each(|run| log.append(&run, part.end.position.lsn))?;
            pending.drain(..runs.used());
            Ok(())
        })?;
        if log.last() != part.end.position.lsn || log.last() < imported.end_lsn {
            return Err(Error::Damaged(layout::manifest(&backup.id)));
        }

        debug_assert!(plan.is_continuous(), "a plan has no gap");
        let mut end = part.end;
        download.each(segments, |index, content| {
            let (segment, up_to) = plan.steps[index];
            let (previous, runs) = segment.decode(id, content)?;
            if !follows(end, end == part.end, &segment, previous, &runs) {
                let evidence =
                    format!("it does not continue record {}", format_position(end.position));
                return Err(Error::Mixed(segment.path(id), evidence));
            }
            for run in runs {
                let records = run.records().flatten();
                let last = records.take_while(|it| it.lsn <= up_to && it.hlc <= plan.until).last();
                if let Some(last) = last.filter(|last| last.lsn > log.last()) {
                    log.append(&run, last.lsn)?;
                    let position = Position { lsn: last.lsn, ..segment.end() };
                    end = Point { position, hlc: last.hlc };
                }
            }
            Ok(())
        })?;
        assert_eq!(log.last(), end.position.lsn, "the restored log ends at the reported point");
        if purpose == Purpose::Serve {
            log.adjust_catalog(end.hlc, part.source.implied_origin())?;
        }
        log.finish(disk, end)
    }
}

/// Whether a segment continues the record `last`, and not another one at the same position.
///
/// The end of a base backup may have a timestamp above that of its record.
fn follows(
    last: Point,
    is_base: bool,
    segment: &Segment,
    previous: Option<Segment>,
    runs: &[Run<'_>],
) -> bool {
    let stamp_of = |lsn: Lsn| {
        let run = runs.iter().find(|run| lsn <= run.header.last_lsn())?;
        run.records().flatten().find(|record| record.lsn == lsn).map(|record| record.hlc)
    };
    let named = previous.filter(|it| it.end() == last.position).map(|it| it.last.hlc);
    let is_same = |hlc: Hlc| hlc == last.hlc || (is_base && hlc < last.hlc);
    let next =
        stamp_of(last.position.lsn.next()).filter(|_| segment.end().epoch == last.position.epoch);
    stamp_of(last.position.lsn).or(named).is_none_or(is_same)
        && next.is_none_or(|next| next > last.hlc)
}

/// Encodes changes as one catalog effect. Returns it with its timestamp, which follows `after`.
fn catalog_effect(after: Hlc, namespace: Namespace, changes: &[Change]) -> (Hlc, Vec<u8>) {
    let scratch = Keyspace::new(KeyHasher::new(0), Sequencer::starting_after(Lsn::ZERO, after), 1);
    txn::change_catalog(&scratch, &mut txn::Writer::new(0, 1), namespace, changes);
    let mut effect = Vec::new();
    scratch.catalog().encode(&mut effect);
    (scratch.sequencer().last().hlc, effect)
}

/// Reads files and reports the progress.
struct Download<'r> {
    restore: &'r Restore<'r>,
    done: Cell<u64>,
    total: u64,
}

impl Download<'_> {
    fn each(
        &self,
        files: &[(String, u64)],
        mut visit: impl FnMut(usize, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let Restore { location, progress, .. } = self.restore;
        let names: Vec<String> = files.iter().map(|(name, _)| name.clone()).collect();
        location.read_each(&names, &mut |index, content| {
            visit(index, &content?)?;
            self.done.update(|done| done + files[index].1);
            progress(self.done.get(), self.total);
            Ok(ControlFlow::Continue(()))
        })
    }
}

/// The restored node's log. All its records belong to one new epoch that this node leads.
struct NewLog {
    writer: Writer<FsDisk>,
    epoch: Epoch,
    /// A record has set the holdings of a shard.
    has_holdings: bool,
    /// See [`Unpacked::original`].
    original: Keyspace,
}

impl NewLog {
    fn create(disk: &FsDisk, identity: Identity, snapshot: &str) -> Result<NewLog> {
        let reader = SnapshotReader::open(disk, snapshot).map_err(Error::rebuild)?;
        let header = reader.header();
        let start = Positions::from_iter([(stream(), header.start_lsn)]);
        let empty = recover(disk, identity, &start, |_| Ok(())).map_err(Error::rebuild)?;
        let mut writer = Writer::open(disk.clone(), identity, empty.end, WriterOptions::default())
            .map_err(Error::rebuild)?;
        let epoch = header.epochs.last().map_or(Epoch(1), |entry| entry.epoch.next());
        let entry = EpochEntry { epoch, leader: identity.node, first_lsn: header.start_lsn.next() };
        let note = Note::EpochStart { shard: SHARD, entry, cause: EpochCause::Repair };
        writer.append_note(&note).map_err(Error::rebuild)?;
        let (original, mut buffer) = (plain_keyspace(), Vec::new());
        let pieces = reader.index().map_err(Error::rebuild)?;
        for piece in pieces.iter().filter(|piece| piece.head.table == PROGRESS_TABLE) {
            let payload = reader.read_piece(piece, &mut buffer).map_err(Error::rebuild)?;
            original.restore_standing(payload).map_err(Error::rebuild)?;
        }
        Ok(NewLog { writer, epoch, has_holdings: false, original })
    }

    fn finish(self, disk: &FsDisk, end: Point) -> Result<Unpacked> {
        let NewLog { mut writer, has_holdings, original, .. } = self;
        writer.clean_stop().map_err(Error::rebuild)?;
        forget_seeds(disk).map_err(Error::rebuild)?;
        Ok(Unpacked { end, has_holdings, original })
    }

    fn last(&self) -> Lsn {
        self.writer.appended(stream())
    }

    /// A restored node must not resume following a Redis server, which would replace its data.
    /// It also keeps the origin that its former cluster id has `implied`, and is no migration's
    /// source.
    fn adjust_catalog(&mut self, after: Hlc, implied: DataOrigin) -> Result<()> {
        let deletes =
            [SOURCE, POSITION, Cutover::NAME].map(|name| Change { name: name.into(), value: None });
        let (mut hlc, effects) = catalog_effect(after, Namespace::RedisSource, &deletes);
        let mut run = RunBuilder::new(stream(), self.epoch, self.last().next(), hlc);
        run.push(hlc, &effects);
        for (namespace, changes) in catalog::source_removals(self.original.catalog()) {
            if !changes.is_empty() {
                let (next, effects) = catalog_effect(hlc, namespace, &changes);
                hlc = next;
                run.push(hlc, &effects);
            }
        }
        if implied != DataOrigin::Native {
            // With the earliest timestamp, the entry loses to one that the data already has.
            let (_, effects) = catalog_effect(Hlc(0), Namespace::Policies, &[implied.to_change()]);
            run.push(Hlc(hlc.0 + 1), &effects);
        }
        self.writer.append_runs(&[run.run()]).map_err(Error::rebuild)?;
        Ok(())
    }

    /// Appends the records of a run that are new, up to an LSN.
    fn append(&mut self, run: &Run<'_>, up_to: Lsn) -> Result<()> {
        let Some(run) = run.between(self.last(), up_to).map_err(Error::rebuild)? else {
            return Ok(());
        };
        if run.header.base_lsn != self.last().next() || run.header.stream() != stream() {
            return Err(Error::rebuild(format!("record {} is missing", self.last().next())));
        }
        for effects in run.records().flatten().map(|record| record.effects) {
            let mut rest = effects;
            if let Ok(effect @ Effect::Note(record::Note::Catalog { .. })) =
                Effect::decode(&mut rest)
            {
                self.has_holdings |= is_holdings(&effect);
                let encoded = &effects[..effects.len() - rest.len()];
                self.original.restore_standing(encoded).map_err(Error::rebuild)?;
            }
        }
        let run = Run { header: RunHeader { epoch: self.epoch, ..run.header }, ..run };
        self.writer.append_runs(&[run]).map_err(Error::rebuild)?;
        Ok(())
    }
}
