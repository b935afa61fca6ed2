//! LATENCY HISTOGRAM: cumulative latency distributions by command.

use trefoil_commands::{Arg, ArgKind, Command, CommandError, Spec};
use trefoil_node::table::{Entry, TABLE};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_telemetry::timing::Distribution;
use trefoil_wire::Args;

use super::SUBCOMMAND;

pub(super) const HISTOGRAM: Command<NodeHandler> = Command::new(
    Spec {
        name: "histogram",
        arity: -2,
        since: "7.0.0",
        summary: "Returns cumulative latency histograms per command.",
        complexity: "O(N) where N is the number of commands with latency information being retrieved.",
        args: &[Arg {
            optional: true,
            multiple: true,
            ..Arg::required("command", ArgKind::String)
        }],
        ..SUBCOMMAND
    },
    histogram,
);

fn histogram(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let counters = &call.worker.node.counters;
    let found: Vec<(&str, Distribution)> = asked(call.args)
        .into_iter()
        .map(|entry| (&*entry.full_name, counters.latency(entry.id)))
        .filter(|(_, latency)| latency.total() > 0)
        .collect();
    let mut reply = call.reply();
    reply.map(found.len());
    for (name, latency) in found {
        reply.bulk(name.as_bytes());
        reply.map(2);
        reply.bulk(b"calls");
        reply.integer(latency.total() as i64);
        reply.bulk(b"histogram_usec");
        let bounds: Vec<(u64, u64)> = latency.cumulative().collect();
        reply.map(bounds.len());
        for (nanos, calls) in bounds {
            reply.integer(redis_micros(nanos) as i64);
            reply.integer(calls as i64);
        }
    }
    Ok(Flow::Continue)
}

/// Redis's histogram rounds a power of two up by 1/128, so it reports 33 microseconds instead
/// of 32.
fn redis_micros(nanos: u64) -> u64 {
    (nanos + nanos / 128 - 1) / 1_000
}

/// The named commands, with containers expanded to their subcommands, or all commands if none is
/// named.
fn asked(args: Args<'_>) -> Vec<&'static Entry> {
    if args.len() == 2 {
        return TABLE.with_subcommands().collect();
    }
    let mut found: Vec<&Entry> = Vec::new();
    for name in args.skip(2) {
        let (container, subcommand) = match name.iter().position(|&byte| byte == b'|') {
            Some(at) => (&name[..at], Some(&name[at + 1..])),
            None => (name, None),
        };
        match (TABLE.find(container), subcommand) {
            (Some(entry), None) => {
                found.push(entry);
                found.extend(&entry.subcommands);
            }
            (Some(entry), Some(name)) => found.extend(entry.subcommand(name)),
            (None, _) => {}
        }
    }
    let mut seen = trefoil_clock::SortedSet::new();
    found.retain(|entry| seen.insert(entry.id));
    found
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::test_node;

    #[test]
    fn bounds_are_those_that_redis_shows() {
        let bounds: Vec<u64> = (10..20).map(|power| redis_micros(1 << power)).collect();
        assert_eq!(bounds, [1, 2, 4, 8, 16, 33, 66, 132, 264, 528]);
    }

    #[test]
    fn commands_that_ran_are_reported_by_name() {
        let mut node = test_node(1);
        let mut client = node.client();
        for line in ["SET k v", "GET k", "GET k", "CLIENT ID", "CLIENT GETNAME"] {
            node.run(&mut client, line);
        }
        let get = node.run(&mut client, "LATENCY HISTOGRAM get nothing GET");
        assert!(get.starts_with("*2 $3 get *4 $5 calls :2 $14 histogram_usec *"), "{get}");
        assert!(get.ends_with(" :2"), "{get}");
        let client_commands = node.run(&mut client, "LATENCY HISTOGRAM client");
        assert!(client_commands.starts_with("*4 "), "{client_commands}");
        let one = node.run(&mut client, "LATENCY HISTOGRAM client|id client|nix nix|id");
        assert!(one.starts_with("*2 $9 client|id "), "{one}");
        assert!(node.run(&mut client, "LATENCY HISTOGRAM").contains(" $3 set "));
        node.check(&mut client, &[("CONFIG RESETSTAT", "+OK"), ("LATENCY HISTOGRAM get", "*0")]);
    }
}
