//! The part of REPLICAOF that concerns a Redis or Valkey source.
//!
//! A standalone node first treats its target as a Trefoil leader, and switches once the target turns
//! out to be Redis. Other nodes must keep their role, so they probe the target before they reply.

use trefoil_commands::CommandError;
use trefoil_node::worker::{Flow, NodeCall};
use trefoil_replica::redis_links::{LinkPhase, Source};
use trefoil_store::catalog::Namespace;

const PARTITIONED: CommandError = CommandError::Other(
    "ERR a cluster that partitions its keys (--n or shards) cannot follow a Redis server; use trefoil import",
);
const LOADING: CommandError = CommandError::Other(
    "LOADING the source's data is only partly loaded; retry when the full sync has finished",
);
const NOT_REDIS: CommandError = CommandError::Other(
    "ERR this node follows a Redis server, and the target is not one; run REPLICAOF NO ONE first",
);

/// REPLICAOF NO ONE. Returns `None` if the command is about Trefoil's own roles.
pub(super) fn cut_over(call: &mut NodeCall<'_>) -> Result<Option<Flow>, CommandError> {
    let node = &call.worker.node;
    let is_promotion = !node.control_plane.is_managed() && !node.replication.is_leading();
    if !node.follows_redis() || call.session.waiting.is_some() {
        return Ok(None);
    }
    let Some(source) = node.redis_source() else { return Ok(Some(Flow::Retry)) };
    if is_promotion {
        return Ok(None);
    }
    let is_partial = node.is_loading_from_redis();
    if is_partial && node.redis.status().phase == LinkPhase::Loading {
        return Err(LOADING);
    }
    let flow = store(call, None)?;
    if flow == Flow::Continue && is_partial {
        tracing::warn!("stopped following {source} during a full sync; the data is incomplete");
    } else if flow == Flow::Continue {
        tracing::info!("stopped following {source}; accepting writes");
    }
    Ok(Some(flow))
}

/// REPLICAOF host port. Returns `None` if the command is about Trefoil's own roles.
pub(super) fn follow(
    call: &mut NodeCall<'_>,
    host: &str,
    port: u16,
) -> Result<Option<Flow>, CommandError> {
    let node = &call.worker.node;
    let is_same = node.redis_source().is_some_and(|source| source.is_at(host, port));
    if is_same && call.session.waiting.take().is_some() {
        call.reply().ok();
        return Ok(Some(Flow::Continue));
    }
    let runs_link = node.own_redis_source().is_some();
    if is_same && runs_link && node.redis.status().error.is_none() {
        call.reply().simple("OK Already connected to specified master");
        return Ok(Some(Flow::Continue));
    }
    let probes = runs_link || node.control_plane.is_managed() || node.regions.is_some();
    if !probes || call.session.waiting.is_some() || (call.worker.is_in_exec() && !runs_link) {
        return Ok(None);
    }
    let (client, target) =
        (call.session.address.id, node.new_redis_source(host, port, call.worker.writer.now_ms));
    let result = match node.redis.probe(client, &target) {
        None => Ok(Some(Flow::Retry)),
        Some(Ok(true)) => start(call, &target).map(Some),
        Some(Ok(false)) if runs_link => Err(NOT_REDIS),
        Some(Err(error)) if runs_link => {
            Err(CommandError::Detailed(format!("ERR cannot reach {target}: {error}")))
        }
        Some(Err(error)) if node.control_plane.is_managed() => {
            Err(CommandError::Detailed(format!(
                "{}. No Redis server answers at {target}: {error}",
                super::role::MANAGED.text()
            )))
        }
        Some(_) => Ok(None),
    };
    if result != Ok(Some(Flow::Retry)) {
        call.worker.node.redis.end_probe(client);
    }
    result
}

fn start(call: &mut NodeCall<'_>, target: &Source) -> Result<Flow, CommandError> {
    let node = &call.worker.node;
    if node.keyspace.holdings().is_some() || node.sharding.is_enabled() {
        return Err(PARTITIONED);
    }
    // Two links would apply the same commands twice until the change had replicated.
    if let Some(current) = node.redis_source().filter(|current| current.region != target.region) {
        return Err(CommandError::Detailed(format!(
            "ERR \"{}\" already follows {current}; send REPLICAOF there, or run REPLICAOF NO ONE first",
            current.region
        )));
    }
    store(call, Some(target))
}

fn store(call: &mut NodeCall<'_>, source: Option<&Source>) -> Result<Flow, CommandError> {
    let replication = &call.worker.node.replication;
    if let Some(leader) = replication.leader().filter(|_| !replication.is_leading()) {
        return Err(CommandError::Detailed(format!(
            "ERR the leader runs the link to a Redis server; send REPLICAOF to {}:{}",
            leader.host, leader.port
        )));
    }
    if !call.change_catalog(Namespace::RedisSource, |node| Ok(node.redis_source_changes(source)))? {
        return Ok(Flow::Retry);
    }
    // The catalog has the source, so CONFIG REWRITE must not keep an older one.
    call.worker.node.settings.replication.set_replicaof(None);
    call.reply().ok();
    Ok(Flow::Continue)
}
