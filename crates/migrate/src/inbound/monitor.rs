//! Finds out whether the target of REPLICAOF is a Redis server, and polls the source's offset for
//! the lag.

use std::time::Instant;
use std::{io, thread};

use trefoil_replica::export::redis_links::{ServerKind, Source};
use trefoil_replica::single_leader::replication::PeerCommand;
use trefoil_replica::storage::data_dir::{SavedRole, load_role};
use trefoil_store::catalog::Namespace;
use trefoil_store::record::LogBatch;
use trefoil_store::txn::{Writer, change_catalog};

use super::{POLL, client, pause};
use crate::clock::wall_ms;
use crate::context::Context;
use crate::error::quoted;
use crate::link::{HEARTBEAT, Link, TIMEOUT};

const NEEDS_LOGIN: &str = "it needs a login; set masterauth or source-auth";

pub(super) fn run(context: &Context) {
    let replica = &*context.replica;
    let (mut observer, mut due_at, mut is_idle) = (None, Instant::now(), true);
    while !context.is_stopped() {
        if is_idle {
            pause(context);
        } else {
            thread::sleep(POLL);
        }
        replica.redis.run_probes(wall_ms(), |target| {
            identify(context, target).map_err(|error| error.to_string())
        });
        if Instant::now() < due_at {
            continue;
        }
        is_idle = false;
        if let Some(source) = replica.own_redis_source().filter(|source| !source.is_cluster) {
            let offset = poll_offset(context, source.clone(), &mut observer).ok().flatten();
            let mut status = replica.redis.status();
            if let ([link], true) = (&mut status.links[..], replica.redis_source() == Some(source))
            {
                link.on_poll(wall_ms(), offset);
            }
        } else if let Some(target) = unidentified_leader(context) {
            let error = adopt_if_redis(context, &target).err();
            replica.redis.set_target_error(error.map(|error| (target, error.to_string())));
        } else {
            replica.redis.set_target_error(None);
            (observer, is_idle) = (None, true);
            continue;
        }
        due_at = Instant::now() + HEARTBEAT;
    }
}

/// Only Trefoil knows REPLICATION. Redis says so even before the login, and Valkey after it.
fn identify(context: &Context, target: &Source) -> io::Result<ServerKind> {
    let mut link = client::connect(context, &target.into())?;
    let mut reply = client::call(&mut link, &[b"REPLICATION", b"PEER"])
        .map_err(|error| client::unanswered(context, &error))?;
    if reply.starts_with("-NOAUTH") {
        client::log_in(context, &mut link)?;
        reply = client::call(&mut link, &[b"REPLICATION", b"PEER"])?;
    }
    if reply.starts_with("-NOAUTH") {
        return Err(io::Error::other(NEEDS_LOGIN));
    }
    if reply.starts_with("-DENIED") {
        return Err(io::Error::other(
            "it is in protected mode; give it a password, and set masterauth",
        ));
    }
    if !reply.starts_with([':', '-']) {
        let reply = quoted(reply.as_bytes());
        return Err(io::Error::other(format!("that is not a Redis port; it replied {reply}")));
    }
    if !reply.starts_with("-ERR unknown command") {
        return Ok(ServerKind::Trefoil);
    }
    // Elsewhere the link finds out whether the server is part of a cluster, and reports a failed
    // login.
    if !context.replica.topology().is_sharded() {
        return Ok(ServerKind::Redis);
    }
    client::log_in(context, &mut link)?;
    match client::describe(&mut link)?.mode.as_str() {
        "cluster" => Ok(ServerKind::RedisCluster),
        "" => Err(io::Error::other(NEEDS_LOGIN)),
        _ => Ok(ServerKind::Redis),
    }
}

/// The target of a standalone node's REPLICAOF, if it has never worked as a Trefoil leader.
fn unidentified_leader(context: &Context) -> Option<Source> {
    let replica = &context.replica;
    let link = replica
        .replication
        .leader()
        .filter(|link| link.trouble.is_some() && link.node.is_none())?;
    let is_new = !replica.topology().has_membership()
        && matches!(load_role(&context.disk), Ok(Some(SavedRole::Follower { adopts: true, .. })));
    is_new.then(|| replica.new_redis_source(&link.host, link.port, wall_ms()))
}

/// Turns the node back into a leader, which refuses writes and follows `target`.
fn adopt_if_redis(context: &Context, target: &Source) -> io::Result<()> {
    let replica = &context.replica;
    if identify(context, target)? == ServerKind::Trefoil
        || unidentified_leader(context).is_none_or(|now| !now.is_at(&target.host, target.port))
    {
        return Ok(());
    }
    replica.set_adopting_redis(Some(target));
    replica.replication.orders.put(PeerCommand::Lead);
    replica.host.wake_peers();
    let ordered_at = Instant::now();
    while !replica.replication.is_leading() && ordered_at.elapsed() < TIMEOUT {
        thread::sleep(POLL / 20);
    }
    let gate = context.exclusive();
    if gate.is_ok() && replica.replication.is_leading() {
        let mut writer = Writer::new(0, 1);
        writer.now_ms = wall_ms();
        let changes = replica.redis_source_changes(Some(target));
        change_catalog(&replica.keyspace, &mut writer, Namespace::RedisSource, &changes);
        replica.log.push(writer.log.take(LogBatch::default()));
        tracing::info!("{target} is a Redis or Valkey server; following it with PSYNC");
    }
    replica.set_adopting_redis(None);
    gate.map(drop)
}

/// Returns `None` if the user may not run INFO.
fn poll_offset(
    context: &Context,
    source: Source,
    observer: &mut Option<(Source, Link)>,
) -> io::Result<Option<u64>> {
    let mut link = match observer.take() {
        Some((connected, link)) if connected == source => link,
        _ => client::open(context, &(&source).into())?,
    };
    let offset = client::offset(&mut link)?;
    *observer = Some((source, link));
    Ok(offset)
}
