//! Loads the RDB or AOF that a Redis server left in a new node's data directory.
//!
//! The data goes into the write-ahead log before the node listens. A marker file exists from before
//! the first log segment until the log is synced. A start that finds it deletes the log and begins
//! again, so a node never serves part of a file.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::RwLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};
use std::{io, thread};

use trefoil_clock::Origin;
use trefoil_config::settings::Settings;
use trefoil_log::{Disk, FsDisk, Run, RunHeader, WriteError, parse_segment_name};
use trefoil_replica::storage::data_dir::SHARD;
use trefoil_replica::storage::recovery::Loaded;
use trefoil_store::Keyspace;
use trefoil_store::catalog::Namespace;
use trefoil_store::record::LogBatch;
use trefoil_store::txn::change_catalog;

use crate::error::FileError;
use crate::files::Dataset;
use crate::replay::Replayer;
use crate::skips::Skips;
use crate::{parameters, scratch};

const MARKER: &str = "import.incomplete";
const BATCH_BYTES: usize = 1 << 20;
/// Enough to keep parsing while the log syncs a full segment.
const QUEUED_BATCHES_MAX: usize = 32;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// A server that shuts down writes its RDB a little after its AOF.
const AOF_LAG_MAX: Duration = Duration::from_secs(600);

/// Returns the AOF manifest, AOF or RDB in `dir`, in that order of preference.
#[must_use]
pub fn find(settings: &Settings, dir: &Path) -> Option<PathBuf> {
    let names = &settings.migration;
    let manifest = named(&names.appenddirname)
        .join(named(&names.appendfilename).with_added_extension("manifest"));
    let aof = [manifest, named(&names.appendfilename)]
        .into_iter()
        .filter(|_| !settings.process.appendonly_off.load(Relaxed));
    aof.chain([named(&names.dbfilename)]).map(|name| dir.join(name)).find(|path| path.is_file())
}

/// The RDB file in `dir`, which need not exist.
pub(crate) fn rdb_path(settings: &Settings, dir: &Path) -> PathBuf {
    dir.join(named(&settings.migration.dbfilename))
}

fn named(setting: &RwLock<Vec<u8>>) -> PathBuf {
    OsStr::from_bytes(&parameters::text(setting)).into()
}

/// Redis leaves its AOF behind when `appendonly` is turned off. That AOF must not hide a current
/// RDB.
fn check_not_outdated(dataset: &Dataset, settings: &Settings, dir: &Path) -> io::Result<()> {
    let rdb = rdb_path(settings, dir);
    let lag = || rdb.metadata().ok()?.modified().ok()?.duration_since(dataset.modified()?).ok();
    match lag().filter(|lag| *lag > AOF_LAG_MAX && !settings.is_given("appendonly")) {
        Some(lag) => Err(io::Error::other(format!(
            "{} is {} minutes newer than the AOF; pass --appendonly no to load the RDB, or \
             --appendonly yes to load the AOF",
            rdb.display(),
            lag.as_secs() / 60
        ))),
        None => Ok(()),
    }
}

/// A full cache must still start, as it does under Redis.
fn warn_if_too_large(settings: &Settings, keyspace: &Keyspace) {
    let (used, limit) = (keyspace.memory(), settings.maxmemory.load(Relaxed));
    if limit == 0 || used <= limit {
        return;
    }
    let effect = if settings.eviction_policy().is_some() { "evict keys" } else { "refuse writes" };
    tracing::warn!(
        "the data takes {used} bytes and maxmemory is {limit}, so this node will {effect}"
    );
}

/// Deletes the log of a load that did not finish, if there was one.
pub fn discard_incomplete(disk: &FsDisk) -> io::Result<()> {
    let names = disk.list()?;
    if names.iter().any(|name| name == MARKER) {
        // The boot marker and the end mark would show that the log is missing.
        names
            .iter()
            .filter(|name| parse_segment_name(name).is_some() || name.starts_with("log.boot"))
            .try_for_each(|name| disk.remove(name))?;
        disk.sync_dir()?;
        if let Some(mark) = trefoil_log::read_log_end(disk) {
            trefoil_log::reset_log_end(disk, mark.identity)?;
        }
        disk.remove(MARKER)?;
        disk.sync_dir()?;
    }
    Ok(())
}

/// Starts the first epoch of an empty node, and fills it from `path`.
pub fn load(
    path: &Path,
    settings: &Settings,
    disk: &FsDisk,
    keyspace: &Keyspace,
    loaded: &mut Loaded<FsDisk>,
) -> io::Result<()> {
    let mut dataset = Dataset::open(path).map_err(io::Error::other)?;
    check_not_outdated(&dataset, settings, disk.dir())?;
    dataset.allows_torn_tail = settings.is_given("aof-load-truncated")
        && settings.migration.aof_load_truncated.load(Relaxed);
    tracing::info!("loading {} ({} bytes)", path.display(), dataset.bytes());
    disk.create(MARKER)?;
    disk.sync_dir()?;
    loaded.lead().map_err(io::Error::other)?;
    let mut replayer = Replayer::new(keyspace, Skips::configured(settings));
    let result = thread::scope(|scope| {
        let (sender, receiver) = sync_channel(QUEUED_BATCHES_MAX);
        let log = scope.spawn(move || write_log(loaded, &receiver));
        let replayed = replay(&dataset, keyspace, &mut replayer, sender);
        log.join().expect("the log writer does not panic").map_err(io::Error::other)?;
        replayed.map_err(io::Error::other)
    });
    if result.is_err() {
        return result.and(discard_incomplete(disk));
    }
    disk.remove(MARKER)?;
    disk.sync_dir()?;
    let (keys, skipped) = (scratch::key_count(keyspace), replayer.skips.count);
    tracing::info!(
        "loaded {keys} keys and skipped {skipped} items; later starts ignore {}",
        path.display()
    );
    warn_if_too_large(settings, keyspace);
    Ok(())
}

fn replay(
    dataset: &Dataset,
    keyspace: &Keyspace,
    replayer: &mut Replayer<'_>,
    log: SyncSender<LogBatch>,
) -> Result<(), FileError> {
    let mut reported_at = Instant::now();
    dataset.read(|event, bytes| {
        replayer.apply(event)?;
        if replayer.writer.log.len() >= BATCH_BYTES {
            let spare =
                LogBatch { bytes: Vec::with_capacity(BATCH_BYTES + 4_096), ..LogBatch::default() };
            log.send(replayer.writer.log.take(spare)).map_err(io::Error::other)?;
            while keyspace.free_lazily(usize::MAX) {}
            if reported_at.elapsed() >= PROGRESS_INTERVAL {
                reported_at = Instant::now();
                tracing::info!("loaded {}%", bytes * 100 / dataset.bytes());
            }
        }
        Ok(())
    })?;
    if let Some(origin) = dataset.origin() {
        change_catalog(keyspace, &mut replayer.writer, Namespace::Policies, &[origin.to_change()]);
    }
    // If the log writer has failed, the caller reports its error.
    let _ = log.send(replayer.writer.log.take(LogBatch::default()));
    Ok(())
}

fn write_log(loaded: &mut Loaded<FsDisk>, batches: &Receiver<LogBatch>) -> Result<(), WriteError> {
    for batch in batches {
        for run in &batch.runs {
            let header = RunHeader {
                shard: SHARD,
                origin: Origin::LEADER,
                epoch: loaded.report.epoch,
                base_lsn: run.base.lsn,
                base_hlc: run.base.hlc,
                count: run.count,
            };
            loaded
                .writer
                .append_runs(&[Run { header, payload: &batch.bytes[run.start..][..run.len] }])?;
            loaded.report.log.bytes += run.len as u64;
        }
    }
    loaded.writer.sync()
}
