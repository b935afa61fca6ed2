//! INSPECT ACTIVITY: the busiest keys and clients among the commands that this node runs, for
//! `trefoil top`.

use trefoil_commands::{Arg, ArgKind, Command, CommandError, Spec, parse_u64};
use trefoil_node::activity::{ClientFilter, RECORDINGS_MAX, Recording, Selection};
use trefoil_node::auth::{check_call, require_call};
use trefoil_node::session::Suspended;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

use super::{CALL_MS_MAX, PREFIX, SUBCOMMAND, has_ended, prefix, require_data};

/// The names for each metric in a reply.
const NAMES_MAX: usize = 64;
const LISTS_KEYS: &[&[u8]] = &[b"scan", b"0"];
const LISTS_CLIENTS: &[&[u8]] = &[b"client", b"list"];

pub(super) const ACTIVITY: Command<NodeHandler> = Command::new(
    Spec {
        name: "activity",
        arity: 4,
        summary: "Counts this node's commands by key and by client, for `trefoil top`.",
        args: &[Arg::required("milliseconds", ArgKind::Integer), PREFIX],
        ..SUBCOMMAND
    },
    activity,
);

fn activity(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let recording = match call.session.suspended.take() {
        Some(Suspended::Activity(recording)) => recording,
        _ => Box::new(start(call)?),
    };
    // The worker's tick runs the command again.
    if !has_ended(recording.until_ms(), call.worker.now_ms()) {
        call.session.suspended = Some(Suspended::Activity(recording));
        return Ok(Flow::Retry);
    }
    let counts = recording.counts();
    let lists = [("keys", counts.keys, LISTS_KEYS), ("clients", counts.clients, LISTS_CLIENTS)];
    call.reply().map(lists.len());
    for (name, mut table, command) in lists {
        let allowed = check_call(call, command);
        let mut reply = call.reply();
        reply.bulk(name.as_bytes());
        table.shrink(NAMES_MAX);
        match allowed {
            Ok(()) => table.write(&mut reply),
            Err(denial) => reply.bulk(denial.text().as_bytes()),
        }
    }
    Ok(Flow::Continue)
}

fn start(call: &NodeCall<'_>) -> Result<Recording, CommandError> {
    let lists_clients = check_call(call, LISTS_CLIENTS).is_ok();
    if !lists_clients {
        require_call(call, LISTS_KEYS)?;
    }
    require_data(call)?;
    let Some(ms) = parse_u64(call.args.get(2)).filter(|ms| (1..=CALL_MS_MAX).contains(ms)) else {
        let text = format!("ERR milliseconds must be between 1 and {CALL_MS_MAX}");
        return Err(CommandError::Detailed(text));
    };
    let (prefix, activity) = (prefix(call)?.to_vec(), &call.worker.node.activity);
    if activity.recordings() >= RECORDINGS_MAX {
        let text = format!("ERR {RECORDINGS_MAX} others are counting commands; try again");
        return Err(CommandError::Detailed(text));
    }
    let clients = match lists_clients {
        false => ClientFilter::Off,
        true if prefix.is_empty() => ClientFilter::All,
        true => ClientFilter::WithSelectedKey,
    };
    // Other keys are not even counted, so they can neither displace these nor show in an error.
    let (caller, databases) = (call.session.restricted_caller(), super::databases(call));
    let keys = Box::new(move |db: u8, key: &[u8]| {
        databases >> db & 1 == 1
            && key.starts_with(&prefix)
            && caller.as_ref().is_none_or(|it| it.may_read(key))
    });
    let until_ms = call.worker.now_ms() + ms;
    Ok(activity.record(Selection { keys, clients, merges_databases: false, one_in: 1, until_ms }))
}
