//! HOME SET, HOME DEL and HOME DEFAULT.

use trefoil_clock::{Dot, RegionId, SortedSet};
use trefoil_commands::{Arg, ArgKind, Command, CommandError, Flags, Spec, parse_i64};
use trefoil_config::region_map::RegionMap;
use trefoil_membership::table::State;
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::merging::homes::{
    PREFIX_LEN_MAX, PREFIXES_MAX, RULES_MAX, Stored, preferred_change, rule_changes,
};
use trefoil_replica::merging::state::Merging;
use trefoil_replication::multi_leader::homes::{LOCAL, Ledger, Prefix, Rule};
use trefoil_status::HomeFigures;
use trefoil_store::catalog::{Change, Namespace};
use trefoil_wire::refusal::Refusal;

use super::{BASE, NOT_MULTI_LEADER, describe};

/// A change would pause its keys for too long while a region lags by more than this.
const LAG_MS_MAX: u64 = 5_000;

const MAJORITY_REGIONS_MIN: usize = 3;

pub(super) const CHANGES: Spec = Spec {
    flags: Flags::ADMIN
        .with(Flags::CATALOG)
        .with(Flags::MAY_REPLICATE)
        .with(Flags::NOSCRIPT)
        .with(Flags::NO_MULTI),
    ..BASE
};

const PREFIX: Arg = Arg::required("prefix", ArgKind::String);
const DB: Arg = Arg::optional("db", "DB", ArgKind::Integer);
const MAJORITY: Arg = Arg::optional("majority", "MAJORITY", ArgKind::PureToken);
pub(super) const WITHOUT: Arg =
    Arg { multiple: true, ..Arg::optional("lost", "WITHOUT", ArgKind::String) };

pub(super) const SET: Command<NodeHandler> = Command::new(
    Spec {
        name: "set",
        arity: -4,
        summary: "Gives the keys with a prefix a home, moves it, or makes them local.",
        args: &[PREFIX, Arg::required("region", ArgKind::String), DB, MAJORITY, WITHOUT],
        ..CHANGES
    },
    |call| {
        let (prefix, rule) = parse_for_prefix(call, Some(call.args.get(3)))?;
        let plan = |node: &Node| plan(node, &prefix, &rule);
        call.change_catalog_and_reply(Namespace::Homes, plan, |_, reply| reply.ok())
    },
);

pub(super) const DEL: Command<NodeHandler> = Command::new(
    Spec {
        name: "del",
        arity: -3,
        summary: "Removes the rule for a prefix.",
        args: &[PREFIX, DB, WITHOUT],
        ..CHANGES
    },
    |call| {
        let (prefix, rule) = parse_for_prefix(call, None)?;
        let plan = |node: &Node| plan(node, &prefix, &rule);
        call.change_catalog_and_reply(Namespace::Homes, plan, |changes, reply| {
            reply.integer(changes.len() as i64);
        })
    },
);

pub(super) const DEFAULT: Command<NodeHandler> = Command::new(
    Spec {
        name: "default",
        arity: -2,
        summary: "Shows or moves the region that runs ordered commands on keys without a rule.",
        args: &[
            Arg { optional: true, ..Arg::required("region", ArgKind::String) },
            MAJORITY,
            WITHOUT,
        ],
        ..CHANGES
    },
    |call| {
        if call.args.len() == 2 {
            match call.worker.replica.default_home_status() {
                Some(status) => describe(status).write(&mut call.reply()),
                None => call.reply().null(),
            }
            return Ok(Flow::Continue);
        }
        let node = &call.worker.node;
        if node.replica.default_home_status().is_none() {
            return Err(NOT_MULTI_LEADER);
        }
        let rule = parse_rule(node, Some(call.args.get(2)), call.args.iter().skip(3))?;
        let plan = |node: &Node| plan(node, &Prefix::DEFAULT, &rule);
        call.change_catalog_and_reply(Namespace::Homes, plan, |_, reply| reply.ok())
    },
);

fn parse_for_prefix(
    call: &NodeCall<'_>,
    home: Option<&[u8]>,
) -> Result<(Prefix, Rule), CommandError> {
    let (node, args) = (&call.worker.node, call.args);
    let topology = node.topology();
    if !topology.merges() || (home.is_some() && topology.is_leaderless()) {
        return Err(NOT_MULTI_LEADER);
    }
    if args.get(2).len() > PREFIX_LEN_MAX {
        return Err(error(format_args!("a prefix has at most {PREFIX_LEN_MAX} bytes")));
    }
    let mut prefix = Prefix { db: call.session.db, bytes: args.get(2).into() };
    let mut words = args.iter().skip(3 + usize::from(home.is_some())).peekable();
    if words.next_if(|word| word.eq_ignore_ascii_case(b"db")).is_some() {
        let db = parse_i64(words.next().ok_or(CommandError::Syntax)?);
        let db = u8::try_from(db.ok_or(CommandError::NotInteger)?).ok();
        let db = db.filter(|db| *db < node.replica.keyspace.databases);
        prefix.db = db.ok_or(CommandError::Other("ERR DB index is out of range"))?;
    }
    Ok((prefix, parse_rule(node, home, words)?))
}

/// `words` are MAJORITY and the WITHOUT clause, if there are any.
pub(super) fn parse_rule<'a>(
    node: &Node,
    home: Option<&[u8]>,
    words: impl Iterator<Item = &'a [u8]>,
) -> Result<Rule, CommandError> {
    let map = node.replica.members();
    let mut words = words.peekable();
    let is_majority = words.next_if(|word| word.eq_ignore_ascii_case(b"majority")).is_some();
    let is_forced = words.next_if(|word| word.eq_ignore_ascii_case(b"without")).is_some();
    if is_forced != words.peek().is_some() {
        return Err(CommandError::Syntax);
    }
    let home = home.map(|name| home_named(node, name)).transpose()?;
    let mut without = SortedSet::new();
    while let Some(word) = words.next() {
        // The keyword may be repeated before each region, unless a region has that name.
        without.insert(match region_named(map, word) {
            Err(_) if word.eq_ignore_ascii_case(b"without") => {
                region_named(map, words.next().ok_or(CommandError::Syntax)?)?
            }
            region => region?,
        });
    }
    if without.contains(&map.own()) || home.is_some_and(|home| without.contains(&home)) {
        return Err(CommandError::Other("ERR WITHOUT cannot name this region or the new home"));
    }
    if is_majority && home.is_none_or(|it| it == LOCAL) {
        return Err(CommandError::Other("ERR MAJORITY needs the name of the preferred region"));
    }
    Ok(Rule { home, without, is_majority })
}

/// A region that is named "local" hides that keyword, but no region can be named "*".
fn home_named(node: &Node, name: &[u8]) -> Result<RegionId, CommandError> {
    let region = region_named(node.replica.members(), name);
    if region.is_ok()
        || !(name == HomeFigures::LOCAL.as_bytes() || name.eq_ignore_ascii_case(b"local"))
    {
        return region;
    }
    Ok(LOCAL)
}

pub(super) fn region_named(map: &RegionMap, name: &[u8]) -> Result<RegionId, CommandError> {
    let regions = || map.all().filter(|region| !map.is_gone(*region));
    regions().find(|region| map.name(*region).as_bytes() == name).ok_or_else(|| {
        let names = Vec::from_iter(regions().map(|region| map.name(region))).join(", ");
        let name = name[..name.len().min(64)].escape_ascii();
        error(format_args!("there is no region \"{name}\"; the regions are {names}"))
    })
}

/// Repeating a change writes nothing, so that it neither pauses the keys nor needs other regions.
pub(super) fn plan(node: &Node, prefix: &Prefix, rule: &Rule) -> Result<Vec<Change>, CommandError> {
    let merging = &node.replica.merging;
    let map = merging.map();
    let stored = Stored::read(node.replica.keyspace.catalog());
    let ledger = &stored.ledger;
    if let Some(current) = ledger.rules.get(prefix)
        && let Some(home) = rule.home.filter(|_| rule.is_majority && current.1.is_elected())
        && ledger.is_active(map.own(), current.0)
    {
        // The election makes a move safe, so it needs no acceptance, and works without a region.
        if stored.named(current).1 == Some(home) {
            return Ok(Vec::new());
        }
        check_membership(node, map, rule)?;
        if home != map.own() {
            check_link(merging, home, rule)?;
        }
        return Ok(vec![preferred_change(home)]);
    }
    if is_repeated(ledger, map.own(), prefix, rule) {
        return Ok(Vec::new());
    }
    let regions = 1 + map.others().count();
    if rule.is_majority && regions < MAJORITY_REGIONS_MIN {
        return Err(error(format_args!(
            "a majority survives the loss of a region only with {MAJORITY_REGIONS_MIN} or more, \
             and this cluster has {regions}; add a region first"
        )));
    }
    if let Some(home) = rule.home
        && *prefix != Prefix::DEFAULT
    {
        if home != LOCAL {
            check_redis_source(node, map.name(home))?;
        }
        check_limits(ledger, prefix)?;
    }
    check_membership(node, map, rule)?;
    check_followers(node, map.name(map.own()))?;
    let mut awaited = map.others().filter(|region| !rule.without.contains(region));
    awaited.try_for_each(|region| check_link(merging, region, rule))?;
    Ok(rule_changes(prefix, rule))
}

fn is_repeated(ledger: &Ledger, own: RegionId, prefix: &Prefix, rule: &Rule) -> bool {
    let current = match *prefix == Prefix::DEFAULT {
        true => Some(ledger.default_rule()),
        false => ledger.rules.get(prefix).cloned(),
    };
    let Some((version, current)) = current else { return rule.home.is_none() };
    let is_active = version == Dot::STABLE || ledger.is_active(own, version);
    (current.home, current.is_majority) == (rule.home, rule.is_majority)
        && (is_active || rule.without.is_subset(&current.without))
}

/// Checks that there is room to give `prefix` a rule. The default home does not count.
fn check_limits(ledger: &Ledger, prefix: &Prefix) -> Result<(), CommandError> {
    let others = || ledger.rules.iter().filter(|it| it.0 != prefix && *it.0 != Prefix::DEFAULT);
    let current = ledger.rules.get(prefix);
    let count = others().filter(|(_, (_, rule))| rule.home.is_some()).count();
    if count >= RULES_MAX && current.is_none_or(|(_, rule)| rule.home.is_none()) {
        return Err(error(format_args!("a cluster has at most {RULES_MAX} rules; remove one")));
    }
    if current.is_none() && others().count() >= PREFIXES_MAX {
        let text = format_args!("{PREFIXES_MAX} prefixes have had a rule; reuse one of them");
        return Err(error(text));
    }
    Ok(())
}

/// A joining region accepts nothing until it has copied the data, and a leaving one is no home.
fn check_membership(node: &Node, map: &RegionMap, rule: &Rule) -> Result<(), CommandError> {
    let Some(view) = node.replica.control_plane.live.view() else { return Ok(()) };
    for (_, member) in view.table.live().filter(|(_, member)| member.state != State::Active) {
        let (name, state) = (&member.name, member.state.name());
        let is_it = |region: &RegionId| map.name(*region) == name;
        if member.state == State::Joining && !rule.without.iter().any(is_it) {
            return Err(try_again(
                name,
                "is joining, and the keys would pause until it has the data",
            ));
        }
        if rule.home != Some(LOCAL) && rule.home.iter().any(is_it) {
            return Err(error(format_args!("region \"{name}\" is {state}")));
        }
    }
    Ok(())
}

/// Without acknowledgements, a change survives a failover only once every member has it.
fn check_followers(node: &Node, own: &str) -> Result<(), CommandError> {
    let replication = &node.replica.replication;
    let is_missing = replication.followers().iter().any(|it| it.is_member && !it.state.is_online());
    if is_missing && !replication.gates() {
        let cause = "could lose the change in a failover; start its missing follower, or remove it";
        return Err(try_again(own, cause));
    }
    Ok(())
}

fn check_redis_source(node: &Node, home: &str) -> Result<(), CommandError> {
    match node.replica.redis_source().filter(|source| source.region != home) {
        Some(source) => Err(error(format_args!(
            "region \"{}\" writes all keys while it follows {source}, so only it can be a home \
             until REPLICAOF NO ONE",
            source.region
        ))),
        None => Ok(()),
    }
}

fn check_link(merging: &Merging, region: RegionId, rule: &Rule) -> Result<(), CommandError> {
    let (link, name) = (merging.link(region), merging.map().name(region));
    let text = match link.unacked_ms {
        _ if !link.is_up && rule.home == Some(region) => "is unreachable".into(),
        _ if !link.is_up => {
            return Err(Refusal::HomeChangeNeedsRegion.with(&[&name, &name]).into());
        }
        // While a region is lost, one that has restarted acknowledges nothing.
        Some(lag_ms) if lag_ms > LAG_MS_MAX && rule.without.is_empty() => format!(
            "has not acknowledged the last {} s of writes, and the keys would pause until it has",
            lag_ms / 1_000
        ),
        _ => return Ok(()),
    };
    Err(try_again(name, &text))
}

fn try_again(region: &str, cause: &str) -> CommandError {
    Refusal::HomeChangeDelayed.with(&[&region, &cause]).into()
}

pub(super) fn error(text: std::fmt::Arguments<'_>) -> CommandError {
    CommandError::Detailed(format!("ERR {text}"))
}
