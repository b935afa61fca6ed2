//! LATENCY: latency spikes and per-command histograms.

mod events;
mod histogram;
mod report;

use trefoil_commands::{Availability, Command, Flags, Group, Spec, Traits};
use trefoil_node::worker::NodeHandler;

use super::help::{container, help, reply_help};

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[Command {
    spec: Spec {
        name: "latency",
        arity: -2,
        group: Group::Server,
        since: "2.8.13",
        summary: "Latency monitoring commands.",
        complexity: "Depends on subcommand.",
        ..Spec::BASE
    },
    run: container,
    subcommands: &[
        report::DOCTOR,
        report::GRAPH,
        HELP,
        histogram::HISTOGRAM,
        events::HISTORY,
        events::LATEST,
        events::RESET,
    ],
}];

/// The defaults for all subcommands except HELP.
const SUBCOMMAND: Spec = Spec {
    arity: 2,
    flags: Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::LOADING).with(Flags::STALE),
    group: Group::Server,
    since: "2.8.13",
    tips: &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"],
    traits: Traits::PROXY_ASKS_LEADER,
    on_proxy: Availability::Yes,
    ..Spec::BASE
};

const HELP: Command<NodeHandler> = help(|call| {
    reply_help(
        call,
        &[
            "LATENCY <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
            "DOCTOR",
            "    Summarize the latency spikes and suggest remedies.",
            "GRAPH <event>",
            "    Plot the latency spikes of an event.",
            "HISTOGRAM [<command> ...]",
            "    How often commands took less than 1, 2, 4, ... microseconds.",
            "HISTORY <event>",
            "    The time and duration in milliseconds of each spike of an event.",
            "LATEST",
            "    Each event's name, the time and duration of its latest spike, and its maximum.",
            "RESET [<event> ...]",
            "    Clear the given events, or all.",
            "HELP",
            "    Show this help.",
        ],
    )
});
