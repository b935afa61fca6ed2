//! Redis Cluster's manual topology subcommands, which are rejected with a reason.

use trefoil_commands::{Arg, ArgKind, Command, CommandError, Flags, Spec};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

use super::CHANGES;

const SLOT: &[Arg] = &[Arg::several("slot", ArgKind::Integer)];
const RANGES: &[Arg] = &[Arg {
    multiple: true,
    ..Arg::required(
        "range",
        ArgKind::Block(&[
            Arg::required("start-slot", ArgKind::Integer),
            Arg::required("end-slot", ArgKind::Integer),
        ]),
    )
}];

fn slots(_: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    Err(CommandError::Other("ERR slots cannot be assigned manually"))
}

fn epochs(_: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    Err(CommandError::Other("ERR epochs are granted by the cluster; FAILOVER begins a new one"))
}

fn joining(_: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    Err(CommandError::Other(
        "ERR to add a node, start it with --join HOST:PORT, using the peer port of any member",
    ))
}

fn leaving(_: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    Err(CommandError::Other(
        "ERR a node cannot leave its cluster by itself; stop it and run CLUSTER FORGET on \
         another member",
    ))
}

fn following(_: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    Err(CommandError::Other(
        "ERR roles are assigned by the cluster; use FAILOVER to change the leader",
    ))
}

pub(super) const ADDSLOTS: Command<NodeHandler> = Command::new(
    Spec {
        name: "addslots",
        arity: -3,
        summary: "Not supported: slots cannot be assigned manually.",
        args: SLOT,
        ..CHANGES
    },
    slots,
);

pub(super) const ADDSLOTSRANGE: Command<NodeHandler> = Command::new(
    Spec {
        name: "addslotsrange",
        arity: -4,
        since: "7.0.0",
        summary: "Not supported: slots cannot be assigned manually.",
        args: RANGES,
        ..CHANGES
    },
    slots,
);

pub(super) const DELSLOTS: Command<NodeHandler> =
    Command::new(Spec { name: "delslots", ..ADDSLOTS.spec }, slots);

pub(super) const DELSLOTSRANGE: Command<NodeHandler> =
    Command::new(Spec { name: "delslotsrange", ..ADDSLOTSRANGE.spec }, slots);

pub(super) const FLUSHSLOTS: Command<NodeHandler> = Command::new(
    Spec { name: "flushslots", arity: 2, summary: ADDSLOTS.spec.summary, ..CHANGES },
    slots,
);

pub(super) const SETSLOT: Command<NodeHandler> = Command::new(
    Spec {
        name: "setslot",
        arity: -4,
        summary: ADDSLOTS.spec.summary,
        args: &[
            Arg::required("slot", ArgKind::Integer),
            Arg::several("subcommand", ArgKind::String),
        ],
        ..CHANGES
    },
    slots,
);

pub(super) const BUMPEPOCH: Command<NodeHandler> = Command::new(
    Spec {
        name: "bumpepoch",
        arity: 2,
        summary: "Not supported: the cluster assigns epochs.",
        tips: &["nondeterministic_output"],
        ..CHANGES
    },
    epochs,
);

pub(super) const SET_CONFIG_EPOCH: Command<NodeHandler> = Command::new(
    Spec {
        name: "set-config-epoch",
        summary: BUMPEPOCH.spec.summary,
        args: &[Arg::required("config-epoch", ArgKind::Integer)],
        ..CHANGES
    },
    epochs,
);

pub(super) const MEET: Command<NodeHandler> = Command::new(
    Spec {
        name: "meet",
        arity: -4,
        summary: "Not supported: start the node with --join.",
        args: &[
            Arg::required("ip", ArgKind::String),
            Arg::required("port", ArgKind::Integer),
            Arg::optional("cluster-bus-port", "", ArgKind::Integer),
        ],
        ..CHANGES
    },
    joining,
);

pub(super) const REPLICATE: Command<NodeHandler> = Command::new(
    Spec {
        name: "replicate",
        arity: -3,
        summary: "Not supported: the cluster assigns roles.",
        args: &[Arg::several("node-id", ArgKind::String)],
        ..CHANGES
    },
    following,
);

pub(super) const RESET: Command<NodeHandler> = Command::new(
    Spec {
        name: "reset",
        arity: -2,
        flags: Flags::ADMIN.with(Flags::STALE).with(Flags::NOSCRIPT),
        summary: "Not supported: use CLUSTER FORGET on another member.",
        args: &[Arg {
            optional: true,
            ..Arg::required(
                "reset-type",
                ArgKind::OneOf(&[Arg::word("hard", "HARD"), Arg::word("soft", "SOFT")]),
            )
        }],
        ..CHANGES
    },
    leaving,
);
