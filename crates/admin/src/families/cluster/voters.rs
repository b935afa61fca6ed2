//! Changes voters and members. The Raft leader rejects a change that would lose the majority.

use trefoil_clock::NodeId;
use trefoil_cluster::control::{ControlView, Request};
use trefoil_cluster::state::VOTERS_ALLOWED;
use trefoil_commands::{Arg, ArgKind, Command, CommandError, Spec, Traits, parse_i64};
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

use super::CHANGES;
use crate::families::control_request;
use crate::names::member;

const NODE: &[Arg] = &[Arg::required("node-id", ArgKind::String)];

pub(super) const PROMOTE_VOTER: Command<NodeHandler> = Command::new(
    Spec {
        name: "promote-voter",
        since: "7.2.0",
        summary: "Makes a member a voter.",
        args: NODE,
        traits: Traits::NEEDS_PERSISTENCE,
        ..CHANGES
    },
    |call| change_member(call, Request::AddVoter, |view, node| !view.state.barred.contains(&node)),
);

pub(super) const DEMOTE_VOTER: Command<NodeHandler> = Command::new(
    Spec {
        name: "demote-voter",
        summary: "Makes a member a non-voter.",
        traits: Traits::NEEDS_PERSISTENCE,
        ..PROMOTE_VOTER.spec
    },
    |call| change_member(call, Request::RemoveVoter, |view, node| view.state.is_barred(node)),
);

pub(super) const FORGET: Command<NodeHandler> = Command::new(
    Spec {
        name: "forget",
        summary: "Permanently removes a node from the cluster.",
        args: NODE,
        traits: Traits::NEEDS_PERSISTENCE,
        ..CHANGES
    },
    // A node may never receive the entry that removes it.
    |call| change_member(call, Request::RemoveMember, |view, node| node == view.own),
);

/// Replies once the named node has left this node's view, or `is_applied` holds for it.
fn change_member(
    call: &mut NodeCall<'_>,
    request: fn(NodeId) -> Request,
    is_applied: fn(&ControlView, NodeId) -> bool,
) -> Result<Flow, CommandError> {
    let name = call.args.get(2).to_vec();
    // The member may already be gone when the waiting command runs again.
    let named = match call.session.waiting {
        None => Some(member(&*control_request::view_of_cluster(call)?, &name)?),
        Some(_) => None,
    };
    let request = || request(named.expect("only the first run sends the request"));
    control_request::commit(call, request, |own| {
        let view = own.replica.control_plane.view();
        view.is_none_or(|view| member(&view, &name).ok().is_none_or(|it| is_applied(&view, it)))
    })
}

pub(super) const VOTERS: Command<NodeHandler> = Command::new(
    Spec {
        name: "voters",
        since: "7.2.0",
        summary: "Sets the target number of voters.",
        args: &[Arg::required("count", ArgKind::Integer)],
        ..CHANGES
    },
    |call| {
        let count = parse_i64(call.args.get(2)).and_then(|count| u8::try_from(count).ok());
        let count = count
            .filter(|count| VOTERS_ALLOWED.contains(count))
            .ok_or(CommandError::Other("ERR the number of voters must be 1, 3, 5 or 7"))?;
        let is_applied =
            |own: &Node| own.replica.control_plane.view().is_none_or(|it| it.state.voters == count);
        control_request::commit(call, || Request::SetVoters(count), is_applied)
    },
);
