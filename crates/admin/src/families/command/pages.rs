//! Checks docs/COMMANDS.md and the table in COMPATIBILITY.md against the command table.
//! `TREFOIL_WRITE_DOCS=1 cargo test -p trefoil-admin pages` regenerates them.

use trefoil_commands::{Arg, ArgKind, Conditional, Flags, Group, Spec, Traits, WriteKind, Writes};
use trefoil_node::table::{Entry, TABLE};

/// Commands that behave differently from Redis. COMPATIBILITY.md describes the differences.
const DIFFERENT: &[&str] = &[
    "acl",
    "asking",
    "bgrewriteaof",
    "bgsave",
    "client",
    "cluster",
    "commandlog",
    "config",
    "debug",
    "dump",
    "failover",
    "function",
    "hotkeys",
    "hscan",
    "info",
    "keys",
    "latency",
    "linsert",
    "lolwut",
    "memory",
    "module",
    "monitor",
    "multi",
    "object",
    "psync",
    "pubsub",
    "readonly",
    "readwrite",
    "rename",
    "replconf",
    "replicaof",
    "restore",
    "save",
    "scan",
    "script",
    "sentinel",
    "shutdown",
    "slaveof",
    "sort",
    "sort_ro",
    "sscan",
    "sync",
    "wait",
    "waitaof",
    "watch",
    "xnack",
    "zadd",
    "zscan",
];

/// Commands that Redis does not have, besides those that start with `doc.` or `mc.`.
const OURS: &[&str] = &[
    "changes",
    "changes.append",
    "conflict",
    "inspect",
    "consistency",
    "hints",
    "home",
    "keyspace",
    "member",
    "migration",
    "migration.digest",
    "migration.dump",
    "migration.restore",
    "once",
    "replication",
    "session",
];

/// Commands that will not be implemented, and why.
const NEVER: &str = "PFDEBUG, PFSELFTEST (they test Redis itself)";

const TABLE_BEGIN: &str = "| | commands |\n|---|---|\n";

fn names(of: impl Fn(&str) -> bool) -> String {
    let mut names: Vec<String> = TABLE
        .entries()
        .iter()
        .map(|entry| entry.spec.name)
        .filter(|name| of(name))
        .map(str::to_ascii_uppercase)
        .collect();
    names.sort();
    names.join(", ")
}

/// Generates the table in COMPATIBILITY.md.
fn compatibility() -> String {
    let is_ours =
        |name: &str| OURS.contains(&name) || name.starts_with("doc.") || name.starts_with("mc.");
    let is_plain = |name: &str| !DIFFERENT.contains(&name) && !is_ours(name);
    let rows = [
        ("yes", names(is_plain)),
        ("with a difference, see below", names(|name| DIFFERENT.contains(&name))),
        ("ours", names(is_ours)),
        ("never", NEVER.to_owned()),
    ];
    let rows = rows.map(|(title, names)| format!("| {title} | {names} |\n"));
    format!("{TABLE_BEGIN}{}", rows.concat())
}

/// Formats an argument in the usual syntax notation.
fn syntax(arg: &Arg) -> String {
    let all = |inner: &[Arg], by: &str| inner.iter().map(syntax).collect::<Vec<_>>().join(by);
    let value = match arg.kind {
        ArgKind::PureToken => String::new(),
        ArgKind::OneOf(inner) if arg.optional => all(inner, " \\| "),
        ArgKind::OneOf(inner) => format!("<{}>", all(inner, " \\| ")),
        ArgKind::Block(inner) => all(inner, " "),
        _ => arg.name.to_owned(),
    };
    let text = [arg.token, &value].into_iter().filter(|part| !part.is_empty());
    let text = text.collect::<Vec<_>>().join(" ");
    match (arg.optional, arg.multiple) {
        (false, false) => text,
        (true, false) => format!("[{text}]"),
        (false, true) => format!("{text} [{text} ...]"),
        (true, true) => format!("[{text} [{text} ...]]"),
    }
}

/// Describes the kind of a command's writes.
fn kind(spec: &Spec) -> String {
    let mut ordering = Vec::new();
    if let Conditional::WithOptions { options, .. } = spec.conditional {
        ordering.extend_from_slice(options);
    }
    let plain = match spec.writes {
        _ if !spec.writes_keys() || spec.flags.has(Flags::CATALOG) => return String::new(),
        _ if spec.conditional == Conditional::Always || spec.conditional.is_weak() => {
            return "ordered".into();
        }
        Writes::As(WriteKind::Ordered) => return "ordered".into(),
        Writes::As(WriteKind::Blind) => "blind",
        Writes::As(WriteKind::Merging) => "merging",
        Writes::OrderedWith { options, .. } => {
            ordering.extend_from_slice(options);
            "merging"
        }
    };
    let options = ordering.join(", ").to_ascii_uppercase();
    match (options.is_empty(), spec.traits.has(Traits::RENEWS)) {
        (true, false) => plain.into(),
        (true, true) => format!("{plain}; ordered on a lock"),
        (false, false) => format!("{plain}; ordered with {options}"),
        (false, true) => format!("{plain}; ordered on a lock, or with {options}"),
    }
}

fn row(entry: &Entry) -> String {
    let name = entry.full_name.replace('|', " ").to_ascii_uppercase();
    let words = std::iter::once(name).chain(entry.spec.args.iter().map(syntax));
    let words = words.collect::<Vec<_>>().join(" ");
    format!(
        "| `{}` | {} | {} | {} |\n",
        words.replace("\\|", "|").replace('|', "\\|"),
        entry.spec.summary,
        kind(&entry.spec),
        entry.spec.since
    )
}

/// Generates docs/COMMANDS.md.
fn commands() -> String {
    let mut text = String::from(
        "# Commands\n\nAll supported commands, by group, as reported by `COMMAND DOCS`.\n\
         The [kind of a write](regions.md#where-commands-run) decides where it runs in \
         multi-leader and leaderless modes.\n\n\
         <!-- Generated by `TREFOIL_WRITE_DOCS=1 cargo test -p trefoil-admin pages`. -->\n",
    );
    for group in [
        Group::String,
        Group::Bitmap,
        Group::List,
        Group::Set,
        Group::Hash,
        Group::SortedSet,
        Group::Stream,
        Group::Document,
        Group::Json,
        Group::HyperLogLog,
        Group::Geo,
        Group::Generic,
        Group::Transactions,
        Group::Scripting,
        Group::Pubsub,
        Group::Connection,
        Group::Server,
        Group::Cluster,
        Group::Sentinel,
    ] {
        text.push_str(&format!(
            "\n## {}\n\n| command | what it does | kind of write | since |\n|---|---|---|---|\n",
            group.name()
        ));
        let mut rows: Vec<String> = Vec::new();
        for entry in TABLE.entries().iter().filter(|entry| entry.spec.group == group) {
            if entry.subcommands.is_empty() || entry.spec.arity == -1 {
                rows.push(row(entry));
            }
            rows.extend(entry.subcommands.iter().map(row));
        }
        rows.sort();
        text.extend(rows);
    }
    text
}

/// The path of a page, resolved at run time because a build may be used from another checkout.
fn path(page: &str) -> String {
    let package = std::env::var("CARGO_MANIFEST_DIR").expect("cargo runs the test");
    format!("{package}/../../{page}")
}

/// Compares a page with its expected text, after regenerating it if requested.
fn check(page: &str, expected: impl Fn(&str) -> String) {
    let read = || std::fs::read_to_string(path(page)).unwrap_or_default();
    if std::env::var_os("TREFOIL_WRITE_DOCS").is_some() {
        std::fs::write(path(page), expected(&read())).expect("the page can be written");
    }
    let written = read();
    assert!(
        written == expected(&written),
        "{page} is out of date; docs/COMMANDS.md says how to write it"
    );
}

#[test]
fn pages_list_the_existing_commands() {
    crate::install_commands();
    check("docs/COMMANDS.md", |_| commands());
    check("COMPATIBILITY.md", |page| {
        let (before, rest) = page.split_once(TABLE_BEGIN).expect("the page has its table");
        let after = rest.find("\n\n").map_or("", |end| &rest[end + 1..]);
        format!("{before}{}{after}", compatibility())
    });
    for name in DIFFERENT.iter().chain(OURS) {
        assert!(TABLE.find(name.as_bytes()).is_some(), "there is no {name}");
    }
    for name in NEVER.split([',', ' ']) {
        assert!(TABLE.find(name.as_bytes()).is_none(), "{name} is implemented");
    }
    let page = commands();
    for entry in TABLE.entries() {
        let name = entry.spec.name.to_ascii_uppercase();
        assert!(page.contains(&format!("| `{name}")), "the group of {name} is not listed");
    }
}
