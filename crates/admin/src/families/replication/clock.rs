//! REPLICATION CLOCK and ACCEPT-CLOCK: inspect and set the cluster's time. See docs/clocks.md.

use trefoil_commands::{Arg, ArgKind, Command, CommandError, Flags, Spec};
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::control::clock::{problem, system_us};

use super::ABOUT;
use crate::families::fields::Fields;

/// The operator's clock and the node's may differ by this many seconds.
const TOLERANCE_S: u64 = 60;

pub(super) const CLOCK: Command<NodeHandler> = Command::new(
    Spec {
        name: "clock",
        arity: 2,
        summary: "Returns this node's time, and how it compares with the system clock and the peers.",
        ..ABOUT
    },
    |call| {
        describe(&call.worker.node, call.worker.now_ms()).write(&mut call.reply());
        Ok(Flow::Continue)
    },
);

pub(super) const ACCEPT_CLOCK: Command<NodeHandler> = Command::new(
    Spec {
        name: "accept-clock",
        arity: 3,
        flags: Flags::ADMIN.with(Flags::NOSCRIPT).with(ABOUT.flags),
        summary: "Makes this node's system clock the cluster's time, and accepts timestamps in the future.",
        args: &[Arg::required("unix-time-seconds", ArgKind::UnixTime)],
        ..ABOUT
    },
    accept,
);

pub(super) fn describe(node: &Node, now_ms: u64) -> Fields {
    let (mut fields, status) = (Fields::default(), node.replica.clock_status());
    fields.text("state", status.state.name());
    fields.number("time-ms", now_ms);
    fields.number("system-time-ms", now_ms.saturating_add_signed(status.system_ahead_ms));
    fields.number("stamps-ahead-ms", status.stamps_ahead_ms);
    fields.optional("paced-until-ms", Some(status.paced_until_ms).filter(|ms| *ms > now_ms));
    fields.flag("expiry-held", status.holds_expiry);
    fields.number("peers-heard", status.peers_heard as u64);
    fields.number("peers-agreeing", status.peers_agreeing as u64);
    let (text, advice) = problem(status).unwrap_or_default();
    fields.text("problem", text);
    fields.text("advice", advice);
    fields
}

fn accept(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let node = &call.worker.node;
    let system_us = node.replica.clock.get().map_or_else(system_us, |clock| clock.system_us());
    check_time(call.args.get(2), (system_us / 1_000_000).cast_unsigned())?;
    let clock =
        node.replica.clock.get().ok_or(CommandError::Other("ERR this node keeps no time"))?;
    clock.accept().map_err(|error| {
        CommandError::Detailed(format!(
            "ERR the clock is accepted, but the file `node.clock` cannot be written: {error}"
        ))
    })?;
    call.reply().ok();
    Ok(Flow::Continue)
}

/// Accepting a fast clock would delete live keys everywhere, so the operator must confirm it.
fn check_time(argument: &[u8], system_s: u64) -> Result<(), CommandError> {
    let given_s = str::from_utf8(argument).ok().and_then(|text| text.parse::<u64>().ok()).ok_or(
        CommandError::Other(
            "ERR the argument must be the current Unix time in seconds, as printed by `date +%s`",
        ),
    )?;
    if given_s.abs_diff(system_s) > TOLERANCE_S {
        return Err(CommandError::Detailed(format!(
            "ERR this node's system clock shows {system_s}, which is more than {TOLERANCE_S} \
             seconds from {given_s}; correct the clock, or give the current Unix time in seconds"
        )));
    }
    Ok(())
}
