//! Takes base backups on a schedule and after a gap, on a thread of their own, and prunes old ones.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use trefoil_clock::Lsn;
use trefoil_replica::export;

use super::Context;
use crate::create::Backup;
use crate::error::{Error, Result};
use crate::inventory::Inventory;
use crate::layout;
use crate::point::now_ms;
use crate::prune::{Pruning, Scope};

/// Each attempt takes a snapshot, so the delay doubles with every failure.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(300);

/// The newest base backup of this history.
pub(super) struct LastBase {
    pub(super) id: String,
    pub(super) started_ms: u64,
    pub(super) end: Lsn,
}

pub(super) struct Schedule {
    context: Arc<Context>,
    last: Option<LastBase>,
    running: Option<JoinHandle<Option<LastBase>>>,
    not_before: Instant,
    retry: Duration,
}

impl Schedule {
    pub(super) fn new(context: &Arc<Context>, last: Option<LastBase>) -> Schedule {
        context.replica.backup.update_archive(|status| status.base_error = None);
        let context = Arc::clone(context);
        Schedule { context, last, running: None, not_before: Instant::now(), retry: RETRY_MIN }
    }

    /// Whether the newest base backup is gone: it was pruned, or the location was emptied or unmounted.
    pub(super) fn has_lost_base(&self) -> Result<bool> {
        let Some(base) = self.last.as_ref().filter(|_| self.running.is_none()) else {
            return Ok(false);
        };
        match self.context.location.read(&layout::manifest(&base.id)) {
            Err(error @ (Error::Access { .. } | Error::Key(..))) => Err(error),
            manifest => Ok(manifest.is_err()),
        }
    }

    /// Starts a backup if the last one is too old, or ends before `unbroken_since`.
    pub(super) fn poll(&mut self, unbroken_since: Lsn) {
        if let Some(finished) = self.running.take_if(|thread| thread.is_finished()) {
            match finished.join().ok().flatten() {
                Some(base) => (self.last, self.retry) = (Some(base), RETRY_MIN),
                None => {
                    self.not_before = Instant::now() + self.retry;
                    self.retry = RETRY_MAX.min(self.retry * 2);
                }
            }
        }
        let replica = &self.context.replica;
        let usable = self.last.as_ref().filter(|base| base.end >= unbroken_since);
        replica.backup.update_archive(|status| {
            status.is_restorable = usable.is_some();
            status.base_ms = self.last.as_ref().map(|base| base.started_ms);
        });
        let interval_ms = replica.settings.backup.interval_s.load(Relaxed) * 1_000;
        let is_due = usable.is_none_or(|base| now_ms().abs_diff(base.started_ms) >= interval_ms);
        if is_due && self.running.is_none() && Instant::now() >= self.not_before {
            let context = Arc::clone(&self.context);
            let builder = thread::Builder::new().name("base backup".into());
            self.running = builder.spawn(move || run(&context)).ok();
        }
    }
}

fn run(context: &Context) -> Option<LastBase> {
    let base = take(context);
    let error = match &base {
        Ok(_) => prune(context).err().map(|error| format!("pruning failed: {error}")),
        Err(error) => Some(format!("the base backup failed: {error}")),
    };
    if let Some(error) = &error {
        tracing::error!("{error}");
    }
    context.replica.backup.update_archive(|status| status.base_error = error);
    base.ok()
}

fn take(context: &Context) -> Result<LastBase> {
    let replica = &context.replica;
    // No connection has this id, and neither has a backup from before a role change.
    let client = u64::MAX - replica.replication.role_generation();
    let failed = |error: std::io::Error| Error::Source(error.to_string());
    context.refresh_keys()?;
    let mut backup = Backup::begin(&context.location)?.scheduled();
    export::begin(replica, client, Lsn::ZERO, now_ms()).map_err(failed)?;
    let mut next = || export::next(replica, client, now_ms()).map_err(failed);
    backup.add_part(context.source(), &mut next, &|_, _| {})?;
    let manifest = backup.finish()?;
    tracing::info!("saved base backup {} ({} bytes)", manifest.id, manifest.bytes());
    let end = manifest.parts[0].end;
    replica.backup.update_archive(|status| {
        status.newest_write_ms = status.newest_write_ms.max(Some(end.hlc.millis()));
    });
    Ok(LastBase { id: manifest.id, started_ms: manifest.started_ms, end: end.position.lsn })
}

fn prune(context: &Context) -> Result<()> {
    let retention_ms = context.replica.settings.backup.retention_s.load(Relaxed) * 1_000;
    if retention_ms == 0 {
        return Ok(());
    }
    let (stream, now_ms) = (export::stream_id(&context.replica), now_ms());
    let inventory = Inventory::read(&context.location)?;
    Pruning::plan(
        &inventory,
        Scope::ScheduledOf(&stream),
        now_ms.saturating_sub(retention_ms),
        now_ms,
    )
    .execute(&context.location)
}
