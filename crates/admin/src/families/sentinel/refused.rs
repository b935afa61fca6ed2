//! SENTINEL's configuration subcommands, which are rejected with a reason.

use trefoil_commands::{Arg, ArgKind, Command, CommandError, Spec};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

use super::{ABOUT, OF_SERVICE};

const WORDS: &[Arg] = &[Arg { multiple: true, ..Arg::optional("argument", "", ArgKind::String) }];

const OTHERS: &str = "Not supported: a node monitors only its own cluster.";

fn others(_: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    Err(CommandError::Other(
        "ERR a node monitors only its own cluster; set its name with sentinel-name",
    ))
}

fn options(_: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    Err(CommandError::Other(
        "ERR Sentinel options are not supported; configure failover with KEYSPACE ALTER",
    ))
}

pub(super) const MONITOR: Command<NodeHandler> = Command::new(
    Spec {
        name: "monitor",
        arity: 6,
        summary: OTHERS,
        args: &[
            Arg::required("name", ArgKind::String),
            Arg::required("ip", ArgKind::String),
            Arg::required("port", ArgKind::Integer),
            Arg::required("quorum", ArgKind::Integer),
        ],
        ..ABOUT
    },
    others,
);

pub(super) const REMOVE: Command<NodeHandler> =
    Command::new(Spec { name: "remove", summary: OTHERS, ..OF_SERVICE }, others);

pub(super) const RESET: Command<NodeHandler> = Command::new(
    Spec {
        name: "reset",
        arity: 3,
        summary: "Not supported: the cluster manages its membership.",
        args: &[Arg::required("pattern", ArgKind::Pattern)],
        ..ABOUT
    },
    |_| {
        Err(CommandError::Other(
            "ERR the cluster manages its membership; remove a node with CLUSTER FORGET",
        ))
    },
);

/// The options include passwords, such as `auth-pass` and `sentinel-pass`.
const OPTIONS: Spec = Spec {
    arity: -2,
    summary: "Not supported: use KEYSPACE ALTER.",
    args: WORDS,
    is_secret: |_, at| at > 2,
    ..ABOUT
};

pub(super) const SET: Command<NodeHandler> =
    Command::new(Spec { name: "set", arity: -5, ..OPTIONS }, options);

pub(super) const CONFIG: Command<NodeHandler> =
    Command::new(Spec { name: "config", arity: -4, since: "6.2.0", ..OPTIONS }, options);

pub(super) const DEBUG: Command<NodeHandler> =
    Command::new(Spec { name: "debug", since: "7.0.0", ..OPTIONS }, options);

pub(super) const FLUSHCONFIG: Command<NodeHandler> = Command::new(
    Spec { name: "flushconfig", summary: "No effect: the cluster state is always saved.", ..ABOUT },
    |call| {
        call.reply().ok();
        Ok(Flow::Continue)
    },
);

pub(super) const SIMULATE_FAILURE: Command<NodeHandler> = Command::new(
    Spec {
        name: "simulate-failure",
        arity: -3,
        since: "3.2.0",
        summary: "Not supported: kill a node to simulate a failure.",
        args: WORDS,
        ..ABOUT
    },
    |_| Err(CommandError::Other("ERR failure simulation is not supported; kill a node instead")),
);
