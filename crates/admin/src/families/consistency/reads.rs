//! SESSION READS: reports the keys that a forwarded script has read, for client-side caching.

use trefoil_commands::{AclExemption, Arg, ArgKind, Command, CommandError, Flags, Spec, Traits};
use trefoil_node::session::tracking::ReadTracker;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

use super::BASE;

pub(super) const READS: Command<NodeHandler> = Command::new(
    Spec {
        name: "reads",
        arity: 3,
        flags: BASE.flags.with(Flags::SKIP_MONITOR),
        summary: "Internal: records the keys read by forwarded scripts and transactions.",
        args: &[Arg::required(
            "action",
            ArgKind::OneOf(&[Arg::word("start", "START"), Arg::word("stop", "STOP")]),
        )],
        traits: Traits::SETS_STREAM_CONTEXT.with(Traits::STREAM_PROTOCOL),
        acl_exemption: AclExemption::Peer,
        ..BASE
    },
    reads,
);

/// STOP replies with the keys, or with null if there are too many.
fn reads(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let action = call.args.get(2);
    let recorded = &mut call.session.freshness.get_or_insert_default().recorded_reads;
    if action.eq_ignore_ascii_case(b"START") {
        *recorded = Some(ReadTracker::recording());
        call.reply().ok();
    } else if !action.eq_ignore_ascii_case(b"STOP") {
        return Err(CommandError::Syntax);
    } else if let Some(keys) = recorded.take().and_then(ReadTracker::into_recorded) {
        let mut reply = call.reply();
        reply.array(keys.len());
        keys.iter().for_each(|key| reply.bulk(key));
    } else {
        call.reply().null_array();
    }
    Ok(Flow::Continue)
}
