//! CONFIG: reads, changes and rewrites the configuration.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::{
    Arg, ArgKind, Availability, Command, CommandError, Flags, Group, Spec, Traits,
};
use trefoil_config::ConfigError;
use trefoil_config::event_classes::{PARAMETER, classes};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::control::policy;
use trefoil_replica::merging::ordered_writes;

use super::help::{container, help, reply_help};
use super::keyspace;
use super::ordered::configure;

/// The commands that this module adds to the command table.
pub(super) const COMMANDS: &[Command<NodeHandler>] = &[Command {
    spec: Spec {
        name: "config",
        arity: -2,
        group: Group::Server,
        since: "2.0.0",
        summary: "Configuration commands.",
        complexity: "Depends on subcommand.",
        ..Spec::BASE
    },
    run: container,
    subcommands: &[GET, HELP, RESETSTAT, REWRITE, SET],
}];

const ADMIN: Spec = Spec {
    flags: Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::LOADING).with(Flags::STALE),
    group: Group::Server,
    since: "2.0.0",
    ..Spec::BASE
};

const GET: Command<NodeHandler> = Command::new(
    Spec {
        name: "get",
        arity: -3,
        summary: "Returns parameters whose names match patterns.",
        complexity: "O(N) in the number of patterns",
        args: &[Arg::several("parameter", ArgKind::String)],
        traits: Traits::PROXY_ASKS_LEADER.with(Traits::DESCRIBES_NODE),
        on_proxy: Availability::Yes,
        ..ADMIN
    },
    get,
);

fn get(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let mut found: Vec<(&'static str, Vec<u8>)> = Vec::new();
    for pattern in call.args.skip(2) {
        for (name, value) in trefoil_config::get(&call.worker.replica.settings, pattern) {
            if found.iter().all(|(known, _)| *known != name) {
                found.push((name, value));
            }
        }
    }
    let mut reply = call.reply();
    reply.map(found.len());
    for (name, value) in found {
        reply.bulk(name.as_bytes());
        reply.bulk(&value);
    }
    Ok(Flow::Continue)
}

const SET: Command<NodeHandler> = Command::new(
    Spec {
        name: "set",
        arity: -4,
        summary: "Changes parameters atomically.",
        complexity: "O(N) in the number of parameters",
        args: &[Arg {
            multiple: true,
            ..Arg::required(
                "data",
                ArgKind::Block(&[
                    Arg::required("parameter", ArgKind::String),
                    Arg::required("value", ArgKind::String),
                ]),
            )
        }],
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        // A refused call may have a misspelled name, or a password of several words.
        is_secret: |args, at| {
            let may_be_secret =
                |name| trefoil_config::find(name).is_none() || trefoil_config::is_secret(name);
            let is_misplaced =
                at % 2 == 0 && at > 2 && trefoil_config::find(args.get(at)).is_none();
            is_misplaced || (at > 2 && at % 2 == 1 && may_be_secret(args.get(at - 1)))
        },
        ..ADMIN
    },
    set,
);

fn set(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    if !call.args.len().is_multiple_of(2) {
        return Err(CommandError::WrongArity("config|set"));
    }
    let words: Vec<&[u8]> = call.args.skip(2).iter().collect();
    let pairs: Vec<(&[u8], &[u8])> =
        words.as_chunks::<2>().0.iter().map(|[name, value]| (*name, *value)).collect();
    let replica = &call.worker.replica;
    let is_cluster_wide = |name: &[u8]| {
        (replica.topology().is_managed() && keyspace::is_cluster_wide(name))
            || (replica.topology().merges()
                && policy::replicated(name) == Some(ordered_writes::NAME))
    };
    if let Some((name, _)) = pairs.iter().find(|(name, _)| is_cluster_wide(name)) {
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        let reason =
            format!("this is a cluster-wide policy; use KEYSPACE ALTER default {name} ...");
        let error = ConfigError::Refused { name, reason };
        return Err(CommandError::Detailed(format!("ERR {error}")));
    }
    policy::check_change(replica, &pairs)
        .map_err(|reason| CommandError::Detailed(format!("ERR {reason}")))?;
    let sets_password = pairs.iter().any(|(name, value)| {
        name.eq_ignore_ascii_case(b"requirepass")
            || (name.eq_ignore_ascii_case(b"requirepass-alternate") && !value.is_empty())
    });
    if sets_password && !call.worker.node.users().default_account().uses_requirepass {
        let reason = "ACL rules set the default user's passwords; use ACL SETUSER default".into();
        let error = ConfigError::Refused { name: "requirepass".into(), reason };
        return Err(CommandError::Detailed(format!("ERR {error}")));
    }
    let node = &call.worker.node;
    let flags = pairs.iter().find(|(name, _)| name.eq_ignore_ascii_case(PARAMETER.as_bytes()));
    if let Some(flags) = flags.and_then(|(_, letters)| classes(letters))
        && node.hub.has_event_subscribers()
        && !node.prepare_for_events(flags)
        && !call.worker.is_in_exec()
    {
        return Ok(Flow::Retry);
    }
    configure(call, &pairs, |error| CommandError::Detailed(format!("ERR {error}")))
}

const REWRITE: Command<NodeHandler> = Command::new(
    Spec {
        name: "rewrite",
        arity: 2,
        since: "2.8.0",
        summary: "Saves the current settings to the configuration file.",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..ADMIN
    },
    rewrite,
);

fn rewrite(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    call.check_disk()?;
    let node = &call.worker.node;
    // Otherwise the rewritten file would contradict the manifest at the next start.
    trefoil_config::rewrite(&node.replica.settings, &|| {
        trefoil_replica::storage::manifest::store_rewritten_policies(
            node.replica.manifest.get(),
            &node.replica.settings,
        )
    })
    .map_err(|error| CommandError::Detailed(format!("ERR {error}")))?;
    call.reply().ok();
    Ok(Flow::Continue)
}

const RESETSTAT: Command<NodeHandler> = Command::new(
    Spec {
        name: "resetstat",
        arity: 2,
        summary: "Sets the counters that INFO shows to zero.",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        on_proxy: Availability::Yes,
        ..ADMIN
    },
    resetstat,
);

fn resetstat(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let node = &call.worker.node;
    node.counters.reset();
    node.cross_slot.reset();
    node.acl.log.reset_counts();
    for count in [&node.clients.evicted, &node.memory.defrag_hits, &node.memory.defrag_misses] {
        count.store(0, Relaxed);
    }
    node.replica.keyspace.sum(|tally| {
        for count in
            [&tally.hits, &tally.misses, &tally.expired, &tally.expired_fields, &tally.evicted]
        {
            count.reset();
        }
        &tally.evicted
    });
    call.worker.replica.keyspace.lazy_free().freed.store(0, Relaxed);
    call.reply().ok();
    Ok(Flow::Continue)
}

const HELP: Command<NodeHandler> = help(|call| {
    reply_help(
        call,
        &[
            "CONFIG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
            "GET <pattern> [<pattern> ...]",
            "    Parameters whose names match the patterns, with their values.",
            "SET <parameter> <value> [<parameter> <value> ...]",
            "    Change parameters atomically.",
            "RESETSTAT",
            "    Set the counters of INFO to zero.",
            "REWRITE",
            "    Save the current settings to the configuration file.",
            "HELP",
            "    Show this help.",
        ],
    )
});

#[cfg(test)]
mod tests {
    use trefoil_config::settings::Fsync;

    use crate::test_node;

    #[test]
    fn parameters_are_shown_and_changed() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(
            &mut client,
            &[
                ("CONFIG GET maxmemory", "*2 $9 maxmemory $1 0"),
                ("CONFIG GET none", "*0"),
                ("CONFIG SET maxmemory 1mb timeout 5", "+OK"),
                (
                    "CONFIG GET maxmemory maxmemory timeou?",
                    "*4 $9 maxmemory $7 1048576 $7 timeout $1 5",
                ),
                ("CONFIG SET appendfsync always", "+OK"),
                ("CONFIG GET fsync", "*2 $5 fsync $6 always"),
                ("CONFIG SET maxmemory", "-ERR wrong number of arguments for 'config|set' command"),
                ("CONFIG SET a b c", "-ERR wrong number of arguments for 'config|set' command"),
                (
                    "CONFIG SET nothing 1",
                    "-ERR Unknown option or number of arguments for CONFIG SET - 'nothing'",
                ),
                (
                    "CONFIG SET timeout 6 maxmemory x",
                    "-ERR CONFIG SET failed (possibly related to argument 'maxmemory') - argument \
                     must be a memory value",
                ),
                ("CONFIG GET timeout", "*2 $7 timeout $1 5"),
                ("CONFIG REWRITE", "-ERR The server is running without a config file"),
            ],
        );
        assert_eq!(node.node.replica.log.fsync(), Fsync::Always);
        assert!(node.run(&mut client, "CONFIG HELP").starts_with("*11 +CONFIG"));
    }

    #[test]
    fn an_lfu_policy_turns_on_frequency_counting() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(
            &mut client,
            &[("CONFIG SET maxmemory-policy allkeys-lfu", "+OK"), ("SET k v", "+OK")],
        );
        assert_eq!(node.run(&mut client, "OBJECT FREQ k"), ":5");
        node.check(&mut client, &[("CONFIG SET maxmemory-policy allkeys-lru", "+OK")]);
        assert!(node.run(&mut client, "OBJECT FREQ k").starts_with("-ERR An LFU maxmemory policy"));
    }

    #[test]
    fn resetstat_resets_the_counters() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(
            &mut client,
            &[("GET a", "$-1"), ("INCR a b", "-ERR wrong number of arguments for 'incr' command")],
        );
        assert_eq!(node.node.replica.keyspace.sum(|tally| &tally.misses), 1);
        assert_eq!(node.node.counters.errors().len(), 1);
        node.check(&mut client, &[("CONFIG RESETSTAT", "+OK")]);
        assert_eq!(node.node.replica.keyspace.sum(|tally| &tally.misses), 0);
        assert!(node.node.counters.errors().is_empty());
    }
}
