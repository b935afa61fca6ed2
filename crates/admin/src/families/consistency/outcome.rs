//! SESSION OUTCOME: a forwarding node asks which commands of a failed stream have run.

use trefoil_commands::{
    AclExemption, Arg, ArgKind, Command, CommandError, Flags, Spec, Traits, parse_u64,
};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replication::single_leader::Token;

use super::BASE;

pub(super) const OUTCOME: Command<NodeHandler> = Command::new(
    Spec {
        name: "outcome",
        arity: 6,
        flags: BASE.flags.with(Flags::SKIP_MONITOR),
        summary: "Internal: returns the logged replies to the commands of a failed forwarding stream.",
        args: &[
            Arg::required("stream", ArgKind::Integer),
            Arg::required("first", ArgKind::Integer),
            Arg::required("token", ArgKind::String),
            Arg::required("slot-map-version", ArgKind::Integer),
        ],
        traits: Traits::STREAM_PROTOCOL,
        acl_exemption: AclExemption::Stream,
        ..BASE
    },
    outcome,
);

fn outcome(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let number = |at| parse_u64(call.args.get(at)).ok_or(CommandError::NotInteger);
    let (stream, first, slot_map) = (number(2)?, number(3)?, number(5)?);
    let since = Token::decode(call.args.get(4)).map_err(|_| CommandError::Syntax)?;
    call.report_outcome(stream, first, (&since, slot_map))
}
