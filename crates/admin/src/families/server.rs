//! TIME.

use std::time::Duration;

use trefoil_commands::{Availability, Command, CommandError, Flags, Group, Spec, Traits};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[TIME];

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
    let now = Duration::from_micros(trefoil_replica::clock::now_us());
    let mut reply = call.reply();
    reply.array(2);
    reply.bulk(now.as_secs().to_string().as_bytes());
    reply.bulk(now.subsec_micros().to_string().as_bytes());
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
