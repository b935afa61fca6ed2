//! REPLICATION SCRUB: requests a pass over this node's files and data, or reports on the passes.

use trefoil_commands::{Arg, ArgKind, Command, CommandError, Flags, Spec};
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_status::report::{Scrub, ScrubCheck};

use super::ABOUT;
use crate::families::fields::Fields;

pub(super) const SCRUB: Command<NodeHandler> = Command::new(
    Spec {
        name: "scrub",
        flags: Flags::ADMIN.with(Flags::NOSCRIPT).with(ABOUT.flags),
        summary: "Starts a check of this node's files and replicas, or returns its state.",
        args: &[Arg::optional("status", "STATUS", ArgKind::PureToken)],
        ..ABOUT
    },
    scrub,
);

fn scrub(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let node = &call.worker.node;
    match call.args.len() {
        2 => {
            let request = node.replica.scrub.request();
            call.reply().integer(request.cast_signed());
        }
        3 if call.args.get(2).eq_ignore_ascii_case(b"status") => {
            describe(node, call.worker.now_ms()).write(&mut call.reply());
        }
        _ => return Err(CommandError::Syntax),
    }
    Ok(Flow::Continue)
}

pub(super) fn describe(node: &Node, now_ms: u64) -> Fields {
    let mut fields = Fields::default();
    // Request numbers start again in every process.
    fields.text("run-id", node.run_id.as_str());
    fields.number("requested", node.replica.scrub.requested());
    fields.maps("checks", Scrub::of(&node.replica, now_ms).checks.into_iter().map(row).collect());
    fields
}

fn row(check: ScrubCheck) -> Fields {
    let mut fields = Fields::default();
    fields.text("check", check.check);
    fields.flag("applies", check.applies);
    fields.text("state", check.state);
    fields.number("answered", check.answered);
    fields.number("activity", check.activity);
    fields.number("position", check.position);
    fields.number("total", check.total);
    fields.optional("verified-at-ms", check.verified_at_ms);
    fields.optional("verified-age-ms", check.verified_age_ms);
    fields.text("unverified", check.unverified.unwrap_or_default());
    fields.list("faults", check.faults);
    fields.number("found", check.found);
    fields.number("repaired", check.repaired);
    fields
}
