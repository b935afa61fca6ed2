//! The commands that a selector allows: `+get`, `-@admin`, `+config|get`, `+select|0`.

use trefoil_commands::families::memcached_equivalents;
use trefoil_commands::{Flags, Group, Spec, Traits};
use trefoil_wire::Args;

use super::rules::{Reason, is_word};
use crate::table::{Entry, TABLE};

/// All categories, in the order of ACL CAT.
pub const CATEGORIES: [&str; 22] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
    "json",
];

/// A removed command. Stored users and ACL files may name it, and must still load.
const REMOVED: &[u8] = b"session|leader";

/// The commands that these rules name, alone or with a first argument.
pub(super) fn named_in(rules: &[u8]) -> impl Iterator<Item = &'static Entry> {
    rules.split(|byte| *byte == b' ').filter_map(|rule| {
        let name = rule.get(1..)?;
        find(name).or_else(|| find(name.split(|byte| *byte == b'|').next()?))
    })
}

/// Returns the commands and subcommands of a category, or `None` if there is no such category.
pub fn commands_in(name: &[u8]) -> Option<Vec<&'static Entry>> {
    let name = CATEGORIES.into_iter().find(|known| name.eq_ignore_ascii_case(known.as_bytes()))?;
    Some(TABLE.with_subcommands().filter(|entry| categories(entry).any(|it| it == name)).collect())
}

/// A set of commands, with the rules that produced it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct CommandSet {
    /// `+@all` or `-@all`, then the later rules in lower case. Replaying them gives this set.
    rules: Vec<Vec<u8>>,
    /// Indexed by [`Entry::id`].
    allowed: Vec<bool>,
    /// Commands that are allowed only with this first argument.
    first_args: Vec<(u16, Vec<u8>)>,
}

impl CommandSet {
    pub(super) fn none() -> CommandSet {
        let rules = vec![b"-@all".to_vec()];
        CommandSet { rules, allowed: vec![false; TABLE.len()], first_args: Vec::new() }
    }

    pub(super) fn all() -> CommandSet {
        let rules = vec![b"+@all".to_vec()];
        CommandSet { rules, allowed: vec![true; TABLE.len()], first_args: Vec::new() }
    }

    pub(super) fn is_all(&self) -> bool {
        !self.allowed.contains(&false)
    }

    pub(super) fn allows(&self, entry: &Entry, args: Args<'_>) -> bool {
        self.allowed[usize::from(entry.id)]
            || self.first_args.iter().any(|(id, first)| {
                *id == entry.id && args.len() > 1 && args.get(1).eq_ignore_ascii_case(first)
            })
    }

    /// Applies a lowercase rule that starts with `+` or `-`.
    pub(super) fn apply(&mut self, rule: &[u8]) -> Result<(), Reason> {
        let (allows, name) = (rule[0] == b'+', &rule[1..]);
        if name == REMOVED {
            return Ok(());
        }
        let entries = match (name.strip_prefix(b"@"), find(name)) {
            (Some(category), _) => commands_in(category).ok_or(Reason::UnknownName)?,
            (None, Some(entry)) => std::iter::once(entry).chain(&entry.subcommands).collect(),
            (None, None) if allows => {
                let first_arg = parse_first_arg(name)?;
                self.first_args.retain(|other| *other != first_arg);
                self.first_args.push(first_arg);
                Vec::new()
            }
            (None, None) => return Err(Reason::UnknownName),
        };
        // Otherwise the memcached port would be a way around a rule such as `-flushdb`.
        let equivalents = memcached_equivalents(name).iter().filter_map(|it| find(it.as_bytes()));
        for entry in entries.iter().copied().chain(equivalents) {
            self.allowed[usize::from(entry.id)] = allows;
        }
        // The table lists commands in the order of their ids.
        self.first_args.retain(|(id, _)| entries.binary_search_by_key(id, |it| it.id).is_err());
        // The new rule overrides earlier ones for the same name and for its subcommands.
        self.rules.retain(|old| !matches!(old[1..].strip_prefix(name), Some([] | [b'|', ..])));
        self.rules.push(rule.to_vec());
        Ok(())
    }

    pub(super) fn describe(&self) -> Vec<u8> {
        self.rules.join(&b' ')
    }
}

fn find(name: &[u8]) -> Option<&'static Entry> {
    TABLE.with_subcommands().find(|entry| entry.full_name.as_bytes() == name)
}

fn parse_first_arg(name: &[u8]) -> Result<(u16, Vec<u8>), Reason> {
    let bar = name.iter().rposition(|&byte| byte == b'|').ok_or(Reason::UnknownName)?;
    let (entry, first) = (find(&name[..bar]).ok_or(Reason::UnknownName)?, &name[bar + 1..]);
    if entry.is_subcommand() {
        return Err(Reason::FirstArgOfSubcommand);
    }
    if first.is_empty() || !is_word(first) {
        return Err(Reason::Syntax);
    }
    if !entry.subcommands.is_empty() {
        return Err(Reason::UnknownName);
    }
    Ok((entry.id, first.to_vec()))
}

/// A command's ACL categories, in Redis's order.
pub fn categories(entry: &Entry) -> impl Iterator<Item = &'static str> + use<> {
    let (spec, flags) = (&entry.spec, entry.spec.flags);
    // A container command that cannot be called without a subcommand has no group category.
    let is_container = spec.arity < -1 && !entry.subcommands.is_empty();
    let has_elements = flags.has(Flags::ELEMENTS);
    let is_of = |group: Group| spec.group == group && !is_container && !has_elements;
    // `+@write` must not grant CONFLICT HANDLER, which installs code on every node.
    let administers = spec.group == Group::Server && flags.has(Flags::ADMIN);
    let is_generic = is_of(Group::Generic) && !is_about_connections(spec);
    [
        ("keyspace", is_generic || (is_about_all(spec) && !administers)),
        ("read", flags.has(Flags::READONLY) && !is_of(Group::Scripting)),
        ("write", flags.has(Flags::WRITE) && !administers),
        ("string", is_of(Group::String)),
        ("bitmap", is_of(Group::Bitmap)),
        ("list", is_of(Group::List) || has_elements),
        ("set", is_of(Group::Set) || has_elements),
        ("hash", is_of(Group::Hash)),
        ("sortedset", is_of(Group::SortedSet) || has_elements),
        ("hyperloglog", is_of(Group::HyperLogLog)),
        ("geo", is_of(Group::Geo)),
        ("stream", is_of(Group::Stream)),
        ("pubsub", is_of(Group::Pubsub) || flags.has(Flags::PUBSUB)),
        ("admin", flags.has_any(Flags::ADMIN | Flags::REVEALS)),
        ("fast", flags.has(Flags::FAST)),
        ("slow", !flags.has(Flags::FAST)),
        ("blocking", flags.has(Flags::BLOCKING)),
        ("dangerous", flags.has_any(Flags::ADMIN | Flags::REVEALS | Flags::DANGEROUS)),
        ("connection", is_of(Group::Connection) || is_about_connections(spec)),
        ("transaction", is_of(Group::Transactions)),
        ("scripting", is_of(Group::Scripting)),
        ("json", is_of(Group::Json)),
    ]
    .into_iter()
    .filter_map(|(name, is_in)| is_in.then_some(name))
}

/// Whether a command belongs to `@connection`, as COMMAND, WAIT and WAITAOF do.
fn is_about_connections(spec: &Spec) -> bool {
    let waits = spec.group == Group::Generic && spec.flags.has(Flags::BLOCKING);
    spec.flags.has(Flags::CONNECTION) || waits && spec.keys.is_empty()
}

/// Whether a command of the server group acts on data: FLUSHALL, SWAPDB, DBSIZE.
fn is_about_all(spec: &Spec) -> bool {
    spec.group == Group::Server
        && spec.keys.is_empty()
        && !spec.traits.has(Traits::NO_KEYSPACE)
        && spec.flags.has_any(Flags::WRITE | Flags::READONLY)
}
