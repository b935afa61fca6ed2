//! REPLICATION DRAIN: makes this process unready, and has it give up its roles.
//!
//! It checks nothing and moves no leadership. `trefoil cluster drain` does both.

use trefoil_cluster::state::Drain;
use trefoil_commands::{Arg, ArgKind, Command, CommandError, Flags, Spec};
use trefoil_node::clients::Mark;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

use super::ABOUT;

pub(super) const DRAIN: Command<NodeHandler> = Command::new(
    Spec {
        name: "drain",
        arity: 3,
        flags: Flags::ADMIN.with(Flags::NOSCRIPT).with(ABOUT.flags),
        summary: "Makes this node unready and keeps it from leading, or lists its remaining clients.",
        args: &[Arg::required(
            "action",
            ArgKind::OneOf(&[
                Arg::word("maintenance", "MAINTENANCE"),
                Arg::word("notice", "NOTICE"),
                Arg::word("removal", "REMOVAL"),
                Arg::word("cancel", "CANCEL"),
                Arg::word("clients", "CLIENTS"),
            ]),
        )],
        ..ABOUT
    },
    drain,
);

fn drain(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let vitals = &call.worker.replica.vitals;
    let (drain, has_notice) = match call.args.get(2).to_ascii_lowercase().as_slice() {
        b"maintenance" => (Some(Drain::Maintenance), vitals.has_removal_notice()),
        b"notice" => (vitals.drain(), true),
        b"removal" => (Some(Drain::Removal), vitals.has_removal_notice()),
        b"cancel" => (None, false),
        b"clients" => return Ok(list_clients(call)),
        _ => return Err(CommandError::Syntax),
    };
    let node = &call.worker.node;
    node.replica.vitals.set_drain(drain);
    node.replica.vitals.set_removal_notice(has_notice);
    node.post.wake_control();
    node.post.wake_peers();
    call.reply().ok();
    Ok(Flow::Continue)
}

/// Like CLIENT LIST, without the caller and the streams of commands that other nodes forward.
fn list_clients(call: &mut NodeCall<'_>) -> Flow {
    let (own, mut lines) = (call.session.address.id, Vec::new());
    let all = call.worker.node.clients.all();
    for record in all.iter().filter(|it| it.is_marked(Mark::ACCEPTED) && it.address.id != own) {
        record.describe(call.worker.now_ms(), &mut lines);
        lines.push(b'\n');
    }
    call.reply().verbatim(*b"txt", &lines);
    Flow::Continue
}
