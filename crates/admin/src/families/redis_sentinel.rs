//! Commands from the Sentinels of a Redis deployment.
//!
//! A Sentinel discovers this node as a replica of its primary, and never forgets it. While the node
//! follows that primary, the Sentinel may move it to the next one. It may not promote the node, and
//! after the cutover it may not make it a replica of Redis, which would replace the node's data.
//! Among Trefoil nodes that REPLICAOF links, a Sentinel assigns the roles as it does for Redis.

use trefoil_commands::CommandError;
use trefoil_node::worker::NodeCall;
use trefoil_replica::export::redis_links::ServerKind;

/// Whether a Redis Sentinel sent the command. It names its connection `sentinel-ID-cmd`.
pub(super) fn is_sender(call: &NodeCall<'_>) -> bool {
    let name = call.session.record.labels().name;
    name.starts_with(b"sentinel-") && name.ends_with(b"-cmd")
}

/// Whether a Sentinel sent REPLICAOF to a node that has data of its own to protect from Redis.
fn needs_probe(call: &NodeCall<'_>) -> bool {
    let replica = &call.worker.replica;
    is_sender(call)
        && (replica.replication.is_leading() || replica.has_followed_redis())
        && replica.own_redis_source().is_none()
        && call.session.waiting.is_none()
}

/// Whether REPLICAOF must wait until the kind of its target is known. A Sentinel sends it in a
/// transaction, which waits before the command is queued.
pub(super) fn awaits_probe(call: &NodeCall<'_>, host: &str, port: u16) -> bool {
    let replica = &call.worker.replica;
    let target = || replica.new_redis_source(host, port, call.worker.now_ms());
    needs_probe(call)
        && !call.worker.is_in_exec()
        && replica.redis.probe(call.session.address.id, &target()).is_none()
}

/// Checks REPLICAOF NO ONE.
pub(super) fn check_promotion(call: &NodeCall<'_>) -> Result<(), CommandError> {
    if is_sender(call) && call.worker.replica.follows_redis() {
        return Err(CommandError::Other("ERR a Redis Sentinel cannot start the cutover"));
    }
    Ok(())
}

/// Checks REPLICAOF host port.
pub(super) fn check_demotion(
    call: &NodeCall<'_>,
    host: &str,
    port: u16,
) -> Result<(), CommandError> {
    let (node, client) = (&call.worker.node, call.session.address.id);
    if !needs_probe(call) {
        return Ok(());
    }
    let target = node.replica.new_redis_source(host, port, call.worker.now_ms());
    let kind = node.replica.redis.probe(client, &target);
    if kind.is_some() {
        node.replica.redis.end_probe(client);
    }
    let advice = match kind {
        Some(Ok(ServerKind::Trefoil)) => return Ok(()),
        Some(Ok(_)) => "run SENTINEL REMOVE there".into(),
        Some(Err(error)) => format!("it may be a Redis server, and did not answer: {error}"),
        None => "it may be a Redis server, and has not answered yet".into(),
    };
    let sentinel = call.session.record.peer.ip();
    tracing::warn!(
        "refused to follow {target}, as the Redis Sentinel at {sentinel} asks; {advice}"
    );
    Err(CommandError::Other("ERR a Redis Sentinel cannot make this node a replica of Redis"))
}

/// Checks CLIENT KILL, which a Sentinel sends with every REPLICAOF, however that ends.
pub(super) fn check_kill(call: &NodeCall<'_>) -> Result<(), CommandError> {
    let keeps_role = call.session.is_replicaof_refused || call.worker.replica.follows_redis();
    if is_sender(call) && keeps_role {
        return Err(CommandError::Other("ERR a Redis Sentinel cannot close this node's clients"));
    }
    Ok(())
}
