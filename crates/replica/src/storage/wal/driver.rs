//! The log thread's loop: take batches, order them by LSN, write, sync and publish progress.
//!
//! The server or the simulator calls [`LogDriver::turn`], and other threads may call
//! [`LogDriver::write_inline`] in between. Progress is published only after the I/O completes. A
//! failed sync stops the node. On a full disk, new writes are refused while the log still has room
//! for those under way. If a write fails anyway, the driver keeps its records and retries.

mod repair;
mod segments;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use trefoil_clock::{Epoch, EpochEntry, Lsn, Origin};
use trefoil_config::settings::Fsync;
use trefoil_log::{Disk, EpochCause, FrameSeq, Note, Run as LogRun, RunHeader, WriteError, Writer};
use trefoil_store::record::LogBatch;

use self::segments::Segments;
use super::group_commit::GroupCommit;
use super::merge::ReorderBuffer;
use super::queue::{Extent, LogHealth, LogQueue, LogWork, Stop};
use super::sync_stats::Clock;
use super::syncer::Syncer;
use super::task::{Outcome, Task, Ticket};
use crate::storage::data_dir::{SHARD, stream};
use crate::storage::wal::{Received, check_directory};

/// With more than this queued, writing takes long enough to be left to the log thread.
const INLINE_BYTES_MAX: usize = 1 << 20;
/// Under `fsync everysec`, no write is accepted while an unsynced record is older than this.
const UNSYNCED_MAX: Duration = Duration::from_secs(1);
/// This leaves a sync the other half of that time.
const SYNC_EVERY: Duration = Duration::from_millis(500);
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// How often to try allocating a segment while writes are refused for lack of one.
const CHECK_SPACE_EVERY: Duration = Duration::from_millis(500);

/// Why the log thread stopped unexpectedly.
#[derive(Debug, thiserror::Error)]
#[error(
    "stopping because the write-ahead log cannot be written: {0}. Acknowledged writes up to \
     LSN {1} are safe; restart the node once the disk is healthy"
)]
pub struct LogFailure(#[source] pub WriteError, pub Lsn);

/// A notification from the log thread.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    /// More records have been written.
    Written,
    /// More records are durable, and more may have been written.
    Synced,
    /// Backpressure has ended.
    Room,
}

/// The result of one iteration.
pub enum Turn {
    /// The log thread keeps running.
    Continue,
    /// All queued records are synced, and the caller must run this task.
    Asked(Task, Ticket),
    /// Everything is written, including the marker of a clean stop.
    Stopped,
}

/// Whether a write may start a new segment, which can wait for the disk.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rotate {
    AsNeeded,
    Never,
}

/// Moves records from the log queue to disk.
pub struct LogDriver<D: Disk> {
    queue: Arc<LogQueue>,
    writer: Writer<D>,
    merge: ReorderBuffer,
    /// Unwritten messages from the leader. `runs_written` counts the first one's written runs.
    received: VecDeque<Arc<Received>>,
    runs_written: usize,
    tasks: VecDeque<(Task, Ticket)>,
    epoch: Epoch,
    /// The epoch last noted in the log since it was opened or truncated.
    noted: Option<(EpochEntry, EpochCause)>,
    /// Called when records are written or become durable, or backpressure ends, to wake waiters.
    on_progress: Box<dyn Fn(Progress) + Send>,
    /// A monotonic clock.
    clock: Clock,
    /// When the last sync began.
    last_sync: Duration,
    /// When the oldest unsynced record was written, and how far the log was durable then.
    unsynced: Option<(Duration, FrameSeq)>,
    /// When the current hold on clients' writes began, and when all of those were last known to be
    /// synced.
    held_at: Option<Duration>,
    admitted_at: Duration,
    /// A requested sync is owed until records up to this one are durable.
    sync_owed: Lsn,
    segments: Segments,
    files_checked_at: Duration,
    repair_tried_at: Duration,
    /// The total size of deleted segments.
    retired_bytes: u64,
    grouping: GroupCommit,
    /// The last attempt to write failed.
    failing: bool,
    /// The synced log still ends with the previous process's clean-stop marker.
    ends_clean: bool,
    syncer: Option<Syncer<D>>,
}

impl<D: Disk> LogDriver<D> {
    /// Creates a driver. The writer must end where the queue begins.
    pub fn new(
        queue: Arc<LogQueue>,
        writer: Writer<D>,
        epoch: Epoch,
        on_progress: Box<dyn Fn(Progress) + Send>,
    ) -> LogDriver<D> {
        let end = writer.appended(stream());
        let began = Instant::now();
        let driver = LogDriver {
            merge: ReorderBuffer::starting_after(end.max(queue.appended())),
            queue,
            writer,
            received: VecDeque::new(),
            runs_written: 0,
            tasks: VecDeque::new(),
            epoch,
            noted: None,
            on_progress,
            clock: Arc::new(move || began.elapsed()),
            last_sync: Duration::ZERO,
            unsynced: None,
            held_at: None,
            admitted_at: Duration::ZERO,
            sync_owed: Lsn::ZERO,
            segments: Segments::default(),
            files_checked_at: Duration::ZERO,
            repair_tried_at: Duration::ZERO,
            retired_bytes: 0,
            grouping: GroupCommit::default(),
            failing: false,
            ends_clean: false,
            syncer: None,
        };
        // Peers can read the recovered log even if the first turn waits for the disk.
        driver.publish_extent();
        driver
    }

    /// Moves background syncs and segment maintenance to another thread.
    #[must_use]
    pub fn with_syncer(mut self, syncer: Syncer<D>) -> LogDriver<D> {
        self.syncer = Some(syncer);
        self
    }

    /// After a clean stop, the first records are synced before they count as appended. A power
    /// failure could otherwise leave the marker at the end of the log, which the next start would
    /// take as proof that nothing is missing.
    #[must_use]
    pub fn after_stop(mut self, was_clean: bool) -> LogDriver<D> {
        self.ends_clean = was_clean;
        self
    }

    /// Replaces the clock, for simulation.
    #[must_use]
    pub fn with_clock(mut self, clock: Clock) -> LogDriver<D> {
        self.last_sync = clock();
        self.clock = clock;
        self
    }

    /// Writes queued batches on the calling thread, to save waking the log thread. It only appends
    /// to the current segment, and never syncs. Returns false if it left the batches in the queue;
    /// the caller must then [pass them on](LogQueue::pass_on).
    pub fn write_inline(&mut self) -> Result<bool, LogFailure> {
        let is_busy = self.failing || !self.tasks.is_empty() || !self.received.is_empty();
        let must_sync = self.ends_clean || self.queue.fsync() == Fsync::Always;
        // A write can block for as long as a sync of the same file.
        if is_busy || must_sync || self.is_syncing() || self.queue.bytes() > INLINE_BYTES_MAX {
            return Ok(false);
        }
        let was_dirty = self.is_dirty();
        let (batches, received) = self.queue.records();
        batches.into_iter().for_each(|batch| self.merge.add(batch));
        self.received.extend(received);
        match self.write(Rotate::Never) {
            Ok(()) => self.publish_progress(),
            Err(error) => _ = self.failed(error, false)?,
        }
        self.publish_health();
        if self.is_file_check_due() {
            self.check_current_segment();
        }
        // The log thread sleeps indefinitely when it has nothing to do.
        let needs_sync = !was_dirty && self.is_dirty() || self.owes_sync() && !self.is_syncing();
        let needs_room = self.merge.peek().is_some()
            || !self.received.is_empty()
            || self.queue.health() != LogHealth::Writing;
        if needs_sync || needs_room || self.is_upkeep_due() {
            self.queue.ring();
        }
        Ok(true)
    }

    /// One iteration: takes the queued records, writes them, and syncs if that is due.
    pub fn turn(&mut self) -> Result<Turn, LogFailure> {
        let (records, stop) = self.take()?;
        // Delete old segments first, because that makes room on a full disk.
        self.retain()?;
        let mut written = self.write(Rotate::AsNeeded);
        // The spare that is being prepared may hold the space, and will do for the rotation.
        if !self.failing
            && matches!(written, Err(WriteError::NoSpace { .. }))
            && let Some(done) = self.syncer.as_mut().and_then(Syncer::wait_for_upkeep)
        {
            self.finish_upkeep(done)?;
            written = self.write(Rotate::AsNeeded);
        }
        match written {
            Ok(()) => self.failing = false,
            Err(error) => return self.failed(error, stop.is_some()),
        }
        if self.writer.written(stream()) > self.queue.appended() {
            if self.ends_clean
                && let Err(error) = self.sync_unpublished()
            {
                return self.failed(error, stop.is_some());
            }
            self.ends_clean = false;
            // Publish before the sync, so that followers can receive the records meanwhile.
            self.publish_progress();
        }
        let due = match self.queue.fsync() {
            Fsync::Always => true,
            Fsync::Everysec => self.since_sync() >= SYNC_EVERY,
            Fsync::No => false,
        };
        let synced = if !self.tasks.is_empty() || stop.is_some() {
            self.sync_here()
        } else if self.is_dirty() && (due || self.owes_sync()) {
            self.sync(records)
        } else {
            Ok(())
        };
        if let Err(error) = synced {
            return self.failed(error, stop.is_some());
        }
        self.publish_progress();
        if self.is_drained() && (!self.tasks.is_empty() || stop.is_some()) {
            assert_eq!(
                self.writer.durable(stream()),
                self.writer.appended(stream()),
                "all records are durable before a task or a stop"
            );
            if let Some(done) = self.syncer.as_mut().and_then(Syncer::wait_for_upkeep) {
                self.finish_upkeep(done)?;
            }
            if let Some((task, ticket)) = self.tasks.pop_front() {
                // Segment maintenance resumes in the next turn.
                self.queue.ring();
                return Ok(Turn::Asked(task, ticket));
            }
            if let Some(how) = stop {
                return self.stop(how);
            }
        }
        if self.segments.releasing.is_some_and(|(_, it)| it <= self.writer.durable(stream())) {
            self.queue.ring();
        }
        self.check_files()?;
        self.prepare()?;
        self.publish_health();
        Ok(Turn::Continue)
    }

    /// Syncs records that are neither queued nor appended, so that only `is_writing` shows a hang.
    fn sync_unpublished(&mut self) -> Result<(), WriteError> {
        self.queue.is_writing.store(true, Ordering::Relaxed);
        let synced = self.sync_here();
        self.queue.is_writing.store(false, Ordering::Relaxed);
        synced
    }

    /// Takes the queued work. Returns the number of records from workers, and any stop request.
    fn take(&mut self) -> Result<(usize, Option<Stop>), LogFailure> {
        let taken = self.queue.take();
        if let Some(done) = self.syncer.as_mut().and_then(|syncer| syncer.sync.ended())
            && let Err(error) = self.writer.finish_sync(done)
        {
            return Err(self.lost(error));
        }
        // This must precede the start of the next sync.
        self.publish_unsynced();
        if let Some(done) = self.syncer.as_mut().and_then(|syncer| syncer.upkeep.ended()) {
            self.finish_upkeep(done)?;
        }
        let LogWork { mut batches, received, task, sync_wanted, stop } = taken;
        self.received.extend(received);
        self.tasks.extend(task);
        let mut records = count(&batches);
        if self.queue.fsync() == Fsync::Always && (1..self.grouping.target()).contains(&records) {
            let missing = self.grouping.target() - records;
            batches.extend(self.queue.gather(missing, self.grouping.wait_limit()));
            records = count(&batches);
        }
        for batch in batches {
            self.merge.add(batch);
        }
        if sync_wanted {
            self.sync_owed = self.received.back().map_or(self.merge.last(), |last| last.last());
        }
        Ok((records, stop))
    }

    /// Finishes the fully synced log, marking a clean stop if it is one.
    fn stop(&mut self, how: Stop) -> Result<Turn, LogFailure> {
        if !check_directory(&self.queue, self.writer.disk()) {
            return Ok(Turn::Stopped);
        }
        if self.queue.integrity.lock().is_check_wanted {
            self.check_minor_files();
        }
        // The open segment may have been overwritten with another's.
        if how == Stop::Clean
            && !(self.queue.is_displaced() && self.queue.integrity.lock().is_tampered)
        {
            self.writer.clean_stop().map_err(|error| self.lost(error))?;
        }
        self.publish_progress();
        Ok(Turn::Stopped)
    }

    /// Syncs the written records: on this thread under `fsync always`, and otherwise in the
    /// background if there is a syncer.
    fn sync(&mut self, records: usize) -> Result<(), WriteError> {
        let in_background = self.queue.fsync() != Fsync::Always;
        if in_background && let Some(syncer) = &mut self.syncer {
            if !syncer.sync.is_running() {
                self.last_sync = (self.clock)();
                syncer.begin_sync(self.writer.start_sync()?);
            }
            return Ok(());
        }
        self.last_sync = (self.clock)();
        self.sync_here()?;
        let spent = self.since_sync();
        self.queue.syncs.on_synced(spent);
        self.grouping.on_synced(records, spent);
        Ok(())
    }

    /// Waits for any background sync, then syncs on this thread.
    fn sync_here(&mut self) -> Result<(), WriteError> {
        if let Some(done) = self.syncer.as_mut().and_then(Syncer::wait_for_sync) {
            self.writer.finish_sync(done)?;
        }
        self.writer.sync()
    }

    /// Whether the sync thread has been given a job whose result has not been collected.
    #[must_use]
    pub fn has_background_job(&self) -> bool {
        self.is_syncing() || self.syncer.as_ref().is_some_and(|syncer| syncer.upkeep.is_running())
    }

    fn is_syncing(&self) -> bool {
        self.syncer.as_ref().is_some_and(|syncer| syncer.sync.is_running())
    }

    fn is_dirty(&self) -> bool {
        self.writer.durable_seq() < self.writer.written_seq()
    }

    fn owes_sync(&self) -> bool {
        self.sync_owed > self.writer.durable(stream())
    }

    fn since_sync(&self) -> Duration {
        (self.clock)().saturating_sub(self.last_sync)
    }

    /// How long to [wait](LogQueue::wait) before the next turn, unless work arrives or the sync
    /// thread finishes a job.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Duration> {
        if self.failing {
            return Some(RETRY_AFTER);
        }
        let syncs = self.queue.fsync() == Fsync::Everysec && self.is_dirty() && !self.is_syncing();
        let sync = syncs.then(|| SYNC_EVERY.saturating_sub(self.since_sync()));
        let is_refusing = self.queue.health() == LogHealth::Refusing;
        let hold = self.time_to_hold().filter(|_| !self.queue.syncs.is_overdue());
        let space = is_refusing.then_some(CHECK_SPACE_EVERY);
        [sync, hold, space, self.segments.time_to_release()].into_iter().flatten().min()
    }

    /// The time left until writes have to be held for a sync.
    fn time_to_hold(&self) -> Option<Duration> {
        // While the log fails, writes are refused instead.
        let applies = self.queue.fsync() == Fsync::Everysec && !self.failing;
        let (since, _) = self.unsynced.filter(|_| applies)?;
        Some((since.max(self.admitted_at) + UNSYNCED_MAX).saturating_sub((self.clock)()))
    }

    /// Publishes the age of the unsynced records, and holds or releases writes.
    fn publish_unsynced(&mut self) {
        let durable = self.writer.durable_seq();
        let has_synced = self.unsynced.is_some_and(|(_, before)| before != durable);
        if has_synced && self.held_at.is_some_and(|at| at <= self.last_sync) {
            // Replicated records are not held, so the log may never be clean. All clients' writes
            // are synced.
            self.admitted_at = (self.clock)();
        }
        let unsynced = self.is_dirty().then(|| match self.unsynced {
            None => ((self.clock)(), durable),
            // A sync covers all records from before it began.
            Some((since, _)) if has_synced => (since.max(self.last_sync), durable),
            Some(unchanged) => unchanged,
        });
        if std::mem::replace(&mut self.unsynced, unsynced) != unsynced {
            self.queue.syncs.set_unsynced_since(unsynced.map(|(since, _)| since), &self.clock);
        }
        let is_overdue = self.time_to_hold() == Some(Duration::ZERO);
        self.held_at = is_overdue.then(|| self.held_at.unwrap_or_else(|| (self.clock)()));
        if self.queue.syncs.set_overdue(is_overdue) {
            (self.on_progress)(Progress::Room);
        }
    }

    /// Writes the runs that are next in LSN order, and recycles finished batches.
    fn write(&mut self, rotate: Rotate) -> Result<(), WriteError> {
        let mut used = Vec::new();
        self.queue.is_writing.store(true, Ordering::Relaxed);
        let written = self.write_runs(rotate, &mut used);
        self.queue.is_writing.store(false, Ordering::Relaxed);
        if self.queue.give_back(used.into_iter()) {
            (self.on_progress)(Progress::Room);
        }
        written
    }

    /// Adds finished batches to `used`, even if the writer fails partway.
    fn write_runs(&mut self, rotate: Rotate, used: &mut Vec<LogBatch>) -> Result<(), WriteError> {
        self.writer.set_version(self.queue.format_version());
        self.merge.join(used);
        while let Some((run, payload)) = self.merge.peek() {
            if rotate == Rotate::Never && !self.writer.fits_run(payload.len()) {
                break;
            }
            let header = RunHeader {
                shard: SHARD,
                origin: Origin::LEADER,
                epoch: self.epoch,
                base_lsn: run.base.lsn,
                base_hlc: run.base.hlc,
                count: run.count,
            };
            self.writer.append_runs(&[LogRun { header, payload }])?;
            self.queue.recent.add(LogRun { header, payload });
            self.queue.add_bytes_logged(payload.len() as u64);
            self.merge.done(used);
            self.merge.join(used);
        }
        self.write_received(rotate)?;
        self.writer.write()
    }

    /// Writes the leader's records unchanged. A run that starts an epoch is preceded by an epoch
    /// note.
    fn write_received(&mut self, rotate: Rotate) -> Result<(), WriteError> {
        while let Some(message) = self.received.front().cloned() {
            while let Some(run) = message.runs.get(self.runs_written) {
                let is_new_epoch = self.noted.is_none_or(|(entry, _)| entry.epoch != run.epoch);
                if rotate == Rotate::Never
                    && (is_new_epoch || !self.writer.fits_run(run.range.len()))
                {
                    return Ok(());
                }
                if is_new_epoch {
                    self.enter_epoch(run.epoch)?;
                }
                let header = RunHeader {
                    shard: SHARD,
                    origin: Origin::LEADER,
                    epoch: run.epoch,
                    base_lsn: run.base.lsn,
                    base_hlc: run.base.hlc,
                    count: run.count,
                };
                let payload = &message.bytes[run.range.clone()];
                self.writer.append_runs(&[LogRun { header, payload }])?;
                self.queue.add_bytes_logged(payload.len() as u64);
                self.merge.skip_to(header.last_lsn());
                self.runs_written += 1;
            }
            self.runs_written = 0;
            self.received.pop_front();
            if self.queue.wrote_received(message.bytes.len()) {
                (self.on_progress)(Progress::Room);
            }
        }
        Ok(())
    }

    /// Logs the epoch of the records that follow. This is also needed after a truncation, because
    /// the same epoch number may then have another leader.
    fn enter_epoch(&mut self, epoch: Epoch) -> Result<(), WriteError> {
        let epochs = self.queue.epochs();
        let entry = epochs.entries().iter().find(|entry| entry.epoch == epoch).copied();
        let entry = entry.expect("records are handed over after the epoch that they belong to");
        self.note_epoch(entry, EpochCause::Grant)
    }

    /// Logs the start of an epoch.
    pub(super) fn note_epoch(
        &mut self,
        entry: EpochEntry,
        cause: EpochCause,
    ) -> Result<(), WriteError> {
        self.writer.set_version(self.queue.format_version());
        self.writer.append_note(&Note::EpochStart { shard: SHARD, entry, cause })?;
        (self.epoch, self.noted) = (entry.epoch, Some((entry, cause)));
        Ok(())
    }

    /// Durably starts an epoch led by this node.
    pub(crate) fn begin_epoch(
        &mut self,
        entry: EpochEntry,
        cause: EpochCause,
    ) -> Result<Outcome, LogFailure> {
        let noted = match self.note_epoch(entry, cause) {
            // The log is unchanged, so the node can go on without leading.
            Err(error @ WriteError::NoSpace { .. }) => {
                return Ok(Outcome::Failed(error.to_string()));
            }
            noted => noted.and_then(|()| self.writer.sync()),
        };
        noted.map_err(|error| self.lost(error))?;
        self.publish_progress();
        Ok(Outcome::Done)
    }

    pub(crate) fn writer_mut(&mut self) -> &mut Writer<D> {
        &mut self.writer
    }

    /// Resumes after the log was truncated to `to`.
    pub(crate) fn continue_after(&mut self, to: Lsn) {
        assert!(self.is_drained(), "queued records are written before the log is cut or replaced");
        self.merge = ReorderBuffer::starting_after(to);
        self.queue.recent.reset();
        self.noted = None;
        self.segments.ages.on_truncated(to);
        self.segments.releasing = None;
        self.queue.changes_hold.on_truncated(to);
        self.queue.changes_hold.set_layout(self.writer.layout());
        self.publish_extent();
        self.publish_progress();
        self.queue.integrity.lock().is_replacing = false;
    }

    /// Resumes with a replacement log.
    pub(crate) fn continue_with(&mut self, writer: Writer<D>, epoch: Epoch) {
        self.retired_bytes += self.writer.log_bytes();
        self.writer = writer;
        self.epoch = epoch;
        self.segments = Segments::default();
        self.continue_after(self.writer.appended(stream()));
    }

    /// Whether all queued records are written.
    fn is_drained(&self) -> bool {
        self.merge.is_empty() && self.received.is_empty()
    }

    pub(crate) fn publish_extent(&self) {
        let (floor_bytes, kept_bytes) = (self.retired_bytes, self.writer.log_bytes());
        let end = self.writer.written_end(stream());
        let extent = Extent { end, end_bytes: floor_bytes + kept_bytes, floor_bytes };
        // The first segment of an empty log changes only the number.
        let span = |it: Extent| (it.end.floor, it.end.segment, it.end.number, it.floor_bytes);
        if self.queue.extent().map(span) != Some(span(extent)) {
            self.queue.changes_hold.set_layout(self.writer.layout());
        }
        self.queue.set_extent(extent);
    }

    /// Publishes the written and durable positions, and notifies waiters.
    fn publish_progress(&mut self) {
        self.publish_unsynced();
        let (appended, durable) = (self.writer.written(stream()), self.writer.durable(stream()));
        let before = (self.queue.appended(), self.queue.durable());
        if appended != before.0 {
            self.publish_extent();
        }
        self.queue.set_progress(appended, durable);
        if durable != before.1 {
            (self.on_progress)(Progress::Synced);
        } else if appended != before.0 {
            (self.on_progress)(Progress::Written);
        }
    }

    /// Publishes whether the log accepts new writes.
    fn publish_health(&self) {
        let health = match self.failing {
            true => LogHealth::Stalled,
            false if self.segments.lacks_spare() && self.writer.is_low_on_room() => {
                LogHealth::Refusing
            }
            false if self.queue.is_displaced() => LogHealth::Refusing,
            false => LogHealth::Writing,
        };
        if health == self.queue.disk_health() {
            return;
        }
        match health {
            LogHealth::Writing => {
                tracing::info!("the write-ahead log is writable again: writes are accepted");
            }
            LogHealth::Refusing if !self.queue.is_displaced() => tracing::error!(
                "writes are refused until the disk has space for the next segment of the \
                 write-ahead log"
            ),
            // The cause has been logged.
            LogHealth::Refusing | LogHealth::Stalled => {}
        }
        self.queue.set_health(health);
    }

    /// Handles a write error. A full or failing disk refuses new writes, keeps the queued records
    /// and retries. A failed sync, or a record too large for any frame, stops the node.
    fn failed(&mut self, error: WriteError, stop: bool) -> Result<Turn, LogFailure> {
        let is_fatal = match error {
            WriteError::SyncFailed { .. } | WriteError::Stopped | WriteError::TooLarge { .. } => {
                true
            }
            WriteError::NoSpace { .. } | WriteError::Io { .. } => stop,
        };
        if is_fatal {
            return Err(self.lost(error));
        }
        if !self.failing {
            tracing::error!(
                "writes are refused until the write-ahead log is writable again: {error}"
            );
        }
        self.failing = true;
        self.publish_health();
        self.publish_unsynced();
        // The records that were acknowledged before the failure are still owed their sync.
        let is_due = self.queue.fsync() == Fsync::Everysec && self.is_dirty() && !self.is_syncing();
        if let Some(syncer) = self.syncer.as_mut().filter(|_| is_due) {
            self.last_sync = (self.clock)();
            syncer.begin_sync(self.writer.start_sync_written());
        }
        Ok(Turn::Continue)
    }

    pub(crate) fn lost(&self, error: WriteError) -> LogFailure {
        LogFailure(error, self.writer.durable(stream()))
    }
}

fn count(batches: &[LogBatch]) -> usize {
    batches.iter().map(LogBatch::records).sum()
}

#[cfg(all(test, not(shuttle)))]
mod tests;
