//! Lists the commands that have each property, so that none gains or loses one through `..`.

use std::fmt::Debug;

use trefoil_clock::SortedSet;
use trefoil_commands::{
    AclExemption, Availability, ChannelUse, Conditional, Flags, Group, RouteClass, Spec, Traits,
    Writes,
};
use trefoil_node::table::{Entry, Run, TABLE};

const TRAITS: &[(Traits, &str)] = &[
    (Traits::EXTERNAL_EFFECTS, "migrate"),
    (Traits::IDEMPOTENCE_KEY, "xadd"),
    (Traits::APPENDS_CHANGES, "changes.append"),
    (Traits::ALWAYS_TOUCHES, "touch"),
    (Traits::DELETES_IF_REFUSED, "mc.set"),
    (Traits::SELECTS_DB, "select"),
    (Traits::NO_KEYSPACE, "time lolwut"),
    (
        Traits::MEMCACHED,
        "mc.append mc.cas mc.claim mc.decr mc.del mc.expireall mc.flushat mc.gat mc.get mc.incr \
         mc.keys mc.noop mc.set",
    ),
    (
        Traits::KEEPS_CACHING,
        "client|caching client|capa client|getname client|getredir client|help client|id \
         client|info client|kill client|list client|no-evict client|no-touch client|pause \
         client|reply client|setinfo client|setname client|tracking client|trackinginfo \
         client|unblock client|unpause",
    ),
    (
        Traits::ABOUT_USERS,
        "acl|cat acl|deluser acl|dryrun acl|genpass acl|getuser acl|help acl|list acl|load \
         acl|log acl|revoke-tokens acl|save acl|setuser acl|users acl|whoami",
    ),
    (Traits::MAY_CLAIM_TOKEN, "mc.get"),
    (Traits::RENEWS, "expire pexpire expireat pexpireat persist getex"),
    (Traits::KEY_PATTERNS, "sort sort_ro"),
    (Traits::NAMES_DATABASE, "copy move"),
    (Traits::COPIES_VALUE, "copy move rename renamenx"),
    (Traits::ALL_DATABASES, "flushall"),
    (Traits::SPLITS_BY_SHARD, "json.mget"),
    (Traits::RESTORES_SLOTS, "restore unlink"),
    (Traits::ANY_NODE, "sunsubscribe"),
    (Traits::NEVER_FORWARDED, "ssubscribe"),
    (Traits::POLLS, "changes|read"),
    (
        Traits::PROXY_ASKS_LEADER,
        "session|token config|get commandlog|get commandlog|len commandlog|reset lastsave \
         latency|doctor latency|graph latency|histogram latency|history latency|latest \
         latency|reset memory|doctor memory|stats slowlog|get slowlog|len slowlog|reset home|list \
         hotkeys|get hotkeys|reset hotkeys|start hotkeys|stop",
    ),
    (Traits::LOGS_REPLY, "conflict|resolve"),
    (
        Traits::ABOUT_SESSION,
        "session|author \
         consistency session|help session|outcome session|reads session|resume \
         session|route session|routing session|shards session|token session|user session|idle \
         session|sync",
    ),
    (
        Traits::WHILE_SUBSCRIBED,
        "subscribe unsubscribe psubscribe punsubscribe ssubscribe sunsubscribe ping quit reset",
    ),
    (Traits::STARTS_PAUSE, "client|pause"),
    (Traits::PREPARES_IN_MULTI, "replicaof slaveof"),
    (
        Traits::DEBUG_ONLY,
        "debug|digest debug|digest-value debug|error debug|help debug|loadaof debug|object \
         debug|protocol debug|quicklist-packed-threshold debug|reload debug|set-active-expire \
         debug|sleep debug|type-sample debug|types",
    ),
    (
        Traits::CLUSTER_EMULATION,
        "cluster|info cluster|links cluster|myid cluster|myshardid cluster|nodes \
         cluster|replicas cluster|shards cluster|slaves cluster|slots",
    ),
    (
        Traits::SENTINEL_EMULATION,
        "sentinel|ckquorum sentinel|config sentinel|debug sentinel|failover \
         sentinel|flushconfig sentinel|get-master-addr-by-name \
         sentinel|get-primary-addr-by-name sentinel|help sentinel|is-master-down-by-addr \
         sentinel|is-primary-down-by-addr sentinel|master sentinel|masters sentinel|monitor \
         sentinel|myid sentinel|pending-scripts sentinel|primaries sentinel|primary \
         sentinel|remove sentinel|replicas sentinel|reset sentinel|sentinels sentinel|set \
         sentinel|simulate-failure sentinel|slaves",
    ),
    (
        Traits::NEEDS_PERSISTENCE,
        "save bgsave changes changes|help changes|read changes|slot bgrewriteaof waitaof \
         debug|reload debug|loadaof replicaof slaveof sync psync failover replication \
         replication|accept-clock replication|backup replication|clock replication|diverged \
         replication|drain replication|forget replication|help replication|lag \
         replication|members replication|peer replication|promise replication|receipts \
         replication|repair replication|scrub replication|status replication|verify \
         keyspace|alter cluster|failover cluster|forget cluster|promote-voter \
         cluster|demote-voter sentinel|failover migration|claim migration|export migration|fence \
         migration|hold migration|import migration|mark migration|open migration|status \
         migration|unfence",
    ),
    (
        Traits::SETS_STREAM_CONTEXT,
        "hello select consistency session|resume session|shards session|routing session|reads \
         session|author session|idle multi",
    ),
    (
        Traits::STREAM_PROTOCOL,
        "hello select consistency session|resume session|shards session|routing session|reads \
         session|idle session|token session|outcome ping client|tracking replication|promise \
         session|author session|sync",
    ),
    (Traits::FOLLOWER_HANDSHAKE, "replication|peer session|user"),
    (Traits::GATEWAY_PROTOCOL, "quit mc.noop"),
    (
        Traits::DESCRIBES_NODE,
        "info client|list config|get slowlog|get inspect|activity inspect|conflicts inspect|key \
         inspect|memory inspect|name inspect|scan inspect|value",
    ),
    (
        Traits::MIGRATION,
        "migration.digest migration.dump migration.restore changes|help changes|read changes|slot",
    ),
];

const ROUTES: &[(RouteClass, &str)] = &[
    (RouteClass::Read, "function|list function|dump conflict|siblings changes|read debug|object"),
    (RouteClass::Write, "conflict|resolve once"),
    (RouteClass::Scan, "scan"),
    (RouteClass::Watch, "watch"),
    (RouteClass::Unwatch, "unwatch"),
    (RouteClass::Multi, "multi"),
    (RouteClass::Exec, "exec"),
    (RouteClass::Discard, "discard"),
    (RouteClass::CountsReplicas, "wait waitaof"),
    (RouteClass::FindsReplicas, "session|route"),
];

const CONDITIONAL: &[(Conditional, &str)] = &[
    (
        Conditional::Always,
        "once setnx msetnx getset getdel delifeq hsetnx hgetdel renamenx smove lpop rpop lmpop \
         lmove rpoplpush blpop brpop blmpop blmove brpoplpush spop zpopmin zpopmax zmpop \
         bzpopmin bzpopmax bzmpop xreadgroup xclaim xautoclaim changes.append json.arrpop \
         mc.cas mc.append mc.incr mc.decr mc.del mc.gat mc.claim eval evalsha fcall",
    ),
    (Conditional::Weak, "zrem lrem rename move"),
    (
        Conditional::WithOptions {
            first: 3,
            options: &["nx", "xx", "get", "ifeq", "ifne", "ifdeq", "ifdne"],
        },
        "set msetex",
    ),
    (Conditional::WithOptions { first: 2, options: &["ifeq", "ifne", "ifdeq", "ifdne"] }, "delex"),
    (
        Conditional::WithOptions { first: 2, options: &["lbound", "ubound", "saturate", "enx"] },
        "increx",
    ),
    (Conditional::WithOptions { first: 3, options: &["acked"] }, "xackdel"),
    (Conditional::WithOptions { first: 4, options: &["nx", "xx"] }, "json.set"),
    (Conditional::WeakWithout { first: 2, options: &["idmp", "idmpauto"] }, "xadd"),
    (Conditional::WithOptions { first: 2, options: &["fnx", "fxx", "nx", "xx"] }, "hsetex"),
    (
        Conditional::WithOptions { first: 2, options: &["nx", "xx", "gt", "lt"] },
        "zadd geoadd expire pexpire expireat pexpireat",
    ),
    (
        Conditional::WithOptions { first: 3, options: &["nx", "xx", "gt", "lt"] },
        "hexpire hpexpire hexpireat hpexpireat",
    ),
];

const WRITES: &[(Writes, &str)] = &[
    (Writes::BLIND, "set setex psetex mset msetex mc.set"),
    (
        Writes::ORDERED,
        "incr decr incrby decrby incrbyfloat increx append hincrby hincrbyfloat zincrby hexpire \
         hpexpire hexpireat hpexpireat hpersist hgetex json.numincrby json.nummultby \
         json.numpowby json.toggle json.strappend",
    ),
    (Writes::OrderedWith { first: 2, options: &["incr"] }, "zadd"),
    (Writes::OrderedWith { first: 2, options: &["incrby"] }, "bitfield"),
];

/// The writes that `ordered-writes all` leaves where they are, because they name no key.
const KEYLESS_WRITES: &str = "flushall flushdb swapdb mc.expireall conflict|handler";

const CHANNELS: &[(ChannelUse, &str)] = &[
    (ChannelUse::Publishes, "publish spublish"),
    (ChannelUse::Subscribes, "subscribe ssubscribe"),
    (ChannelUse::SubscribesToPatterns, "psubscribe"),
];

const ACL_EXEMPTIONS: &[(AclExemption, &str)] = &[
    (AclExemption::Peer, "session|shards session|reads session|idle session|sync multi"),
    (
        AclExemption::Stream,
        "session|token session|resume session|author session|outcome inspect|activity \
         inspect|conflicts inspect|key inspect|memory inspect|name inspect|scan inspect|value",
    ),
    (AclExemption::PeerOrDelegated, "session|routing"),
    (AclExemption::SlotAppender, "changes|slot"),
    (
        AclExemption::Delegated,
        "select changes.append consistency ping client|tracking replication|promise \
         replication|peer",
    ),
    (AclExemption::Relay, "publish spublish"),
];

const ON_SENTINEL_PORT: &str = "acl acl|cat acl|deluser acl|revoke-tokens \
     acl|dryrun acl|genpass acl|getuser acl|help acl|list acl|load \
     acl|log acl|save acl|setuser acl|users acl|whoami auth command command|count \
     command|docs command|getkeys command|getkeysandflags command|help command|info \
     command|list hello info ping psubscribe punsubscribe quit role sentinel \
     sentinel|ckquorum sentinel|config sentinel|debug sentinel|failover \
     sentinel|flushconfig sentinel|get-master-addr-by-name \
     sentinel|get-primary-addr-by-name sentinel|help sentinel|is-master-down-by-addr \
     sentinel|is-primary-down-by-addr sentinel|master sentinel|masters sentinel|monitor \
     sentinel|myid sentinel|pending-scripts sentinel|primaries sentinel|primary \
     sentinel|remove sentinel|replicas sentinel|reset sentinel|sentinels sentinel|set \
     sentinel|simulate-failure sentinel|slaves subscribe unsubscribe client client|caching \
     client|getname client|getredir client|help client|id client|info client|kill \
     client|list client|no-evict client|pause client|reply client|setinfo client|setname \
     client|tracking client|trackinginfo client|unblock client|unpause";

/// Whether a connection or server command is expected to be available on a proxy.
fn is_expected_on_proxy(entry: &Entry) -> bool {
    let name = entry.full_name.as_str();
    match name.split_once('|').unwrap_or((name, "")) {
        (_, "help") | ("config", "get" | "resetstat") | ("session", "token" | "resume") => true,
        // The presentation answers these as a standalone server does.
        ("cluster", "info" | "nodes" | "shards" | "slots" | "keyslot") | ("sentinel", _) => true,
        ("acl", "save") | ("session", _) => false,
        _ if entry.has(Traits::PROXY_ASKS_LEADER) => true,
        ("home", _) | ("migration", "origin") => true,
        ("acl" | "command" | "info" | "lolwut" | "module" | "role" | "shutdown" | "time", _) => {
            true
        }
        _ => matches!(entry.spec.group, Group::Connection | Group::Pubsub | Group::Scripting),
    }
}

/// Asserts that exactly the commands in `names` have a property, in each of their forms.
fn check(property: impl Debug, names: &str, has: impl Fn(&Spec) -> bool) {
    let mut found = SortedSet::new();
    for entry in TABLE.with_subcommands() {
        let name = entry.full_name.as_str();
        if has(&entry.spec) {
            found.insert(name);
        }
        for form in &entry.forms {
            assert_eq!(has(&form.spec), has(&entry.spec), "{property:?} in a form of {name}");
        }
    }
    assert_eq!(found, names.split_whitespace().collect::<SortedSet<_>>(), "{property:?}");
}

/// Asserts that the commands in `rows` have their row's value, and all others the default.
fn check_choice<T: PartialEq + Debug>(rows: &[(T, &str)], of: impl Fn(&Spec) -> T) {
    for (value, names) in rows {
        check(value, names, |spec| of(spec) == *value);
    }
    let default = of(&Spec::BASE);
    let listed: Vec<&str> = rows.iter().map(|row| row.1).collect();
    check(("not", &default), &listed.join(" "), |spec| of(spec) != default);
}

#[test]
fn each_property_belongs_to_exactly_the_listed_commands() {
    crate::install_commands();
    for &(traits, names) in TRAITS {
        check(traits, names, |spec| spec.traits.has(traits));
    }
    check_choice(ROUTES, |spec| spec.route);
    check_choice(CONDITIONAL, |spec| spec.conditional);
    check_choice(WRITES, |spec| spec.writes);
    check_choice(CHANNELS, |spec| spec.channels);
    check_choice(ACL_EXEMPTIONS, |spec| spec.acl_exemption);
    check("on_sentinel_port", ON_SENTINEL_PORT, |spec| spec.on_sentinel_port == Availability::Yes);
    // A proxy forwards every data command.
    for entry in TABLE.with_subcommands().filter(|entry| matches!(entry.run, Run::Node(_))) {
        let name = &entry.full_name;
        assert_eq!(entry.spec.is_available_on_proxy(), is_expected_on_proxy(entry), "{name}");
    }
}

#[test]
fn every_write_names_its_keys_or_is_known_to_have_no_primary() {
    crate::install_commands();
    check("keyless write", KEYLESS_WRITES, |spec| {
        let changes_data = spec.flags.has(Flags::WRITE) && !spec.flags.has(Flags::CATALOG);
        changes_data && !spec.writes_keys()
    });
    for entry in TABLE.with_subcommands() {
        let is_conditional = entry.spec.conditional != Conditional::Never;
        let mut specs = entry.forms.iter().chain([entry]).map(|form| form.spec);
        assert!(!is_conditional || specs.any(|spec| spec.writes_keys()), "{}", entry.full_name);
    }
}
