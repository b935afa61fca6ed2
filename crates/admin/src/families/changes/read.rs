//! CHANGES READ.

use std::time::Duration;

use trefoil_commands::{
    Arg, ArgKind, Command, CommandError, Flags, RouteClass, Spec, Traits, parse_u64,
};
use trefoil_node::session::change_reads::{Done, Work};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::feed::changes::feed::Start;
use trefoil_replica::feed::changes::{Query, Request};
use trefoil_wire::Args;
use trefoil_wire::resp::Protocol;

use super::{BASE, cursor_of, find_own_slot, parse_cursor};

pub(super) const READ: Command<NodeHandler> = Command::new(
    Spec {
        name: "read",
        arity: -3,
        flags: BASE.flags.with(Flags::READONLY).with(Flags::BLOCKING),
        summary: "Returns the committed changes after a cursor, in order.",
        complexity: "O(N) in the size of the log that is read",
        args: &[
            Arg::required(
                "start",
                ArgKind::OneOf(&[
                    Arg::required("cursor", ArgKind::String),
                    Arg::word("snapshot", "SNAPSHOT"),
                    Arg::with_token("name", "SLOT", ArgKind::String),
                ]),
            ),
            Arg::optional("keys", "KEYS", ArgKind::PureToken),
            Arg::optional("pattern", "MATCH", ArgKind::Pattern),
            Arg::optional("count", "COUNT", ArgKind::Integer),
            Arg::optional("milliseconds", "BLOCK", ArgKind::Integer),
        ],
        traits: Traits::POLLS,
        route: RouteClass::Read,
        ..BASE
    },
    read,
);

fn read(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    match call.read_changes(plan)? {
        None => return Ok(Flow::Retry),
        Some(Done::Read(cursor, batch)) => {
            let is_keys_only = is_keys_only(call.args);
            // The feed of a migrated cluster has an end.
            if batch.count == 0
                && !batch.has_more
                && !is_keys_only
                && call.worker.node.has_moved()
                && let Some(fence) = call.worker.replica.fence()
            {
                return call.end_feed(&fence);
            }
            let mut reply = call.reply();
            reply.array(3 + usize::from(is_keys_only));
            reply.bulk(cursor.encode().as_bytes());
            reply.array(batch.count);
            batch.events.write_to(call.out);
            call.reply().integer(cursor.is_in_snapshot().into());
            if is_keys_only {
                call.reply().integer(batch.is_caught_up.into());
            }
        }
        Some(Done::Fetched(fetched)) => {
            let mut reply = call.reply();
            reply.array(2);
            reply.bulk(&fetched.encode());
            call.out.extend(format!("${}\r\n", fetched.events.size()).as_bytes());
            fetched.events.write_to(call.out);
            call.out.extend(b"\r\n");
        }
    }
    Ok(Flow::Continue)
}

/// KEYS directly follows the cursor. A slot cannot be read so, because it skips records by itself.
fn is_keys_only(args: Args<'_>) -> bool {
    args.len() > 3
        && args.get(3).eq_ignore_ascii_case(b"keys")
        && !args.get(2).eq_ignore_ascii_case(b"slot")
}

fn plan(call: &NodeCall<'_>) -> Result<Work, CommandError> {
    let (args, is_resp3) = (call.args, call.session.protocol == Protocol::Resp3);
    let (mut query, mut block, mut options) = (Query { is_resp3, ..Query::default() }, None, 3);
    let start = args.get(2);
    let from = match start {
        b"$" => Err(Start::Now),
        b"0" => Err(Start::Beginning),
        _ if start.eq_ignore_ascii_case(b"snapshot") => Err(Start::Snapshot),
        _ if start.eq_ignore_ascii_case(b"slot") => {
            let name = (args.len() > 3).then(|| args.get(3)).ok_or(CommandError::Syntax)?;
            let slot = find_own_slot(&call.worker.node, &call.session.login, name)?;
            (query.pattern, options) = (slot.pattern.clone(), 4);
            Ok(cursor_of(&slot))
        }
        b"PART" if args.len() == 4 && (call.session.is_peer() || call.session.is_read_stream()) => {
            let request = Request::decode(args.get(3)).ok_or(CommandError::Syntax)?;
            let work = if call.session.is_peer() { Work::Fetch } else { Work::FetchForLeader };
            return Ok(work(request.into()));
        }
        _ => Ok(parse_cursor(&call.worker.node, start)?),
    };
    query.is_keys_only = is_keys_only(args);
    for at in (options + usize::from(query.is_keys_only)..args.len()).step_by(2) {
        let value = (at + 1 < args.len()).then(|| args.get(at + 1)).ok_or(CommandError::Syntax)?;
        match &args.get(at).to_ascii_uppercase()[..] {
            b"MATCH" if options == 4 => {
                return Err(CommandError::Other("ERR a slot is read with its own pattern"));
            }
            b"MATCH" => query.pattern = Some(value.into()),
            b"COUNT" => {
                let count = parse_u64(value).filter(|count| *count > 0);
                let count =
                    count.ok_or(CommandError::Other("ERR COUNT must be a positive integer"))?;
                query.count = count.min(COUNT_MAX) as usize;
            }
            b"BLOCK" => {
                let invalid = CommandError::Other("ERR BLOCK must be 0 or more milliseconds");
                let millis = parse_u64(value).ok_or(invalid)?;
                block =
                    Some(if millis == 0 { Duration::MAX } else { Duration::from_millis(millis) });
            }
            _ => return Err(CommandError::Syntax),
        }
    }
    Ok(Work::Read { from, query, block })
}

/// The limit on a batch's bytes is reached before this many events.
const COUNT_MAX: u64 = 100_000;
