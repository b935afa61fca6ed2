//! Replaces the node's data with the source's RDB. Nothing changes until the whole file is verified.

use std::fs::File;
use std::io::{self, Write as _};

use trefoil_commands::rdb::Flavor;
use trefoil_log::Disk as _;
use trefoil_replica::redis_links::{LinkPhase, Position, Progress};
use trefoil_store::catalog::Namespace;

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

/// Returns the position at which the command stream starts.
pub(super) fn run(
    ingest: &mut Ingest<'_>,
    link: &mut Link,
    mut position: Position,
) -> Result<Position, Fault> {
    let replica = &*ingest.context.replica;
    tracing::info!("starting a full sync from {}", ingest.source);
    replica.redis.status().enter(LinkPhase::Downloading);
    let dataset = Dataset::of_file("its RDB", download(ingest, link)?)?;
    // From here on a broken link does not matter: a partial resync can follow the load.
    let mut keep_alive = || drop(link.keep_alive());
    let verified = dataset.read(|event, _| {
        keep_alive();
        match event {
            Event::StreamDb(db) => position.db = db,
            Event::Unsupported(what) => ingest.replayer.skips.skip(what)?,
            _ => {}
        }
        Ok(())
    });
    verified.map_err(with_offset)?;
    if !replica.has_redis_data() {
        archive(ingest.context, &mut keep_alive)?;
    }
    replica.redis.status().enter(LinkPhase::Loading);
    ingest.store(Progress::Loading)?;
    ingest.replayer.clear()?;
    let loaded = dataset.read(|event, _| {
        if ingest.is_full() {
            ingest.release();
            keep_alive();
        }
        ingest.acquire()?;
        if matches!(event, Event::Unsupported(_)) { Ok(()) } else { ingest.replayer.apply(event) }
    });
    loaded.map_err(with_offset)?;
    ingest.store(Progress::At(&position))?;
    ingest.release();
    tracing::info!("loaded {} keys from {}", scratch::key_count(&replica.keyspace), ingest.source);
    Ok(position)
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
        ingest.context.replica.redis.status().sync_bytes = received as u64;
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
