//! Commands from the Sentinels of a Redis deployment.
//!
//! A Sentinel discovers this node as a replica of its primary, and never forgets it. While the node
//! follows that primary, the Sentinel may move it to the next one. It may not promote the node, and
//! after the cutover it may not demote it, which would replace the node's data.

use trefoil_commands::CommandError;
use trefoil_node::worker::NodeCall;
use trefoil_replica::export::redis_links::ServerKind;

/// Whether a Redis Sentinel sent the command. It names its connection `sentinel-ID-cmd`.
pub(super) fn is_sender(call: &NodeCall<'_>) -> bool {
    let name = call.session.record.labels().name;
    name.starts_with(b"sentinel-") && name.ends_with(b"-cmd")
}

/// Whether a Sentinel sent the command to a node that has data of its own to protect.
fn is_restricted(call: &NodeCall<'_>) -> bool {
    let node = &call.worker.node;
    is_sender(call) && (node.replica.replication.is_leading() || node.replica.has_followed_redis())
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
    if !is_restricted(call)
        || node.replica.own_redis_source().is_some()
        || call.session.waiting.is_some()
    {
        return Ok(());
    }
    // A transaction cannot wait for the probe, but the Sentinel repeats it.
    let target = node.replica.new_redis_source(host, port, call.worker.now_ms());
    let kind = node.replica.redis.probe(client, &target);
    if kind.is_some() {
        node.replica.redis.end_probe(client);
    }
    if kind == Some(Ok(ServerKind::Trefoil)) {
        return Ok(());
    }
    tracing::warn!(
        "refused to follow {target}, as the Redis Sentinel at {} asks; run SENTINEL REMOVE there",
        call.session.record.peer.ip()
    );
    Err(CommandError::Other("ERR a Redis Sentinel cannot make this node a replica of Redis"))
}

/// Checks CLIENT KILL, which a Sentinel sends with every REPLICAOF, however that ends.
pub(super) fn check_kill(call: &NodeCall<'_>) -> Result<(), CommandError> {
    if is_restricted(call) {
        return Err(CommandError::Other("ERR a Redis Sentinel cannot close this node's clients"));
    }
    Ok(())
}
