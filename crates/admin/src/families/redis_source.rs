//! The part of REPLICAOF that concerns a Redis or Valkey source.
//!
//! A standalone node first treats its target as a Trefoil leader, and switches once the target
//! turns out to be Redis. Other nodes must keep their role, so they probe the target before they
//! reply.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::CommandError;
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall};
use trefoil_replica::export::redis_links::{Cutover, LinkPhase, ServerKind, Source};
use trefoil_store::catalog::Namespace;
use trefoil_wire::refusal::Refusal;

use super::redis_sentinel;

/// The time that the other shards have to confirm a cutover.
const CUTOVER_TIMEOUT_MS: u64 = 10_000;

const PARTITIONED: CommandError = CommandError::Other(
    "ERR a leaderless cluster that partitions its keys (--n) cannot follow a Redis server; use trefoil import",
);
const SHARDED: CommandError = CommandError::Other(
    "ERR a sharded cluster can follow only a Redis Cluster, because other servers' commands span \
     slots; add the shards after the cutover, or use trefoil import",
);
const LOADING: CommandError = CommandError::Refused(Refusal::SourcePartlyLoaded);
const INTERRUPTED: CommandError = CommandError::Other(
    "ERR a full sync was interrupted, so the data is incomplete; see INFO replication, or set \
     cutover-allow-incomplete yes to stop following anyway",
);
const STOPPED: CommandError = CommandError::Other(
    "ERR the link has stopped, so the source's later writes are missing; see trefoil status, or \
     set cutover-allow-incomplete yes to stop following anyway",
);
const NOT_REDIS: CommandError = CommandError::Other(
    "ERR this node follows a Redis server, and the target is not one; run REPLICAOF NO ONE first",
);

/// REPLICAOF NO ONE. Returns `None` if the command is about Trefoil's own roles.
pub(super) fn cut_over(call: &mut NodeCall<'_>) -> Result<Option<Flow>, CommandError> {
    let node = &call.worker.node;
    let is_promotion = !node.topology().is_managed() && !node.replica.replication.is_leading();
    if call.session.waiting.is_some() {
        return Ok(None);
    }
    if !node.replica.follows_redis() {
        return await_shards(call);
    }
    let Some(source) = node.replica.redis_source() else { return Ok(Some(Flow::Retry)) };
    if is_promotion {
        return Ok(None);
    }
    if source.is_cluster {
        return cut_over_from_cluster(call, &source);
    }
    let is_partial = node.replica.is_loading_from_redis();
    if is_partial && node.replica.redis.status().phase() == LinkPhase::Loading {
        return Err(LOADING);
    }
    if is_partial && !allows_incomplete(node) {
        return Err(INTERRUPTED);
    }
    let has_stopped = node.replica.is_redis_link_stopped();
    if has_stopped && !allows_incomplete(node) {
        return Err(STOPPED);
    }
    let has_data = node.replica.has_redis_data();
    let flow = store(call, None)?;
    if flow == Flow::Continue && !has_data {
        tracing::warn!("stopped following {source} before the first sync; nothing was copied");
    } else if flow == Flow::Continue && is_partial {
        tracing::warn!("stopped following {source} during a full sync; the data is incomplete");
    } else if flow == Flow::Continue && has_stopped {
        tracing::warn!("stopped following {source} on a stopped link; later writes are missing");
    } else if flow == Flow::Continue {
        tracing::info!("stopped following {source}; accepting writes");
    }
    Ok(Some(flow))
}

fn cut_over_from_cluster(
    call: &mut NodeCall<'_>,
    source: &Source,
) -> Result<Option<Flow>, CommandError> {
    let node = &call.worker.node;
    check_leading(node)?;
    let missing = node.replica.slots_missing_from_redis(source.since_ms);
    if !allows_incomplete(node) && (!missing.is_empty() || node.replica.is_loading_from_redis()) {
        return Err(CommandError::Detailed(format!(
            "ERR the copy of slots {missing} is not current; see trefoil status, or set \
             cutover-allow-incomplete yes to stop following anyway"
        )));
    }
    if node.replica.is_redis_link_stopped() && !allows_incomplete(node) {
        return Err(STOPPED);
    }
    let cutover = Cutover { since_ms: source.since_ms, at_ms: call.worker.now_ms() };
    if !change_source(call, None, Some(cutover))? {
        return Ok(Some(Flow::Retry));
    }
    tracing::info!("stopped following the cluster at {source}; accepting writes");
    await_shards(call)
}

/// Replies to a cutover from a Redis Cluster once every shard has stopped its links.
fn await_shards(call: &mut NodeCall<'_>) -> Result<Option<Flow>, CommandError> {
    let node = &call.worker.node;
    let cutover = node.replica.redis_cutover().filter(|_| node.replica.replication.is_leading());
    let Some(Cutover { since_ms, at_ms }) = cutover else { return Ok(None) };
    let shards = node
        .replica
        .sharding
        .table()
        .map_or(vec![node.replica.sharding.shard()], |it| it.data_shards());
    let late = shards.into_iter().find(|&shard| {
        node.replica
            .redis_coverage(shard)
            .is_some_and(|it| it.since_ms == since_ms && it.is_following)
    });
    if let Some(shard) = late {
        let is_recent = call.worker.now_ms().abs_diff(at_ms) < CUTOVER_TIMEOUT_MS;
        if is_recent && !call.worker.is_in_exec() {
            return Ok(Some(Flow::Retry));
        }
        return Err(Refusal::CutoverUnconfirmed.with(&[&shard.0]).into());
    }
    if !call.change_catalog(Namespace::RedisSource, |_| Ok(vec![Cutover::change(None)]))? {
        return Ok(Some(Flow::Retry));
    }
    let node = &call.worker.node;
    let missing = node.replica.slots_missing_from_redis(since_ms);
    if !missing.is_empty() {
        let text = format!("the cutover is done, but the copy of slots {missing} was not current");
        tracing::warn!("{text}");
        if !allows_incomplete(node) {
            return Err(CommandError::Detailed(format!("ERR {text}; start the migration again")));
        }
    }
    call.reply().ok();
    Ok(Some(Flow::Continue))
}

fn allows_incomplete(node: &Node) -> bool {
    node.replica.settings.migration.allows_incomplete_cutover.load(Relaxed)
}

/// REPLICAOF host port. Returns `None` if the command is about Trefoil's own roles.
pub(super) fn follow(
    call: &mut NodeCall<'_>,
    host: &str,
    port: u16,
) -> Result<Option<Flow>, CommandError> {
    let node = &call.worker.node;
    let is_same = node.replica.redis_source().is_some_and(|source| source.is_at(host, port));
    if is_same && call.session.waiting.take().is_some() {
        call.reply().ok();
        return Ok(Some(Flow::Continue));
    }
    let runs_link = node.replica.own_redis_source().is_some();
    // A Sentinel repeats its command, which must not restart a link that has stopped.
    let is_settled =
        redis_sentinel::is_sender(call) || node.replica.redis.status().error().is_none();
    if is_same && runs_link && is_settled {
        call.reply().simple("OK Already connected to specified master");
        return Ok(Some(Flow::Continue));
    }
    let probes = runs_link || node.topology().has_membership();
    if !probes || call.session.waiting.is_some() || (call.worker.is_in_exec() && !runs_link) {
        return Ok(None);
    }
    let (client, target) =
        (call.session.address.id, node.replica.new_redis_source(host, port, call.worker.now_ms()));
    // A transaction, in which Sentinel sends the command, cannot wait for a probe. The link reports
    // a target that is of no use, and keeps the data.
    if call.worker.is_in_exec() {
        return start(call, &target).map(Some);
    }
    let result = match node.replica.redis.probe(client, &target) {
        None => Ok(Some(Flow::Retry)),
        Some(Ok(ServerKind::Redis)) => start(call, &target).map(Some),
        Some(Ok(ServerKind::RedisCluster)) => {
            start(call, &Source { is_cluster: true, ..target }).map(Some)
        }
        Some(Ok(ServerKind::Trefoil)) if runs_link => Err(NOT_REDIS),
        Some(Err(error)) if runs_link => {
            Err(CommandError::Detailed(format!("ERR cannot reach {target}: {error}")))
        }
        Some(Err(error)) if node.topology().is_managed() => Err(CommandError::Detailed(format!(
            "ERR cannot follow a Redis server at {target}: {error}. Among Trefoil nodes, roles \
                 are assigned by the cluster; use FAILOVER to change the leader"
        ))),
        Some(Err(error)) if node.replica.members().is_live() => {
            Err(CommandError::Detailed(format!(
                "ERR cannot follow a Redis server at {target}: {error}. A member cannot follow \
                 another Trefoil node"
            )))
        }
        Some(_) => Ok(None),
    };
    if result != Ok(Some(Flow::Retry)) {
        call.worker.replica.redis.end_probe(client);
    }
    result
}

fn start(call: &mut NodeCall<'_>, target: &Source) -> Result<Flow, CommandError> {
    let node = &call.worker.node;
    if node.replica.keyspace.holdings().is_some() {
        return Err(PARTITIONED);
    }
    if node.replica.is_importing() || node.replica.is_fenced() {
        return Err(CommandError::Other("ERR a migration has closed this cluster to writes"));
    }
    if !target.is_cluster && node.topology().is_sharded() {
        return Err(SHARDED);
    }
    // Two links would apply the same commands twice until the change had replicated.
    if let Some(current) =
        node.replica.redis_source().filter(|current| current.region != target.region)
    {
        return Err(CommandError::Detailed(format!(
            "ERR \"{}\" already follows {current}; send REPLICAOF there, or run REPLICAOF NO ONE first",
            current.region
        )));
    }
    node.replica
        .check_homes_for_redis()
        .map_err(|it| CommandError::Detailed(format!("ERR {it}")))?;
    store(call, Some(target))
}

fn store(call: &mut NodeCall<'_>, source: Option<&Source>) -> Result<Flow, CommandError> {
    check_leading(&call.worker.node)?;
    if !change_source(call, source, None)? {
        return Ok(Flow::Retry);
    }
    call.reply().ok();
    Ok(Flow::Continue)
}

fn check_leading(node: &Node) -> Result<(), CommandError> {
    match node.replica.replication.leader().filter(|_| !node.replica.replication.is_leading()) {
        Some(leader) => Err(CommandError::Detailed(format!(
            "ERR the leader runs the link to a Redis server; send REPLICAOF to {}:{}",
            leader.host, leader.port
        ))),
        None => Ok(()),
    }
}

/// Returns false if the command has to be retried.
fn change_source(
    call: &mut NodeCall<'_>,
    source: Option<&Source>,
    cutover: Option<Cutover>,
) -> Result<bool, CommandError> {
    let plan = |node: &Node| {
        let mut changes = node.replica.redis_source_changes(source);
        changes.extend(cutover.map(|it| Cutover::change(Some(it))));
        Ok(changes)
    };
    if !call.change_catalog(Namespace::RedisSource, plan)? {
        return Ok(false);
    }
    let node = &call.worker.node;
    node.replica.notice_redis_source();
    // The catalog has the source, so CONFIG REWRITE must not keep an older one.
    node.replica.settings.replication.set_replicaof(None);
    Ok(true)
}
