//! FAILOVER NOW: replies once another node is the leader, or once the failover has definitely
//! failed.

use trefoil_cluster::control::{Done, Force, Request};
use trefoil_commands::CommandError;
use trefoil_node::worker::{Flow, NodeCall};

use super::is;
use crate::families::control_request;
use crate::families::fields::Fields;
use crate::names::member;
use crate::topology::client_address;

/// `FAILOVER NOW [NODE name] [FORCE]`.
pub(super) fn now(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let view = control_request::view_of_cluster(call)?;
    let (mut to, mut force, mut at) = (None, Force::No, 2);
    while at < call.args.len() {
        if is(call, at, "NODE") && at + 1 < call.args.len() && to.is_none() {
            to = Some(member(&view, call.args.get(at + 1))?);
            at += 2;
        } else if is(call, at, "FORCE") && force == Force::No {
            force = Force::Yes;
            at += 1;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    let now_ms = call.worker.now_ms();
    let asked_ms = call.session.waiting.as_ref().map_or(now_ms, |waiting| {
        waiting.until_ms.saturating_sub(control_request::REQUEST_TIMEOUT_MS)
    });
    let Some(done) = control_request::submit_and_wait(call, || Request::Failover {
        to,
        force,
        within_ms: None,
    })?
    else {
        return Ok(Flow::Retry);
    };
    let mut fields = Fields::default();
    if let Done::Leads { node, epoch } = done {
        let view = call.worker.replica.view_for_client(view, call.session.record.local);
        let address = view.state.members.get(&node).map(client_address);
        fields.text("node", node.to_string());
        fields.text("address", address.unwrap_or_default());
        fields.number("epoch", epoch.0);
    }
    fields.number("took-ms", now_ms.saturating_sub(asked_ms));
    fields.write(&mut call.reply());
    Ok(Flow::Continue)
}
