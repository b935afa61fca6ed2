//! HOME: gives keys to one region, and shows the rules.

mod change;
mod evacuate;

use trefoil_commands::{
    Arg, ArgKind, Availability, Command, CommandError, Flags, Group, Spec, Traits,
};
use trefoil_node::worker::{Flow, NodeHandler};
use trefoil_replica::merging::homes::Prefix;
use trefoil_replica::{HomeState, HomeStatus};

use crate::families::fields::{Fields, write_all};
use crate::families::help::{container, help, reply_help};

/// The commands that this module adds to the command table.
pub(crate) const COMMANDS: &[Command<NodeHandler>] = &[Command {
    spec: Spec {
        name: "home",
        arity: -2,
        summary: "Commands that choose the region in which the commands on certain keys run.",
        complexity: "Depends on subcommand.",
        ..BASE
    },
    run: container,
    subcommands: &[
        change::DEFAULT,
        change::DEL,
        evacuate::EVACUATE,
        HELP,
        LIST,
        OF,
        evacuate::RESUME,
        change::SET,
    ],
}];

const BASE: Spec = Spec {
    group: Group::Server,
    since: "7.2.0",
    complexity: "O(N) in the number of rules",
    on_proxy: Availability::Yes,
    ..Spec::BASE
};

const READS: Flags = Flags::STALE.with(Flags::NOSCRIPT);

const HELP: Command<NodeHandler> = help(|call| {
    let lines = [
        "HOME <subcommand> [<arg> ...]. Subcommands are:",
        "DEFAULT [<region>|LOCAL [MAJORITY] [WITHOUT <region> ...]]",
        "    Show or move the default home, which runs ordered commands on keys without a rule.",
        "SET <prefix> <region>|LOCAL [DB <n>] [MAJORITY] [WITHOUT <region> ...]",
        "    Run all commands on the keys with this prefix in one region, or move them there.",
        "    LOCAL, or *, runs them in the client's region: a lock can then have two holders.",
        "    An empty prefix stands for the whole database. DB defaults to the selected one.",
        "    MAJORITY lets a majority of the regions take over when the home is lost. All such",
        "    rules share one home, and prefer the region that was named last.",
        "    WITHOUT does not wait for lost regions: a lock can then have two holders, and a job",
        "    can run twice, until they learn of the change.",
        "DEL <prefix> [DB <n>] [WITHOUT <region> ...]",
        "    Remove a rule.",
        "EVACUATE <region> <heir> [WITHOUT <region> ...]",
        "    Move all homes of a region to another, and make its nodes unready.",
        "RESUME <region>",
        "    Undo EVACUATE.",
        "LIST",
        "    Show each rule, its state and the regions that it waits for.",
        "OF <key>",
        "    Return the home that a rule gives a key, or nil.",
        "HELP",
        "    Print this help.",
    ];
    reply_help(call, &lines)
});

const LIST: Command<NodeHandler> = Command::new(
    Spec {
        name: "list",
        arity: 2,
        flags: READS.with(Flags::ADMIN),
        summary: "Lists the rules, their states and the regions that they wait for.",
        traits: Traits::PROXY_ASKS_LEADER,
        ..BASE
    },
    |call| {
        let rules = call.worker.replica.home_statuses().into_iter();
        let is_listed = |rule: &HomeStatus| {
            rule.state != HomeState::Deleted || rule.overlaps.iter().any(|it| it.1.is_none())
        };
        write_all(&mut call.reply(), &Vec::from_iter(rules.filter(is_listed).map(describe)));
        Ok(Flow::Continue)
    },
);

const OF: Command<NodeHandler> = Command::new(
    Spec {
        name: "of",
        arity: 3,
        flags: READS,
        summary: "Returns the home that a rule gives a key.",
        complexity: "O(log N) in the number of rules",
        args: &[Arg::required("key", ArgKind::String)],
        ..BASE
    },
    |call| {
        let (table, db, key) =
            (call.worker.replica.home_table(), call.session.db, call.args.get(2));
        match table.as_ref().and_then(|table| Some(table.name(table.lookup(db, key).home?))) {
            Some(name) => call.reply().bulk(name.as_bytes()),
            None => call.reply().null(),
        }
        Ok(Flow::Continue)
    },
);

const NOT_MULTI_LEADER: CommandError = CommandError::Other(
    "ERR homes need multi-leader mode with r 1 and w 1; a single leader or majority quorums \
     already make locks and queues exclusive",
);

/// One row of HOME LIST, or the reply of HOME DEFAULT.
pub(crate) fn describe(rule: HomeStatus) -> Fields {
    let overlap = |(region, until_ms): (String, Option<u64>)| {
        let mut fields = Fields::default();
        fields.text("region", region);
        fields.optional("until-ms", until_ms);
        fields
    };
    let mut fields = Fields::default();
    let db = if rule.prefix == Prefix::DEFAULT { None } else { Some(rule.prefix.db.into()) };
    fields.text("prefix", rule.prefix.bytes);
    fields.optional("db", db);
    fields.text("region", rule.home.unwrap_or_default());
    fields.text("state", rule.state.name());
    fields.number("changed-ms", rule.changed_ms);
    fields.list("waiting-for", rule.waiting);
    fields.maps("overlaps", rule.overlaps.into_iter().map(overlap).collect());
    if rule.is_local {
        fields.flag("local", true);
    }
    if rule.is_majority {
        fields.flag("majority", true);
        fields.text("elected", rule.elected.unwrap_or_default());
    }
    if rule.is_restored {
        fields.flag("restored", true);
    }
    fields
}
