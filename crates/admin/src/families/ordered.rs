//! Runs commands on the peer thread and delays the reply, so that later commands see their effect.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Lsn;
use trefoil_commands::CommandError;
use trefoil_config::ConfigError;
use trefoil_node::node::Node;
use trefoil_node::session::Waiting;
use trefoil_node::worker::{Flow, NodeCall};
use trefoil_replica::single_leader::replication::{PeerCommand, Replication};
use trefoil_replication::single_leader::AckPolicy;
use trefoil_wire::refusal::Refusal;

/// The timeout for the peer thread's answer.
const REQUEST_TIMEOUT_MS: u64 = 10_000;

const NOT_YET: CommandError = CommandError::Refused(Refusal::RequestIncomplete);

/// Submits a command and replies when it is done, or immediately inside a transaction.
pub(super) fn carry_out(
    call: &mut NodeCall<'_>,
    order: impl FnOnce() -> PeerCommand,
    is_done: impl Fn(&Replication) -> bool,
) -> Result<Flow, CommandError> {
    let now_ms = call.worker.now_ms();
    let node = Arc::clone(&call.worker.node);
    let until_ms = call.session.waiting.as_ref().map(|waiting| waiting.until_ms);
    // Register before checking, so that a later change wakes this worker.
    call.worker.router().expect_change_since(node.replica.replication.changes());
    if until_ms.is_none() {
        node.replica.replication.orders.put(order());
        node.post.wake_peers();
    }
    let is_over = until_ms.is_some_and(|until_ms| now_ms >= until_ms);
    if call.worker.is_in_exec() || is_done(&node.replica.replication) {
        call.session.waiting = None;
        call.reply().ok();
        return Ok(Flow::Continue);
    }
    if is_over {
        call.session.waiting = None;
        return Err(NOT_YET);
    }
    if until_ms.is_none() {
        let until_ms = now_ms.saturating_add(REQUEST_TIMEOUT_MS);
        let waiting = Waiting::new(until_ms, Lsn::ZERO, &node.counters.waiting);
        call.session.waiting = Some(Box::new(waiting));
    }
    Ok(Flow::Retry)
}

/// Sets parameters atomically, and replies once any new acknowledgement policy is in effect.
pub(super) fn configure(
    call: &mut NodeCall<'_>,
    pairs: &[(&[u8], &[u8])],
    refused: impl Fn(ConfigError) -> CommandError,
) -> Result<Flow, CommandError> {
    if call.session.waiting.is_none() {
        let node = &call.worker.node;
        let before = rules(node);
        node.replica.set_config(pairs).map_err(refused)?;
        if rules(node) == before || !node.replica.replication.is_leading() {
            call.reply().ok();
            return Ok(Flow::Continue);
        }
    }
    carry_out(call, || PeerCommand::Reconfigure, Replication::is_configured)
}

fn rules(node: &Node) -> (AckPolicy, [u64; 2]) {
    let settings = &node.replica.settings.replication;
    let followers = [&settings.min_replicas_to_write, &settings.min_replicas_max_lag_seconds];
    (settings.policy(), followers.map(|number| number.load(Relaxed)))
}
