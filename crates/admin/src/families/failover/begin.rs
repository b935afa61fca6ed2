//! Redis's asynchronous FAILOVER: it replies once started, and INFO reports the result.

use std::sync::Arc;

use trefoil_clock::{Epoch, Lsn, NodeId};
use trefoil_cluster::control::{ControlView, Force, Request, RequestError};
use trefoil_commands::CommandError;
use trefoil_node::node::Node;
use trefoil_node::session::Waiting;
use trefoil_node::worker::{Flow, NodeCall};

use crate::families::control_request;

/// A refusal arrives within this many milliseconds.
const BEGUN_AFTER_MS: u64 = 100;

const UNDER_WAY: CommandError = CommandError::Other("ERR FAILOVER already in progress.");

/// Requests a leader change, and replies once it has started.
pub(in crate::families) fn begin(
    call: &mut NodeCall<'_>,
    to: Option<NodeId>,
    force: Force,
    within_ms: Option<u64>,
) -> Result<Flow, CommandError> {
    let view = control_request::view_of_cluster(call)?;
    let node = Arc::clone(&call.worker.node);
    let (control_plane, now_ms) = (&node.replica.control_plane, call.worker.now_ms());
    // Register before checking, so that a later answer wakes this worker.
    call.worker.router().expect_change_since(node.replica.replication.changes());
    let epoch = epoch(&view);
    let is_under_way = control_plane.failovers.is_under_way(&control_plane.requests, epoch);
    let Some(waiting) = &call.session.waiting else {
        if is_under_way {
            return Err(UNDER_WAY);
        }
        give(call, Request::Failover { to, force, within_ms }, epoch)?;
        return Ok(Flow::Retry);
    };
    let (until_ms, asked_ms) = (waiting.until_ms, waiting.asked_ms);
    match (is_under_way, control_plane.failovers.last()) {
        (true, _) if now_ms < asked_ms + BEGUN_AFTER_MS => {
            return Ok(Flow::Retry);
        }
        (false, Some(Err(error))) if control_request::is_early(&error) && now_ms < until_ms => {
            if now_ms >= asked_ms + control_request::AGAIN_MS {
                give(call, Request::Failover { to, force, within_ms }, epoch)?;
            }
            return Ok(Flow::Retry);
        }
        (false, Some(Err(error))) => {
            call.session.waiting = None;
            return Err(refusal(&node, error));
        }
        _ => {}
    }
    call.session.waiting = None;
    call.reply().ok();
    Ok(Flow::Continue)
}

/// Sends the request, which is retried for a limited time while it is too early.
fn give(call: &mut NodeCall<'_>, request: Request, epoch: Epoch) -> Result<(), CommandError> {
    let request = control_request::submit(call, request)?;
    let (node, now_ms) = (&call.worker.node, call.worker.now_ms());
    node.replica.control_plane.failovers.begin(request, epoch);
    let waiting = call.session.waiting.get_or_insert_with(|| {
        let until_ms = now_ms.saturating_add(control_request::EARLY_MS);
        Box::new(Waiting::new(until_ms, Lsn::ZERO, &node.counters.waiting))
    });
    waiting.asked_ms = now_ms;
    Ok(())
}

fn refusal(node: &Node, error: RequestError) -> CommandError {
    match error {
        RequestError::Busy => UNDER_WAY,
        error => control_request::refusal(node, error),
    }
}

/// Aborts a failover while the leader is still waiting for its successor.
pub(super) fn abort(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    if !call.worker.replica.topology().is_managed() {
        return Err(CommandError::Other("ERR No failover in progress."));
    }
    if control_request::submit_and_wait(call, || Request::AbortFailover)?.is_none() {
        return Ok(Flow::Retry);
    }
    call.reply().ok();
    Ok(Flow::Continue)
}

fn epoch(view: &ControlView) -> Epoch {
    view.state.shards.get(&view.shard).map(|shard| shard.epoch).unwrap_or_default()
}
