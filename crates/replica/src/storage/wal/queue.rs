//! The queue of records waiting for the log thread, from workers or from the leader.
//!
//! At the end of each turn, a worker swaps its batch for an empty one. Its replies wait until the
//! batch is written, so it either writes the batch itself or wakes the log thread at once.
//!
//! Backpressure: workers run no writes while more than [`BYTES_MAX`] bytes are unwritten.

use super::recent::RecentRuns;
use std::collections::VecDeque;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use trefoil_clock::{EpochTable, Lsn};
use trefoil_config::settings::Fsync;
use trefoil_log::{FormatVersion, WrittenEnd};
use trefoil_replication::single_leader::LogState;
use trefoil_store::record::LogBatch;

use crate::storage::wal::changes_hold::ChangesHold;
use crate::storage::wal::integrity::Integrity;
use crate::storage::wal::offsets::Offsets;
use crate::storage::wal::pin::{LogPin, Pins};
use crate::storage::wal::{BackupHold, Received, ReplyHold, SyncStats, Task, Ticket};
use crate::sync::{
    AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Condvar, Mutex, MutexGuard, Ordering,
};

/// The number of bytes that may be queued for the log thread before writes must wait.
const BYTES_MAX: usize = 64 << 20;

/// The most that one batch counts towards `BYTES_MAX`.
const COUNTED_MAX: usize = 8 << 20;

/// A log that has made no progress for this long is given no more writes of clients. Their replies
/// would wait anyway, and a write that has not run can still be refused.
const STALLED_MS: u64 = 1_000;

/// The number of empty batches kept for reuse, and the largest capacity that is kept.
const SPARES_MAX: usize = 8;
const SPARE_CAPACITY_MAX: usize = 128 << 10;

/// Whether the log accepts records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum LogHealth {
    /// The log accepts records.
    Writing = 0,
    /// The log is running out of space. New writes are refused, but queued records are still
    /// written.
    Refusing = 1,
    /// The disk is full or fails. New writes are refused, and queued records wait until it
    /// recovers.
    Stalled = 2,
}

/// Pending work for the log thread, and the positions that it publishes.
pub struct LogQueue {
    state: Mutex<State>,
    filled: Condvar,
    bytes: AtomicUsize,
    fsync: AtomicU8,
    /// The end of the log when `fsync` last changed.
    fsync_changed_after: AtomicU64,
    /// The [`FormatVersion`] that queued records need.
    format_version: AtomicU64,
    /// Ship progress immediately, because this node waits for acknowledgements or a leader waits
    /// for this node's.
    urgent: AtomicBool,
    health: AtomicU8,
    /// The end of the log when it last stopped accepting writes.
    refused_after: AtomicU64,
    appended: AtomicU64,
    durable: AtomicU64,
    extent: Mutex<Option<Extent>>,
    offsets: Mutex<Offsets>,
    /// Followers need the records after this one. `u64::MAX` means that none does.
    needed_after: AtomicU64,
    pins: Pins,
    /// The log that backups still have to read.
    pub backup_hold: BackupHold,
    /// The log that the changes feed needs.
    pub changes_hold: ChangesHold,
    /// The log in which forwarding nodes may still look for replies.
    pub(crate) reply_hold: ReplyHold,
    /// The newest records, for the links to other members.
    pub(crate) recent: RecentRuns,
    /// Suspected and known damage, and the progress of its repair.
    pub(crate) integrity: Integrity,
    /// A running total of the record bytes written. Its base is arbitrary.
    bytes_logged: AtomicU64,
    /// A thread is writing records, which may no longer count as queued.
    pub(crate) is_writing: AtomicBool,
    /// See [`LogQueue::stalled_ms`].
    stalled_ms: AtomicU64,
    /// Sync times, and the age of the unsynced records.
    pub syncs: SyncStats,
}

#[derive(Default)]
struct State {
    batches: Vec<LogBatch>,
    /// Records from the leader, which follow `batches`.
    received: Vec<Arc<Received>>,
    tasks: VecDeque<(Task, Ticket)>,
    /// The epochs that received records belong to.
    epochs: EpochTable,
    /// The number of records in `batches`.
    records: usize,
    /// Under `fsync always`, the log thread is woken once this many records are queued.
    records_wanted: usize,
    spares: Vec<LogBatch>,
    sync_wanted: bool,
    retain_after: Option<Lsn>,
    stop: Option<Stop>,
    /// The log thread was woken for background work.
    is_woken: bool,
    /// The log thread is waiting and has not been notified yet.
    waits: bool,
}

/// The kind of shutdown that the log thread performs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stop {
    /// The log has every record that this node wrote, so the next start can continue the epoch.
    Clean,
    /// The node was recovering or deposed, so the next start must recover again.
    Unproven,
}

/// The retained range of the log. Byte offsets have an arbitrary base and only rise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Extent {
    /// The end of the log, and the first record that can be streamed.
    pub end: WrittenEnd,
    /// The byte offset of the end.
    pub end_bytes: u64,
    /// The byte offset of the first retained record.
    pub floor_bytes: u64,
}

/// The work for one iteration of the log thread.
#[derive(Default, Debug)]
pub struct LogWork {
    /// Batches in the order of their arrival.
    pub batches: Vec<LogBatch>,
    /// Records from the leader, which follow `batches`.
    pub received: Vec<Arc<Received>>,
    /// A task to run after the records are written.
    pub task: Option<(Task, Ticket)>,
    /// A sync was requested.
    pub sync_wanted: bool,
    /// The node is stopping, and no work follows this.
    pub stop: Option<Stop>,
}

impl State {
    fn has_records(&self) -> bool {
        !(self.batches.is_empty() && self.received.is_empty())
    }

    fn has_work(&self) -> bool {
        self.has_records()
            || !self.tasks.is_empty()
            || self.sync_wanted
            || self.stop.is_some()
            || self.is_woken
            || self.retain_after.is_some()
    }
}

impl LogQueue {
    /// An empty queue for a log that ends at `end`.
    #[must_use]
    pub fn new(fsync: Fsync, end: Lsn) -> LogQueue {
        LogQueue {
            state: Mutex::default(),
            filled: Condvar::new(),
            bytes: AtomicUsize::new(0),
            fsync: AtomicU8::new(fsync as u8),
            fsync_changed_after: AtomicU64::new(0),
            format_version: AtomicU64::new(FormatVersion::V2.0.into()),
            urgent: AtomicBool::new(false),
            health: AtomicU8::new(LogHealth::Writing as u8),
            refused_after: AtomicU64::new(0),
            appended: AtomicU64::new(end.0),
            durable: AtomicU64::new(end.0),
            extent: Mutex::new(None),
            needed_after: AtomicU64::new(u64::MAX),
            pins: Pins::default(),
            backup_hold: BackupHold::default(),
            changes_hold: ChangesHold::default(),
            reply_hold: ReplyHold::default(),
            recent: RecentRuns::default(),
            integrity: Integrity::default(),
            offsets: Mutex::default(),
            bytes_logged: AtomicU64::new(0),
            is_writing: AtomicBool::new(false),
            stalled_ms: AtomicU64::new(0),
            syncs: SyncStats::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The format version of new segments and snapshots.
    pub(crate) fn format_version(&self) -> FormatVersion {
        FormatVersion(self.format_version.load(Ordering::SeqCst) as u32)
    }

    /// Call this before queueing the first record that needs `version`.
    pub(crate) fn set_format_version(&self, version: FormatVersion) {
        self.format_version.store(version.0.into(), Ordering::SeqCst);
    }

    /// The current fsync policy.
    #[inline]
    #[must_use]
    pub fn fsync(&self) -> Fsync {
        match self.fsync.load(Ordering::Relaxed) {
            0 => Fsync::Always,
            1 => Fsync::Everysec,
            _ => Fsync::No,
        }
    }

    /// Changes the fsync policy, and requests a sync of the writes acknowledged under the old one.
    pub fn set_fsync(&self, fsync: Fsync) {
        if self.fsync.swap(fsync as u8, Ordering::SeqCst) != fsync as u8 {
            self.fsync_changed_after.store(self.appended().0, Ordering::SeqCst);
        }
        self.want_sync();
    }

    /// The last record that the current or an earlier fsync policy has allowed replies to show.
    #[must_use]
    pub fn last_releasable(&self) -> Lsn {
        let earlier = Lsn(self.fsync_changed_after.load(Ordering::SeqCst)).min(self.appended());
        if self.fsync() == Fsync::Always { self.durable().max(earlier) } else { self.appended() }
    }

    /// Whether other nodes learn of the log's progress at once, instead of in batches.
    #[inline]
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        self.urgent.load(Ordering::Relaxed) || self.fsync() == Fsync::Always
    }

    /// Sets [`LogQueue::is_urgent`] for every fsync policy. Called by the peer thread.
    pub fn set_urgent(&self, urgent: bool) {
        self.urgent.store(urgent, Ordering::Relaxed);
    }

    /// Retains the records after `lsn` for followers. `None` releases them.
    pub fn set_needed_after(&self, lsn: Option<Lsn>) {
        self.needed_after.store(lsn.map_or(u64::MAX, |lsn| lsn.0), Ordering::Relaxed);
    }

    /// Retains the records after `lsn` for as long as the pin lives.
    #[must_use]
    pub fn pin(&self, lsn: Lsn) -> LogPin {
        self.pins.add(lsn)
    }

    /// The record after which a follower or a pin still needs the log.
    #[must_use]
    pub fn needed_after(&self) -> Option<Lsn> {
        let followers =
            Some(self.needed_after.load(Ordering::Relaxed)).filter(|&lsn| lsn < u64::MAX).map(Lsn);
        followers.into_iter().chain(self.pins.lowest()).min()
    }

    /// Whether the log accepts records. Any thread may find the directory displaced and report
    /// that, so the refusal must not wait for the log thread.
    #[inline]
    #[must_use]
    pub fn health(&self) -> LogHealth {
        match self.disk_health() {
            LogHealth::Writing if self.is_displaced() => LogHealth::Refusing,
            health => health,
        }
    }

    /// The health that the log driver has published.
    #[inline]
    pub(super) fn disk_health(&self) -> LogHealth {
        match self.health.load(Ordering::Relaxed) {
            0 => LogHealth::Writing,
            1 => LogHealth::Refusing,
            _ => LogHealth::Stalled,
        }
    }

    /// Whether writes are refused because a restart would not load this node's files.
    pub fn is_displaced(&self) -> bool {
        self.integrity.is_displaced.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Set by the log thread.
    pub fn set_health(&self, health: LogHealth) {
        if self.disk_health() == LogHealth::Writing {
            self.refused_after.store(self.appended().0, Ordering::Relaxed);
        }
        self.health.store(health as u8, Ordering::Relaxed);
    }

    /// While the log refuses writes: its last record when that began.
    pub(crate) fn refused_after(&self) -> Option<Lsn> {
        (self.disk_health() != LogHealth::Writing)
            .then(|| Lsn(self.refused_after.load(Ordering::Relaxed)))
    }

    /// The size of the sealed segments that are kept if the records after `lsn` are.
    pub(crate) fn sealed_bytes_after(&self, lsn: Lsn) -> u64 {
        let Some(extent) = self.extent() else { return 0 };
        let layout = self.changes_hold.layout();
        let sealed = layout.segments.iter().filter(|it| it.first_seq < extent.end.segment);
        let kept = sealed.skip_while(|it| it.ranges.iter().all(|range| range.last <= lsn));
        kept.map(|it| it.bytes).sum()
    }

    /// The last LSN written to the operating system.
    #[must_use]
    pub fn appended(&self) -> Lsn {
        Lsn(self.appended.load(Ordering::Acquire))
    }

    /// The last LSN that survives power loss.
    #[inline]
    #[must_use]
    pub fn durable(&self) -> Lsn {
        Lsn(self.durable.load(Ordering::Acquire))
    }

    /// Bytes of records written so far, including those replayed at startup. Only differences are
    /// meaningful.
    #[must_use]
    pub fn bytes_logged(&self) -> u64 {
        self.bytes_logged.load(Ordering::Relaxed)
    }

    /// Counts bytes that were written, or found at startup.
    pub fn add_bytes_logged(&self, bytes: u64) {
        self.bytes_logged.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Set by the log thread.
    pub fn set_progress(&self, appended: Lsn, durable: Lsn) {
        assert!(durable <= appended, "a record is written before it is durable");
        self.appended.store(appended.0, Ordering::Release);
        self.durable.store(durable.0, Ordering::Release);
    }

    /// How far the log can be read back, once the log thread has published that.
    #[must_use]
    pub fn written_end(&self) -> Option<WrittenEnd> {
        self.extent().map(|extent| extent.end)
    }

    /// The retained range, once the log thread has published it.
    #[must_use]
    pub fn extent(&self) -> Option<Extent> {
        *self.extent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The log positions that the leader state machine needs.
    #[must_use]
    pub fn state(&self) -> LogState {
        let Some(Extent { end, end_bytes, floor_bytes }) = self.extent() else {
            let (end, durable) = (self.appended(), self.durable());
            return LogState { end, durable, floor: end, end_bytes: 0, floor_bytes: 0 };
        };
        let (end, floor) = (end.lsn, Lsn(end.floor.lsn.0.saturating_sub(1)).min(end.lsn));
        LogState { end, durable: self.durable().min(end), floor, end_bytes, floor_bytes }
    }

    /// Set by the log thread before it publishes the matching progress.
    pub fn set_extent(&self, extent: Extent) {
        *self.extent.lock().unwrap_or_else(PoisonError::into_inner) = Some(extent);
        let mut offsets = self.offsets.lock().unwrap_or_else(PoisonError::into_inner);
        offsets.note(extent.end.lsn, extent.end_bytes, extent.floor_bytes);
    }

    /// The size of the retained log after a record. It is a rougher estimate for old records.
    pub(crate) fn bytes_after(&self, lsn: Lsn) -> u64 {
        let recent = self.offsets.lock().unwrap_or_else(PoisonError::into_inner).bytes_after(lsn);
        recent.or_else(|| Some(self.changes_hold.bytes_after(lsn, &self.extent()?))).unwrap_or(0)
    }

    /// Whether clients' writes have to wait, for the log thread, an overdue sync or the disk.
    #[inline]
    #[must_use]
    pub fn holds_writes(&self) -> bool {
        self.is_behind() || self.syncs.is_overdue() || self.is_stalled()
    }

    /// For how long a write or a sync has kept clients waiting, as of the watchdog's last sample.
    /// The log thread cannot measure this, because it may be the one that hangs.
    #[inline]
    #[must_use]
    pub fn stalled_ms(&self) -> u64 {
        self.stalled_ms.load(Ordering::Relaxed)
    }

    /// Set by the watchdog.
    pub fn set_stalled_ms(&self, ms: u64) {
        self.stalled_ms.store(ms, Ordering::Relaxed);
    }

    /// Whether clients have waited for the disk for much longer than a healthy one takes.
    #[inline]
    #[must_use]
    pub fn is_stalled(&self) -> bool {
        self.stalled_ms() >= STALLED_MS
    }

    /// Whether all writes, including replicated ones, have to wait for the log thread.
    #[inline]
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > BYTES_MAX
    }

    /// The number of bytes queued for the log thread.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Queues a batch for the log thread, and returns an empty one for reuse.
    pub fn push(&self, batch: LogBatch) -> LogBatch {
        let mut state = self.lock();
        let spare = self.add(&mut state, batch);
        self.wake(state);
        spare
    }

    /// Pushes without a wakeup. The caller writes the batch or calls [`LogQueue::pass_on`].
    pub fn put(&self, batch: LogBatch) -> LogBatch {
        self.add(&mut self.lock(), batch)
    }

    /// Whether any records have yet to be taken.
    #[must_use]
    pub fn has_batches(&self) -> bool {
        self.lock().has_records()
    }

    /// Hands the records queued by `put` and `put_received` to the log thread.
    pub fn pass_on(&self) {
        let state = self.lock();
        if !state.received.is_empty() {
            drop(state);
            self.filled.notify_one();
        } else if !state.batches.is_empty() {
            self.wake(state);
        }
    }

    fn add(&self, state: &mut State, batch: LogBatch) -> LogBatch {
        self.bytes.fetch_add(counted(&batch), Ordering::Relaxed);
        state.records += batch.records();
        state.batches.push(batch);
        state.spares.pop().unwrap_or_default()
    }

    /// Wakes the log thread for the queued batches, unless it is gathering a larger group.
    fn wake(&self, mut state: MutexGuard<'_, State>) {
        let is_enough = state.records >= state.records_wanted;
        // One notification per wait is enough.
        if is_enough && std::mem::take(&mut state.waits) {
            drop(state);
            self.filled.notify_one();
        }
    }

    /// Queues records from the leader.
    pub fn push_received(&self, received: Arc<Received>) {
        self.put_received(received);
        self.pass_on();
    }

    /// The same without a wakeup. The caller writes them or calls [`LogQueue::pass_on`].
    pub(crate) fn put_received(&self, received: Arc<Received>) {
        self.bytes.fetch_add(received.bytes.len(), Ordering::Relaxed);
        self.lock().received.push(received);
    }

    /// Queues a task to run after all records queued so far are written.
    pub fn submit_task(&self, task: Task) -> Ticket {
        let ticket = Ticket::default();
        self.lock().tasks.push_back((task, ticket.clone()));
        self.filled.notify_one();
        ticket
    }

    /// Set by the peer thread before it hands over records of a new epoch.
    pub fn set_epochs(&self, epochs: EpochTable) {
        self.lock().epochs = epochs;
    }

    /// The epochs of the received records, as last set by [`LogQueue::set_epochs`].
    #[must_use]
    pub fn epochs(&self) -> EpochTable {
        self.lock().epochs.clone()
    }

    /// Wakes the log thread when a background operation completes.
    pub fn ring(&self) {
        self.lock().is_woken = true;
        self.filled.notify_one();
    }

    /// Asks for a sync of everything queued so far.
    pub fn want_sync(&self) {
        self.lock().sync_wanted = true;
        self.filled.notify_one();
    }

    /// Allows deleting the log up to `lsn`, which a snapshot covers.
    pub fn retain_after(&self, lsn: Lsn) {
        self.lock().retain_after = Some(lsn);
        self.filled.notify_one();
    }

    /// For the log thread: takes the latest [`LogQueue::retain_after`] position.
    pub fn take_retain(&self) -> Option<Lsn> {
        self.lock().retain_after.take()
    }

    /// Ends the log thread once it has written what is queued.
    pub fn stop(&self, how: Stop) {
        self.lock().stop = Some(how);
        self.filled.notify_one();
    }

    /// Whether [`LogQueue::wait`] would return at once.
    #[must_use]
    pub fn has_work(&self) -> bool {
        self.lock().has_work()
    }

    /// Whether the log thread's next turn has to wait for a sync.
    #[must_use]
    pub fn needs_blocking_sync(&self) -> bool {
        let state = self.lock();
        self.fsync() == Fsync::Always || !state.tasks.is_empty() || state.stop.is_some()
    }

    /// For the log thread: waits for work, up to `timeout` if that is set.
    pub fn wait(&self, timeout: Option<Duration>) {
        let mut state = self.lock();
        let idle = |state: &mut State| {
            state.waits = !state.has_work();
            state.waits
        };
        state = match timeout {
            None => self.filled.wait_while(state, idle).unwrap_or_else(PoisonError::into_inner),
            Some(timeout) => {
                let waited = self.filled.wait_timeout_while(state, timeout, idle);
                waited.unwrap_or_else(PoisonError::into_inner).0
            }
        };
        state.waits = false;
    }

    /// For the log thread: takes the pending work.
    pub fn take(&self) -> LogWork {
        let mut state = self.lock();
        state.is_woken = false;
        let batches = self.take_batches(&mut state);
        let received = std::mem::take(&mut state.received);
        let task = state.tasks.pop_front();
        LogWork {
            batches,
            received,
            task,
            sync_wanted: std::mem::take(&mut state.sync_wanted),
            stop: state.stop,
        }
    }

    /// Group commit: waits up to `timeout` for `records` records, then takes the batches. A sync
    /// or stop request ends the wait.
    pub fn gather(&self, records: usize, timeout: Duration) -> Vec<LogBatch> {
        let mut state = self.lock();
        state.records_wanted = records;
        let gathering = |state: &mut State| {
            state.waits = state.records < records
                && !state.sync_wanted
                && state.stop.is_none()
                && state.tasks.is_empty();
            state.waits
        };
        let waited = self.filled.wait_timeout_while(state, timeout, gathering);
        state = waited.unwrap_or_else(PoisonError::into_inner).0;
        state.records_wanted = 0;
        self.take_batches(&mut state)
    }

    /// Takes only the records, for an inline write.
    pub(super) fn records(&self) -> (Vec<LogBatch>, Vec<Arc<Received>>) {
        let mut state = self.lock();
        (self.take_batches(&mut state), std::mem::take(&mut state.received))
    }

    fn take_batches(&self, state: &mut State) -> Vec<LogBatch> {
        let batches = std::mem::take(&mut state.batches);
        debug_assert_eq!(
            state.records,
            batches.iter().map(LogBatch::records).sum::<usize>(),
            "the record count matches the queued batches"
        );
        state.records = 0;
        batches
    }

    /// Accounts for written records from the leader. Returns whether that ended backpressure.
    pub fn wrote_received(&self, bytes: usize) -> bool {
        self.release_bytes(bytes)
    }

    /// Subtracts written bytes from the backlog. Returns whether that ended backpressure.
    fn release_bytes(&self, bytes: usize) -> bool {
        let before = self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        assert!(bytes <= before, "only queued bytes are counted as written");
        before > BYTES_MAX && before - bytes <= BYTES_MAX
    }

    /// Recycles written batches. Returns whether that ended backpressure.
    pub fn give_back(&self, batches: impl Iterator<Item = LogBatch>) -> bool {
        let mut state = self.lock();
        let mut written = 0;
        for mut batch in batches {
            written += counted(&batch);
            if state.spares.len() < SPARES_MAX && batch.bytes.capacity() <= SPARE_CAPACITY_MAX {
                batch.bytes.clear();
                batch.runs.clear();
                state.spares.push(batch);
            }
        }
        self.release_bytes(written)
    }
}

/// A batch's weight for backpressure. It is capped, so that one huge record does not block all
/// other writes.
fn counted(batch: &LogBatch) -> usize {
    batch.bytes.len().min(COUNTED_MAX)
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;

    #[test]
    fn backpressure_lasts_until_queued_batches_are_written() {
        let queue = LogQueue::new(Fsync::No, Lsn::ZERO);
        let push = |bytes| {
            assert!(!queue.is_behind());
            queue.push(LogBatch { runs: Vec::new(), bytes: vec![0; bytes] });
        };
        (1..BYTES_MAX / COUNTED_MAX).for_each(|_| push(COUNTED_MAX));
        // A batch larger than the whole limit does not cause backpressure by itself.
        push(BYTES_MAX + 1);
        push(1);
        let mut batches = queue.take().batches;
        assert!(queue.is_behind(), "taken batches count until they are written");
        assert!(queue.give_back(batches.drain(..1)) && !queue.is_behind());
        assert!(!queue.give_back(batches.drain(..)) && queue.bytes() == 0);
    }
}
