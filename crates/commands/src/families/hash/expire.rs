//! Hash field expiry: HEXPIRE, HTTL, HPERSIST and their variants, as in Valkey 9.

use std::ops::Range;

use trefoil_store::collection::Field;

use super::{FIELDS, KEY, about};
use crate::Writes;
use crate::call::{Call, DataHandler};
use crate::deadline::{CONDITION, Conditions, Timing, seconds};
use crate::error::CommandError;
use crate::families::{READS_FAST, WRITES_FAST};
use crate::properties::Conditional;
use crate::rdb::FIELD_DEADLINE_MAX;
use crate::spec::{Access, Arg, ArgKind, Command, Events, KeySpec, Spec};

/// The reply for a field that does not exist.
const ABSENT: i64 = -2;
/// The reply for a field that does not expire.
const NO_EXPIRY: i64 = -1;

const NUMFIELDS: CommandError = CommandError::Other(
    "ERR numfields should be greater than 0 and match the provided number of fields",
);

pub(super) const FIELD_COUNT: Arg = Arg::required("numfields", ArgKind::Integer);
pub(super) const COUNTED_FIELDS: Arg =
    Arg::with_token("fields", "FIELDS", ArgKind::Block(&[FIELD_COUNT, FIELDS]));

/// Parses `FIELDS numfields` at `at`, and returns the indexes of the remaining arguments. Each
/// field takes `width` arguments, and the fields must end the command.
pub(super) fn fields(
    call: &Call<'_, '_>,
    at: usize,
    width: usize,
) -> Result<Range<usize>, CommandError> {
    if at + 1 >= call.len() {
        return Err(NUMFIELDS);
    }
    if !call.is(at, "FIELDS") {
        return Err(CommandError::Syntax);
    }
    let count = usize::try_from(call.integer(at + 1)?).unwrap_or(0);
    let words = call.len() - at - 2;
    if count == 0 || count.checked_mul(width) != Some(words) {
        return Err(NUMFIELDS);
    }
    Ok(at + 2..call.len())
}

/// Parses the argument at `at` as a deadline in Unix milliseconds. It may be in the past.
pub(super) fn moment(
    call: &Call<'_, '_>,
    at: usize,
    timing: Timing,
    command: &'static str,
) -> Result<u64, CommandError> {
    Some(call.integer(at)?)
        .filter(|&number| number >= 0)
        .and_then(|number| timing.moment(number, call.txn.now_ms()))
        .and_then(|moment| u64::try_from(moment).ok())
        // Valkey has no such limit, and a replay must apply whatever its source has accepted.
        .filter(|&moment| moment <= FIELD_DEADLINE_MAX || call.txn.replays_redis())
        .ok_or(CommandError::InvalidExpire(command))
}

const EXPIRES: Spec = Spec {
    arity: -6,
    flags: WRITES_FAST,
    since: "7.4.0",
    complexity: "O(N) in the number of fields",
    events: Some(|_| Events { change: "hexpire", removal: "hexpired" }),
    args: &[KEY, Arg::required("seconds", ArgKind::Integer), CONDITION, COUNTED_FIELDS],
    ..about(&[KeySpec::one(1, Access::Update)])
};

pub(super) const HEXPIRE: Command<DataHandler> = Command::new(
    Spec {
        name: "hexpire",
        summary: "Sets the time to live of hash fields in seconds.",
        conditional: Conditional::comparing(3),
        writes: Writes::ORDERED,
        ..EXPIRES
    },
    |call| expire(call, Timing::InSeconds, "hexpire"),
);

pub(super) const HPEXPIRE: Command<DataHandler> = Command::new(
    Spec {
        name: "hpexpire",
        summary: "Sets the time to live of hash fields in milliseconds.",
        args: &[KEY, Arg::required("milliseconds", ArgKind::Integer), CONDITION, COUNTED_FIELDS],
        conditional: Conditional::comparing(3),
        writes: Writes::ORDERED,
        ..EXPIRES
    },
    |call| expire(call, Timing::InMillis, "hpexpire"),
);

pub(super) const HEXPIREAT: Command<DataHandler> = Command::new(
    Spec {
        name: "hexpireat",
        summary: "Makes hash fields expire at a Unix time in seconds.",
        args: &[
            KEY,
            Arg::required("unix-time-seconds", ArgKind::UnixTime),
            CONDITION,
            COUNTED_FIELDS,
        ],
        conditional: Conditional::comparing(3),
        writes: Writes::ORDERED,
        ..EXPIRES
    },
    |call| expire(call, Timing::AtSeconds, "hexpireat"),
);

pub(super) const HPEXPIREAT: Command<DataHandler> = Command::new(
    Spec {
        name: "hpexpireat",
        summary: "Makes hash fields expire at a Unix time in milliseconds.",
        args: &[
            KEY,
            Arg::required("unix-time-milliseconds", ArgKind::UnixTime),
            CONDITION,
            COUNTED_FIELDS,
        ],
        conditional: Conditional::comparing(3),
        writes: Writes::ORDERED,
        ..EXPIRES
    },
    |call| expire(call, Timing::AtMillis, "hpexpireat"),
);

fn expire(call: &mut Call<'_, '_>, timing: Timing, name: &'static str) -> Result<(), CommandError> {
    let (conditions, at) = Conditions::parse(call, 3);
    let conditions = conditions.check()?;
    let (names, now_ms) = (fields(call, at, 1)?, call.txn.expiry_ms());
    let moment = moment(call, 2, timing, name)?;
    let key = call.key(1);
    let mut hash = call.txn.edit_hash(&key)?;
    if moment > now_ms {
        hash.check_room(names.clone().map(|at| call.args.get(at)))?;
    }
    call.out.array(names.len());
    for name in names.map(|at| call.args.get(at)) {
        let field = hash.view().get(name).map(|field| (field.value.to_vec(), field.deadline));
        call.out.integer(match field {
            None => ABSENT,
            Some((_, known)) if !conditions.allow(known, moment) => 0,
            Some(_) if moment <= now_ms => {
                hash.remove(name);
                2
            }
            Some((value, _)) => {
                hash.put(Field { name, value: &value, deadline: Some(moment) });
                1
            }
        });
    }
    Ok(())
}

pub(super) const HPERSIST: Command<DataHandler> = Command::new(
    Spec {
        name: "hpersist",
        event: "hpersist",
        events: None,
        arity: -5,
        summary: "Removes the time to live of hash fields.",
        args: &[KEY, COUNTED_FIELDS],
        writes: Writes::ORDERED,
        ..EXPIRES
    },
    hpersist,
);

fn hpersist(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let names = fields(call, 2, 1)?;
    let key = call.key(1);
    let mut hash = call.txn.edit_hash(&key)?;
    hash.check_room(names.clone().map(|at| call.args.get(at)))?;
    call.out.array(names.len());
    for name in names.map(|at| call.args.get(at)) {
        let field = hash.view().get(name).map(|field| (field.value.to_vec(), field.deadline));
        call.out.integer(match field {
            None => ABSENT,
            Some((_, None)) => NO_EXPIRY,
            Some((value, Some(_))) => {
                hash.set(name, &value);
                1
            }
        });
    }
    Ok(())
}

const READS_EXPIRY: Spec = Spec {
    arity: -5,
    flags: READS_FAST,
    since: "7.4.0",
    complexity: "O(N) in the number of fields",
    args: &[KEY, COUNTED_FIELDS],
    ..super::READ
};

pub(super) const HTTL: Command<DataHandler> = Command::new(
    Spec {
        name: "httl",
        summary: "Returns the time to live of hash fields in seconds.",
        ..READS_EXPIRY
    },
    |call| reply_expiry(call, |deadline, now_ms| seconds(deadline.saturating_sub(now_ms))),
);

pub(super) const HPTTL: Command<DataHandler> = Command::new(
    Spec {
        name: "hpttl",
        summary: "Returns the time to live of hash fields in milliseconds.",
        ..READS_EXPIRY
    },
    |call| reply_expiry(call, |deadline, now_ms| deadline.saturating_sub(now_ms)),
);

pub(super) const HEXPIRETIME: Command<DataHandler> = Command::new(
    Spec {
        name: "hexpiretime",
        summary: "Returns the expiry of hash fields as Unix times in seconds.",
        ..READS_EXPIRY
    },
    |call| reply_expiry(call, |deadline, _| seconds(deadline)),
);

pub(super) const HPEXPIRETIME: Command<DataHandler> = Command::new(
    Spec {
        name: "hpexpiretime",
        summary: "Returns the expiry of hash fields as Unix times in milliseconds.",
        ..READS_EXPIRY
    },
    |call| reply_expiry(call, |deadline, _| deadline),
);

fn reply_expiry(call: &mut Call<'_, '_>, time: fn(u64, u64) -> u64) -> Result<(), CommandError> {
    let names = fields(call, 2, 1).map_err(|error| match error {
        NUMFIELDS => CommandError::Syntax,
        other => other,
    })?;
    let (key, now_ms) = (call.key(1), call.txn.now_ms());
    let hash = call.txn.hash(&key)?;
    call.out.array(names.len());
    for name in names.map(|at| call.args.get(at)) {
        call.out.integer(match hash.and_then(|hash| hash.get(name)).map(|field| field.deadline) {
            None => ABSENT,
            Some(None) => NO_EXPIRY,
            Some(Some(deadline)) => time(deadline, now_ms) as i64,
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn only_a_replay_may_set_a_deadline_that_redis_refuses() {
        let mut server = Server::new();
        server.check(&[("HSET h a 1", ":1"), ("HPEXPIREAT h 70368744177663 FIELDS 1 a", "*1 :1")]);
        for line in [
            "HPEXPIREAT h 70368744177664 FIELDS 1 a",
            "HEXPIRE h 70368744177 FIELDS 1 a",
            "HGETEX h EXAT 70368744178 FIELDS 1 a",
            "HSETEX h PX 70368744177663 FIELDS 1 a 1",
        ] {
            assert!(server.run(line).starts_with("-ERR invalid expire time"), "{line}");
        }
        server.writer.ignores_expiry = true;
        server.check(&[("HPEXPIREAT h 70368744177664 FIELDS 1 a", "*1 :1")]);
    }

    #[test]
    fn fields_expire_by_themselves() {
        let mut server = Server::new();
        server.check(&[
            ("HSET h a 1 b 2 c 3", ":3"),
            ("HEXPIRE h 100 FIELDS 2 a x", "*2 :1 :-2"),
            ("HEXPIRE h 100 NX FIELDS 1 a", "*1 :0"),
            ("HEXPIRE h 50 GT FIELDS 1 a", "*1 :0"),
            ("HEXPIRE h 50 LT FIELDS 2 a b", "*2 :1 :1"),
            ("HEXPIRE h 0 FIELDS 1 b", "*1 :2"),
            ("HTTL h FIELDS 3 a b c", "*3 :50 :-2 :-1"),
            ("HINCRBY h a 1", ":2"),
            ("HPTTL h FIELDS 1 a", "*1 :50000"),
            ("HPERSIST h FIELDS 3 a c x", "*3 :1 :-1 :-2"),
            ("HPEXPIREAT h 2000000001499 FIELDS 1 c", "*1 :1"),
            ("HEXPIRETIME h FIELDS 1 c", "*1 :2000000001"),
            ("HPEXPIRE h 1499 FIELDS 1 a", "*1 :1"),
            ("HTTL h FIELDS 1 a", "*1 :1"),
            ("HTTL h FIELDS 2 a", "-ERR syntax error"),
            ("HPEXPIRE h 10 FIELDS 1 a", "*1 :1"),
            (
                "HEXPIRE h 10 FIELDS 2 a",
                "-ERR numfields should be greater than 0 and match the provided number of fields",
            ),
            ("HEXPIRE h -1 FIELDS 1 a", "-ERR invalid expire time in 'hexpire' command"),
        ]);
        server.pass_ms(10);
        server.check(&[
            ("HGETALL h", "*2 $1 c $1 3"),
            ("HLEN h", ":1"),
            ("HGET h a", "$-1"),
            ("HEXISTS h a", ":0"),
            ("HDEL h a", ":0"),
            ("HSET h a 5", ":1"),
            ("HTTL h FIELDS 1 a", "*1 :-1"),
            ("HTTL none FIELDS 1 a", "*1 :-2"),
        ]);
    }
}
