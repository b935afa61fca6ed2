//! Runs tasks from the peer thread between iterations of the log driver.
//!
//! A task changes the log writer, the keyspace and the files in an order that is safe to crash in.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Epoch, Lsn};
use trefoil_log::{
    ArchiveError, Disk, LOSS_ADVICE, OldData, OlderRecords, Prepared, Replacement, Reseed,
    ReseedError, SnapshotReader, WriteError, Writer, is_media_error, is_reseeding, list_snapshots,
    parse_segment_name, seeded_until,
};
use trefoil_store::record::codec::TABLES;

use crate::repair::scrub::state::Check;
use crate::replica::Replica;
use crate::single_leader::diverged::{Cut, file_receipt};
use crate::storage::data_dir::{INCOMING, SHARD, save_identity, stream};
use crate::storage::recovery::{Report, StartError, StartOptions, load_into};
use crate::storage::wal::{
    LogDriver, LogFailure, OTHERS_FILES, Outcome, Progress, Task, Turn, check_directory,
    has_only_own_files,
};

/// With this many bytes in the log's queue, writes may be waiting for room.
const CROWDED_BYTES: usize = 16 << 20;

/// More than the frame that truncates the log.
const TRUNCATION_BYTES: u64 = 256;

/// More than the small files that a replacement or a reload writes once it cannot be undone.
const REPLACEMENT_BYTES: u64 = 64 << 10;

/// What the log thread needs besides its driver.
pub struct LogTasks<D: Disk> {
    /// The replica whose log it writes.
    pub replica: Arc<Replica>,
    /// The replica's directory.
    pub disk: D,
    /// How the data is loaded again.
    pub options: StartOptions,
}

impl<D: Disk> LogTasks<D> {
    /// Creates the log's driver. `on_progress` is told about each advance, and whether all replies
    /// still wait for other nodes.
    pub fn driver(
        &self,
        writer: Writer<D>,
        report: &Report,
        on_progress: impl Fn(Progress, bool) + Send + 'static,
    ) -> LogDriver<D> {
        self.replica.log.integrity.lock().on_loaded(report);
        let (replica, acknowledged) = (Arc::clone(&self.replica), Cell::new(Lsn::ZERO));
        let on_progress = move |progress| {
            let before = acknowledged.replace(replica.acknowledged());
            on_progress(progress, replica.waits_for_others() && !replica.lets_go(before));
        };
        LogDriver::new(Arc::clone(&self.replica.log), writer, report.epoch, Box::new(on_progress))
            .after_stop(report.log.clean_stop)
    }

    /// Runs one turn of the log thread, including any task that is due. Returns false once the log
    /// has stopped.
    ///
    /// # Errors
    ///
    /// The log can no longer be written, and the process must stop.
    pub fn turn(&mut self, driver: &mut LogDriver<D>) -> Result<bool, LogFailure> {
        let was_crowded = self.replica.log.bytes() > CROWDED_BYTES;
        // An allocation that fails takes all free space for a moment. That would fail the snapshot
        // that may release log.
        driver.defer_allocation_if(|| {
            self.replica.snapshots.in_progress()
                && self.disk.available().is_ok_and(|free| free < self.options.log.segment_bytes)
        });
        match driver.turn()? {
            Turn::Continue if was_crowded => self.replica.host.wake_waiting(),
            Turn::Continue => {}
            Turn::Asked(task, ticket) => {
                ticket.tell(run_task(task, driver, &self.replica, &self.disk, &mut self.options)?);
                self.replica.host.wake_peers();
            }
            Turn::Stopped => return Ok(false),
        }
        Ok(true)
    }
}

/// Runs a task that the log driver returned in `Turn::Asked`.
fn run_task<D: Disk>(
    task: Task,
    driver: &mut LogDriver<D>,
    replica: &Replica,
    disk: &D,
    options: &mut StartOptions,
) -> Result<Outcome, LogFailure> {
    // Before any archive, which would otherwise be written again at each attempt.
    if !matches!(task, Task::BeginEpoch { .. } | Task::Cut { rebuild: false, .. })
        && let Some(outcome) = check_room(disk)
    {
        return Ok(outcome);
    }
    match task {
        Task::BeginEpoch { entry, cause } => driver.begin_epoch(entry, cause),
        Task::Cut { to, rebuild } => cut(to, rebuild, driver, replica, disk, options),
        Task::Install { identity, is_foreign, is_repair, fork } => {
            let has_diverged = !is_foreign && fork < replica.log.appended();
            // Diverged records that have left the log remain only in the old snapshot.
            let mut keeps_files = is_foreign || (has_diverged && fork < replica.log.state().floor);
            if has_diverged && let Err(error) = archive(fork, driver, replica, disk) {
                tracing::warn!("the diverged records are kept only as aside-* files: {error}");
                keeps_files = true;
            }
            let old = if keeps_files || is_repair { OldData::Aside } else { OldData::Remove };
            let part = Some(INCOMING.to_owned());
            let with = Replacement { part, identity, used_epoch: used_epoch(replica), old };
            replace(&with, driver, replica, disk, options)
        }
        Task::Adopt { identity } => {
            let old = OldData::Aside;
            let with = Replacement { part: None, identity, used_epoch: used_epoch(replica), old };
            replace(&with, driver, replica, disk, options)
        }
    }
}

pub(crate) fn cut<D: Disk>(
    to: Lsn,
    rebuild: bool,
    driver: &mut LogDriver<D>,
    replica: &Replica,
    disk: &D,
    options: &mut StartOptions,
) -> Result<Outcome, LogFailure> {
    let leaves_something = match driver.writer_mut().can_truncate(SHARD, to) {
        Ok(leaves_something) => leaves_something,
        Err(error) => return Ok(Outcome::Failed(error.to_string())),
    };
    if !leaves_something && !rebuild {
        return Ok(Outcome::NeedsRebuild);
    }
    // Before the archive, which would otherwise be written again at each attempt.
    match reserve_for_truncation(driver.writer_mut()) {
        Ok(()) => {}
        Err(error @ WriteError::NoSpace { .. }) => {
            return Ok(Outcome::NeedsRoom(error.to_string()));
        }
        Err(error) => return Ok(Outcome::Failed(error.to_string())),
    }
    // The log that came with an abandoned seed has not diverged. If in doubt, archive it too.
    let seed_start = incomplete_seed_start(disk, driver.writer_mut().appended(stream()));
    match archive(to.max(seed_start.unwrap_or(to)), driver, replica, disk) {
        Ok(()) => {}
        Err(error) if lacks_room(&error) => return Ok(Outcome::NeedsRoom(error.to_string())),
        Err(error) if !is_damage(&error) => return Ok(Outcome::Failed(error.to_string())),
        Err(_) if !rebuild => return Ok(Outcome::NeedsRebuild),
        Err(error) => {
            on_unusable_files(replica, &error);
            return start_empty(driver, replica, disk, options);
        }
    }
    if !leaves_something {
        // All snapshots end later, and the log does not reach back to the start.
        return start_empty(driver, replica, disk, options);
    }
    if rebuild && let Some(outcome) = check_room(disk) {
        return Ok(outcome);
    }
    replica.log.integrity.lock().on_replacing();
    if let Err(error) = driver.writer_mut().truncate_stream(SHARD, to) {
        return Err(driver.lost(error));
    }
    if !rebuild {
        driver.continue_after(to);
        return Ok(Outcome::Done);
    }
    match reload(driver, replica, disk, options) {
        Err(error) if error.is_damage() => {
            on_unusable_files(replica, &error);
            start_empty(driver, replica, disk, options)
        }
        reloaded => Ok(reloaded.unwrap_or_else(|error| reload_failed(&error))),
    }
}

/// Sets aside a history that cannot be loaded, so that the leader sends everything. The peer thread
/// has already recorded that the log is not intact.
fn start_empty<D: Disk>(
    driver: &mut LogDriver<D>,
    replica: &Replica,
    disk: &D,
    options: &mut StartOptions,
) -> Result<Outcome, LogFailure> {
    let (identity, old) = (options.identity, OldData::Aside);
    let with = Replacement { part: None, identity, used_epoch: used_epoch(replica), old };
    replace(&with, driver, replica, disk, options)
}

/// Allocates a segment if the log has no room for the note that truncates it.
fn reserve_for_truncation<D: Disk>(writer: &mut Writer<D>) -> Result<(), WriteError> {
    while writer.room() < TRUNCATION_BYTES && writer.prepare()? == Prepared::More {}
    Ok(())
}

fn lacks_room(error: &ArchiveError) -> bool {
    match error {
        ArchiveError::Write(error) => matches!(error, WriteError::NoSpace { .. }),
        ArchiveError::Io { source, .. } => is_disk_full(source),
        ArchiveError::Damaged { .. } => false,
    }
}

fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Returns [`Outcome::NeedsRoom`] if the disk is too full to replace or reload the data.
fn check_room<D: Disk>(disk: &D) -> Option<Outcome> {
    let free = disk.available().ok().filter(|free| *free < REPLACEMENT_BYTES)?;
    Some(Outcome::NeedsRoom(format!(
        "the disk is full: {REPLACEMENT_BYTES} bytes are needed, and {free} are free"
    )))
}

fn is_damage(error: &ArchiveError) -> bool {
    match error {
        ArchiveError::Io { file, source } if parse_segment_name(file).is_some() => {
            source.kind() == io::ErrorKind::NotFound || is_media_error(source)
        }
        other => matches!(other, ArchiveError::Damaged { .. }),
    }
}

/// Reports damage that a truncation has met. Memory cannot replace those files, because it may
/// include the diverged records.
fn on_unusable_files(replica: &Replica, error: &dyn std::error::Error) {
    let cause = error.to_string().replace(LOSS_ADVICE, "");
    tracing::error!("keeping the files as aside-* and copying the leader's data, because {cause}");
    replica
        .scrub
        .update(Check::Files, |it| (it.found, it.repaired) = (it.found + 1, it.repaired + 1));
}

/// The start of the snapshot from another node, if the log, which ends at `end`, has not reached
/// that snapshot's end.
fn incomplete_seed_start<D: Disk>(disk: &D, end: Lsn) -> Option<Lsn> {
    let seed_end = seeded_until(disk).ok()?.filter(|seed_end| end < *seed_end)?;
    let seed = list_snapshots(disk).ok()?.into_iter().find(|it| it.end_lsn == seed_end)?;
    Some(SnapshotReader::open(disk, &seed.name).ok()?.header().start_lsn)
}

/// Archives the records after `to`, which are about to be truncated.
fn archive<D: Disk>(
    to: Lsn,
    driver: &mut LogDriver<D>,
    replica: &Replica,
    disk: &D,
) -> Result<(), ArchiveError> {
    if is_planted(Defect::CutWithoutArchive) {
        return Ok(());
    }
    let Some(archive) = driver.writer_mut().archive_tail(stream(), to)? else { return Ok(()) };
    tracing::warn!(
        "archived diverged records {} to {} in {}",
        archive.first,
        archive.last,
        archive.name
    );
    // Only the archive is essential. Operators can find it without a receipt.
    let receipt = file_receipt(disk, &archive, Cut::now(replica, &archive));
    if !receipt.as_ref().is_ok_and(|it| it.is_lossless) {
        replica.replication.lossy_archives.fetch_add(1, Relaxed);
    }
    if let Err(error) = receipt {
        tracing::error!("cannot write the receipt for archive {}: {error}", archive.name);
    }
    Ok(())
}

/// A node that joins a cluster keeps the writes that it took alone as a diverged archive. Its files
/// are also put aside, so a failure here loses nothing.
fn archive_own_history<D: Disk>(driver: &mut LogDriver<D>, replica: &Replica, disk: &D) {
    if (0..TABLES).all(|db| replica.keyspace.is_empty(db)) {
        return;
    }
    let archived = match driver.writer_mut().can_truncate(SHARD, Lsn::ZERO) {
        Ok(true) => archive(Lsn::ZERO, driver, replica, disk).map_err(|error| error.to_string()),
        Ok(false) => Err("the log no longer reaches back to the first write".into()),
        Err(error) => Err(error.to_string()),
    };
    if let Err(cause) = archived {
        tracing::warn!("this node's previous data is kept only as aside-* files: {cause}");
    }
}

/// The highest epoch that this node knows to have been used.
fn used_epoch(replica: &Replica) -> Epoch {
    replica.replication.epoch()
}

/// Replaces the data on disk, then reloads it.
///
/// # Errors
///
/// The replacement started but could not finish. The log's files may already be renamed, so further
/// writes would be unreliable. The process must stop, and its next start completes the replacement.
fn replace<D: Disk>(
    with: &Replacement,
    driver: &mut LogDriver<D>,
    replica: &Replica,
    disk: &D,
    options: &mut StartOptions,
) -> Result<Outcome, LogFailure> {
    if !check_directory(&replica.log, disk) {
        return Ok(Outcome::Failed(OTHERS_FILES.into()));
    }
    driver.publish_extent();
    let may_delete = with.old == OldData::Remove && has_only_own_files(&replica.log, disk);
    let with =
        &Replacement { old: if may_delete { with.old } else { OldData::Aside }, ..with.clone() };
    if with.identity.cluster != options.identity.cluster && replica.topology().is_managed() {
        archive_own_history(driver, replica, disk);
    }
    if let Some(outcome) = check_room(disk) {
        return Ok(outcome);
    }
    // Without its end mark, an emptied directory would look like one that has lost its files.
    driver.writer_mut().repair_end_mark();
    let replaced = match Reseed::begin(disk, with) {
        Ok(reseed) => {
            replica.log.integrity.lock().on_replacing();
            log_older_records(reseed.older_records());
            reseed.finish(|identity| save_identity(disk, identity))
        }
        // The disk may have failed at the very last step.
        Err(error) if is_reseeding(disk).unwrap_or(true) => Err(error),
        Err(ReseedError::Io(error)) if is_disk_full(&error) => {
            return Ok(Outcome::NeedsRoom(error.to_string()));
        }
        Err(error) => return Ok(Outcome::Failed(error.to_string())),
    };
    if let Err(error) = replaced {
        let (file, source) = ("reseed".to_owned(), io::Error::other(error));
        return Err(driver.lost(WriteError::Io { file, source }));
    }
    options.identity = with.identity;
    Ok(reload(driver, replica, disk, options).unwrap_or_else(|error| reload_failed(&error)))
}

fn log_older_records(older: &OlderRecords) {
    if let Some(first) = older.first {
        tracing::info!("the snapshot came with the log from record {first} on, for change slots");
    }
    if let Some(error) = &older.error {
        tracing::warn!(
            "cannot install all of the log that came with the snapshot: {error}. Change slots that \
             lag are lost on this node; let them catch up before it becomes the leader"
        );
    }
}

/// Reloads the data from disk and continues with the log found there.
fn reload<D: Disk>(
    driver: &mut LogDriver<D>,
    replica: &Replica,
    disk: &D,
    options: &StartOptions,
) -> Result<Outcome, StartError> {
    let loaded = load_into(&replica.keyspace, disk.clone(), options)?;
    replica.log.integrity.lock().on_loaded(&loaded.report);
    driver.continue_with(loaded.writer, loaded.report.epoch);
    Ok(Outcome::Reloaded(Box::new(loaded.report)))
}

fn reload_failed(error: &StartError) -> Outcome {
    Outcome::Failed(format!("cannot reload the data from disk: {error}"))
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use trefoil_clock::{ClusterId, Identity, NodeId};
    use trefoil_log::{FaultDisk, FaultPlan, WriterOptions};
    use trefoil_store::KeyHasher;

    use super::*;
    use crate::host::NoHost;
    use crate::storage::recovery::start;

    /// A node with an empty log, and its log thread.
    fn started() -> (LogTasks<FaultDisk>, LogDriver<FaultDisk>) {
        let (disk, replica) = (FaultDisk::new(), Replica::for_tests(NoHost));
        let options = StartOptions {
            identity: Identity { node: NodeId(1), cluster: ClusterId(2) },
            hasher: KeyHasher::new(7),
            tallies: 2,
            log: WriterOptions { segment_bytes: 1 << 16, ..WriterOptions::default() },
        };
        let started = start(disk.clone(), options.clone()).expect("an empty disk");
        let (queue, epoch) = (Arc::clone(&replica.log), started.report.epoch);
        let driver = LogDriver::new(queue, started.writer, epoch, Box::new(|_| {}));
        (LogTasks { replica, disk, options }, driver)
    }

    #[test]
    fn a_replacement_waits_for_room_however_much_is_missing() {
        let identity = Identity { node: NodeId(1), cluster: ClusterId(3) };
        for task in [Task::Adopt { identity }, Task::Cut { to: Lsn::ZERO, rebuild: true }] {
            for free in (0..400).step_by(10).chain([REPLACEMENT_BYTES]) {
                let (LogTasks { replica, disk, mut options }, mut driver) = started();
                let mut run = |capacity_bytes| {
                    disk.plan(FaultPlan { capacity_bytes, ..FaultPlan::default() });
                    run_task(task.clone(), &mut driver, &replica, &disk, &mut options)
                };
                let outcome = match run(Some(disk.used_bytes() + free)) {
                    Ok(Outcome::NeedsRoom(_)) => run(None),
                    other => other,
                };
                let is_done = matches!(outcome, Ok(Outcome::Reloaded(_)));
                assert!(is_done, "{task:?} with {free} free bytes: {outcome:?}");
            }
        }
    }

    #[test]
    fn a_replacement_that_has_begun_is_completed_or_ends_the_process() {
        let mut ended = 0;
        for fail in 1.. {
            let (LogTasks { replica, disk, mut options }, mut driver) = started();
            let identity = options.identity;
            let fail_sync = Some(disk.syncs_done() + fail);
            disk.plan(FaultPlan { fail_sync, ..FaultPlan::default() });
            let task = Task::Adopt { identity: Identity { cluster: ClusterId(3), ..identity } };
            let outcome = run_task(task, &mut driver, &replica, &disk, &mut options);
            let has_begun = is_reseeding(&disk).expect("a listing");
            assert!(!has_begun || outcome.is_err());
            match outcome {
                Ok(Outcome::Failed(_)) => {}
                Ok(Outcome::Reloaded(_)) => break,
                Ok(other) => panic!("{other:?}"),
                Err(_) => ended += u32::from(has_begun),
            }
        }
        assert!(ended > 0, "some sync fails after the replacement has begun");
    }
}
