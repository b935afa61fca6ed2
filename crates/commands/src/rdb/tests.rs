//! Tests with payloads from real servers, payloads in obsolete forms, and invalid bytes.
//!
//! The files in `tests/golden/dump` have one line per payload: a name for its contents, its OBJECT
//! ENCODING on that server, and its bytes in hexadecimal.

use proptest::prelude::*;
use trefoil_store::collection::{Field, Ranked, Score};

use super::*;
use crate::words::Words;

const VALKEY_9_1: &str = include_str!("../../tests/golden/dump/valkey-9.1.txt");
const REDIS_7_0: &str = include_str!("../../tests/golden/dump/redis-7.0.txt");
const REDIS_6_2: &str = include_str!("../../tests/golden/dump/redis-6.2.txt");

/// Strings and integers at the boundaries of each encoding.
fn edges() -> Vec<Vec<u8>> {
    let strings = [&b""[..], b"a", &[b'x'; 70], &[b'y'; 5000], b"\0\xff\r\n", b"007", b"1.5"];
    let integers = [
        0,
        12,
        13,
        127,
        128,
        -1,
        -128,
        -129,
        4095,
        -4096,
        4096,
        32_767,
        -32_768,
        32_768,
        8_388_607,
        -8_388_608,
        8_388_608,
        (1 << 31) - 1,
        -1 << 31,
        1 << 31,
        i64::MAX,
        i64::MIN,
    ];
    let integers = integers.iter().map(|number: &i64| number.to_string().into_bytes());
    strings.iter().map(|string| string.to_vec()).chain(integers).collect()
}

fn words(words: impl IntoIterator<Item = Vec<u8>>) -> Words {
    let words: Vec<Vec<u8>> = words.into_iter().collect();
    words.iter().map(Vec::as_slice).collect()
}

fn elements(count: usize) -> Words {
    words((0..count).map(|at| format!("element:{at}").into_bytes()))
}

fn hash(fields: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>) -> Value<'static> {
    let mut hash = Fields::default();
    for (name, value) in fields {
        hash.push(Field { name: &name, value: &value, deadline: None });
    }
    Value::Hash(hash)
}

fn sorted_set(scores: impl IntoIterator<Item = f64>) -> Value<'static> {
    let mut members = Members::default();
    for (at, score) in scores.into_iter().enumerate() {
        let score = Score::new(score).expect("a number");
        members.push(Ranked { score, member: format!("element:{at}").as_bytes() });
    }
    Value::SortedSet(members)
}

/// Builds the expected value for a name in the golden files.
fn named(name: &str) -> Value<'static> {
    let (kind, which) = name.split_once('-').expect("a name has two parts");
    let count = which.parse().unwrap_or(0);
    match (kind, which) {
        ("string", _) => Value::String(edges().swap_remove(count).into()),
        ("list", "values") => Value::List(words(edges())),
        ("list", "long") => Value::List(words([vec![b'p'; 20_000], b"q".to_vec()])),
        ("list", _) => Value::List(elements(count)),
        ("set", "values") => Value::Set(words(edges())),
        ("set", "3" | "200") => Value::Set(elements(count)),
        ("set", _) => Value::Set(words(["-1", "0", which].map(|digits| digits.into()))),
        ("hash", "values") => hash(edges().into_iter().map(|value| (value.clone(), value))),
        ("hash", "lengths") => {
            let lengths = [62, 63, 64, 125, 126, 127, 4095, 4096].into_iter().chain(16_376..16_383);
            hash(lengths.map(|len| (len.to_string().into(), vec![b'z'; len])))
        }
        ("hash", "expiring") => {
            let mut fields = Fields::default();
            for (name, value, deadline) in [
                ("element:0", "0", None),
                ("element:1", "1", Some(4_102_444_800_123)),
                ("element:2", "2", None),
            ] {
                fields.push(Field { name: name.as_bytes(), value: value.as_bytes(), deadline });
            }
            Value::Hash(fields)
        }
        ("hash", _) => {
            hash((0..count).map(|at| (format!("element:{at}").into(), at.to_string().into())))
        }
        ("zset", "scores") => sorted_set([
            f64::NEG_INFINITY,
            -1e300,
            -0.1,
            0.0,
            0.1,
            3.0,
            100_000.0,
            9_007_199_254_740_992.0,
            1e17,
            1e300,
            f64::INFINITY,
        ]),
        ("zset", _) => sorted_set((0..count).map(|at| at as f64 / 2.0)),
        _ => panic!("unknown fixture {name}"),
    }
}

/// Returns a value's elements in a canonical order, for comparison.
pub(crate) fn in_order(value: &Value<'_>) -> Vec<(Vec<u8>, Vec<u8>, Option<u64>)> {
    let mut elements: Vec<_> = match value {
        Value::Other(_) => unreachable!("registered types have their own tests"),
        Value::String(bytes) => vec![(bytes.to_vec(), Vec::new(), None)],
        Value::List(values) => {
            return values.iter().map(|value| (value.to_vec(), Vec::new(), None)).collect();
        }
        Value::Set(members) => {
            members.iter().map(|member| (member.to_vec(), Vec::new(), None)).collect()
        }
        Value::Hash(fields) => fields
            .iter()
            .map(|field| (field.name.to_vec(), field.value.to_vec(), field.deadline))
            .collect(),
        Value::SortedSet(members) => members
            .iter()
            .map(|ranked| (ranked.member.to_vec(), ranked.score.value().to_string().into(), None))
            .collect(),
    };
    elements.sort_unstable();
    elements
}

fn assert_same(one: &Value<'_>, other: &Value<'_>, name: &str) {
    assert_eq!(std::mem::discriminant(one), std::mem::discriminant(other), "{name}");
    assert!(in_order(one) == in_order(other), "{name} holds something else");
}

fn bytes_of(digits: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).expect("hexadecimal digits");
    (0..digits.len()).step_by(2).map(byte).collect()
}

#[test]
fn dumps_from_real_servers_are_read_in_every_encoding() {
    for (server, lines) in [(VALKEY_9_1, 49), (REDIS_7_0, 48), (REDIS_6_2, 48)] {
        assert_eq!(server.lines().count(), lines);
        for line in server.lines() {
            let [name, encoding, digits] = line.split(' ').collect::<Vec<_>>()[..] else {
                panic!("a line has three words")
            };
            let (payload, name) = (bytes_of(digits), format!("{name} as {encoding}"));
            let value = decode(&payload).unwrap_or_else(|refused| panic!("{name}: {refused:?}"));
            assert_same(&value, &named(line.split(' ').next().expect("it has a name")), &name);
            let again = encode(&value);
            assert_eq!(decode(&again).as_ref(), Ok(&value), "{name} written again");
        }
    }
}

/// Appends a footer to a serialized value.
pub(crate) fn sealed(body: &[u8]) -> Vec<u8> {
    footer::seal(body.to_vec(), footer::REDIS_7)
}

/// Reads a value without a footer.
fn decode_body(body: &[u8]) -> Option<Value<'static>> {
    let payload = sealed(body);
    let value = decode(&payload).ok()?;
    // A round trip yields an equal value that does not borrow from `payload`.
    let again = encode(&value).leak();
    Some(decode(again).expect("what was written can be read"))
}

#[test]
fn forms_that_only_old_or_other_servers_write_are_read() {
    let pair = |name: &str, value: &str| (name.into(), value.into());
    let zipmap = b"\x09\x18\x02\x03foo\x03\x00bar\x05hello\x05\x00world\xff";
    let padded = b"\x09\x0d\x01\x03foo\x03\x02bar..\xff";
    assert_eq!(decode_body(zipmap), Some(hash([pair("foo", "bar"), pair("hello", "world")])));
    assert_eq!(decode_body(padded), Some(hash([pair("foo", "bar")])));
    let ziplist = b"\x0a\x11\x11\0\0\0\x0d\0\0\0\x02\0\0\x01a\x03\xfe\x05\xff";
    assert_eq!(decode_body(ziplist), Some(Value::List(words([b"a".to_vec(), b"5".to_vec()]))));
    let text_scores = b"\x03\x03\x09element:0\xff\x09element:1\x031.5\x09element:2\xfe";
    let scores = [f64::NEG_INFINITY, 1.5, f64::INFINITY];
    assert_eq!(decode_body(text_scores), Some(sorted_set(scores)));
}

#[test]
fn deadlines_of_fields_are_read_as_redis_7_4_writes_them() {
    let mut fields = Fields::default();
    fields.push(Field { name: b"a", value: b"1", deadline: Some(1000) });
    fields.push(Field { name: b"b", value: b"2", deadline: None });
    fields.push(Field { name: b"c", value: b"3", deadline: Some(1007) });
    let fields = Some(Value::Hash(fields));
    let table = b"\x18\xe8\x03\0\0\0\0\0\0\x03\x01\x01a\x011\0\x01b\x012\x08\x01c\x013";
    assert_eq!(decode_body(table), fields);
    let listpack = b"\x19\xe8\x03\0\0\0\0\0\0\x1e\x1e\0\0\0\x09\0\x81a\x02\x01\x01\xc3\xe8\x02\
                     \x81b\x02\x02\x01\0\x01\x81c\x02\x03\x01\xc3\xef\x02\xff";
    assert_eq!(decode_body(listpack), fields);
}

#[test]
fn invalid_values_are_refused() {
    let nan = [&b"\x05\x01\x01a"[..], &f64::NAN.to_le_bytes()].concat();
    for (body, why) in [
        (&b""[..], "nothing"),
        (b"\x00\x01", "a string that is cut"),
        (b"\x00\x01ab", "more than a string"),
        (b"\x01\x00", "an empty list"),
        (b"\x0e\x00", "a list of no ziplists"),
        (b"\x02\x02\x01a\x01a", "a member twice"),
        (b"\x04\x02\x01a\x01b\x01a\x01c", "a field twice"),
        (b"\x0b\x09\x03\0\0\0\x00\0\0\0.", "integers of three bytes"),
        (b"\x0b\x08\x02\0\0\0\x00\0\0\0", "no integers"),
        (b"\x10\x09\x09\0\0\0\x01\0\x01\x01\xff", "half a pair"),
        (b"\x18\0\0\0\0\0\0\0\x80\x01\x01\x01a\x01b", "a deadline beyond all time"),
        (b"\x0f\x00", "a truncated stream"),
        (b"\x07\x00", "a module's value"),
        (b"\xff\x00", "a form that nobody knows"),
        (b"\x01\x81\xff\xff\xff\xff\xff\xff\xff\xff\x01a", "a count without elements"),
        (b"\x00\x81\xff\xff\xff\xff\xff\xff\xff\xff\x01a", "a length without bytes"),
        (
            b"\x00\xc3\x01\x81\xff\xff\xff\xff\xff\xff\xff\xff\x01",
            "a compressed string of all memory",
        ),
        (&nan, "a score that is no number"),
    ] {
        assert_eq!(decode(&sealed(body)), Err(Refused::Format), "{why}");
    }
}

#[test]
fn damaged_payloads_and_newer_versions_are_refused() {
    let payload = encode(&Value::String(b"value"[..].into()));
    for at in 0..payload.len() {
        let mut damaged = payload.clone();
        damaged[at] ^= 1;
        assert_eq!(decode(&damaged), Err(Refused::Footer), "byte {at}");
        assert_eq!(decode(&payload[..at]), Err(Refused::Footer), "cut at {at}");
    }
    for (version, is_known) in [(0, false), (1, true), (12, true), (80, true), (81, false)] {
        let sealed = footer::seal(b"\x00\x01a".to_vec(), version);
        assert_eq!(decode(&sealed).is_ok(), is_known, "version {version}");
    }
}

pub(crate) fn any_value() -> impl Strategy<Value = Value<'static>> {
    let word = || prop::collection::vec(any::<u8>(), 0..80);
    let names = || prop::collection::btree_set(word(), 1..80);
    let number = any::<f64>().prop_filter("a number", |number| !number.is_nan());
    let field = (word(), any::<Option<u32>>());
    prop_oneof![
        word().prop_map(|bytes| Value::String(bytes.into())),
        prop::collection::vec(word(), 1..80).prop_map(|values| Value::List(words(values))),
        names().prop_map(|members| Value::Set(words(members))),
        prop::collection::btree_map(word(), field, 1..80).prop_map(|fields| {
            let mut hash = Fields::default();
            for (name, (value, deadline)) in &fields {
                hash.push(Field { name, value, deadline: deadline.map(u64::from) });
            }
            Value::Hash(hash)
        }),
        prop::collection::btree_map(word(), number, 1..80).prop_map(|scores| {
            let mut members = Members::default();
            for (member, &score) in &scores {
                members.push(Ranked { score: Score::new(score).expect("a number"), member });
            }
            Value::SortedSet(members)
        }),
    ]
}

proptest! {
    #[test]
    fn every_value_survives_being_written_and_read(value in any_value()) {
        let payload = encode(&value);
        prop_assert_eq!(decode(&payload), Ok(value));
    }

    #[test]
    fn decoding_never_panics(
        form in 0u8..26,
        mut body in prop::collection::vec(any::<u8>(), 0..60),
    ) {
        body.insert(0, form);
        let _ = decode(&sealed(&body));
    }

    #[test]
    fn damage_that_the_checksum_covers_does_not_make_it_panic(
        line in 0usize..144,
        at in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        let all = [VALKEY_9_1, REDIS_7_0, REDIS_6_2].into_iter().flat_map(str::lines);
        let digits = all.skip(line).find_map(|line| line.split(' ').nth(2)).expect("a fixture line");
        let mut body = bytes_of(digits);
        body.truncate(body.len() - 10);
        let at = at.index(body.len().min(200));
        body[at] = byte;
        let _ = decode(&sealed(&body));
    }
}
