//! EXPIRE, PEXPIRE, EXPIREAT, PEXPIREAT and PERSIST.

use super::KEY;
use crate::Traits;
use crate::call::{Call, DataHandler};
use crate::deadline::{CONDITION, Conditions, Timing, set_deadline_or_expire};
use crate::error::CommandError;
use crate::families::WRITES_FAST;
use crate::properties::Conditional;
use crate::spec::{Access, Arg, ArgKind, Command, KeySpec, Spec};

/// The base declaration of the commands in this file.
const EXPIRES: Spec =
    Spec { arity: -3, flags: WRITES_FAST, keys: &[KeySpec::one(1, Access::Update)], ..Spec::BASE };

pub(super) const EXPIRE: Command<DataHandler> = Command::new(
    Spec {
        name: "expire",
        summary: "Sets a key's time to live in seconds.",
        args: &[KEY, Arg::required("seconds", ArgKind::Integer), CONDITION],
        conditional: Conditional::comparing(2),
        traits: Traits::RENEWS,
        ..EXPIRES
    },
    |call| expire(call, Timing::InSeconds, "expire"),
);

pub(super) const PEXPIRE: Command<DataHandler> = Command::new(
    Spec {
        name: "pexpire",
        since: "2.6.0",
        summary: "Sets a key's time to live in milliseconds.",
        args: &[KEY, Arg::required("milliseconds", ArgKind::Integer), CONDITION],
        conditional: Conditional::comparing(2),
        traits: Traits::RENEWS,
        ..EXPIRES
    },
    |call| expire(call, Timing::InMillis, "pexpire"),
);

pub(super) const EXPIREAT: Command<DataHandler> = Command::new(
    Spec {
        name: "expireat",
        since: "1.2.0",
        summary: "Makes a key expire at a Unix time in seconds.",
        args: &[KEY, Arg::required("unix-time-seconds", ArgKind::UnixTime), CONDITION],
        conditional: Conditional::comparing(2),
        traits: Traits::RENEWS,
        ..EXPIRES
    },
    |call| expire(call, Timing::AtSeconds, "expireat"),
);

pub(super) const PEXPIREAT: Command<DataHandler> = Command::new(
    Spec {
        name: "pexpireat",
        since: "2.6.0",
        summary: "Makes a key expire at a Unix time in milliseconds.",
        args: &[KEY, Arg::required("unix-time-milliseconds", ArgKind::UnixTime), CONDITION],
        conditional: Conditional::comparing(2),
        traits: Traits::RENEWS,
        ..EXPIRES
    },
    |call| expire(call, Timing::AtMillis, "pexpireat"),
);

fn expire(
    call: &mut Call<'_, '_>,
    timing: Timing,
    command: &'static str,
) -> Result<(), CommandError> {
    let (conditions, end) = Conditions::parse(call, 3);
    if end < call.len() {
        let word = String::from_utf8_lossy(call.arg(end));
        return Err(CommandError::Detailed(format!("ERR Unsupported option {word}")));
    }
    let conditions = conditions.check()?;
    let moment = timing
        .moment(call.integer(2)?, call.txn.now_ms())
        .ok_or(CommandError::InvalidExpire(command))?;
    // A time before 1970 is in the past, whatever the clock says.
    let moment = u64::try_from(moment).unwrap_or(0);
    let key = call.key(1);
    let allowed = call.txn.peek(&key).is_some_and(|meta| conditions.allow(meta.deadline, moment));
    if allowed {
        set_deadline_or_expire(call.txn, &key, Some(moment));
    }
    call.out.integer(i64::from(allowed));
    Ok(())
}

pub(super) const PERSIST: Command<DataHandler> = Command::new(
    Spec {
        name: "persist",
        arity: 2,
        since: "2.2.0",
        summary: "Removes a key's time to live.",
        args: &[KEY],
        traits: Traits::RENEWS,
        ..EXPIRES
    },
    persist,
);

fn persist(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    let had_deadline = call.txn.peek(&key).is_some_and(|meta| meta.deadline.is_some());
    if had_deadline {
        call.txn.set_deadline(&key, None);
    }
    call.out.integer(i64::from(had_deadline));
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn a_time_that_may_be_fast_only_hides_what_gets_an_absolute_deadline() {
        for (line, key, is_kept) in [
            ("EXPIREAT k 3000000", "k", true),
            ("SET k v EXAT 3000000", "k", true),
            ("GETEX k EXAT 3000000", "k", true),
            ("MC.SET k v T3000000", "k", true),
            ("MC.GAT k T3000000", "k", true),
            ("HEXPIREAT h 3000000 FIELDS 1 f", "h", true),
            ("HGETEX h EXAT 3000000 FIELDS 1 f", "h", true),
            ("HSETEX h EXAT 3000000 FIELDS 1 f v", "h", true),
            ("EXPIREAT k 1", "k", false),
            ("EXPIRE k 0", "k", false),
            ("PEXPIRE k -1", "k", false),
            ("MC.GAT k T-1", "k", false),
            ("HEXPIRE h 0 FIELDS 1 f", "h", false),
        ] {
            let mut server = Server::new();
            server.check(&[("SET k v", "+OK"), ("HSET h f v", ":1")]);
            let length = if key == "k" { "STRLEN k" } else { "HSTRLEN h f" };
            let true_ms = std::mem::replace(&mut server.writer.now_ms, 4_000_000_000);
            server.writer.doubts_time = true;
            server.writer.hides_expired = true;
            assert!(!server.run(line).starts_with('-'), "{line}");
            assert_eq!(server.run(length), ":0", "{line}");
            server.writer.now_ms = true_ms;
            assert_eq!(server.run(length) == ":1", is_kept, "{line}");
        }
    }

    #[test]
    fn deadlines_are_set_and_removed() {
        let mut server = Server::new();
        server.check(&[
            ("EXPIRE none 10", ":0"),
            ("SET k v", "+OK"),
            ("EXPIRE k 10", ":1"),
            ("TTL k", ":10"),
            ("PERSIST k", ":1"),
            ("PERSIST k", ":0"),
            ("PERSIST none", ":0"),
            ("PEXPIRE k 1500", ":1"),
            ("PTTL k", ":1500"),
            ("EXPIREAT k 2000000", ":1"),
            ("PEXPIRETIME k", ":2000000000"),
            ("PEXPIREAT k 9223372036854775807", ":1"),
            ("PEXPIRETIME k", ":9223372036854775807"),
            ("PEXPIRE k 5", ":1"),
        ]);
        server.pass_ms(4);
        server.check(&[("GET k", "$1 v")]);
        server.pass_ms(1);
        server.check(&[("GET k", "$-1"), ("DBSIZE", ":0")]);
    }

    #[test]
    fn a_deadline_in_the_past_deletes() {
        let mut server = Server::new();
        for line in [
            "EXPIRE k -1",
            "EXPIRE k 0",
            "PEXPIRE k -9223372036854775808",
            "EXPIREAT k 1",
            "PEXPIREAT k -5",
            "EXPIRE k -1 LT",
        ] {
            server.check(&[("SET k v", "+OK"), (line, ":1"), ("DBSIZE", ":0")]);
        }
        server.check(&[
            ("SET k v EX 100", "+OK"),
            ("EXPIRE k -1 GT", ":0"),
            ("EXPIRE k -1 NX", ":0"),
            ("TTL k", ":100"),
        ]);
    }

    #[test]
    fn conditions_compare_with_the_current_deadline() {
        let mut server = Server::new();
        server.check(&[
            ("SET k v", "+OK"),
            ("EXPIRE k 10 XX GT", ":0"),
            ("EXPIRE k 10 XX", ":0"),
            ("EXPIRE k 10 GT", ":0"),
            ("EXPIRE k 10 LT", ":1"),
            ("EXPIRE k 20 LT", ":0"),
            ("EXPIRE k 10 GT", ":0"),
            ("EXPIRE k 20 gt", ":1"),
            ("EXPIRE k 20 NX", ":0"),
            ("EXPIRE k 10 XX XX LT", ":1"),
            ("TTL k", ":10"),
        ]);
    }

    #[test]
    fn invalid_arguments_are_refused() {
        let mut server = Server::new();
        server.check(&[
            ("SET k v", "+OK"),
            ("EXPIRE k a", "-ERR value is not an integer or out of range"),
            ("EXPIRE none a", "-ERR value is not an integer or out of range"),
            ("EXPIRE none 10 foo", "-ERR Unsupported option foo"),
            ("EXPIRE k a foo", "-ERR Unsupported option foo"),
            (
                "EXPIRE k 10 NX XX",
                "-ERR NX and XX, GT or LT options at the same time are not compatible",
            ),
            (
                "EXPIRE k 10 NX GT",
                "-ERR NX and XX, GT or LT options at the same time are not compatible",
            ),
            ("EXPIRE k 10 GT LT", "-ERR GT and LT options at the same time are not compatible"),
            ("EXPIRE k 9223372036854775807", "-ERR invalid expire time in 'expire' command"),
            ("EXPIRE k -9223372036854775808", "-ERR invalid expire time in 'expire' command"),
            ("PEXPIRE k 9223372036854775807", "-ERR invalid expire time in 'pexpire' command"),
            ("EXPIREAT k 9223372036854775807", "-ERR invalid expire time in 'expireat' command"),
            ("TTL k", ":-1"),
        ]);
    }
}
