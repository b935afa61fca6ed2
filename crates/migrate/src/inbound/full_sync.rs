//! Replaces the node's data, or a link's slots, with the source's RDB. Nothing changes until the
//! whole file is verified.

use std::fs::File;
use std::io::{self, Write as _};

use trefoil_commands::rdb::Flavor;
use trefoil_log::Disk as _;
use trefoil_replica::DataOrigin;
use trefoil_replica::export::redis_links::{LinkPhase, Position, Progress};
use trefoil_store::catalog::Namespace;
use trefoil_store::record::codec::TABLES;

use super::ingest::Ingest;
use super::{POLL, client};
use crate::clock::wall_ms;
use crate::context::Context;
use crate::error::{Fault, FileError, quoted};
use crate::files::{Dataset, Event, RdbWriter};
use crate::link::{Link, TIMEOUT};
use crate::scratch;

/// The length of the random mark that ends a diskless transfer.
const MARK_LEN: usize = 40;
const BATCH_FILE_BYTES: u64 = 256 << 10;

/// Returns the position at which the command stream starts.
pub(super) fn run(
    ingest: &mut Ingest<'_>,
    link: &mut Link,
    mut position: Position,
) -> Result<Position, Fault> {
    let (address, part) = (ingest.address(), ingest.part);
    tracing::info!("starting a full sync from {address}");
    ingest.report(|status| status.enter(LinkPhase::Downloading));
    let dataset = Dataset::of_file("its RDB", download(ingest, link)?)?;
    // From here on a broken link does not matter: a partial resync can follow the load.
    let mut keep_alive = || drop(link.keep_alive());
    let is_own = |event: Event<'_>| {
        part.zip(event.key()).is_none_or(|(part, key)| part.primary().slots.has_key(key))
    };
    let verified = dataset.read(|event, _| {
        keep_alive();
        if let Event::StreamDb(db) = event {
            position.db = db;
        }
        let skips = &mut ingest.replayer.skips;
        if is_own(event) && !skips.keeps(event) { skips.leave_out(event) } else { Ok(()) }
    });
    verified.map_err(with_offset)?;
    let origin = if part.is_some() { Some(DataOrigin::Cluster) } else { dataset.origin() };
    clear(ingest, origin.unwrap_or(DataOrigin::Standalone), &mut keep_alive)?;
    let (mut keys, mut batch_start) = (0, 0);
    let loaded = dataset.read(|event, offset| {
        // Keys of other slots add nothing to the batch, but reading them takes time too.
        if ingest.is_full() || offset - batch_start > BATCH_FILE_BYTES {
            ingest.release();
            keep_alive();
            batch_start = offset;
        }
        if !is_own(event) || !ingest.replayer.skips.keeps(event) {
            return Ok(());
        }
        keys += u64::from(event.key().is_some());
        ingest.acquire()?;
        ingest.replayer.apply(event)
    });
    loaded.map_err(with_offset)?;
    ingest.store(Progress::At(&position))?;
    ingest.set_stopped(false)?;
    part.map_or(Ok(()), |part| part.plan.update_readability(ingest))?;
    ingest.release();
    tracing::info!("loaded {keys} keys from {address}");
    Ok(position)
}

/// Deletes the data that the RDB replaces. The first full sync saves it in a file.
fn clear(
    ingest: &mut Ingest<'_>,
    origin: DataOrigin,
    keep_alive: &mut impl FnMut(),
) -> Result<(), Fault> {
    let part = ingest.part;
    let archiving = part.map(|part| part.plan.archiving.lock());
    if !ingest.context.replica.has_redis_data() {
        archive(ingest.context, keep_alive)?;
        // Only now: programs rely on it by the time of a later sync.
        ingest.set_origin(origin)?;
    }
    ingest.report(|status| status.enter(LinkPhase::Loading));
    ingest.store(Progress::Loading)?;
    let Some(part) = part else { return ingest.replayer.clear() };
    part.plan.update_readability(ingest)?;
    drop(archiving);
    Ok(part.clear(ingest, 0..TABLES, keep_alive)?)
}

fn with_offset(error: FileError) -> Fault {
    if matches!(error.fault, Fault::Io(_)) {
        error.fault
    } else {
        Fault::Rejected(error.to_string())
    }
}

/// Receives `$LENGTH` and that many bytes, or `$EOF:MARK` and the bytes up to the same mark.
fn download(ingest: &Ingest<'_>, link: &mut Link) -> io::Result<File> {
    let head = client::line(link, TIMEOUT, || ingest.check_current())?;
    let mark = head.strip_prefix("$EOF:").filter(|mark| mark.len() == MARK_LEN);
    let len = head.strip_prefix('$').and_then(|len| len.parse::<usize>().ok());
    let (mut file, mut received) = (ingest.context.spool()?, 0);
    loop {
        let unread = link.window.unread();
        let (end, trailer) = match (mark, len) {
            (Some(mark), _) => (memchr::memmem::find(unread, mark.as_bytes()), MARK_LEN),
            (_, Some(len @ 1..)) => (Some(len - received).filter(|&left| left <= unread.len()), 0),
            _ => {
                return Err(io::Error::other(format!(
                    "expected an RDB, got {}",
                    quoted(head.as_bytes())
                )));
            }
        };
        let taken = end.unwrap_or(unread.len().saturating_sub(trailer));
        file.write_all(&unread[..taken])?;
        link.window.consume(taken);
        received += taken;
        ingest.report(|status| status.sync_bytes = received as u64);
        if end.is_some() {
            link.window.consume(trailer);
            return Ok(file);
        }
        ingest.check_current()?;
        link.receive(POLL, TIMEOUT)?;
    }
}

/// Saves the data that the node had before REPLICAOF. Clients can no longer change it.
fn archive(context: &Context, keep_alive: &mut impl FnMut()) -> io::Result<()> {
    let keyspace = &context.replica.keyspace;
    let libraries = keyspace.catalog().entries(Namespace::Functions);
    if scratch::key_count(keyspace) == 0 && libraries.is_empty() {
        return Ok(());
    }
    let mut writer =
        RdbWriter::new(tempfile::NamedTempFile::new_in(context.disk.dir())?, Flavor::Valkey)?;
    libraries.iter().for_each(|(_, source)| writer.library(source));
    scratch::each_entry(keyspace, |entry| {
        keep_alive();
        writer.key(entry)
    })?;
    let path = context.disk.dir().join(format!("replaced-{}.rdb", wall_ms()));
    writer.finish()?.persist(&path)?.sync_all()?;
    tracing::warn!("the source's data replaces this node's, which is saved in {}", path.display());
    context.disk.sync_dir()
}
