//! The filters that select connections for CLIENT LIST and CLIENT KILL.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::{Arg, ArgKind, CommandError, parse_i64};
use trefoil_node::clients::ClientRecord;
use trefoil_node::mail::Address;
use trefoil_node::node::Node;
use trefoil_wire::Args;

use super::Kind;

const TYPES: ArgKind = ArgKind::OneOf(&[
    Arg::word("normal", "NORMAL"),
    Arg::word("master", "MASTER"),
    Arg::word("primary", "PRIMARY"),
    Arg::word("slave", "SLAVE"),
    Arg::word("replica", "REPLICA"),
    Arg::word("pubsub", "PUBSUB"),
]);

/// The options, as COMMAND DOCS shows them.
pub(super) const OPTIONS: &[Arg] = &[
    Arg { multiple: true, ..Arg::optional("client-id", "ID", ArgKind::Integer) },
    Arg::optional("client-type", "TYPE", TYPES),
    Arg::optional("username", "USER", ArgKind::String),
    Arg::optional("addr", "ADDR", ArgKind::String),
    Arg::optional("laddr", "LADDR", ArgKind::String),
    Arg::optional(
        "skipme",
        "SKIPME",
        ArgKind::OneOf(&[Arg::word("yes", "YES"), Arg::word("no", "NO")]),
    ),
    Arg::optional("maxage", "MAXAGE", ArgKind::Integer),
    Arg::optional("name", "NAME", ArgKind::String),
    Arg::optional("idle", "IDLE", ArgKind::Integer),
    Arg::optional("flags", "FLAGS", ArgKind::String),
    Arg::optional("lib-name", "LIB-NAME", ArgKind::String),
    Arg::optional("lib-ver", "LIB-VER", ArgKind::String),
    Arg::optional("db", "DB", ArgKind::Integer),
    Arg::optional("capa", "CAPA", ArgKind::String),
    Arg::optional("ip", "IP", ArgKind::String),
    Arg { multiple: true, ..Arg::optional("not-client-id", "NOT-ID", ArgKind::Integer) },
    Arg::optional("not-client-type", "NOT-TYPE", TYPES),
    Arg::optional("not-username", "NOT-USER", ArgKind::String),
    Arg::optional("not-addr", "NOT-ADDR", ArgKind::String),
    Arg::optional("not-laddr", "NOT-LADDR", ArgKind::String),
    Arg::optional("not-name", "NOT-NAME", ArgKind::String),
    Arg::optional("not-flags", "NOT-FLAGS", ArgKind::String),
    Arg::optional("not-lib-name", "NOT-LIB-NAME", ArgKind::String),
    Arg::optional("not-lib-ver", "NOT-LIB-VER", ArgKind::String),
    Arg::optional("not-db", "NOT-DB", ArgKind::Integer),
    Arg::optional("not-capa", "NOT-CAPA", ArgKind::String),
    Arg::optional("not-ip", "NOT-IP", ArgKind::String),
];

/// The letters of `flags` that Redis and Valkey know.
const FLAGS: &[u8] = b"ABEIMNOPRSTUbcdeirtux";
const DATABASES: i64 = 16;

/// Conditions that a connection must all meet.
#[derive(Default)]
pub(super) struct Filter<'a> {
    conditions: Vec<Condition<'a>>,
    /// Excludes the caller's own connection.
    spares_own: bool,
}

struct Condition<'a> {
    property: Property<'a>,
    /// False for a negated condition.
    wanted: bool,
}

enum Property<'a> {
    Id(Vec<u64>),
    Kind(Kind),
    User(&'a [u8]),
    Peer(&'a [u8]),
    Local(&'a [u8]),
    Ip(&'a [u8]),
    Name(&'a [u8]),
    LibName(&'a [u8]),
    LibVersion(&'a [u8]),
    Db(u8),
    /// It has all of these flag letters.
    Flags(&'a [u8]),
    /// It has sent CLIENT CAPA REDIRECT.
    Capability,
    AgeFrom(u64),
    IdleFrom(u64),
}

impl<'a> Filter<'a> {
    /// Matches the connection from this client address.
    pub(super) fn from_peer(address: &'a [u8]) -> Filter<'a> {
        let property = Property::Peer(address);
        Filter { conditions: vec![Condition { property, wanted: true }], spares_own: false }
    }

    /// Matches all connections except the caller's own.
    pub(super) fn of_others() -> Filter<'a> {
        Filter { conditions: Vec::new(), spares_own: true }
    }

    /// Adds options and their values. A connection must match all of them.
    pub(super) fn with(
        mut self,
        node: &Node,
        mut options: Args<'a>,
    ) -> Result<Filter<'a>, CommandError> {
        while !options.is_empty() {
            if options.len() == 1 {
                return Err(CommandError::Syntax);
            }
            let (name, value) = (options.get(0), options.get(1));
            let (wanted, name) = match name.split_at_checked(4) {
                Some((not, rest)) if not.eq_ignore_ascii_case(b"NOT-") => (false, rest),
                _ => (true, name),
            };
            let is = |word: &str| name.eq_ignore_ascii_case(word.as_bytes());
            let mut used = 2;
            if wanted && is("SKIPME") {
                self.spares_own = match () {
                    () if value.eq_ignore_ascii_case(b"YES") => true,
                    () if value.eq_ignore_ascii_case(b"NO") => false,
                    () => return Err(CommandError::Syntax),
                };
            } else {
                let property = if is("ID") {
                    let mut ids = ids(options.skip(1))?;
                    used = 1 + ids.len();
                    // A repeated ID adds to the list.
                    self.conditions.retain(|earlier| match &earlier.property {
                        Property::Id(more) if earlier.wanted == wanted => {
                            ids.extend(more);
                            false
                        }
                        _ => true,
                    });
                    Property::Id(ids)
                } else if wanted && is("MAXAGE") {
                    Property::AgeFrom(seconds(value, "maxage")?)
                } else if wanted && is("IDLE") {
                    Property::IdleFrom(seconds(value, "idle")?)
                } else if is("USER") && node.users().get(value).is_none() {
                    let user = String::from_utf8_lossy(value);
                    return Err(CommandError::Detailed(format!("ERR No such user '{user}'")));
                } else {
                    Property::parse(name, value)?
                };
                self.conditions.push(Condition { property, wanted });
            }
            options = options.skip(used);
        }
        Ok(self)
    }

    /// Whether a connection matches.
    pub(super) fn fits(&self, record: &ClientRecord, own: Address, now_ms: u64) -> bool {
        let fits = |it: &Condition<'_>| it.property.is_of(record, now_ms) == it.wanted;
        !(self.spares_own && record.address == own) && self.conditions.iter().all(fits)
    }
}

/// Parses one or more leading client ids.
fn ids(args: Args<'_>) -> Result<Vec<u64>, CommandError> {
    let mut ids = Vec::new();
    for id in args.iter().map_while(parse_i64) {
        let id = u64::try_from(id).ok().filter(|&id| id > 0);
        ids.push(id.ok_or(CommandError::Other("ERR client-id should be greater than 0"))?);
    }
    if ids.is_empty() { Err(CommandError::Syntax) } else { Ok(ids) }
}

fn seconds(value: &[u8], name: &str) -> Result<u64, CommandError> {
    let wrong = |what: &str| CommandError::Detailed(format!("ERR {name} {what}"));
    let seconds = parse_i64(value).ok_or_else(|| wrong("is not an integer or out of range"))?;
    let seconds = u64::try_from(seconds).ok().filter(|&seconds| seconds > 0);
    seconds.ok_or_else(|| wrong("should be greater than 0"))
}

impl<'a> Property<'a> {
    fn parse(name: &[u8], value: &'a [u8]) -> Result<Property<'a>, CommandError> {
        let is = |word: &str| name.eq_ignore_ascii_case(word.as_bytes());
        let unknown = |what: &str| {
            let value = String::from_utf8_lossy(value);
            Err(CommandError::Detailed(format!("ERR {what}{value}")))
        };
        Ok(match () {
            () if is("TYPE") => Property::Kind(Kind::parse(value)?),
            () if is("ADDR") => Property::Peer(value),
            () if is("LADDR") => Property::Local(value),
            () if is("IP") => Property::Ip(value),
            () if is("NAME") => Property::Name(value),
            () if is("LIB-NAME") => Property::LibName(value),
            () if is("LIB-VER") => Property::LibVersion(value),
            () if is("USER") => Property::User(value),
            () if is("DB") => match parse_i64(value) {
                Some(db @ 0..DATABASES) => Property::Db(db as u8),
                Some(_) => {
                    let text = "ERR DB number should be between 0 and 15";
                    return Err(CommandError::Other(text));
                }
                None => {
                    let text = "ERR DB is not an integer or out of range";
                    return Err(CommandError::Other(text));
                }
            },
            () if is("FLAGS") && value.iter().all(|letter| FLAGS.contains(letter)) => {
                Property::Flags(value)
            }
            () if is("FLAGS") => return unknown("Unknown flags found in the provided filter: "),
            () if is("CAPA") && value == b"r" => Property::Capability,
            () if is("CAPA") => return unknown("Unknown capa found in the provided filter: "),
            () => return Err(CommandError::Syntax),
        })
    }

    fn is_of(&self, record: &ClientRecord, now_ms: u64) -> bool {
        match self {
            Property::Id(ids) => ids.contains(&record.address.id),
            Property::Kind(kind) => Kind::of(record) == *kind,
            Property::User(name) => record.with_labels(|it| it.user() == *name),
            Property::Peer(text) => record.peer.to_string().as_bytes() == *text,
            Property::Local(text) => record.local.to_string().as_bytes() == *text,
            Property::Ip(text) => record.peer.ip().to_string().as_bytes() == *text,
            Property::Name(text) => record.with_labels(|it| *it.name == **text),
            Property::LibName(text) => record.with_labels(|it| *it.lib_name == **text),
            Property::LibVersion(text) => record.with_labels(|it| *it.lib_version == **text),
            Property::Db(db) => record.db() == *db,
            Property::Flags(letters) => {
                let own = record.letters();
                letters.iter().all(|letter| own.contains(letter))
            }
            Property::Capability => record.follows_redirects.load(Relaxed),
            Property::AgeFrom(seconds) => record.age_s(now_ms) >= *seconds,
            Property::IdleFrom(seconds) => record.idle_s(now_ms) >= *seconds,
        }
    }
}

#[cfg(test)]
mod tests {

    use crate::test_node;

    #[test]
    fn connections_are_selected_by_positive_and_negative_filters() {
        let mut node = test_node(1);
        let (mut old, mut other) = (node.client(), node.client());
        node.check(&mut old, &[("CLIENT SETNAME old", "+OK"), ("SELECT 3", "+OK")]);
        node.check(&mut other, &[("CLIENT SETINFO LIB-NAME lib", "+OK"), ("MULTI", "+OK")]);
        node.pass_ms(10_000);
        let mut caller = node.client();
        for (filter, expected) in [
            ("", "1 2 3"),
            ("ID 3 1 99 SKIPME yes", "1"),
            ("NOT-ID 2", "1 3"),
            ("NAME old", "1"),
            ("NOT-NAME old TYPE normal", "2 3"),
            ("DB 3", "1"),
            ("NOT-DB 3", "2 3"),
            ("FLAGS x", "2"),
            ("NOT-FLAGS N", "2"),
            ("MAXAGE 10", "1 2"),
            ("IDLE 10", "1 2"),
            ("LIB-NAME lib", "2"),
            ("LIB-VER \"\" ADDR 127.0.0.1:40001", "2"),
            ("IP 127.0.0.1 LADDR 127.0.0.1:6379 USER default", "1 2 3"),
            ("NOT-IP 127.0.0.1", ""),
            ("CAPA r", ""),
        ] {
            let list = node.run(&mut caller, &format!("CLIENT LIST {filter}"));
            let ids = list.split([' ', '\n']).filter_map(|word| word.strip_prefix("id="));
            assert_eq!(ids.collect::<Vec<_>>().join(" "), expected, "{filter}");
        }
    }

    #[test]
    fn invalid_options_are_refused() {
        let mut node = test_node(1);
        let mut client = node.client();
        for (options, text) in [
            ("ID x", "syntax error"),
            ("ID 0", "client-id should be greater than 0"),
            ("MAXAGE x", "maxage is not an integer or out of range"),
            ("IDLE 0", "idle should be greater than 0"),
            ("TYPE foo", "Unknown client type 'foo'"),
            ("USER foo", "No such user 'foo'"),
            ("DB x", "DB is not an integer or out of range"),
            ("DB 16", "DB number should be between 0 and 15"),
            ("FLAGS ?", "Unknown flags found in the provided filter: ?"),
            ("CAPA x", "Unknown capa found in the provided filter: x"),
            ("SKIPME foo", "syntax error"),
            ("NOT-SKIPME yes", "syntax error"),
            ("NOT-MAXAGE 3", "syntax error"),
            ("foo bar", "syntax error"),
            ("ID 1 NAME", "syntax error"),
        ] {
            let text = format!("-ERR {text}");
            for command in ["LIST", "KILL"] {
                let line = format!("CLIENT {command} {options}");
                node.check(&mut client, &[(&line, &text)]);
            }
        }
    }
}
