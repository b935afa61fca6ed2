//! KEYSPACE: the keyspaces and their policies. There is one, `default`.

mod cluster_wide;
mod policy;
mod replicated;

use trefoil_commands::{Arg, ArgKind, Command, CommandError, Flags, Group, Spec, Traits};
use trefoil_config::ConfigError;
use trefoil_config::settings::OrderedWrites;
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::Replica;
use trefoil_replica::merging::ordered_writes;

use super::fields::Fields;
use super::help::{container, help, reply_help};
use super::ordered::configure;

pub(super) use policy::is_cluster_wide;

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[Command {
    spec: Spec {
        name: "keyspace",
        arity: -2,
        group: Group::Server,
        since: "7.2.0",
        summary: "Commands that manage keyspaces and their policies.",
        complexity: "Depends on subcommand.",
        ..Spec::BASE
    },
    run: container,
    subcommands: &[ALTER, HELP, INFO, LIST, SHOW],
}];

/// The keyspace of databases 0 to 15.
pub(super) const DEFAULT: &str = "default";

/// The optional keyspace argument, which defaults to `default`.
pub(super) const NAME: Arg = Arg::optional("keyspace", "", ArgKind::String);

const ABOUT: Spec = Spec {
    flags: Flags::LOADING.with(Flags::STALE),
    group: Group::Server,
    since: "7.2.0",
    ..Spec::BASE
};

/// Checks the optional keyspace argument. Refuses an unknown name, or any further argument.
pub(super) fn check_name(call: &NodeCall<'_>, at: usize) -> Result<(), CommandError> {
    match call.args.len() {
        len if len <= at => Ok(()),
        len if len > at + 1 => Err(CommandError::Syntax),
        _ => check(call.args.get(at)),
    }
}

fn check(name: &[u8]) -> Result<(), CommandError> {
    if name == DEFAULT.as_bytes() {
        return Ok(());
    }
    Err(CommandError::Detailed(format!("ERR there is no keyspace '{}'", shown(name))))
}

fn shown(name: &[u8]) -> String {
    String::from_utf8_lossy(&name[..name.len().min(128)]).into_owned()
}

const LIST: Command<NodeHandler> = Command::new(
    Spec { name: "list", arity: 2, summary: "Lists the keyspaces.", ..ABOUT },
    |call| {
        let mut reply = call.reply();
        reply.array(1);
        reply.bulk(DEFAULT.as_bytes());
        Ok(Flow::Continue)
    },
);

const INFO: Command<NodeHandler> = Command::new(
    Spec {
        name: "info",
        arity: -2,
        summary: "Returns the policies and size of a keyspace.",
        args: &[NAME],
        ..ABOUT
    },
    info,
);

const SHOW: Command<NodeHandler> =
    Command::new(Spec { name: "show", summary: "The same as KEYSPACE INFO.", ..INFO.spec }, info);

fn info(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    check_name(call, 2)?;
    describe(&call.worker.node).write(&mut call.reply());
    Ok(Flow::Continue)
}

/// The reply of KEYSPACE INFO.
pub(super) fn describe(node: &Node) -> Fields {
    let mut fields = Fields::default();
    fields.text("name", DEFAULT);
    fields.text("mode", node.topology().mode.name());
    for option in OPTIONS.iter().filter(|it| **it != ordered_writes::NAME) {
        let parameter = trefoil_config::find(option.as_bytes()).expect("options are parameters");
        fields.text(option, &*String::from_utf8_lossy(&parameter.text(&node.replica.settings)));
    }
    fields.text(ordered_writes::NAME, ordered_writes_in_force(&node.replica));
    policy::show(&policy::agreed(node), &mut fields);
    cluster_wide::show(node, &mut fields);
    if node.topology().merges() {
        fields.text(
            "n",
            node.replica.settings.replication.copies().map_or("all".into(), |n| n.to_string()),
        );
    }
    fields.text("databases", "0-15");
    fields.number("keys", (0..16).map(|db| node.replica.keyspace.len(db)).sum());
    fields.number("memory", node.replica.keyspace.memory());
    fields.number("epoch", node.replica.replication.epoch().0);
    fields.number("lsn", node.replica.keyspace.sequencer().last_lsn().0);
    fields
}

/// The value of `ordered-writes`, with `auto` replaced by what it means now.
fn ordered_writes_in_force(replica: &Replica) -> &'static str {
    let is_chosen = replica.settings.replication.ordered_writes() == OrderedWrites::All;
    if is_chosen || replica.merging.orders_all_writes(replica) { "all" } else { "conditional" }
}

/// The alterable options. While there is one keyspace, they are configuration parameters.
const OPTIONS: &[&str] =
    &["fsync", "acks", "ack-level", "on-lost-acks", "r", "w", "sloppy", "ordered-writes"];

const ALTER: Command<NodeHandler> = Command::new(
    Spec {
        name: "alter",
        arity: -5,
        flags: ABOUT.flags.with(Flags::ADMIN).with(Flags::NOSCRIPT),
        summary: "Changes a keyspace's policies atomically.",
        complexity: "O(N) in the number of policies",
        args: &[
            Arg::required("keyspace", ArgKind::String),
            Arg {
                multiple: true,
                ..Arg::required(
                    "data",
                    ArgKind::Block(&[
                        Arg::required("option", ArgKind::String),
                        Arg::required("value", ArgKind::String),
                    ]),
                )
            },
            Arg::optional("force", "FORCE", ArgKind::PureToken),
        ],
        traits: Traits::NEEDS_PERSISTENCE,
        ..ABOUT
    },
    alter,
);

/// Validates every option, then changes the replicated policies, then the consensus ones.
fn alter(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    check(call.args.get(2))?;
    let words: Vec<&[u8]> = call.args.skip(3).iter().collect();
    let (pairs, rest) = words.as_chunks::<2>();
    let forces_n = matches!(words[..], [name, _, last]
        if name.eq_ignore_ascii_case(b"n") && last.eq_ignore_ascii_case(b"force"));
    if !rest.is_empty() && !forces_n {
        return Err(CommandError::WrongArity("keyspace|alter"));
    }
    if let Some([_, n]) = pairs.iter().find(|[name, _]| name.eq_ignore_ascii_case(b"n")) {
        return match pairs.len() {
            1 => super::merging::member::set_n(call, n),
            _ => Err(CommandError::Other("ERR changing n moves data, so alter it on its own")),
        };
    }
    for name in cluster_wide::NAMES {
        match pairs.iter().find(|[it, _]| it.eq_ignore_ascii_case(name.as_bytes())) {
            Some([_, value]) if pairs.len() == 1 => return cluster_wide::alter(call, name, value),
            Some(_) => {
                return Err(CommandError::Detailed(format!(
                    "ERR {name} must be altered on its own"
                )));
            }
            None => {}
        }
    }
    let options = || OPTIONS.iter().chain(policy::OWN).chain(cluster_wide::NAMES).copied();
    let is_option = |name: &[u8]| options().any(|o| name.eq_ignore_ascii_case(o.as_bytes()));
    if let Some([name, _]) = pairs.iter().find(|[name, _]| !is_option(name)) {
        let (name, options) = (shown(name), options().collect::<Vec<_>>().join(", "));
        let text = format!("ERR '{name}' can't be altered; the policies are: {options}");
        return Err(CommandError::Detailed(text));
    }
    let pairs: Vec<(&[u8], &[u8])> = pairs.iter().map(|[name, value]| (*name, *value)).collect();
    if call.session.waiting.is_none() {
        policy::validate(call, &pairs)?;
        if !replicated::alter(call, &pairs)? {
            return Ok(Flow::Retry);
        }
    }
    if policy::needs_consensus(&call.worker.node, &pairs) {
        return policy::alter(call, &pairs);
    }
    configure(call, &pairs, refused)
}

fn refused(error: ConfigError) -> CommandError {
    match error {
        ConfigError::Refused { name, reason } => {
            CommandError::Detailed(format!("ERR {name}: {reason}"))
        }
        ConfigError::Unknown(_) => CommandError::Syntax,
    }
}

const HELP: Command<NodeHandler> = help(|call| {
    reply_help(
        call,
        &[
            "KEYSPACE <subcommand> [<arg> ...]. Subcommands are:",
            "LIST",
            "    Names of keyspaces.",
            "INFO [<keyspace>] | SHOW [<keyspace>]",
            "    Policies and size of a keyspace.",
            "ALTER <keyspace> <option> <value> [<option> <value> ...]",
            "    Change policies, all or none: fsync always|everysec|no,",
            "    acks async|semi-sync:k|sync|cross-zone, ack-level received|flushed|applied,",
            "    on-lost-acks block|degrade, failover automatic|manual, max-loss <records>|any,",
            "    failover-timeout <milliseconds> (on its own),",
            "    leader-zones <zone>[,<zone> ...]|any (on its own),",
            "    r and w 1..8|quorum|all|local_quorum, sloppy yes|no,",
            "    ordered-writes auto|conditional|all, n 2..8 [FORCE] (on its own).",
            "HELP",
            "    Show this help.",
        ],
    )
});

#[cfg(test)]
mod tests {
    use trefoil_config::settings::Fsync;
    use trefoil_replica::single_leader::replication::PeerCommand;

    use crate::test_node;

    #[test]
    fn the_keyspace_is_shown_and_altered() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(
            &mut client,
            &[
                ("KEYSPACE LIST", "*1 $7 default"),
                ("KEYSPACE ALTER default FSYNC always", "+OK"),
                (
                    "KEYSPACE ALTER default fsync never",
                    "-ERR fsync: argument(s) must be one of the following: always, everysec, no",
                ),
                (
                    "KEYSPACE ALTER default mode x",
                    "-ERR 'mode' can't be altered; the policies are: fsync, acks, ack-level, on-lost-acks, \
                     r, w, sloppy, ordered-writes, failover, max-loss, failover-timeout, \
                     leader-zones",
                ),
                (
                    "KEYSPACE ALTER default fsync no ordered-writes all",
                    "-ERR ordered-writes all needs leaderless mode; a single leader orders all writes",
                ),
                (
                    "KEYSPACE ALTER default fsync no acks",
                    "-ERR wrong number of arguments for 'keyspace|alter' command",
                ),
                ("KEYSPACE ALTER none fsync no", "-ERR there is no keyspace 'none'"),
                ("KEYSPACE INFO a b", "-ERR syntax error"),
            ],
        );
        assert_eq!(node.node.replica.log.fsync(), Fsync::Always);
        let info = node.run(&mut client, "KEYSPACE INFO");
        assert!(info.contains("$5 fsync $6 always"), "{info}");
    }

    #[test]
    fn policies_are_altered_together_or_not_at_all() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(
            &mut client,
            &[
                (
                    "KEYSPACE ALTER default acks semi-sync:2 ack-level flushed on-lost-acks degrade",
                    "+OK",
                ),
                (
                    "KEYSPACE ALTER default acks sync ack-level seen",
                    "-ERR ack-level: argument(s) must be one of the following: received, flushed, \
                     applied",
                ),
                (
                    "KEYSPACE ALTER default acks most",
                    "-ERR acks: argument must be async, semi-sync:k with k from 1 to 64, sync or cross-zone",
                ),
                ("KEYSPACE ALTER default acks sync ACKS async", "-ERR ACKS: duplicate parameter"),
                ("CONFIG GET acks", "*2 $4 acks $11 semi-sync:2"),
            ],
        );
        let info = node.run(&mut client, "KEYSPACE INFO default");
        let policies =
            "$4 acks $11 semi-sync:2 $9 ack-level $7 flushed $12 on-lost-acks $7 degrade";
        assert!(info.contains(policies), "{info}");
        let mut asked = std::iter::from_fn(|| node.node.replica.replication.orders.take());
        assert!(asked.any(|order| order == PeerCommand::Reconfigure));
    }

    #[test]
    fn a_policy_is_in_force_when_the_reply_comes() {
        let mut node = test_node(1);
        let mut client = node.client();
        let replication = &node.node.replica.replication;
        replication.set_configured(replication.configuration());
        node.check(&mut client, &[("KEYSPACE ALTER default acks sync", "")]);
        let replication = &node.node.replica.replication;
        replication.set_configured(replication.configuration());
        node.check(
            &mut client,
            &[
                ("KEYSPACE ALTER default acks sync", "+OK"),
                ("KEYSPACE ALTER default fsync always", "+OK"),
                ("CONFIG SET min-replicas-to-write 1", ""),
            ],
        );
        node.pass_ms(10_000);
        let answer = node.run(&mut client, "CONFIG SET min-replicas-to-write 1");
        assert!(answer.starts_with("-UNKNOWN the request was accepted"), "{answer}");
    }
}
