//! The conditional commands: writes that test or take a value, so that racing clients expect one
//! winner. Counters and other writes that merge without loss are not among them.

use std::sync::LazyLock;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_commands::Flags;
use trefoil_wire::Args;

use crate::table::{Entry, TABLE};

/// Commands that are always conditional.
const ALWAYS: &str = "once setnx msetnx getset getdel delifeq hsetnx hgetdel renamenx smove \
    lpop rpop lmpop lmove rpoplpush blpop brpop blmpop blmove brpoplpush \
    spop zpopmin zpopmax zmpop bzpopmin bzpopmax bzmpop xreadgroup xclaim xautoclaim \
    changes.append json.arrpop mc.cas mc.append mc.incr mc.decr mc.del mc.gat mc.claim";

/// Commands that are conditional with certain options, and the index of their first option. A value
/// that looks like an option only costs its command a hop.
const WITH_OPTIONS: &[(&str, usize, &[&str])] = &[
    ("set msetex", 3, &["nx", "xx", "get", "ifeq", "ifne", "ifdeq", "ifdne"]),
    ("delex", 2, &["ifeq", "ifne", "ifdeq", "ifdne"]),
    // Of two groups that acknowledge an entry at the same time, one has to see that it is the last.
    ("xackdel", 3, &["acked"]),
    ("json.set", 4, &["nx", "xx"]),
    ("xadd", 2, &["idmp", "idmpauto"]),
    ("hsetex", 2, &["fnx", "fxx"]),
    ("zadd geoadd expire pexpire expireat pexpireat", 2, &["nx", "xx", "gt", "lt"]),
    ("hexpire hpexpire hexpireat hpexpireat", 3, &["nx", "xx", "gt", "lt"]),
];

enum Rule {
    Never,
    Always,
    Options(usize, &'static [&'static str]),
}

/// Indexed by command id.
static RULES: LazyLock<Vec<Rule>> =
    LazyLock::new(|| (0..).map_while(|id| TABLE.by_id(id)).map(rule).collect());

fn rule(entry: &Entry) -> Rule {
    let is_in = |names: &str| names.split(' ').any(|name| name == entry.full_name);
    if is_in(ALWAYS) || (entry.runs_script() && !entry.spec.flags.has(Flags::READONLY)) {
        return Rule::Always;
    }
    let row = WITH_OPTIONS.iter().find(|(names, ..)| is_in(names));
    row.map_or(Rule::Never, |&(_, first, options)| Rule::Options(first, options))
}

pub(super) fn is_conditional(entry: &Entry, args: Args<'_>) -> bool {
    match RULES[usize::from(entry.id)] {
        Rule::Never => false,
        _ if is_planted(Defect::NoPrimary) => false,
        Rule::Always => true,
        Rule::Options(first, options) => (first..args.len())
            .any(|at| options.iter().any(|it| args.get(at).eq_ignore_ascii_case(it.as_bytes()))),
    }
}

/// Whether a read is memcached's `mg`, which becomes MC.CLAIM if it wins a recache token.
pub(super) fn may_claim_token(entry: &Entry, args: Args<'_>) -> bool {
    entry.spec.name == "mc.get" && args.len() > 2 && args.get(args.len() - 1) == b"W"
}
