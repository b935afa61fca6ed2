//! HGETEX, HSETEX and HGETDEL: read or set fields, and also change their expiry or delete them.

use std::ops::Range;

use trefoil_store::Kind;
use trefoil_store::collection::Field;

use super::expire::{COUNTED_FIELDS, FIELD_COUNT, fields, moment};
use super::write::PAIRS;
use super::{KEY, about};
use crate::Writes;
use crate::call::{Call, DataHandler};
use crate::deadline::{EX, EXAT, EXPIRATION, PX, PXAT, Timing};
use crate::error::CommandError;
use crate::families::{STORES_FAST, WRITES_FAST};
use crate::properties::Conditional;
use crate::spec::{Access, Arg, ArgKind, Command, Events, KeySpec, Spec};

const GETS: Spec = Spec {
    arity: -5,
    flags: WRITES_FAST,
    complexity: "O(N) in the number of fields",
    ..about(&[KeySpec::one(1, Access::ReadDelete)])
};

/// The requested change to the fields' deadlines.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expiry {
    /// No expiry option was given.
    NotGiven,
    Kept,
    Persist,
    /// The argument at this index gives the new expiry.
    Given(Timing, usize),
}

impl Expiry {
    /// Parses EX, PX, EXAT or PXAT at `at`, if present. Also returns the index of the next option.
    fn parse(call: &Call<'_, '_>, at: usize) -> Result<Option<(Expiry, usize)>, CommandError> {
        match Timing::from_option(call.arg(at)) {
            Some(timing) if at + 1 < call.len() => {
                Ok(Some((Expiry::Given(timing, at + 1), at + 2)))
            }
            Some(_) => Err(CommandError::Syntax),
            None => Ok(None),
        }
    }

    /// Returns the requested deadline in Unix milliseconds, if there is one.
    fn moment(
        self,
        call: &Call<'_, '_>,
        command: &'static str,
    ) -> Result<Option<u64>, CommandError> {
        match self {
            Expiry::Given(timing, at) => moment(call, at, timing, command).map(Some),
            _ => Ok(None),
        }
    }
}

/// Fails with WRONGTYPE if the key exists and is not a hash.
fn check_kind(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    match call.txn.peek(&key) {
        Some(meta) if meta.kind != Kind::Hash => Err(CommandError::WrongType),
        _ => Ok(()),
    }
}

pub(super) const HGETDEL: Command<DataHandler> = Command::new(
    Spec {
        name: "hgetdel",
        event: "hdel",
        since: "8.0.0",
        summary: "Returns the values of fields and deletes them.",
        args: &[KEY, COUNTED_FIELDS],
        conditional: Conditional::Always,
        ..GETS
    },
    hgetdel,
);

fn hgetdel(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let names = fields(call, 2, 1)?;
    let key = call.key(1);
    let mut hash = call.txn.edit_hash(&key)?;
    call.out.array(names.len());
    for name in names.map(|at| call.args.get(at)) {
        match hash.view().get(name) {
            Some(field) => call.out.bulk(field.value),
            None => call.out.null(),
        }
        hash.take(name);
    }
    Ok(())
}

pub(super) const HGETEX: Command<DataHandler> = Command::new(
    Spec {
        name: "hgetex",
        events: Some(|args| Events {
            change: if args.get(2).eq_ignore_ascii_case(b"PERSIST") {
                "hpersist"
            } else {
                "hexpire"
            },
            removal: "hexpired",
        }),
        since: "8.0.0",
        summary: "Returns hash fields and sets or removes their time to live.",
        args: &[
            KEY,
            Arg::optional(
                "expiration",
                "",
                ArgKind::OneOf(&[EX, PX, EXAT, PXAT, Arg::word("persist", "PERSIST")]),
            ),
            COUNTED_FIELDS,
        ],
        keys: &[KeySpec::one(1, Access::ReadUpdate)],
        writes: Writes::ORDERED,
        ..GETS
    },
    hgetex,
);

fn hgetex(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (mut wanted, mut at) = (Expiry::NotGiven, 2);
    while at < call.len() && !call.is(at, "FIELDS") {
        let (next, next_at) = match Expiry::parse(call, at)? {
            Some(found) => found,
            None if call.is(at, "PERSIST") => (Expiry::Persist, at + 1),
            None => return Err(CommandError::Syntax),
        };
        if wanted != Expiry::NotGiven {
            return Err(CommandError::Syntax);
        }
        (wanted, at) = (next, next_at);
    }
    let names = fields(call, at, 1)?;
    check_kind(call)?;
    let moment = wanted.moment(call, "hgetex")?;
    let (key, now_ms) = (call.key(1), call.txn.expiry_ms());
    let mut hash = call.txn.edit_hash(&key)?;
    if wanted == Expiry::Persist || moment.is_some_and(|moment| moment > now_ms) {
        hash.check_room(names.clone().map(|at| call.args.get(at)))?;
    }
    call.out.array(names.len());
    for name in names.map(|at| call.args.get(at)) {
        let Some(value) = hash.view().get(name).map(|field| field.value.to_vec()) else {
            call.out.null();
            continue;
        };
        // A request may repeat a large field many times. Once the reply is too long, stop writing
        // it, but still update the deadlines of the remaining fields.
        if call.out.buf.check_len().is_ok() {
            call.out.bulk(&value);
        }
        match moment {
            None if wanted != Expiry::Persist => {}
            Some(moment) if moment <= now_ms => {
                hash.remove(name);
            }
            deadline => {
                hash.put(Field { name, value: &value, deadline });
            }
        }
    }
    Ok(call.out.buf.check_len()?)
}

pub(super) const HSETEX: Command<DataHandler> = Command::new(
    Spec {
        name: "hsetex",
        events: Some(|args| {
            let mut options = args.iter().take_while(|word| !word.eq_ignore_ascii_case(b"FIELDS"));
            let keeps = options.any(|word| word.eq_ignore_ascii_case(b"KEEPTTL"));
            Events { change: if keeps { "hset" } else { "" }, removal: "hexpired" }
        }),
        arity: -6,
        flags: STORES_FAST,
        since: "8.0.0",
        summary: "Atomically sets hash fields and their time to live.",
        complexity: "O(N) in the number of fields",
        args: &[
            KEY,
            Arg::optional(
                "key-condition",
                "",
                ArgKind::OneOf(&[Arg::word("nx", "NX"), Arg::word("xx", "XX")]),
            ),
            Arg::optional(
                "condition",
                "",
                ArgKind::OneOf(&[Arg::word("fnx", "FNX"), Arg::word("fxx", "FXX")]),
            ),
            EXPIRATION,
            Arg::with_token("fields", "FIELDS", ArgKind::Block(&[FIELD_COUNT, PAIRS])),
        ],
        conditional: Conditional::WithOptions { first: 2, options: &["fnx", "fxx", "nx", "xx"] },
        ..about(&[KeySpec::one(1, Access::Extend)])
    },
    hsetex,
);

/// The conditions of HSETEX (FNX, FXX, NX and XX), which must hold before it sets any field.
#[derive(Clone, Copy, Default)]
struct SetConditions {
    no_field: bool,
    all_fields: bool,
    no_key: bool,
    key: bool,
}

fn hsetex_options(
    call: &Call<'_, '_>,
) -> Result<(SetConditions, Expiry, Range<usize>), CommandError> {
    let (mut conditions, mut wanted, mut at) = (SetConditions::default(), Expiry::NotGiven, 2);
    while at < call.len() && !call.is(at, "FIELDS") {
        if let Some((next, next_at)) = Expiry::parse(call, at)? {
            if wanted != Expiry::NotGiven {
                return Err(CommandError::Syntax);
            }
            (wanted, at) = (next, next_at);
            continue;
        }
        match () {
            () if call.is(at, "FNX") && !conditions.all_fields => conditions.no_field = true,
            () if call.is(at, "FXX") && !conditions.no_field => conditions.all_fields = true,
            () if call.is(at, "NX") && !conditions.key => conditions.no_key = true,
            () if call.is(at, "XX") && !conditions.no_key => conditions.key = true,
            () if call.is(at, "KEEPTTL") && wanted == Expiry::NotGiven => wanted = Expiry::Kept,
            () => return Err(CommandError::Syntax),
        }
        at += 1;
    }
    Ok((conditions, wanted, fields(call, at, 2)?))
}

fn hsetex(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (conditions, wanted, words) = hsetex_options(call)?;
    check_kind(call)?;
    let moment = wanted.moment(call, "hsetex")?;
    let (key, now_ms) = (call.key(1), call.txn.expiry_ms());
    let mut hash = call.txn.edit_hash(&key)?;
    let is_there = !hash.view().is_empty();
    let has = |at: usize| hash.view().get(call.args.get(at)).is_some();
    let is_refused = conditions.no_key && is_there
        || conditions.key && !is_there
        || conditions.no_field && words.clone().step_by(2).any(has)
        || conditions.all_fields && !words.clone().step_by(2).all(has);
    if !is_refused {
        for at in words.step_by(2) {
            let (name, value) = (call.args.get(at), call.args.get(at + 1));
            let kept = hash.view().get(name).and_then(|field| field.deadline);
            let deadline = if wanted == Expiry::Kept { kept } else { moment };
            if wanted != Expiry::Kept && deadline.is_some_and(|deadline| deadline <= now_ms) {
                hash.remove(name);
            } else {
                hash.put(Field { name, value, deadline });
                if conditions.no_field || conditions.no_key {
                    hash.note_granted(name, value);
                }
            }
        }
    }
    call.out.integer(i64::from(!is_refused));
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn deadlines_that_do_not_fit_in_a_record_are_all_refused() {
        const REFUSED: &str = "-ERR the command's writes exceed the maximum size of a log record";
        let mut server = Server::new();
        server.limit_records(10_000);
        let set = format!("HSET h f {}", "v".repeat(3_000));
        server.check(&[
            (&set, ":1"),
            ("HEXPIRE h 100 FIELDS 4 f f f f", REFUSED),
            ("HTTL h FIELDS 1 f", "*1 :-1"),
            ("HEXPIRE h 100 FIELDS 4 f x x x", "*4 :1 :-2 :-2 :-2"),
            ("HGETEX h EX 50 FIELDS 4 f f f f", REFUSED),
            ("HPERSIST h FIELDS 4 f f f f", REFUSED),
            ("HTTL h FIELDS 1 f", "*1 :100"),
            ("HEXPIRE h 0 FIELDS 4 f f f f", "*4 :2 :-2 :-2 :-2"),
        ]);
    }

    #[test]
    fn fields_are_read_and_set_with_deadlines() {
        let mut server = Server::new();
        server.check(&[
            ("HSET h a 1 c 3", ":2"),
            ("HGETEX h EX 10 FIELDS 2 c x", "*2 $1 3 $-1"),
            ("HTTL h FIELDS 1 c", "*1 :10"),
            ("HGETEX h PERSIST FIELDS 1 c", "*1 $1 3"),
            ("HGETEX h EX 0 FIELDS 1 c", "*1 $1 3"),
            ("HEXISTS h c", ":0"),
            ("HGETEX h EX 10 PERSIST FIELDS 1 a", "-ERR syntax error"),
            ("HSETEX h EX 10 FIELDS 1 d 4", ":1"),
            ("HSETEX h FNX EX 10 FIELDS 1 d 4", ":0"),
            ("HSETEX h FXX KEEPTTL FIELDS 1 d 5", ":1"),
            ("HSETEX h FXX FIELDS 2 d 5 e 6", ":0"),
            ("HTTL h FIELDS 2 d e", "*2 :10 :-2"),
            ("HGETDEL h FIELDS 2 d x", "*2 $1 5 $-1"),
            ("HGETDEL h FIELDS 1 a", "*1 $1 1"),
            ("EXISTS h", ":0"),
        ]);
    }
}
