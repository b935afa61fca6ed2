//! REPLICATION: inspects guarantees, lag, members and diverged archives.

mod backup;
mod clock;
mod copy;
mod diff;
mod diverged;
mod drain;
mod followers;
mod guarantees;
mod homes;
mod lag;
mod members;
mod peer;
mod promise;
mod repair;
mod scrub;
pub(crate) mod status;
#[cfg(test)]
mod testing;
mod verify;

use trefoil_commands::{Command, Flags, Group, Spec, Traits};
use trefoil_node::worker::NodeHandler;

use super::help::{container, help, reply_help};

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[Command {
    spec: Spec {
        name: "replication",
        arity: -2,
        group: Group::Server,
        since: "7.2.0",
        summary: "Replication monitoring and repair commands.",
        complexity: "Depends on subcommand.",
        traits: Traits::NEEDS_PERSISTENCE,
        subcommand_traits: Traits::NEEDS_PERSISTENCE,
        ..Spec::BASE
    },
    run: container,
    subcommands: &[
        clock::ACCEPT_CLOCK,
        backup::BACKUP,
        clock::CLOCK,
        diverged::DIVERGED,
        drain::DRAIN,
        members::FORGET,
        HELP,
        lag::LAG,
        members::MEMBERS,
        peer::PEER,
        promise::PROMISE,
        diverged::RECEIPTS,
        repair::REPAIR,
        scrub::SCRUB,
        status::STATUS,
        verify::VERIFY,
    ],
}];

/// The defaults for read-only subcommands.
const ABOUT: Spec = Spec {
    arity: -2,
    flags: Flags::LOADING.with(Flags::STALE),
    group: Group::Server,
    since: "7.2.0",
    ..Spec::BASE
};

/// Subcommands that show other nodes or their keys are in `@admin`, like ROLE.
const REVEALS: Flags = ABOUT.flags.with(Flags::REVEALS);

const HELP: Command<NodeHandler> = help(|call| {
    reply_help(
        call,
        &[
            "REPLICATION <subcommand> [<arg> ...]. Subcommands are:",
            "PROMISE [<keyspace>]",
            "    The current guarantees for acknowledged writes, and the writes at risk.",
            "LAG [<keyspace>]",
            "    The replication lag of each follower and region.",
            "STATUS",
            "    This node's part of `trefoil status` and the web console.",
            "CLOCK",
            "    This node's time, compared with the system clock and the peers.",
            "ACCEPT-CLOCK <unix-time-seconds>",
            "    Make this node's system clock the cluster's time. The argument confirms it.",
            "MEMBERS",
            "    The followers whose acknowledgements count.",
            "FORGET <node>",
            "    Permanently remove a follower and stop retaining log for it.",
            "DRAIN (MAINTENANCE|NOTICE|REMOVAL|CANCEL|CLIENTS)",
            "    Make this node unready and give up its roles: `trefoil cluster drain`.",
            "PEER",
            "    The peer port.",
            "DIVERGED LIST | SHOW <id> [<count>] | DIFF <id> [<count>] | APPLY <id> [IF-UNCHANGED] |",
            "DROP <id>",
            "    Manage archives of diverged writes: list them, show their changes, compare \
             them with",
            "    current values, reapply writes to unchanged keys, or delete them.",
            "DIVERGED FETCH <id> <offset> | STORE <file> <offset> <bytes> | STORE <file> <length> END",
            "    Copies an archive to the leader, where it can be applied: `trefoil diverged apply`.",
            "BACKUP SOURCE | BEGIN <lsn> | NEXT",
            "    Stream a consistent copy of the data: `trefoil backup create`.",
            "RECEIPTS",
            "    Past log truncations and the acknowledgement policy at the time.",
            "REPAIR MEMBERS | COMPARE <first> <end> | SAMPLE <db> <key> | READ <db> <key> |",
            "WRITE <db> <key> <token> <payload>",
            "    Compare and replace this node's copies of keys: `trefoil repair`.",
            "SCRUB [STATUS]",
            "    Check this node's files and replicas now, or show the results: `trefoil scrub`.",
            "REPAIR NODE | FOLLOWERS | RESYNC <leader-id>",
            "    Compare followers, and give this follower a full sync: `trefoil repair`.",
            "VERIFY",
            "    Compare this leader's data with each follower and each other region.",
            "    This can take a while; writes may continue meanwhile.",
            "HELP",
            "    Show this help.",
        ],
    )
});
