//! CLUSTER REPLACE-SHARD: gives up a shard whose nodes are all lost.

use trefoil_clock::{Epoch, ShardId};
use trefoil_cluster::control::Request;
use trefoil_cluster::state::ShardCommand;
use trefoil_commands::{Arg, ArgKind, Command, CommandError, Spec, parse_u64};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

use super::shards::{BASE, describe_shard, reply_when_done};
use crate::families::control_request;

pub(super) const REPLACE_SHARD: Command<NodeHandler> = Command::new(
    Spec {
        name: "replace-shard",
        arity: -3,
        summary: "Describes a lost shard, gives its slots to another without their keys, or opens \
                  them after a restore.",
        args: &[
            Arg::required("shard", ArgKind::Integer),
            Arg::optional("heir", "WITH", ArgKind::Integer),
            Arg::optional("force", "FORCE", ArgKind::PureToken),
            Arg::optional("epoch", "OPEN", ArgKind::Integer),
        ],
        ..BASE
    },
    replace_shard,
);

const NOT_FORCED: CommandError = CommandError::Other(
    "ERR this gives up all keys of the shard and fences its nodes; add FORCE to confirm",
);

fn replace_shard(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let lost = shard(call.args.get(2))?;
    let words: Vec<Vec<u8>> =
        call.args.iter().skip(3).take(4).map(<[u8]>::to_ascii_lowercase).collect();
    let request: Result<Request, CommandError> =
        match words.iter().map(Vec::as_slice).collect::<Vec<_>>()[..] {
            [] => return describe(call, lost),
            [b"with", _] => Err(NOT_FORCED),
            [b"with", heir, b"force"] => Ok(Request::ReplaceShard(lost, Some(shard(heir)?))),
            [b"open", epoch] => {
                let epoch = Epoch(parse_u64(epoch).ok_or(CommandError::NotInteger)?);
                Ok(Request::Shards(ShardCommand::Open(lost, epoch)))
            }
            _ => Err(CommandError::Syntax),
        };
    reply_when_done(call, request?)
}

fn shard(text: &[u8]) -> Result<ShardId, CommandError> {
    let id = parse_u64(text).and_then(|id| u32::try_from(id).ok());
    id.map(ShardId).ok_or(CommandError::NotInteger)
}

/// Replies with the shard's slots and nodes, if the Raft leader confirms that it is lost.
fn describe(call: &mut NodeCall<'_>, lost: ShardId) -> Result<Flow, CommandError> {
    if control_request::submit_and_wait(call, || Request::ReplaceShard(lost, None))?.is_none() {
        return Ok(Flow::Retry);
    }
    describe_shard(&control_request::view_for_client(call)?.state, lost).write(&mut call.reply());
    Ok(Flow::Continue)
}
