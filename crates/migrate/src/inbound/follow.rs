//! One replication link: the handshake, and reconnecting after a failure.

use std::time::{Duration, Instant};
use std::{io, thread};

use trefoil_replica::export::redis_links::{LinkPhase, Position};

use super::ingest::Ingest;
use super::{POLL, client, cluster, full_sync, stream};
use crate::error::Fault;
use crate::link::{Link, TIMEOUT};
use crate::skips::Skips;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Reconnects until the role or the source changes.
pub(super) fn run(mut ingest: Ingest<'_>) {
    let settings = &ingest.context.replica.settings;
    while ingest.check_current().is_ok() {
        ingest.replayer.skips.configure(settings);
        let policy = Skips::configured(settings);
        let Err(fault) = follow(&mut ingest) else { continue };
        // A retry would only transfer the same data again.
        let is_stuck = !matches!(fault, Fault::Io(_));
        if is_stuck && let Err(error) = ingest.set_stopped(true) {
            tracing::warn!("cannot record that the link to {} has stopped: {error}", ingest.source);
        }
        ingest.release();
        if ingest.check_current().is_ok() {
            let (address, error) = (ingest.address(), Some(fault.to_string()));
            let phase = if is_stuck { LinkPhase::Stopped } else { LinkPhase::Connecting };
            let before = ingest.report(|link| {
                link.phase = phase;
                std::mem::replace(&mut link.error, error.clone())
            });
            if before != error {
                let next =
                    if is_stuck { "Repeat REPLICAOF to retry" } else { "Retrying every second" };
                tracing::warn!("cannot replicate from {address}: {fault}. {next}");
            }
        }
        let failed_at = Instant::now();
        while (is_stuck || failed_at.elapsed() < RETRY_DELAY)
            && ingest.check_current().is_ok()
            && policy.has_policy_of(&Skips::configured(settings))
        {
            thread::sleep(POLL);
        }
    }
}

/// Runs one connection.
fn follow(ingest: &mut Ingest<'_>) -> Result<(), Fault> {
    let (context, address) = (ingest.context, ingest.address());
    ingest.check_homes()?;
    let mut link = client::open(context, &address)?;
    if ingest.part.is_none() {
        match client::describe(&mut link)?.mode.as_str() {
            "cluster" => cluster::widen(ingest, &mut link)?,
            "sentinel" => {
                let text = "it is a Sentinel; name the primary that it monitors";
                return Err(Fault::Rejected(text.into()));
            }
            _ => {}
        }
    }
    let settings = client::settings(&mut link)?;
    let position = synchronize(ingest, &mut link)?;
    if let Some(missing) = settings.missing_from(&context.replica.settings) {
        tracing::warn!(
            "the settings of {address} are not copied; before the cutover, set these on every \
             node: {missing}"
        );
    }
    ingest.report(|link| link.settings = settings);
    stream::run(ingest, &mut link, position)
}

/// Returns the position at which the command stream starts.
fn synchronize(ingest: &mut Ingest<'_>, link: &mut Link) -> Result<Position, Fault> {
    // The options are optional, and PSYNC repeats any error that matters.
    let port = ingest.context.client_port.to_string();
    client::call(link, &[b"REPLCONF", b"listening-port", port.as_bytes()])?;
    client::call(link, &[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"])?;
    // Without this, Valkey 9 assumes a replica that cannot read hash field expiry.
    client::call(link, &[b"REPLCONF", b"version", b"9.0.0"])?;
    let stored = ingest.position();
    let (id, next) =
        stored.as_ref().map_or(("?", "-1".into()), |at| (&at.id[..], (at.offset + 1).to_string()));
    link.send_command(&[b"PSYNC", id.as_bytes(), next.as_bytes()])?;
    let reply = client::line(link, TIMEOUT, || ingest.check_current())?;
    match (&reply.split(' ').collect::<Vec<_>>()[..], stored) {
        (["+CONTINUE" | "+FULLRESYNC", id, ..], _) if ingest.context.is_own_history(id) => {
            Err(Fault::Rejected(
                "it replicates from this node, which would be a circle; run REPLICAOF NO ONE \
                 there, or here with cutover-allow-incomplete yes"
                    .into(),
            ))
        }
        (["+CONTINUE", new_id @ ..], Some(stored)) => {
            let address = ingest.address();
            tracing::info!("continuing to replicate from {address} at offset {}", stored.offset);
            Ok(Position { id: new_id.first().map_or(stored.id, |&id| id.into()), ..stored })
        }
        (&["+FULLRESYNC", id, offset], _) => {
            let offset = offset.parse::<i64>().map_err(io::Error::other)?.unsigned_abs();
            full_sync::run(ingest, link, Position { id: id.into(), offset, db: 0 })
        }
        _ => Err(client::refusal("PSYNC", reply.as_bytes()).into()),
    }
}
