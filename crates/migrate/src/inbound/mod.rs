//! Follows a Redis or Valkey server by PSYNC.
//!
//! The catalog names the source and holds the position in its stream. The leader applies the stream as
//! ordinary writes, so after a restart or a failover the next leader continues with a partial resync.

mod client;
mod full_sync;
mod ingest;
mod monitor;
mod stream;

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use trefoil_replica::Spawn;
use trefoil_replica::redis_links::{LinkPhase, Position, Source, SourceStatus};

use crate::context::Context;
use crate::error::{Fault, quoted};
use crate::link::TIMEOUT;
use crate::parameters::skips_unsupported;
use ingest::Ingest;

/// The time within which a thread notices a change of the role or the source.
const POLL: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Starts the threads. They stay idle until REPLICAOF names a Redis server.
pub fn start(context: &Arc<Context>, spawn: Spawn) -> io::Result<()> {
    context.replica.redis.enable_probes();
    for (name, body) in [("redis-link", run as fn(&Context)), ("redis-monitor", monitor::run)] {
        let context = Arc::clone(context);
        spawn(thread::Builder::new().name(name.into()), Box::new(move || body(&context)))?;
    }
    Ok(())
}

fn run(context: &Context) {
    let replica = &*context.replica;
    while !context.is_stopped() {
        if let Some(source) = replica.own_redis_source() {
            keep_following(context, &source);
            *replica.redis.status() = SourceStatus::default();
        }
        thread::sleep(POLL);
    }
}

/// Reconnects until the role or the source changes.
fn keep_following(context: &Context, source: &Source) {
    let replica = &*context.replica;
    let mut ingest = Ingest::new(context, source);
    while ingest.check_current().is_ok() {
        let skips = skips_unsupported(&replica.settings);
        ingest.replayer.skips.allowed = skips;
        let Err(fault) = follow(&mut ingest) else { continue };
        ingest.release();
        // A retry would only transfer the same data again.
        let is_stuck = !matches!(fault, Fault::Io(_));
        if ingest.check_current().is_ok() {
            let (mut status, error) = (replica.redis.status(), Some(fault.to_string()));
            if status.error != error {
                let next =
                    if is_stuck { "Repeat REPLICAOF to retry" } else { "Retrying every second" };
                tracing::warn!("cannot replicate from {source}: {fault}. {next}");
            }
            status.phase = if is_stuck { LinkPhase::Stopped } else { LinkPhase::Connecting };
            status.error = error;
        }
        let failed_at = Instant::now();
        while (is_stuck || failed_at.elapsed() < RETRY_DELAY)
            && ingest.check_current().is_ok()
            && skips == skips_unsupported(&replica.settings)
        {
            thread::sleep(POLL);
        }
    }
}

/// Runs one connection.
fn follow(ingest: &mut Ingest<'_>) -> Result<(), Fault> {
    let (context, source) = (ingest.context, ingest.source);
    let mut link = client::connect(context, source)?;
    client::log_in(context, &mut link)?;
    // The options are optional, and PSYNC repeats any error that matters.
    let port = context.client_port.to_string();
    client::call(&mut link, &[b"REPLCONF", b"listening-port", port.as_bytes()])?;
    client::call(&mut link, &[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"])?;
    // Without this, Valkey 9 assumes a replica that cannot read hash field expiry.
    client::call(&mut link, &[b"REPLCONF", b"version", b"9.0.0"])?;
    let stored = context.replica.redis_position();
    let (id, next) =
        stored.as_ref().map_or(("?", "-1".into()), |at| (&at.id[..], (at.offset + 1).to_string()));
    link.send_command(&[b"PSYNC", id.as_bytes(), next.as_bytes()])?;
    let reply = client::line(&mut link, TIMEOUT, || ingest.check_current())?;
    let position = match (&reply.split(' ').collect::<Vec<_>>()[..], stored) {
        (["+CONTINUE", new_id @ ..], Some(stored)) => {
            tracing::info!("continuing to replicate from {source} at offset {}", stored.offset);
            Position { id: new_id.first().map_or(stored.id, |&id| id.into()), ..stored }
        }
        (&["+FULLRESYNC", id, offset], _) => {
            let offset = offset.parse::<i64>().map_err(io::Error::other)?.unsigned_abs();
            full_sync::run(ingest, &mut link, Position { id: id.into(), offset, db: 0 })?
        }
        _ => {
            let hint =
                if reply.starts_with("-NOAUTH") { "; set masterauth or source-auth" } else { "" };
            return Err(io::Error::other(format!(
                "it refused PSYNC: {}{hint}",
                quoted(reply.as_bytes())
            ))
            .into());
        }
    };
    stream::run(ingest, &mut link, position)
}
