//! RENAME, COPY and MOVE: transfer a value and its deadline to another key or database.

use super::{KEY, database};
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::{STORES, WRITES, WRITES_FAST};
use crate::properties::{Conditional, Traits};
use crate::spec::{Access, Arg, ArgKind, Command, Flags, Form, KeySpec, Spec};

const NEW_KEY: Arg = Arg::required("newkey", ArgKind::Key(1));

pub(super) const RENAME: Command<DataHandler> = Command::new(
    Spec {
        name: "rename",
        event: "rename_",
        arity: 3,
        flags: WRITES,
        keys: &[KeySpec::one(1, Access::ReadDelete), KeySpec::one(2, Access::Overwrite)],
        summary: "Renames a key, replacing any key with the new name.",
        args: &[KEY, NEW_KEY],
        traits: Traits::COPIES_VALUE,
        conditional: Conditional::Weak,
        ..Spec::BASE
    },
    rename,
);

fn rename(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (from, to) = (call.key(1), call.key(2));
    let carried = call.txn.pick_up(&from)?.ok_or(CommandError::NoSuchKey)?;
    // The cost depends on the value's size, because the whole value is written to the log.
    call.hold.reads(call.txn.detachable_extent(&carried))?;
    if from.bytes() != to.bytes() {
        call.txn.reserve_for(&carried)?;
        call.txn.delete(&from);
        call.txn.put_down(&to, &carried);
    }
    call.out.ok();
    Ok(())
}

pub(super) const RENAMENX: Command<DataHandler> = Command::new(
    Spec {
        name: "renamenx",
        event: "rename_",
        arity: 3,
        flags: WRITES_FAST,
        keys: &[KeySpec::one(1, Access::ReadDelete), KeySpec::one(2, Access::Insert)],
        summary: "Renames a key unless the new name is in use.",
        args: &[KEY, NEW_KEY],
        traits: Traits::COPIES_VALUE,
        conditional: Conditional::Always,
        ..Spec::BASE
    },
    renamenx,
);

fn renamenx(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (from, to) = (call.key(1), call.key(2));
    let carried = call.txn.pick_up(&from)?.ok_or(CommandError::NoSuchKey)?;
    let free = call.txn.peek(&to).is_none();
    if free {
        call.hold.reads(call.txn.detachable_extent(&carried))?;
        call.txn.reserve_for(&carried)?;
        call.txn.delete(&from);
        call.txn.put_down(&to, &carried);
    }
    call.out.integer(i64::from(free));
    Ok(())
}

pub(super) const COPY: Command<DataHandler> = Command::new(
    Spec {
        name: "copy",
        event: "copy_",
        arity: -3,
        flags: STORES.with(Flags::EXCLUSIVE),
        forms: &[Form { without: &["DB"], flags: STORES }],
        keys: &[KeySpec::one(1, Access::Read), KeySpec::one(2, Access::Overwrite)],
        since: "6.2.0",
        summary: "Copies a value to another key.",
        complexity: "O(1) for strings",
        args: &[
            Arg::required("source", ArgKind::Key(0)),
            Arg::required("destination", ArgKind::Key(1)),
            Arg::optional("destination-db", "DB", ArgKind::Integer),
            Arg::optional("replace", "REPLACE", ArgKind::PureToken),
        ],
        traits: Traits::NAMES_DATABASE.with(Traits::COPIES_VALUE),
        ..Spec::BASE
    },
    copy,
);

fn copy(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (mut to_db, mut replace) = (call.db, false);
    let mut at = 3;
    while at < call.len() {
        if call.is(at, "REPLACE") {
            replace = true;
        } else if call.is(at, "DB") && at + 1 < call.len() {
            at += 1;
            to_db = database(call, at)?;
        } else {
            return Err(CommandError::Syntax);
        }
        at += 1;
    }
    let (from, to) = (call.key(1), call.key(2));
    if to_db == call.db && from.bytes() == to.bytes() {
        return Err(CommandError::SameObject);
    }
    let mut copied = false;
    if let Some(carried) = call.txn.pick_up(&from)? {
        call.txn.select(to_db);
        copied = replace || call.txn.peek(&to).is_none();
        call.txn.select(call.db);
        if copied {
            call.hold.reads(call.txn.detachable_extent(&carried))?;
            call.txn.reserve_for_copy(&carried)?;
            call.txn.select(to_db);
            call.txn.put_copy(&to, carried);
            call.txn.select(call.db);
        }
    }
    call.out.integer(i64::from(copied));
    Ok(())
}

pub(super) const MOVE: Command<DataHandler> = Command::new(
    Spec {
        name: "move",
        event: "move_",
        arity: 3,
        flags: WRITES_FAST.with(Flags::EXCLUSIVE),
        keys: &[KeySpec::one(1, Access::ReadUpdate)],
        summary: "Moves a key to another database unless it is there already.",
        args: &[KEY, Arg::required("db", ArgKind::Integer)],
        conditional: Conditional::Weak,
        traits: Traits::NAMES_DATABASE.with(Traits::COPIES_VALUE),
        ..Spec::BASE
    },
    move_to,
);

fn move_to(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let to_db = database(call, 2)?;
    if to_db == call.db {
        return Err(CommandError::SameObject);
    }
    let key = call.key(1);
    let mut moved = false;
    if let Some(carried) = call.txn.pick_up(&key)? {
        call.txn.select(to_db);
        moved = call.txn.peek(&key).is_none();
        call.txn.select(call.db);
        if moved {
            call.hold.reads(call.txn.detachable_extent(&carried))?;
            call.txn.reserve_for(&carried)?;
            call.txn.select(to_db);
            call.txn.put_down(&key, &carried);
            call.txn.select(call.db);
            call.txn.delete(&key);
        }
    }
    call.out.integer(i64::from(moved));
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    const SAME: &str = "-ERR source and destination objects are the same";

    #[test]
    fn a_renamed_value_keeps_its_deadline() {
        let mut server = Server::new();
        server.check(&[
            ("RENAME none x", "-ERR no such key"),
            ("RENAME none none", "-ERR no such key"),
            ("RENAMENX none x", "-ERR no such key"),
            ("SET a v EX 100", "+OK"),
            ("RENAME a a", "+OK"),
            ("RENAMENX a a", ":0"),
            ("SET b w EX 5", "+OK"),
            ("RENAMENX a b", ":0"),
            ("RENAME a b", "+OK"),
            ("MGET a b", "*2 $-1 $1 v"),
            ("TTL b", ":100"),
            ("RENAMENX b c", ":1"),
            ("SET b w", "+OK"),
            ("RENAME b c", "+OK"),
            ("TTL c", ":-1"),
            ("DBSIZE", ":1"),
        ]);
    }

    #[test]
    fn copies_are_independent_of_their_source() {
        let mut server = Server::new();
        server.check(&[
            ("SET a v EX 100", "+OK"),
            ("COPY a a", SAME),
            ("COPY none none", SAME),
            ("COPY a a DB 0", SAME),
            ("COPY a b", ":1"),
            ("APPEND a w", ":2"),
            ("COPY a b", ":0"),
            ("GET b", "$1 v"),
            ("TTL b", ":100"),
            ("COPY a b REPLACE replace", ":1"),
            ("GET b", "$2 vw"),
            ("COPY none c", ":0"),
            ("COPY a a DB 1", ":1"),
            ("COPY a a DB 1", ":0"),
            ("COPY a b DB 1 DB 2 REPLACE", ":1"),
            ("COPY a b DB 99", "-ERR DB index is out of range"),
            ("COPY a b DB -1", "-ERR DB index is out of range"),
            ("COPY a b DB x", "-ERR value is not an integer or out of range"),
            ("COPY a b DB", "-ERR syntax error"),
            ("COPY a b FOO", "-ERR syntax error"),
            ("KEYS b", "*1 $1 b"),
        ]);
        server.db = 2;
        server.check(&[("GET b", "$2 vw"), ("DBSIZE", ":1")]);
    }

    #[test]
    fn large_values_are_shared_by_copies_until_one_changes() {
        let mut server = Server::new();
        server.run_words(&[b"SET", b"a", &[b'x'; 20_000]]);
        server.check(&[
            ("COPY a b", ":1"),
            ("RENAME a c", "+OK"),
            ("APPEND b y", ":20001"),
            ("STRLEN c", ":20000"),
            ("GETRANGE c 19999 -1", "$1 x"),
            ("GETRANGE b 20000 -1", "$1 y"),
        ]);
    }

    #[test]
    fn a_value_too_large_for_a_record_is_refused_and_nothing_changes() {
        const REFUSED: &str = "-ERR the command's writes exceed the maximum size of a log record";
        let mut server = Server::new();
        let [a, b, c] = ["a", "b", "c"].map(|letter| letter.repeat(400));
        server.run(&format!("RPUSH l {a} {b} {c}"));
        server.run(&format!("SADD s {a} {b} {c}"));
        server.run(&format!("ZADD z 1 {a} 2 {b} 3 {c}"));
        server.run(&format!("SET string {a}{b}{c}"));
        let payload = server.run_words(&[b"DUMP", b"l"]);
        let start = payload.iter().position(|&byte| byte == b'\n').expect("a length") + 1;
        let payload = &payload[start..payload.len() - 2];
        server.run("SET kept v");
        server.limit_records(800);
        for line in [
            "RENAME l kept",
            "RENAME string kept",
            "RENAMENX l new",
            "COPY l kept REPLACE",
            "MOVE l 1",
            "SORT l ALPHA STORE kept",
            "SUNIONSTORE kept s",
            "ZUNIONSTORE kept 1 z",
            "ZRANGESTORE kept z 0 -1",
            "SPOP s 2",
            "ZPOPMIN z 2",
        ] {
            assert_eq!(server.run(line), REFUSED, "{line}");
        }
        let reply = server.run_words(&[b"RESTORE", b"kept", b"0", payload, b"REPLACE"]);
        assert_eq!(String::from_utf8_lossy(&reply).trim_end(), REFUSED);
        server.check(&[
            ("GET kept", "$1 v"),
            ("LLEN l", ":3"),
            ("SCARD s", ":3"),
            ("ZCARD z", ":3"),
            ("DBSIZE", ":5"),
            ("ZREMRANGEBYRANK z 0 -1", ":3"),
        ]);
    }

    #[test]
    fn a_whole_value_that_exceeds_the_headroom_is_refused() {
        let mut server = Server::new();
        let member = "m".repeat(1 << 20);
        server.run(&format!("SADD s {member}"));
        server.run(&format!("GEOADD z 1 1 {member}"));
        server.run("SET small v");
        let payload = server.run_words(&[b"DUMP", b"s"]);
        let start = payload.iter().position(|&byte| byte == b'\n').expect("a length") + 1;
        let payload = &payload[start..payload.len() - 2];
        server.keyspace.set_headroom(0);
        let lines = [
            "COPY s small REPLACE",
            "SDIFFSTORE small s",
            "ZINTERSTORE small 2 s z",
            "GEOSEARCHSTORE small z FROMLONLAT 1 1 BYRADIUS 1 km",
            "SORT s BY nosort GET # STORE small",
            "RENAME s small",
        ];
        for line in lines {
            assert!(server.run(line).starts_with("-OOM"), "{line}");
        }
        let reply = server.run_words(&[b"RESTORE", b"small", b"0", payload, b"REPLACE"]);
        assert!(reply.starts_with(b"-OOM"));
        server.check(&[("RENAME small new", "+OK"), ("GET new", "$1 v"), ("ZINTERCARD 1 z", ":1")]);
        for line in lines {
            server.keyspace.set_headroom(16 << 20);
            assert!(!server.run(line).starts_with('-'), "{line}");
        }
    }

    #[test]
    fn a_short_request_does_not_allocate_beyond_a_limit() {
        let mut server = Server::new();
        server.check(&[("SETRANGE s 2000000 x", ":2000001"), ("COPY s shared", ":1")]);
        server.keyspace.set_headroom(1 << 20);
        for line in ["APPEND s x", "SETBIT s 0 1", "BITOP NOT d s", "DUMP s", "LCS none s"] {
            assert!(server.run(line).starts_with("-OOM"), "{line}");
        }
        server.check(&[("DEL shared", ":1"), ("SETBIT s 0 1", ":0")]);
        let [a, b] = ["a", "b"].map(|it| it.repeat(1 << 20));
        for add in
            [format!("RPUSH l {a} {b}"), format!("SADD m {a} {b}"), format!("ZADD z 1 {a} 2 {b}")]
        {
            server.run(&add);
        }
        for line in ["LPOP l 2", "LMPOP 1 l LEFT COUNT 2", "SPOP m 2", "SSCAN m 0", "ZPOPMIN z 2"] {
            assert!(server.run(line).starts_with("-OOM"), "{line}");
        }
        assert!(server.run("SPOP m").starts_with('$'));
        server.check(&[("DEL l m z", ":3")]);

        server.keyspace.set_headroom(u64::MAX);
        server.keyspace.set_data_limit(3 << 20, false);
        for line in ["COPY s d", "BITOP NOT d s", "SETBIT d 16000000 1"] {
            assert!(server.run(line).contains("'maxmemory'"), "{line}");
        }
        server.check(&[("RENAME s t", "+OK"), ("SETBIT d 800 1", ":0")]);
        server.keyspace.set_data_limit(3 << 20, true);
        server.check(&[("COPY t u", ":1")]);
        assert!(server.run("SETBIT d 32000000 1").starts_with("-OOM"));
    }

    #[test]
    fn keys_move_between_databases() {
        let mut server = Server::new();
        server.check(&[
            ("SET a v EX 100", "+OK"),
            ("MOVE a 0", SAME),
            ("MOVE none 0", SAME),
            ("MOVE none 1", ":0"),
            ("MOVE a x", "-ERR value is not an integer or out of range"),
            ("MOVE a 16", "-ERR DB index is out of range"),
            ("MOVE a -1", "-ERR DB index is out of range"),
            ("MOVE a 1", ":1"),
            ("EXISTS a", ":0"),
            ("SET a w", "+OK"),
            ("MOVE a 1", ":0"),
            ("GET a", "$1 w"),
        ]);
        server.db = 1;
        server.check(&[("GET a", "$1 v"), ("TTL a", ":100")]);
    }
}
