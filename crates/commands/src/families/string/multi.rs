//! MGET, MSET, MSETEX and MSETNX: commands on several strings.

use trefoil_store::txn::Deadline;

use super::set::{Condition, Options};
use super::{grant, reply_string, store};
use crate::Writes;
use crate::call::{Call, DataHandler};
use crate::deadline::EXPIRATION;
use crate::error::CommandError;
use crate::families::{READS_FAST, STORES};
use crate::numbers::parse_i64;
use crate::properties::Conditional;
use crate::spec::{Access, Arg, ArgKind, Command, Flags, Group, KeySpec, Spec};

const DATA: Arg = Arg::several(
    "data",
    ArgKind::Block(&[
        Arg::required("key", ArgKind::Key(0)),
        Arg::required("value", ArgKind::String),
    ]),
);

pub(super) const MGET: Command<DataHandler> = Command::new(
    Spec {
        name: "mget",
        arity: -2,
        flags: READS_FAST,
        keys: &[KeySpec::to_end(1, 1, Access::Read)],
        group: Group::String,
        summary: "Reads several strings atomically.",
        complexity: "O(N) in the number of keys",
        args: &[Arg::several("key", ArgKind::Key(0))],
        tips: &["request_policy:multi_shard"],
        ..Spec::BASE
    },
    mget,
);

fn mget(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    call.out.array(call.len() - 1);
    for at in 1..call.len() {
        let key = call.key(at);
        // A key of another type yields null instead of an error.
        reply_string(&mut call.out, call.txn.string(&key).unwrap_or(None));
        // A request may repeat a large key many times, so check the reply's size each time.
        call.out.buf.check_len()?;
    }
    Ok(())
}

pub(super) const MSET: Command<DataHandler> = Command::new(
    Spec {
        name: "mset",
        arity: -3,
        flags: STORES,
        keys: &[KeySpec::to_end(1, 2, Access::Overwrite)],
        group: Group::String,
        since: "1.0.1",
        summary: "Sets several strings atomically.",
        complexity: "O(N) in the number of keys",
        args: &[DATA],
        tips: &["request_policy:multi_shard", "response_policy:all_succeeded"],
        writes: Writes::BLIND,
        ..Spec::BASE
    },
    mset,
);

fn mset(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    if call.len().is_multiple_of(2) {
        return Err(CommandError::WrongArity("mset"));
    }
    put_pairs(call);
    call.out.ok();
    Ok(())
}

pub(super) const MSETNX: Command<DataHandler> = Command::new(
    Spec {
        name: "msetnx",
        arity: -3,
        flags: STORES,
        keys: &[KeySpec::to_end(1, 2, Access::Insert)],
        group: Group::String,
        since: "1.0.1",
        summary: "Sets several strings atomically unless any of the keys exists.",
        complexity: "O(N) in the number of keys",
        args: &[DATA],
        conditional: Conditional::Always,
        ..Spec::BASE
    },
    msetnx,
);

fn msetnx(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    if call.len().is_multiple_of(2) {
        return Err(CommandError::WrongArity("msetnx"));
    }
    for at in (1..call.len()).step_by(2) {
        let key = call.key(at);
        if call.txn.peek(&key).is_some() {
            call.out.integer(0);
            return Ok(());
        }
    }
    for at in (1..call.len()).step_by(2) {
        let key = call.key(at);
        grant(call.txn, &key, call.arg(at + 1), Deadline::None);
    }
    call.out.integer(1);
    Ok(())
}

fn put_pairs(call: &mut Call<'_, '_>) {
    for at in (1..call.len()).step_by(2) {
        let key = call.key(at);
        call.txn.put(&key, call.arg(at + 1).into(), Deadline::None);
    }
}

pub(super) const MSETEX: Command<DataHandler> = Command::new(
    Spec {
        name: "msetex",
        arity: -4,
        flags: STORES.with(Flags::MOVABLE_KEYS),
        keys: &[KeySpec::counted_pairs(1, Access::Overwrite)],
        group: Group::String,
        since: "8.4.0",
        summary: "Sets several strings with a shared condition and time to live.",
        complexity: "O(N) in the number of keys",
        args: &[
            Arg::required("numkeys", ArgKind::Integer),
            DATA,
            Arg::optional(
                "condition",
                "",
                ArgKind::OneOf(&[Arg::word("nx", "NX"), Arg::word("xx", "XX")]),
            ),
            EXPIRATION,
        ],
        tips: &["request_policy:multi_shard", "response_policy:all_succeeded"],
        conditional: Conditional::WithOptions {
            first: 3,
            options: &["nx", "xx", "get", "ifeq", "ifne", "ifdeq", "ifdne"],
        },
        writes: Writes::BLIND,
        ..Spec::BASE
    },
    msetex,
);

fn msetex(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let count = parse_i64(call.arg(1)).and_then(|count| u32::try_from(count).ok());
    let count = count.filter(|count| (1..=i32::MAX as u32).contains(count));
    let count = count.ok_or(CommandError::Other("ERR invalid numkeys value or out of range"))?;
    let end = 2 + 2 * count as usize;
    if end > call.len() {
        return Err(CommandError::Syntax);
    }
    let options = Options::parse(call, end)?;
    let is_there = match options.condition {
        Condition::Always => None,
        Condition::Absent => Some(false),
        Condition::Present => Some(true),
        Condition::Compared(..) => return Err(CommandError::Syntax),
    };
    if options.get {
        return Err(CommandError::Syntax);
    }
    let deadline = options.deadline(call, "msetex")?;
    for at in (2..end).step_by(2) {
        let key = call.key(at);
        if is_there.is_some_and(|expected| call.txn.peek(&key).is_some() != expected) {
            call.out.integer(0);
            return Ok(());
        }
    }
    for at in (2..end).step_by(2) {
        let key = call.key(at);
        let write = if is_there == Some(false) { grant } else { store };
        write(call.txn, &key, call.arg(at + 1), deadline);
    }
    call.out.integer(1);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn several_strings_are_set_and_read_together() {
        let mut server = Server::new();
        server.check(&[
            ("MSET a", "-ERR wrong number of arguments for 'mset' command"),
            ("MSET a 1 b", "-ERR wrong number of arguments for 'mset' command"),
            ("MSET a 1 b 2 a 3", "+OK"),
            ("MGET a none b a", "*4 $1 3 $-1 $1 2 $1 3"),
            ("MSETNX c 1 a 2", ":0"),
            ("EXISTS c", ":0"),
            ("MSETNX c 1 c 2", ":1"),
            ("GET c", "$1 2"),
            ("MSETNX c 1 d", "-ERR wrong number of arguments for 'msetnx' command"),
            ("SETEX a 10 v", "+OK"),
            ("MSET a v", "+OK"),
            ("TTL a", ":-1"),
        ]);
    }

    #[test]
    fn several_strings_share_a_condition_and_a_deadline() {
        let mut server = Server::new();
        for numbers in ["0", "-1", "1.5", "x", "2147483648"] {
            let command = format!("MSETEX {numbers} a 1");
            server.check(&[(&command, "-ERR invalid numkeys value or out of range")]);
        }
        for rest in ["2 a 1", "1 a 1 b", "1 a 1 b 2", "1 a 1 NX XX", "1 a 1 GET", "1 a 1 IFEQ 1"] {
            server.check(&[(&format!("MSETEX {rest}"), "-ERR syntax error")]);
        }
        server.check(&[
            ("MSETEX 1 a 1 EX 0", "-ERR invalid expire time in 'msetex' command"),
            ("MSETEX 2 a 1 b 2 XX", ":0"),
            ("MSETEX 2 a 1 b 2 NX EX 10", ":1"),
            ("MSETEX 2 a 3 c 3 NX", ":0"),
            ("MGET a b c", "*3 $1 1 $1 2 $-1"),
            ("MSETEX 3 a 3 b 4 a 5 XX KEEPTTL", ":1"),
            ("MGET a b", "*2 $1 5 $1 4"),
            ("TTL a", ":10"),
            ("MSETEX 1 a 1", ":1"),
            ("TTL a", ":-1"),
        ]);
    }
}
