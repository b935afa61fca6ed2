//! Client-side caching of forwarded commands: SESSION READS reports the keys that a script has
//! read, and SESSION AUTHOR names the writer.
//!
//! A node sends `SESSION AUTHOR id` for a client that tracks keys with NOLOOP, and id 0 to end
//! that. In every mode, the client's effects then end with effect 37 and that id, so its node can
//! skip their invalidations. A node that lacks the keys follows them on a stream with
//! `CLIENT TRACKING ON BCAST NOLOOP`, where each key has its little-endian `u64` author appended.

use trefoil_commands::{
    AclExemption, Arg, ArgKind, Command, CommandError, Flags, Spec, Traits, parse_u64,
};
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

pub(super) const AUTHOR: Command<NodeHandler> = Command::new(
    Spec {
        name: "author",
        summary: "Internal: attributes forwarded writes to a client that tracks with NOLOOP.",
        args: &[Arg::required("id", ArgKind::Integer)],
        acl_exemption: AclExemption::Stream,
        ..READS.spec
    },
    author,
);

fn author(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    // A client could otherwise hide its writes from another client's cache.
    if !call.session.names.is_stream() || call.worker.is_in_exec() {
        return Err(CommandError::Other("ERR SESSION AUTHOR is only for forwarding nodes"));
    }
    call.session.routes().author = parse_u64(call.args.get(2)).ok_or(CommandError::NotInteger)?;
    call.reply().ok();
    Ok(Flow::Continue)
}
