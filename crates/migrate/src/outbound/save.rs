//! Keeps the RDB file in the data directory current, for backup jobs that were written for Redis.
//!
//! LASTSAVE and the `rdb_*` fields of INFO advance only once the new file is in place. A file that
//! another program wrote is never overwritten: it stays under another name.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use trefoil_clock::Lsn;
use trefoil_commands::rdb::Flavor;
use trefoil_commands::rdb::file::parse_header;
use trefoil_config::settings::{SaveRdb, Settings};
use trefoil_log::Disk as _;
use trefoil_replica::storage::snapshot::save_point_reached;
use trefoil_replica::threads;

use super::snapshot;
use super::tail::{LogView, Purpose};
use crate::clock::wall_ms;
use crate::context::Context;
use crate::files::RdbWriter;
use crate::first_start;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const SNAPSHOT_POLL: Duration = Duration::from_millis(10);
/// The session id under which this thread waits for its snapshots.
const SESSION: u64 = u64::MAX;
/// The auxiliary field that marks Trefoil's files. Its value names the flavor.
const MARK: &[u8] = b"trefoil-flavor";
/// Covers the auxiliary fields of any server.
const HEAD_LEN: u64 = 128;
const TEMPORARY: &str = "rdb.incomplete";

/// Starts the thread that writes RDB files, if the settings or the data directory call for it.
///
/// # Errors
/// `save-rdb` asks for files that this node cannot write.
pub fn start_saving(context: &Arc<Context>) -> io::Result<()> {
    let (replica, dir) = (&context.replica, context.disk.dir());
    let (settings, policy) = (&replica.settings, replica.settings.migration.save_rdb());
    let path = first_start::rdb_path(settings, dir);
    let is_from_redis =
        settings.is_given("dbfilename") || first_start::find(settings, dir).is_some();
    if policy == SaveRdb::No || policy == SaveRdb::Auto && !is_from_redis {
        return Ok(());
    }
    let obstacle = match () {
        () if replica.topology().merges() => Some("that needs single-leader mode"),
        () if settings.replication.is_witness() => Some("a witness has no data"),
        () => name_obstacle(dir, &path),
    };
    if let Some(obstacle) = obstacle {
        let text = format!("SAVE and BGSAVE cannot write {}: {obstacle}", path.display());
        if policy != SaveRdb::Auto {
            return Err(io::Error::other(format!("{text}; set save-rdb no")));
        }
        tracing::warn!("{text}. Replace any job that copies the file with trefoil backup");
        return Ok(());
    }
    tracing::info!("SAVE and BGSAVE write {}; `save-rdb no` turns that off", path.display());
    replica.redis.rdb_saves.on_start(wall_ms(), Lsn::ZERO);
    replica.redis.writes_rdb.store(true, Relaxed);
    let context = Arc::clone(context);
    threads::spawn("rdb-save", move || run(&context)).map(drop)
}

fn run(context: &Context) {
    let (replica, saves) = (&*context.replica, &context.replica.redis.rdb_saves);
    while saves.wait(CHECK_INTERVAL) && !context.is_stopped() {
        let is_requested = saves.is_requested();
        let is_due =
            replica.replication.is_ready() && save_point_reached(replica, saves, wall_ms());
        if !(is_requested || is_due) || !saves.on_begun(wall_ms()) {
            continue;
        }
        // Save points trigger the snapshot thread by themselves.
        let snapshot = if is_requested { await_snapshot(context) } else { Ok(()) };
        let saved = snapshot.and_then(|()| save(context));
        if let Err(error) = &saved {
            tracing::error!("cannot write the RDB file, so it is outdated: {error}");
        }
        saves.on_finished(wall_ms(), saved.ok().map(|lsn| (lsn, 0)));
        (0..replica.workers).for_each(|worker| replica.host.wake_worker(worker));
    }
}

fn await_snapshot(context: &Context) -> io::Result<()> {
    while !context.is_stopped() {
        match context.replica.snapshots.result_for(SESSION) {
            Ok(Some(true)) => return Ok(()),
            Ok(Some(false)) => return Err(io::Error::other("the snapshot before it has failed")),
            Ok(None) | Err(_) => thread::sleep(SNAPSHOT_POLL),
        }
    }
    Err(io::Error::other("this node is shutting down"))
}

/// Says why saves may not write to `path`.
///
/// Clients can set `dbfilename`, and keep it across a restart with CONFIG REWRITE. It must
/// therefore never name one of the node's own files, including those that do not exist yet.
fn name_obstacle(dir: &Path, path: &Path) -> Option<&'static str> {
    if path.parent() != Some(dir) {
        return Some("dbfilename must be a file name, not a path");
    }
    let is_rdb = || read_head(path).ok().flatten().is_some_and(|it| parse_header(&it).is_some());
    let is_allowed = path.extension().is_some_and(|it| it == "rdb") || is_rdb();
    (!is_allowed).then_some("dbfilename must end in .rdb, unless it names an existing RDB file")
}

/// Returns the last record that the file includes.
fn save(context: &Context) -> io::Result<Lsn> {
    let (replica, dir) = (&context.replica, context.disk.dir());
    let (path, temporary) = (&first_start::rdb_path(&replica.settings, dir), dir.join(TEMPORARY));
    if let Some(obstacle) = name_obstacle(dir, path) {
        return Err(io::Error::other(format!("{}: {obstacle}", path.display())));
    }
    ensure_in_place(context)?;
    let head = read_head(path)?;
    if head.as_ref().is_some_and(|head| !head.is_empty() && parse_header(head).is_none()) {
        return Err(io::Error::other(format!("{} exists and is no RDB file", path.display())));
    }
    let flavor = flavor(&replica.settings, head.as_deref());
    let written = write(context, &temporary, flavor).and_then(|lsn| {
        ensure_in_place(context)?;
        if head.as_ref().is_some_and(|head| !contains(head, MARK)) {
            keep_original(path)?;
        }
        fs::rename(&temporary, path)?;
        context.disk.sync_dir()?;
        tracing::info!("saved {} at record {lsn}", path.display());
        Ok(lsn)
    });
    written.inspect_err(|_| drop(fs::remove_file(&temporary)))
}

/// The RDB file is written by path, where another node's may be by now.
fn ensure_in_place(context: &Context) -> io::Result<()> {
    match context.disk.locate() {
        trefoil_log::Whereabouts::InPlace => Ok(()),
        _ => Err(io::Error::other("the data directory was moved or replaced")),
    }
}

fn write(context: &Context, temporary: &Path, flavor: Flavor) -> io::Result<Lsn> {
    let _pin = context.replica.log.pin(Lsn::ZERO);
    // Like Redis, leave the permissions to the umask: the backup job may run as another user.
    let file =
        File::options().write(true).create(true).truncate(true).mode(0o666).open(temporary)?;
    let mut rdb = RdbWriter::new(file, flavor)?;
    rdb.aux(MARK, if flavor == Flavor::Valkey { b"valkey" } else { b"redis" });
    let snapshot = snapshot::take(LogView::new(context, Purpose::File), rdb, &mut || Ok(()))?;
    snapshot.rdb.sync_all()?;
    Ok(snapshot.lsn)
}

fn read_head(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let mut head = Vec::new();
    match File::open(path).and_then(|file| file.take(HEAD_LEN).read_to_end(&mut head)) {
        Ok(_) => Ok(Some(head)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io::Error::other(format!("{}: {error}", path.display()))),
    }
}

/// By default, the server that the saved file is for, or Redis if there is none. A save records
/// the result in its file, so it never changes the flavor of later saves and downloads.
fn flavor(settings: &Settings, head: Option<&[u8]>) -> Flavor {
    match settings.migration.save_rdb() {
        SaveRdb::Redis => Flavor::Redis,
        SaveRdb::Valkey => Flavor::Valkey,
        _ if head.is_some_and(|head| contains(head, b"valkey")) => Flavor::Valkey,
        _ => Flavor::Redis,
    }
}

/// A download suits the same server as a save.
pub(super) fn flavor_of_downloads(context: &Context) -> Flavor {
    let settings = &context.replica.settings;
    let head = read_head(&first_start::rdb_path(settings, context.disk.dir())).ok().flatten();
    flavor(settings, head.as_deref())
}

fn contains(head: &[u8], text: &[u8]) -> bool {
    memchr::memmem::find(head, text).is_some()
}

fn keep_original(path: &Path) -> io::Result<()> {
    let mut aside = path.with_added_extension("original");
    if aside.exists() {
        aside = path.with_added_extension(format!("original-{}", wall_ms()));
    }
    // With a link, the file's own name never disappears.
    fs::hard_link(path, &aside).or_else(|_| fs::rename(path, &aside))?;
    tracing::info!("kept the earlier {} as {}", path.display(), aside.display());
    Ok(())
}
