//! Sends a command's request to the control plane's leader and waits for the result.

use std::sync::Arc;

use trefoil_clock::Lsn;
use trefoil_cluster::control::{ControlView, Done, Request, RequestError};
use trefoil_cluster::controller::ElectionBlocker;
use trefoil_commands::CommandError;
use trefoil_node::node::Node;
use trefoil_node::session::{Asked, Waiting};
use trefoil_node::worker::{Flow, NodeCall};
use trefoil_wire::refusal::{Code, Refusal};

use crate::names;

/// The request timeout. The control thread's own timeout is shorter.
pub(super) const REQUEST_TIMEOUT_MS: u64 = 20_000;
/// How long to retry while a new Raft leader has not yet heard from the members.
pub(super) const EARLY_MS: u64 = 1_500;
/// The interval between those retries.
pub(super) const AGAIN_MS: u64 = 100;

pub(super) const BUSY: CommandError =
    CommandError::Other("ERR too many cluster requests are pending");
pub(super) const IN_EXEC: CommandError =
    CommandError::Other("ERR this command waits for the cluster and is not allowed within MULTI");
const UNKNOWN_YET: CommandError = CommandError::Refused(Refusal::ClusterStateNotLoaded);
const ALONE: CommandError = CommandError::Other(
    "ERR this node is alone: form a cluster by starting other nodes with --join",
);

/// This node's copy of the replicated cluster state.
pub(super) fn view(call: &NodeCall<'_>) -> Result<Arc<ControlView>, CommandError> {
    call.worker.replica.control_plane.view().ok_or(UNKNOWN_YET)
}

/// Like `view`, with the client ports that suit the caller.
pub(super) fn view_for_client(call: &NodeCall<'_>) -> Result<Arc<ControlView>, CommandError> {
    Ok(call.worker.replica.view_for_client(view(call)?, call.session.record.local))
}

/// Like `view`, but fails unless the node is a cluster member.
pub(super) fn view_of_cluster(call: &NodeCall<'_>) -> Result<Arc<ControlView>, CommandError> {
    if !call.worker.replica.topology().is_managed() {
        return Err(ALONE);
    }
    view(call)
}

/// Submits the request on the first call. Returns `None` while the command must be retried.
pub(super) fn submit_and_wait(
    call: &mut NodeCall<'_>,
    request: impl FnOnce() -> Request,
) -> Result<Option<Done>, CommandError> {
    let now_ms = call.worker.now_ms();
    let node = Arc::clone(&call.worker.node);
    // Register before checking, so that a later answer wakes this worker.
    call.worker.router().expect_change_since(node.replica.replication.changes());
    let Some(waiting) = &call.session.waiting else {
        let asked = Asked::Answer(submit(call, request())?);
        let until_ms = now_ms.saturating_add(REQUEST_TIMEOUT_MS);
        let waiting = Waiting::new(until_ms, Lsn::ZERO, &node.counters.waiting);
        call.session.waiting = Some(Box::new(waiting));
        set_request_state(call, asked);
        return Ok(None);
    };
    let (until_ms, asked_ms) = (waiting.until_ms, waiting.asked_ms);
    let answer = match waiting.asked {
        Asked::Answer(id) => node.replica.control_plane.requests.fetch(id),
        Asked::Again if now_ms >= asked_ms.saturating_add(AGAIN_MS) => {
            let id = submit(call, request())?;
            set_request_state(call, Asked::Answer(id));
            return Ok(None);
        }
        Asked::Nothing | Asked::Again => None,
    };
    match answer {
        Some(Err(error))
            if is_early(&error)
                && now_ms < until_ms.saturating_sub(REQUEST_TIMEOUT_MS - EARLY_MS) =>
        {
            set_request_state(call, Asked::Again);
            Ok(None)
        }
        None if now_ms < until_ms => Ok(None),
        answer => {
            call.session.waiting = None;
            let answer = answer.unwrap_or(Err(RequestError::Unanswered));
            answer.map(Some).map_err(|error| refusal(&node, error))
        }
    }
}

/// Stores the state of the session's request.
fn set_request_state(call: &mut NodeCall<'_>, asked: Asked) {
    let now_ms = call.worker.now_ms();
    if let Some(waiting) = &mut call.session.waiting {
        if asked != Asked::Again {
            waiting.asked_ms = now_ms;
        }
        waiting.asked = asked;
    }
}

/// Whether a retry may soon give a different result.
pub(super) fn is_early(error: &RequestError) -> bool {
    matches!(
        error,
        RequestError::NotFit(
            ElectionBlocker::NoCandidate | ElectionBlocker::Settling | ElectionBlocker::Asked(_)
        )
    )
}

/// Retries the command until the committed change takes effect or `until_ms` passes.
pub(super) fn keep_waiting(call: &mut NodeCall<'_>, until_ms: Option<u64>) {
    let until_ms = until_ms.unwrap_or(call.worker.now_ms());
    let waiters = &call.worker.node.counters.waiting;
    call.session.waiting = Some(Box::new(Waiting::new(until_ms, Lsn::ZERO, waiters)));
}

/// Submits a change, and replies OK once it has taken effect on this node, or the wait for that is
/// over. The Raft leader's answer can arrive first, and the client's next command must see the
/// change.
pub(super) fn commit(
    call: &mut NodeCall<'_>,
    request: impl FnOnce() -> Request,
    is_in_force: impl FnOnce(&Node) -> bool,
) -> Result<Flow, CommandError> {
    let waiting = call.session.waiting.as_ref().map(|it| (it.asked, it.until_ms));
    if waiting.is_none_or(|(asked, _)| asked != Asked::Nothing) {
        if submit_and_wait(call, request)?.is_none() {
            return Ok(Flow::Retry);
        }
        keep_waiting(call, waiting.map(|(_, until_ms)| until_ms));
    }
    // Register before checking, so that a later change wakes this worker.
    let seen = call.worker.replica.replication.changes();
    call.worker.router().expect_change_since(seen);
    let is_over =
        call.session.waiting.as_ref().is_none_or(|it| it.until_ms <= call.worker.now_ms());
    if !is_over && !is_in_force(&call.worker.node) {
        return Ok(Flow::Retry);
    }
    call.session.waiting = None;
    call.reply().ok();
    Ok(Flow::Continue)
}

/// Hands a request to the control thread, and returns its number.
pub(super) fn submit(call: &NodeCall<'_>, request: Request) -> Result<u64, CommandError> {
    if call.worker.is_in_exec() {
        return Err(IN_EXEC);
    }
    let node = &call.worker.node;
    let id = node.replica.control_plane.requests.ask(request).ok_or(BUSY)?;
    node.post.wake_control();
    Ok(id)
}

/// Converts a failed request to an error reply.
pub(super) fn refusal(node: &Node, error: RequestError) -> CommandError {
    let code = match error {
        RequestError::Unanswered => Code::Unknown,
        _ => Code::Err,
    };
    let text = format!("{} {error}", code.word());
    let named = node.replica.control_plane.view().map(|view| names::in_text(&view, &text));
    CommandError::Detailed(named.unwrap_or(text))
}
