//! Takes base backups on a schedule and after a gap, on a thread of their own, and prunes old ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use trefoil_clock::{Lsn, Position};
use trefoil_replica::export::source;
use trefoil_replica::threads;

use super::log::Shipper;
use super::{Context, contained};
use crate::create::Backup;
use crate::error::{Error, Result};
use crate::inventory::Inventory;
use crate::layout;
use crate::manifest::Manifest;
use crate::point::now_ms;
use crate::prune::{Pruning, Scope, VERSIONS_REMAIN};

/// Each attempt takes a snapshot, so the delay doubles with every failure.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(300);

/// The client id of the next export. Connections count theirs up from zero.
static NEXT_CLIENT: AtomicU64 = AtomicU64::new(u64::MAX);

/// The newest base backup of this history.
pub(super) struct LastBase {
    id: String,
    started_ms: u64,
    end: Lsn,
}

impl LastBase {
    pub(super) fn of(backup: &Manifest) -> LastBase {
        let end = backup.parts[0].end.position.lsn;
        LastBase { id: backup.id.clone(), started_ms: backup.started_ms, end }
    }
}

/// The base backups of one branch. Dropping it keeps a running backup from completing.
pub(super) struct Schedule {
    context: Arc<Context>,
    stream: String,
    last: Option<LastBase>,
    running: Option<Running>,
    not_before: Instant,
    retry: Duration,
}

/// A backup may complete only once its last record is claimed; otherwise it could join a rival's
/// branch.
struct Running {
    thread: JoinHandle<Option<LastBase>>,
    /// Receives the last record when the data is uploaded.
    uploaded: Receiver<Lsn>,
    awaited: Option<Lsn>,
    approve: Sender<()>,
}

/// The backup thread's side of [`Running`].
struct Job {
    context: Arc<Context>,
    stream: String,
    log_from: Position,
    uploaded: Sender<Lsn>,
    approved: Receiver<()>,
}

impl Schedule {
    pub(super) fn new(context: &Arc<Context>, stream: &str, last: Option<LastBase>) -> Schedule {
        context.replica.backup.update_archive(|status| status.base_error = None);
        let (context, stream, not_before) = (Arc::clone(context), stream.into(), Instant::now());
        Schedule { context, stream, last, running: None, not_before, retry: RETRY_MIN }
    }

    /// Whether the newest base backup is gone: it was pruned, or the location was emptied or
    /// unmounted.
    pub(super) fn has_lost_base(&self) -> Result<bool> {
        let Some(base) = self.last.as_ref().filter(|_| self.running.is_none()) else {
            return Ok(false);
        };
        match self.context.location.read(&layout::manifest(&base.id)) {
            Err(error @ (Error::Access { .. } | Error::Key(..))) => Err(error),
            manifest => Ok(manifest.is_err()),
        }
    }

    /// Starts a backup if the last one is too old or ends before a gap.
    ///
    /// Returns true once for each backup that waits for the shipper.
    pub(super) fn poll(&mut self, shipper: &Shipper) -> bool {
        if let Some(finished) = self.running.take_if(|running| running.thread.is_finished()) {
            match finished.thread.join().ok().flatten() {
                Some(base) => (self.last, self.retry) = (Some(base), RETRY_MIN),
                None => {
                    self.not_before = Instant::now() + self.retry;
                    self.retry = RETRY_MAX.min(self.retry * 2);
                }
            }
        }
        let replica = &self.context.replica;
        let usable = self.last.as_ref().filter(|base| base.end >= shipper.unbroken_since());
        replica.backup.update_archive(|status| {
            status.is_restorable = usable.is_some();
            status.base_ms = self.last.as_ref().map(|base| base.started_ms);
        });
        let interval_ms = replica.settings.backup.interval_s.load(Relaxed) * 1_000;
        let is_due = usable.is_none_or(|base| now_ms().abs_diff(base.started_ms) >= interval_ms);
        if is_due && self.running.is_none() && Instant::now() >= self.not_before {
            self.running = self.start(shipper.log_from());
        }
        self.running.as_mut().is_some_and(|running| running.poll(shipper.claimed()))
    }

    fn start(&self, log_from: Position) -> Option<Running> {
        let ((report, uploaded), (approve, approved)) = (mpsc::channel(), mpsc::channel());
        let (context, stream) = (Arc::clone(&self.context), self.stream.clone());
        let job = Job { context, stream, log_from, uploaded: report, approved };
        let thread = threads::spawn("base backup", move || job.run());
        let thread = thread.inspect_err(|error| {
            let text = format!("cannot start a thread for the base backup: {error}");
            self.context.replica.backup.update_archive(|status| status.base_error = Some(text));
        });
        Some(Running { thread: thread.ok()?, uploaded, awaited: None, approve })
    }
}

impl Running {
    fn poll(&mut self, claimed: Option<Lsn>) -> bool {
        let reported = self.uploaded.try_recv().ok();
        self.awaited = self.awaited.or(reported);
        if self.awaited.take_if(|end| claimed >= Some(*end)).is_some() {
            let _ = self.approve.send(());
        }
        reported.is_some() && self.awaited.is_some()
    }
}

impl Job {
    fn run(&self) -> Option<LastBase> {
        let base = contained(|| self.take());
        let error = match &base {
            Ok(None) => return None,
            Ok(Some(_)) => {
                contained(|| self.prune()).err().map(|error| format!("pruning failed: {error}"))
            }
            Err(error) => Some(format!("the base backup failed: {error}")),
        };
        // A schedule that has been replaced no longer speaks for the node.
        if self.approved.try_recv() != Err(mpsc::TryRecvError::Disconnected) {
            error.iter().for_each(|error| tracing::error!("{error}"));
            self.context.replica.backup.update_archive(|status| status.base_error = error);
        }
        base.ok().flatten()
    }

    /// None: the node has left the branch meanwhile.
    fn take(&self) -> Result<Option<LastBase>> {
        let Context { replica, location, .. } = &*self.context;
        let client = NEXT_CLIENT.fetch_sub(1, Relaxed);
        let failed = |error: std::io::Error| Error::Source(error.to_string());
        self.context.refresh_keys()?;
        let mut backup = Backup::begin(location).scheduled(self.log_from);
        source::begin(replica, client, Lsn::ZERO, now_ms()).map_err(failed)?;
        let mut next = || source::next(replica, client, now_ms()).map_err(failed);
        let end = backup.add_part(self.context.source(&self.stream), &mut next, &|_, _| {})?;
        if self.uploaded.send(end.position.lsn).is_err() || self.approved.recv().is_err() {
            return backup.discard_part(layout::split_stream(&self.stream).0).map(|()| None);
        }
        let manifest = backup.finish()?;
        tracing::info!("saved base backup {} ({} bytes)", manifest.id, manifest.bytes());
        replica.backup.update_archive(|status| {
            status.newest_write_ms = status.newest_write_ms.max(Some(end.hlc.millis()));
        });
        Ok(Some(LastBase::of(&manifest)))
    }

    fn prune(&self) -> Result<()> {
        let Context { replica, location, .. } = &*self.context;
        let retention_ms = replica.settings.backup.retention_s.load(Relaxed) * 1_000;
        if retention_ms == 0 {
            return Ok(());
        }
        let (trunk, now_ms) = (layout::split_stream(&self.stream).0, now_ms());
        let inventory = Inventory::outline(location, Some(trunk))?;
        let cutoff_ms = now_ms.saturating_sub(retention_ms);
        let pruning = Pruning::plan(&inventory, Scope::Scheduled, cutoff_ms, now_ms);
        if pruning.execute(location)?.files > 0 && location.keeps_versions() {
            tracing::info!("{VERSIONS_REMAIN}");
        }
        Ok(())
    }
}
