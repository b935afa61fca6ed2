//! DUMP and RESTORE, with payloads that Redis-compatible servers can read.

use std::ops::ControlFlow;

use trefoil_store::access::PastUse;
use trefoil_store::collection::Direction;
use trefoil_store::txn::{Deadline, Kept, NewString, Txn, WrongType};
use trefoil_store::{Key, Kind};

use super::KEY;
use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::{READS, STORES};
use crate::hold::Hold;
use crate::properties::Traits;
use crate::rdb::{self, Fields, Members, Refused, Value};
use crate::spec::{Access, Arg, ArgKind, Command, Flags, KeySpec, Spec};
use crate::types;
use crate::words::Words;

pub(super) const DUMP: Command<DataHandler> = Command::new(
    Spec {
        name: "dump",
        arity: 2,
        flags: READS,
        keys: &[KeySpec::one(1, Access::Read)],
        since: "2.6.0",
        summary: "Serializes a value for RESTORE.",
        complexity: "O(N) in the length of the value",
        args: &[KEY],
        tips: &["nondeterministic_output"],
        ..Spec::BASE
    },
    dump,
);

/// The elements, the payload while it grows, and the reply or request that carries it.
const DUMP_COPIES: u64 = 4;

fn dump(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    call.txn.touch_key(&key);
    check_memory(call.txn, &key)?;
    match value_of(call.txn, &key, call.hold)? {
        Some(value) => call.out.bulk(&rdb::encode(&value)),
        None => call.out.null(),
    }
    Ok(())
}

/// Fails unless there is memory for a copy of a key's elements, and for their payload.
fn check_memory(txn: &mut Txn<'_>, key: &Key<'_>) -> Result<(), CommandError> {
    let mut budget = txn.read_budget();
    budget.add_bytes(txn.peek(key).map_or(0, |meta| DUMP_COPIES * meta.memory as u64));
    Ok(budget.check()?)
}

/// Returns the DUMP payload of a key's value, or `None` if the key does not exist.
///
/// # Errors
/// Propagates any error from reading the value.
pub fn dumped(txn: &mut Txn<'_>, key: &Key<'_>) -> Result<Option<Vec<u8>>, CommandError> {
    dumped_with(txn, key, rdb::encode)
}

/// Like [`dumped`], with another encoder.
///
/// # Errors
/// Propagates any error from reading the value.
pub fn dumped_with(
    txn: &mut Txn<'_>,
    key: &Key<'_>,
    encode: fn(&Value<'_>) -> Vec<u8>,
) -> Result<Option<Vec<u8>>, CommandError> {
    check_memory(txn, key)?;
    Ok(value_of(txn, key, Hold::Long)?.as_ref().map(encode))
}

/// Reads the value of a key, whatever its type.
pub fn value_of<'t>(
    txn: &'t mut Txn<'_>,
    key: &Key<'_>,
    hold: Hold,
) -> Result<Option<Value<'t>>, CommandError> {
    if txn.peek(key).is_none() {
        return Ok(None);
    }
    match txn.peek_collection(key) {
        Some(kept) => {
            hold.reads(kept.len())?;
            Ok(Some(collection(txn, &kept)))
        }
        None => Ok(txn.peek_string(key)?.map(|view| Value::String(view.bytes().into()))),
    }
}

fn collection(txn: &Txn<'_>, kept: &Kept) -> Value<'static> {
    if let Some(other) = kept.other() {
        return Value::Other(other.duplicate());
    }
    if let Some(list) = kept.list(txn) {
        let mut values = Words::default();
        list.walk(Direction::Forward, 0, |value| {
            values.push(value);
            ControlFlow::Continue(())
        });
        return Value::List(values);
    }
    if let Some(sorted) = kept.sorted(txn) {
        let mut members = Members::default();
        sorted.walk(Direction::Forward, 0, |ranked| {
            members.push(ranked);
            ControlFlow::Continue(())
        });
        return Value::SortedSet(members);
    }
    let (mut members, mut fields) = (Words::default(), Fields::default());
    let is_set = kept.kind() == Kind::Set;
    if let Some(table) = kept.table(txn) {
        table.for_each(|field| if is_set { members.push(field.name) } else { fields.push(field) });
    }
    if is_set { Value::Set(members) } else { Value::Hash(fields) }
}

pub(super) const RESTORE: Command<DataHandler> = Command::new(
    Spec {
        name: "restore",
        event: "restore",
        arity: -4,
        flags: STORES.with(Flags::DANGEROUS),
        keys: &[KeySpec::one(1, Access::Overwrite)],
        since: "2.6.0",
        summary: "Creates a key from a DUMP payload.",
        complexity: "O(N) in the length of the value, O(N*log(N)) for sorted sets",
        args: &[
            KEY,
            Arg::required("ttl", ArgKind::Integer),
            Arg::required("serialized-value", ArgKind::String),
            Arg::optional("replace", "REPLACE", ArgKind::PureToken),
            Arg::optional("absttl", "ABSTTL", ArgKind::PureToken),
            Arg::optional("seconds", "IDLETIME", ArgKind::Integer),
            Arg::optional("frequency", "FREQ", ArgKind::Integer),
        ],
        traits: Traits::RESTORES_SLOTS,
        ..Spec::BASE
    },
    restore,
);

#[derive(Default)]
struct Options {
    replaces: bool,
    /// ABSTTL: the TTL argument is a Unix time instead of a duration.
    is_absolute: bool,
    used: Option<PastUse>,
}

impl Options {
    fn parse(call: &Call<'_, '_>) -> Result<Options, CommandError> {
        let mut options = Options::default();
        let mut at = 4;
        while at < call.len() {
            let has_value = at + 1 < call.len();
            match () {
                () if call.is(at, "REPLACE") => options.replaces = true,
                () if call.is(at, "ABSTTL") => options.is_absolute = true,
                () if call.is(at, "IDLETIME")
                    && has_value
                    && !matches!(options.used, Some(PastUse::Frequency(_))) =>
                {
                    at += 1;
                    let seconds =
                        u64::try_from(call.integer(at)?).map_err(|_| NEGATIVE_IDLETIME)?;
                    options.used = Some(PastUse::SecondsAgo(seconds));
                }
                () if call.is(at, "FREQ")
                    && has_value
                    && !matches!(options.used, Some(PastUse::SecondsAgo(_))) =>
                {
                    at += 1;
                    let frequency = u8::try_from(call.integer(at)?).map_err(|_| NO_FREQUENCY)?;
                    options.used = Some(PastUse::Frequency(frequency));
                }
                () => return Err(CommandError::Syntax),
            }
            at += 1;
        }
        Ok(options)
    }
}

/// The assumed size of an element in a payload, in bytes, to estimate the cost of RESTORE.
pub(super) const ELEMENT_LEN: u64 = 16;

const NEGATIVE_IDLETIME: CommandError =
    CommandError::Other("ERR Invalid IDLETIME value, must be >= 0");
const NO_FREQUENCY: CommandError =
    CommandError::Other("ERR Invalid FREQ value, must be >= 0 and <= 255");

fn restore(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let options = Options::parse(call)?;
    let key = call.key(1);
    if !options.replaces && call.txn.peek(&key).is_some() {
        return Err(CommandError::Other("BUSYKEY Target key name already exists."));
    }
    call.hold.writes(call.arg(3).len() as u64 / ELEMENT_LEN)?;
    let ttl = u64::try_from(call.integer(2)?)
        .map_err(|_| CommandError::Other("ERR Invalid TTL value, must be >= 0"))?;
    let mut budget = call.txn.budget();
    let value = rdb::decode_within(call.arg(3), &mut budget);
    budget.check()?;
    let value = value.map_err(|refused| {
        CommandError::Other(match refused {
            Refused::Footer => "ERR DUMP payload version or checksum are wrong",
            Refused::Format => "ERR Bad data format",
        })
    })?;
    call.txn.check_room(value.lens())?;
    value.lens().for_each(|len| _ = budget.add_element(len));
    call.txn.reserve(budget)?;
    let now_ms = call.txn.now_ms();
    let deadline = match ttl {
        0 => None,
        moment if options.is_absolute => Some(moment),
        ttl => Some(now_ms.saturating_add(ttl).min(i64::MAX as u64)),
    };
    call.txn.delete(&key);
    if deadline.is_none_or(|deadline| deadline > call.txn.expiry_ms()) {
        put_value(call.txn, &key, &value, deadline)?;
        if let Some(used) = options.used {
            call.txn.pretend_use(&key, used);
        }
    }
    call.out.ok();
    Ok(())
}

/// Stores a value under a key that does not exist. Expired hash fields are skipped.
pub fn put_value(
    txn: &mut Txn<'_>,
    key: &Key<'_>,
    value: &Value<'_>,
    deadline: Option<u64>,
) -> Result<(), WrongType> {
    let now_ms = txn.expiry_ms();
    match value {
        Value::String(bytes) => {
            txn.put(
                key,
                NewString::from(&bytes[..]),
                deadline.map_or(Deadline::None, Deadline::At),
            );
            return Ok(());
        }
        Value::Other(other) => types::spec_of(other.data_type()).restore(txn, key, &**other)?,
        Value::List(values) => {
            let mut list = txn.edit_list(key)?;
            values.iter().for_each(|value| list.push(value));
        }
        Value::Set(members) => {
            let mut set = txn.edit_set(key)?;
            for member in members.iter() {
                set.add(member);
            }
        }
        Value::Hash(fields) => {
            let mut hash = txn.edit_hash(key)?;
            for field in fields.iter() {
                if field.deadline.is_none_or(|deadline| deadline > now_ms) {
                    hash.put(field);
                }
            }
        }
        Value::SortedSet(members) => {
            let mut sorted = txn.edit_sorted_set(key)?;
            for ranked in members.iter() {
                sorted.put(ranked.member, ranked.score);
            }
        }
    }
    if deadline.is_some() {
        txn.set_deadline(key, deadline);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use crate::rdb::tests::{any_value, in_order};
    use crate::rdb::{decode, encode};
    use crate::testing::{START_MS, Server};

    const WRONG: &str = "-ERR DUMP payload version or checksum are wrong";

    #[test]
    fn a_restored_key_survives_a_time_that_may_be_fast() {
        let mut server = Server::new();
        server.run("SET a v");
        let payload = dumped(&mut server, b"a").expect("it exists");
        server.writer.now_ms = 4_000_000_000;
        server.writer.doubts_time = true;
        server.writer.hides_expired = true;
        server.run_words(&[
            b"RESTORE",
            b"k",
            b"3000000000",
            &payload,
            b"ABSTTL",
            b"IDLETIME",
            b"5",
        ]);
        server.writer.now_ms = START_MS;
        server.check(&[("EXISTS k", ":1")]);
    }

    /// Runs DUMP and returns the payload.
    fn dumped(server: &mut Server, key: &[u8]) -> Option<Vec<u8>> {
        let reply = server.run_words(&[b"DUMP", key]);
        let start = reply.iter().position(|&byte| byte == b'\n')? + 1;
        Some(reply.get(start..reply.len() - 2)?.to_vec()).filter(|payload| !payload.is_empty())
    }

    fn server_with_string() -> (Server, Vec<u8>) {
        let mut server = Server::new();
        server.check(&[("SET k value", "+OK")]);
        let payload = dumped(&mut server, b"k").expect("a payload");
        (server, payload)
    }

    #[test]
    fn restore_creates_a_key_with_an_optional_deadline() {
        let (mut server, payload) = server_with_string();
        let mut restore = |words: &[&[u8]], then: &[(&str, &str)]| {
            let reply = server.run_words(&[&[&b"RESTORE"[..]], words].concat());
            server.check(then);
            String::from_utf8(reply).expect("a line").trim_end().to_owned()
        };
        const BUSY: &str = "-BUSYKEY Target key name already exists.";
        assert_eq!(
            restore(&[b"new", b"0", &payload], &[("TTL new", ":-1"), ("GET new", "$5 value")]),
            "+OK"
        );
        assert_eq!(restore(&[b"new", b"-1", b"damaged"], &[]), BUSY);
        assert_eq!(
            restore(&[b"new", b"1500", &payload, b"replace"], &[("PTTL new", ":1500")]),
            "+OK"
        );
        let moment = (START_MS + 700).to_string();
        let words = [b"new", moment.as_bytes(), &payload, b"ABSTTL", b"REPLACE"];
        assert_eq!(restore(&words, &[("PTTL new", ":700")]), "+OK");
        let words = [&b"new"[..], b"5", &payload, b"ABSTTL", b"REPLACE"];
        assert_eq!(restore(&words, &[("EXISTS new", ":0"), ("DUMP new", "$-1")]), "+OK");
        let words = [&b"new"[..], b"9223372036854775807", &payload];
        assert_eq!(restore(&words, &[("EXISTS new", ":1")]), "+OK");
    }

    #[test]
    fn restore_sets_the_idle_time_and_frequency() {
        let (mut server, payload) = server_with_string();
        let mut restore = |option: &[u8], value: &[u8]| {
            let words = [&b"RESTORE"[..], b"k", b"0", &payload, b"REPLACE", option, value];
            assert_eq!(server.run_words(&words), b"+OK\r\n");
            server.run("OBJECT IDLETIME k")
        };
        assert_eq!(restore(b"IDLETIME", b"30"), ":30");
        assert_eq!(restore(b"FREQ", b"30"), ":0");
    }

    #[test]
    fn a_failed_restore_changes_nothing() {
        let (mut server, payload) = server_with_string();
        let newer = crate::rdb::tests::sealed(b"\x0f\x00");
        let damaged = &payload[2..];
        for (ttl, payload, options, reply) in [
            ("0", damaged, &[][..], WRONG),
            ("0", b"", &[], WRONG),
            ("0", &newer, &[], "-ERR Bad data format"),
            ("-1", &payload, &[], "-ERR Invalid TTL value, must be >= 0"),
            ("a", &payload, &[], "-ERR value is not an integer or out of range"),
            ("0", &payload, &["FOO"], "-ERR syntax error"),
            ("0", &payload, &["IDLETIME"], "-ERR syntax error"),
            ("0", &payload, &["FREQ", "1", "IDLETIME", "1"], "-ERR syntax error"),
            ("0", &payload, &["IDLETIME", "-1"], "-ERR Invalid IDLETIME value, must be >= 0"),
            ("0", &payload, &["FREQ", "256"], "-ERR Invalid FREQ value, must be >= 0 and <= 255"),
        ] {
            let mut words = vec![&b"RESTORE"[..], b"k", ttl.as_bytes(), payload, b"REPLACE"];
            words.extend(options.iter().map(|option| option.as_bytes()));
            let answer = server.run_words(&words);
            assert_eq!(String::from_utf8_lossy(&answer).trim_end(), reply);
            server.check(&[("GET k", "$5 value")]);
        }
    }

    proptest! {
        #[test]
        fn a_value_that_is_restored_and_dumped_is_the_same(value in any_value()) {
            let mut server = Server::new();
            let words = [&b"RESTORE"[..], b"k", b"0", &encode(&value)];
            prop_assert_eq!(server.run_words(&words), b"+OK\r\n");
            let mut expected = in_order(&value);
            expected.retain(|(_, _, deadline)| deadline.is_none_or(|deadline| deadline > START_MS));
            let payload = dumped(&mut server, b"k");
            let again = payload.as_deref().map(|payload| in_order(&decode(payload).expect("a value")));
            prop_assert_eq!(again.unwrap_or_default(), expected);
        }
    }
}
