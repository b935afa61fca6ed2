//! TIME and LOLWUT.

use std::time::Duration;

use trefoil_commands::{
    Arg, ArgKind, Availability, Command, CommandError, Flags, Group, Spec, Traits, parse_i64,
};
use trefoil_config::version::TREFOIL_VERSION;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[TIME, LOLWUT];

const TIME: Command<NodeHandler> = Command::new(
    Spec {
        name: "time",
        arity: 1,
        flags: Flags::LOADING.with(Flags::STALE).with(Flags::FAST),
        group: Group::Server,
        since: "2.6.0",
        summary: "Returns the server's Unix time in seconds and microseconds.",
        tips: &["nondeterministic_output"],
        traits: Traits::NO_KEYSPACE,
        on_proxy: Availability::Yes,
        ..Spec::BASE
    },
    time,
);

fn time(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let now = Duration::from_micros(trefoil_replica::control::clock::now_us());
    let mut reply = call.reply();
    reply.array(2);
    reply.bulk(now.as_secs().to_string().as_bytes());
    reply.bulk(now.subsec_micros().to_string().as_bytes());
    Ok(Flow::Continue)
}

const LOLWUT: Command<NodeHandler> = Command::new(
    Spec {
        name: "lolwut",
        arity: -1,
        flags: Flags::READONLY.with(Flags::FAST),
        since: "5.0.0",
        summary: "Returns Trefoil's version and the Redis version that it reports.",
        args: &[Arg::optional("version", "VERSION", ArgKind::Integer)],
        tips: &[],
        ..TIME.spec
    },
    lolwut,
);

/// Ends as Redis's reply does, because programs that may not call INFO read the version there.
fn lolwut(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    if call.args.len() > 2 && call.args.get(1).eq_ignore_ascii_case(b"VERSION") {
        parse_i64(call.args.get(2)).ok_or(CommandError::NotInteger)?;
    }
    let redis_version = call.worker.replica.settings.presentation.redis_version();
    let text = format!("Trefoil {TREFOIL_VERSION}, reporting Redis ver. {redis_version}\n");
    call.reply().verbatim(*b"txt", text.as_bytes());
    Ok(Flow::Continue)
}

#[cfg(test)]
mod tests {

    use crate::test_node;

    #[test]
    fn the_time_is_two_numbers() {
        let mut node = test_node(1);
        let mut client = node.client();
        assert!(node.run(&mut client, "TIME").starts_with("*2 $10 "));
    }
}
