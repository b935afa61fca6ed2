//! The source's side of a migration.
//!
//! Groups are copied one at a time, as a fuzzy snapshot is, and the log is read between them. An
//! effect is sent if its group has been copied and the copy of its key does not include it.

use std::collections::HashMap;
use std::time::{Duration, Instant};
use std::{io, thread};

use trefoil_clock::Lsn;
use trefoil_cluster::sharding::{ExportStep, Phase};
use trefoil_cluster::state::{GROUP_SLOTS, Migration, ShardCommand};
use trefoil_log::{FsDisk, TailReader};
use trefoil_replica::data_dir::stream;
use trefoil_replica::wal::LogPin;
use trefoil_store::record::codec::{TABLES, Table, decode_version};
use trefoil_store::record::{DecodeError, Effect};
use trefoil_store::slot::slot_of;
use trefoil_store::walk;

use crate::catalog;
use crate::context::{Context, Gate, check_running};
use crate::link::{Link, Message, TIMEOUT};
use crate::purge::log_holdings;

const BATCH_BYTES: usize = 64 << 10;
const LOG_READ_BYTES: u64 = 256 << 10;
/// The slots are frozen after a round of catching up that was this short.
const SHORT_ROUND: Duration = Duration::from_millis(10);
const ROUNDS_MAX: usize = 16;
/// The limit on each wait while the slots are frozen.
const FROZEN_TIMEOUT: Duration = Duration::from_secs(2);
const THROTTLE_SLICE: Duration = Duration::from_millis(50);

/// Runs a migration until its outcome is applied, or this node no longer leads.
pub(crate) fn run(context: &Context, migration: &Migration) {
    let abort = |error: io::Error| {
        context.conclude(migration, &ShardCommand::Abort(migration.id, error.to_string()));
    };
    // The link stays open until the abort is applied, or the target would report its closing instead.
    match Export::begin(context, migration) {
        Ok(mut export) => {
            ExportStep::ALL.into_iter().try_for_each(|it| export.step(it)).unwrap_or_else(abort);
        }
        Err(error) => abort(error),
    }
}

struct Export<'c> {
    context: &'c Context,
    migration: &'c Migration,
    link: Link,
    log: TailReader<FsDisk>,
    pin: LogPin,
    filter: Filter,
    /// Effects that have not been sent yet.
    batch: Vec<u8>,
    /// When the copy may continue under the throttle.
    resume_at: Instant,
}

/// Selects the logged effects that the target lacks.
struct Filter {
    /// The groups that have been copied.
    copied: std::ops::Range<u16>,
    /// The copied keys that were ahead of the log reader, and their versions.
    ahead: HashMap<(Table, Box<[u8]>), u64>,
}

impl<'c> Export<'c> {
    fn begin(context: &'c Context, migration: &'c Migration) -> io::Result<Export<'c>> {
        let replica = &context.replica;
        let target = context.table_of(migration)?.leaders[&migration.target.0].node;
        let mut link = catalog::connect(context, target, TIMEOUT)?;
        let pin = replica.log.pin(replica.log.appended());
        let (start, (tables, _)) = context.in_gate(Gate::Read, |_, _| {
            Ok((replica.keyspace.sequencer().last_lsn(), replica.keyspace.names()))
        })?;
        link.call(Message::Begin(migration.id, tables))?;
        let mut log =
            TailReader::new(context.disk.clone(), replica.replication.identity(), stream());
        log.seek(&await_written(context, migration, start, TIMEOUT)?, start)
            .map_err(io::Error::other)?;
        let first = migration.groups.start;
        let filter = Filter { copied: first..first, ahead: HashMap::new() };
        let (batch, resume_at) = (Vec::new(), Instant::now());
        Ok(Export { context, migration, link, log, pin, filter, batch, resume_at })
    }

    fn step(&mut self, step: ExportStep) -> io::Result<()> {
        let Export { context, migration, .. } = *self;
        let replica = &context.replica;
        let end = match step.enters() {
            Some(phase) => self.enter(phase)?,
            None => replica.keyspace.sequencer().last_lsn(),
        };
        match step {
            ExportStep::Copy => {
                migration.groups.clone().try_for_each(|group| self.copy(group))?;
                self.flush()?;
                self.link.call(Message::Sync)
            }
            ExportStep::CatchUp => self.catch_up(),
            ExportStep::Seal => {
                self.link.set_timeout(FROZEN_TIMEOUT)?;
                await_written(context, migration, end, FROZEN_TIMEOUT)?;
                self.send_log(end)?;
                self.flush()?;
                self.link.call(Message::Seal)
            }
            ExportStep::Release => {
                let limit = (FROZEN_TIMEOUT, "the source's followers are not responding");
                context.await_within(migration, limit, || replica.released() >= end)
            }
            ExportStep::Commit => {
                context.conclude(migration, &ShardCommand::Commit(migration.id));
                Ok(())
            }
        }
    }

    /// Enters a phase, and returns the last record at that point.
    fn enter(&self, phase: Phase) -> io::Result<Lsn> {
        let replica = &self.context.replica;
        let gate = if phase == Phase::Frozen { Gate::Alone } else { Gate::Write };
        self.context.await_writable(self.migration, FROZEN_TIMEOUT)?;
        self.context.in_gate(gate, |writer, table| {
            check_running(table, self.migration)?;
            replica.sharding.enter(self.migration.id, phase);
            let table = self.context.table_of(self.migration)?;
            if gate == Gate::Write {
                log_holdings(&replica.keyspace, writer, &table);
            }
            Ok(replica.keyspace.sequencer().last_lsn())
        })
    }

    fn copy(&mut self, group: u16) -> io::Result<()> {
        let (keyspace, mut encoded) = (&self.context.replica.keyspace, Vec::new());
        for table in (0..TABLES).filter(|&table| keyspace.has_table(table)) {
            let mut next = Some(0);
            while let Some(place) = next {
                let piece = self.context.in_gate(Gate::Read, |_, _| {
                    Ok(walk::piece(keyspace, table, group, place, Lsn::ZERO, &mut encoded))
                })?;
                self.send_entries(&mut encoded)?;
                for mut large in piece.large {
                    while large.encode_part(&mut encoded) {
                        self.send_entries(&mut encoded)?;
                    }
                    self.send_entries(&mut encoded)?;
                }
                next = piece.next_place;
            }
        }
        self.filter.copied.end = group + 1;
        self.send_log(self.context.replica.log.appended())
    }

    /// Takes the entries of a snapshot piece.
    fn send_entries(&mut self, encoded: &mut Vec<u8>) -> io::Result<()> {
        let added = self.filter.on_copied(encoded, self.log.after(), &mut self.batch);
        added.map_err(io::Error::other)?;
        self.throttle(encoded.len())?;
        encoded.clear();
        if self.batch.len() >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    fn throttle(&mut self, bytes: usize) -> io::Result<()> {
        let limit = self.context.table_of(self.migration)?.bytes_per_second;
        if limit == 0 {
            return Ok(());
        }
        let earliest = Instant::now().checked_sub(THROTTLE_SLICE).unwrap_or(self.resume_at);
        let cost = Duration::from_secs_f64(bytes as f64 / limit as f64);
        self.resume_at = self.resume_at.max(earliest) + cost;
        while let Some(left) = self.resume_at.checked_duration_since(Instant::now()) {
            if self.context.table_of(self.migration)?.bytes_per_second != limit {
                self.resume_at = Instant::now();
                break;
            }
            // This keeps the link alive, even with an empty batch.
            self.flush()?;
            thread::sleep(left.min(THROTTLE_SLICE));
        }
        Ok(())
    }

    fn catch_up(&mut self) -> io::Result<()> {
        for _ in 0..ROUNDS_MAX {
            let begun = Instant::now();
            self.send_log(self.context.replica.log.appended())?;
            self.flush()?;
            self.link.call(Message::Replicate)?;
            if begun.elapsed() < SHORT_ROUND {
                break;
            }
        }
        Ok(())
    }

    /// Takes the effects of the records up to `end`.
    fn send_log(&mut self, end: Lsn) -> io::Result<()> {
        while self.log.after() < end {
            let written = await_written(self.context, self.migration, end, TIMEOUT)?;
            let mut result = Ok(());
            let read = self.log.read(&written, end, LOG_READ_BYTES, |run| {
                if result.is_ok() {
                    result = run.records().try_for_each(|record| {
                        let record = record.map_err(io::Error::other)?;
                        self.filter.on_logged(record.lsn, record.effects, &mut self.batch)
                    });
                }
            });
            read.map_err(io::Error::other)?;
            result?;
            self.context.table_of(self.migration)?;
            if self.batch.len() >= BATCH_BYTES {
                self.flush()?;
            }
        }
        let after = self.log.after();
        self.pin.advance(after);
        self.filter.ahead.retain(|_, version| *version > after.0);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.link.send(Message::Effects(&self.batch))?;
        self.batch.clear();
        self.batch.shrink_to(4 * BATCH_BYTES);
        Ok(())
    }
}

impl Filter {
    /// Appends the effects of a piece to `out`, while the log has been read up to `read`.
    fn on_copied(
        &mut self,
        mut piece: &[u8],
        read: Lsn,
        out: &mut Vec<u8>,
    ) -> Result<(), DecodeError> {
        while !piece.is_empty() {
            let version = decode_version(&mut piece)?;
            let before = piece;
            let effect = Effect::decode(&mut piece)?;
            out.extend_from_slice(&before[..before.len() - piece.len()]);
            if let Some((table, key)) = effect.key().filter(|_| version > read.0) {
                self.ahead.insert((table, key.into()), version);
            }
        }
        Ok(())
    }

    /// Appends the effects of a record that the target lacks to `out`.
    fn on_logged(&self, lsn: Lsn, mut effects: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        while !effects.is_empty() {
            let before = effects;
            let effect = Effect::decode(&mut effects).map_err(io::Error::other)?;
            if matches!(effect, Effect::Flush { .. } | Effect::Swap { .. }) {
                return Err(io::Error::other("a database of the source was flushed"));
            }
            let Some((table, key)) = effect.key() else { continue };
            let is_included = || {
                let ahead = (!self.ahead.is_empty()).then(|| self.ahead.get(&(table, key.into())));
                ahead.flatten().is_some_and(|version| *version >= lsn.0)
            };
            if self.copied.contains(&(slot_of(key) / GROUP_SLOTS)) && !is_included() {
                out.extend_from_slice(&before[..before.len() - effects.len()]);
            }
        }
        Ok(())
    }
}

/// Waits until the log files have record `lsn`.
fn await_written(
    context: &Context,
    migration: &Migration,
    lsn: Lsn,
    timeout: Duration,
) -> io::Result<trefoil_log::WrittenEnd> {
    let (log, obstacle) = (&context.replica.log, "the source cannot write its log");
    let written = || log.written_end().filter(|end| end.lsn >= lsn);
    context.await_within(migration, (timeout, obstacle), || written().is_some())?;
    written().ok_or_else(|| io::Error::other(obstacle))
}
