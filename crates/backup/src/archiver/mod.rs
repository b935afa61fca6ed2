//! Continuous log archiving and scheduled base backups inside the server.
//!
//! Only a leader writes to the location. It keeps no state of its own: after a restart or a
//! failover, it resumes at the last archived record of its history. A follower only tracks that
//! position, to keep the log that it would need as the leader.

mod base;
mod history;
mod leader;
mod log;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};
use std::{io, thread};

use trefoil_clock::Lsn;
use trefoil_config::settings::Settings;
use trefoil_log::FsDisk;
use trefoil_replica::Replica;
use trefoil_replica::export::source;
use trefoil_replica::single_leader::slots::stored_holdings;
use trefoil_replica::storage::committed_log;
use trefoil_replica::threads;

use crate::branch::Branches;
use crate::error::{Error, Result};
use crate::layout::{self, Segment};
use crate::lineage::{self, Lineage, ORIGINAL};
use crate::location::Location;
use crate::manifest::Source;
use crate::point::now_ms;

const TICK: Duration = Duration::from_millis(50);
/// How long a shutdown waits for the last upload.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// A lasting failure is logged this often, because its cause may change.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Opens the location in `backup-to`, if that is set.
///
/// # Errors
/// The URL, the credential settings or the key file are invalid, or the key file would have no
/// effect.
pub fn configured_location(settings: &Settings) -> Result<Option<Location>> {
    let text = settings.backup.location.read().unwrap_or_else(PoisonError::into_inner);
    let key_file = settings.backup.key_file.read().unwrap_or_else(PoisonError::into_inner);
    let key_file = (!key_file.is_empty()).then(|| Path::new(OsStr::from_bytes(&key_file)));
    match (text.is_empty(), key_file) {
        (false, _) => Location::open(&String::from_utf8_lossy(&text), key_file).map(Some),
        (true, None) => Ok(None),
        (true, Some(_)) if settings.backup.restores() => Ok(None),
        (true, Some(path)) => {
            let cause = "it applies only to backup-to, which is not set; pass it to `trefoil \
                         backup create` instead";
            Err(Error::KeyFile { path: path.into(), cause: cause.into() })
        }
    }
}

/// Whether a replica's data may lack slots, because its cluster is sharded.
fn is_sharded(replica: &Replica) -> bool {
    replica.topology().is_sharded() || stored_holdings(&replica.keyspace).is_some()
}

/// Runs a step whose panic is reported like its other errors, instead of ending the node.
fn contained<T>(step: impl FnOnce() -> Result<T>) -> io::Result<T> {
    threads::catch_panic(step)?.map_err(io::Error::other)
}

/// The handle of the archiver thread.
pub struct Archiver {
    stop: Sender<()>,
    stopped: Receiver<()>,
}

impl Archiver {
    /// Starts the thread, if `backup-to` is set.
    ///
    /// # Errors
    /// The location is invalid, or the thread cannot be started.
    pub fn start(replica: &Arc<Replica>) -> io::Result<Option<Archiver>> {
        let Some(location) = configured_location(&replica.settings).map_err(io::Error::other)?
        else {
            return Ok(None);
        };
        location.log_unused_setting();
        let disk = trefoil_replica::single_leader::diverged::disk(&replica.settings)
            .map_err(io::Error::other)?;
        let ((stop, stopping), (done, stopped)) = (mpsc::channel(), mpsc::channel());
        let hold = &replica.log.backup_hold;
        hold.set_bytes_max(replica.settings.replication.max_retained_log.load(Relaxed));
        hold.set_archived(Lsn::ZERO);
        replica.backup.update_archive(|status| status.complete_ms = Some(now_ms()));
        let context = Context::new(replica, disk, &location, ORIGINAL);
        let run = move || {
            let leader = leader::Leader::new(&context);
            Worker {
                root: location,
                context,
                leader,
                last_round: None,
                last_lookup: None,
                last_report: None,
            }
            .run(&stopping);
            drop::<Sender<()>>(done);
        };
        threads::spawn("archiver", run)?;
        Ok(Some(Archiver { stop, stopped }))
    }
}

impl Drop for Archiver {
    /// Archives the remaining records, unless the store is too slow for that.
    fn drop(&mut self) {
        let _ = self.stop.send(());
        if self.stopped.recv_timeout(STOP_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!(
                "the backup location is not responding; archiving resumes after the restart"
            );
        }
    }
}

/// The parts that the archiver shares with the thread of a base backup.
struct Context {
    replica: Arc<Replica>,
    disk: FsDisk,
    /// The part of `backup-to` that holds this cluster's backups, and its name in the [`Lineage`].
    location: Location,
    cluster_branch: String,
    /// Restores use the backups of another cluster by default.
    is_superseded: AtomicBool,
}

impl Context {
    fn new(
        replica: &Arc<Replica>,
        disk: FsDisk,
        root: &Location,
        cluster_branch: &str,
    ) -> Arc<Context> {
        Arc::new(Context {
            replica: Arc::clone(replica),
            disk,
            location: lineage::open_branch(root, cluster_branch),
            cluster_branch: cluster_branch.into(),
            is_superseded: AtomicBool::new(false),
        })
    }

    fn source(&self, stream: &str) -> Source {
        let (member, members) = source::member_names(&self.replica);
        let shards = self.replica.keyspace.holdings().map(|it| it.serves.bits());
        let (stream, sharded) = (stream.into(), is_sharded(&self.replica));
        Source { stream, member, members, shards, sharded }
    }

    /// Picks up a rotated key.
    fn refresh_keys(&self) -> Result<()> {
        self.location.reload_keys()?;
        let key_id = self.location.keys().current_id();
        self.replica.backup.update_archive(|status| status.key_id = key_id);
        Ok(())
    }

    fn on_archived(&self, segment: &Segment) {
        self.on_position(segment.end().lsn, Some(segment));
        let newest_write_ms = Some(segment.last.hlc.millis());
        self.replica.backup.update_archive(|status| status.newest_write_ms = newest_write_ms);
    }

    /// The last archived records stay in the log, so that the next leader can compare them.
    fn on_position(&self, archived: Lsn, last: Option<&Segment>) {
        let held_after = last.map_or(Lsn(archived.0.saturating_sub(1)), |it| it.after.lsn);
        self.replica.log.backup_hold.set_archived(held_after);
        self.replica.backup.update_archive(|status| status.lsn = archived);
    }
}

struct Worker {
    /// The location in `backup-to`.
    root: Location,
    context: Arc<Context>,
    leader: leader::Leader,
    /// When the store was last contacted, and in which role generation.
    last_round: Option<(Instant, u64)>,
    /// When the [`Lineage`] was last read, and for which cluster id.
    last_lookup: Option<(Instant, String)>,
    /// When the current failure was last logged.
    last_report: Option<Instant>,
}

impl Worker {
    fn run(mut self, stopping: &Receiver<()>) {
        while stopping.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
            // Backups are not worth the node. As after a restart, the position is read again.
            if let Err(error) = threads::catch_panic(|| self.tick()) {
                self.leader = leader::Leader::new(&self.context);
                self.report(Some(error.to_string()));
            }
        }
        // Acknowledged writes may still be in the queue of the log thread.
        let (replica, begun) = (&self.context.replica, Instant::now());
        let last = replica.keyspace.sequencer().last_lsn();
        while replica.log.appended() < last && begun.elapsed() < STOP_TIMEOUT {
            thread::sleep(TICK);
        }
        if self.leader.is_active()
            && let Err(error) =
                contained(|| self.context.refresh_keys().and_then(|()| self.leader.round()))
        {
            tracing::warn!("cannot archive the last records before the shutdown: {error}");
        }
    }

    fn tick(&mut self) {
        let replica = Arc::clone(&self.context.replica);
        let generation = replica.replication.role_generation();
        let is_awaited = self.leader.poll();
        if self.leader.is_caught_up() || !replica.replication.is_leading() {
            replica.backup.update_archive(|status| status.complete_ms = Some(now_ms()));
        }
        let interval = Duration::from_millis(replica.settings.backup.log_interval_ms.load(Relaxed));
        let is_due =
            self.last_round.is_none_or(|(at, of)| at.elapsed() >= interval || of != generation);
        if !(is_due || is_awaited) || committed_log::end(&replica).is_none() {
            return;
        }
        self.last_round = Some((Instant::now(), generation));
        let result = self.context.refresh_keys().and_then(|()| {
            let cluster = source::cluster_id(&replica);
            let knows_branch = self.last_lookup.as_ref().is_some_and(|(_, of)| *of == cluster);
            // A lost list is reported, but does not stop a node that has found its branch before.
            let lookup = match self.find_cluster_branch(cluster) {
                Err(lost @ Error::LineageLost(_)) if knows_branch => Err(lost),
                other => Ok(other?),
            };
            if replica.replication.is_leading() { self.leader.round() } else { self.follow() }?;
            lookup
        });
        self.report(result.err().map(|error| error.to_string()));
    }

    /// Logs and publishes the outcome of a round.
    fn report(&mut self, error: Option<String>) {
        match &error {
            Some(error) if self.last_report.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) => {
                tracing::error!("log archiving failed and will be retried: {error}");
                self.last_report = Some(Instant::now());
            }
            None if self.last_report.take().is_some() => {
                tracing::info!("log archiving has recovered");
            }
            _ => {}
        }
        let (backup, warning) = (&self.context.replica.backup, self.root.warning());
        if let Some(text) = warning.as_ref().filter(|_| warning != backup.archive().warning) {
            tracing::warn!("{text}");
        }
        backup.update_archive(|status| (status.log_error, status.warning) = (error, warning));
    }

    /// Moves to the cluster's own branch, and notices when a restored cluster takes precedence.
    fn find_cluster_branch(&mut self, cluster: String) -> Result<()> {
        let Context { replica, disk, cluster_branch, is_superseded, .. } = &*self.context;
        let interval = Duration::from_millis(replica.settings.backup.late_after_ms.load(Relaxed));
        let is_recent = |(at, of): &(Instant, String)| at.elapsed() < interval && *of == cluster;
        if self.last_lookup.as_ref().is_some_and(is_recent) && !is_superseded.load(Relaxed) {
            return Ok(());
        }
        self.root.reload_keys()?;
        let lineage = Lineage::read(&self.root)?;
        // A restored cluster stays in its branch even if the location has been emptied.
        let own = lineage::name_of(&cluster);
        let name = if own == *cluster_branch { own.as_str() } else { lineage.branch_of(&cluster) };
        if name != cluster_branch {
            self.context = Context::new(replica, disk.clone(), &self.root, name);
            self.leader = leader::Leader::new(&self.context);
        }
        self.context.is_superseded.store(lineage.is_superseded(name), Relaxed);
        self.last_lookup = Some((Instant::now(), cluster));
        Ok(())
    }

    fn follow(&self) -> Result<()> {
        let Context { replica, location, .. } = &*self.context;
        replica.backup.update_archive(|status| status.is_restorable = false);
        let trunk = source::stream_id(replica);
        let Branches { mut names, chosen } = Branches::read(location, &trunk)?;
        // A wrong guess only means that the next leader may lack log, which it reports as a gap.
        let name = chosen.or(names.pop()).unwrap_or_default();
        let head = layout::head(&layout::stream_of(&trunk, &name));
        if let Some(segment) = location.read_marker(&head, Segment::parse)? {
            self.context.on_archived(&segment);
        }
        Ok(())
    }
}
