//! Tests that SORT replies as Valkey does.

use trefoil_store::collection::{Field, Score};

use crate::testing::{START_MS, Server};

/// A list, a set and a sorted set, and keys to look up.
fn server() -> Server {
    let mut server = Server::new();
    server.write(|txn| {
        let key = txn.key(b"list");
        let mut list = txn.edit_list(&key).expect("the key is new");
        [b"3", b"1", b"2"].into_iter().for_each(|value| list.push(value));
        list.push(b"10");
    });
    server.write(|txn| {
        let key = txn.key(b"letters");
        let mut list = txn.edit_list(&key).expect("the key is new");
        [b"a", b"b", b"c"].into_iter().for_each(|value| list.push(value));
    });
    server.write(|txn| {
        let key = txn.key(b"set");
        let mut set = txn.edit_set(&key).expect("the key is new");
        for member in [&b"b"[..], b"a", b"10", b"9"] {
            set.add(member);
        }
    });
    server.write(|txn| {
        let key = txn.key(b"ranks");
        let mut sorted = txn.edit_sorted_set(&key).expect("the key is new");
        for (member, score) in [(b"3", 5.0), (b"1", 6.0), (b"2", 7.0), (b"9", 1.0)] {
            sorted.put(member, Score::new(score).expect("a number"));
        }
    });
    server.write(|txn| {
        let key = txn.key(b"hash:a");
        let mut hash = txn.edit_hash(&key).expect("the key is new");
        hash.set(b"f", b"1");
        hash.set(b"f->g", b"2");
        let deadline = Some(START_MS + 5);
        hash.put(Field { name: b"short", value: b"lived", deadline });
    });
    server.check(&[
        ("SET weight:a 3", "+OK"),
        ("SET weight:b 1", "+OK"),
        ("SET weight:a-> dangling", "+OK"),
    ]);
    server
}

const WRONG: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";
const NO_NUMBER: &str = "-ERR One or more scores can't be converted into double";

#[test]
fn elements_are_sorted_as_numbers_or_as_strings() {
    server().check(&[
        ("SORT list", "*4 $1 1 $1 2 $1 3 $2 10"),
        ("SORT_RO list DESC", "*4 $2 10 $1 3 $1 2 $1 1"),
        ("SORT list DESC ALPHA", "*4 $1 3 $1 2 $2 10 $1 1"),
        ("SORT list DESC ASC ALPHA", "*4 $1 1 $2 10 $1 2 $1 3"),
        ("SORT ranks", "*4 $1 1 $1 2 $1 3 $1 9"),
        ("SORT set", NO_NUMBER),
        ("SORT set ALPHA", "*4 $2 10 $1 9 $1 a $1 b"),
        ("SORT none", "*0"),
        ("SORT weight:a", WRONG),
        ("SORT hash:a", WRONG),
    ]);
}

#[test]
fn limits_are_clamped_to_the_available_elements() {
    server().check(&[
        ("SORT list LIMIT 1 2", "*2 $1 2 $1 3"),
        ("SORT list LIMIT -1 2", "*2 $1 1 $1 2"),
        ("SORT list LIMIT 1 -1", "*3 $1 2 $1 3 $2 10"),
        ("SORT list LIMIT 10 2", "*0"),
        ("SORT list LIMIT 0 0", "*0"),
        ("SORT list LIMIT 0 9223372036854775807 LIMIT 0 1", "*1 $1 1"),
    ]);
}

#[test]
fn a_constant_weight_keeps_the_existing_order() {
    server().check(&[
        ("SORT list BY nosort", "*4 $1 3 $1 1 $1 2 $2 10"),
        ("SORT list BY nosort DESC LIMIT 1 2", "*2 $1 2 $1 1"),
        ("SORT list BY # BY weight:*", "*4 $1 3 $1 1 $1 2 $2 10"),
        ("SORT ranks BY nosort", "*4 $1 9 $1 3 $1 1 $1 2"),
        ("SORT ranks BY nosort DESC LIMIT 1 2", "*2 $1 1 $1 3"),
        ("SORT set BY nosort DESC STORE to", ":4"),
        ("SORT to BY nosort", "*4 $1 b $1 a $1 9 $2 10"),
    ]);
}

#[test]
fn weights_and_results_come_from_other_keys() {
    let mut server = server();
    server.check(&[
        ("SORT letters BY weight:* GET # GET weight:*", "*6 $1 c $-1 $1 b $1 1 $1 a $1 3"),
        ("SORT letters BY weight:* ALPHA DESC", "*3 $1 a $1 b $1 c"),
        ("SORT letters BY hash:*->f", "*3 $1 b $1 c $1 a"),
        ("SORT letters BY none* DESC", "*3 $1 c $1 b $1 a"),
        ("SORT_RO letters ALPHA GET hash:*->f->g GET hash:* LIMIT 0 1", "*2 $1 2 $-1"),
        ("SORT letters ALPHA GET weight:*-> GET weight:*->f LIMIT 0 1", "*2 $8 dangling $-1"),
        ("SORT letters ALPHA GET weight:a GET ** LIMIT 0 1", "*2 $-1 $-1"),
        ("SORT letters ALPHA GET hash:*->short LIMIT 0 1", "*1 $5 lived"),
    ]);
    server.pass_ms(5);
    server.check(&[
        ("SORT letters ALPHA GET hash:*->short LIMIT 0 1", "*1 $-1"),
        ("SET weight:c x", "+OK"),
        ("SORT letters BY weight:*", NO_NUMBER),
    ]);
}

#[test]
fn a_stored_result_is_a_list_without_a_deadline() {
    server().check(&[
        ("SET to v EX 100", "+OK"),
        ("SORT letters BY weight:* GET weight:* GET # STORE to", ":6"),
        ("SORT to BY nosort", "*6 $0  $1 c $1 1 $1 b $1 3 $1 a"),
        ("TTL to", ":-1"),
        ("SORT letters DESC ALPHA STORE letters", ":3"),
        ("SORT letters BY nosort", "*3 $1 c $1 b $1 a"),
        ("SORT none STORE to", ":0"),
        ("EXISTS to", ":0"),
    ]);
}

#[test]
fn errors_name_their_cause() {
    const SYNTAX: &str = "-ERR syntax error";
    server().check(&[
        ("SORT list LIMIT 1", SYNTAX),
        ("SORT list BY", SYNTAX),
        ("SORT list GET", SYNTAX),
        ("SORT list STORE", SYNTAX),
        ("SORT weight:a FOO", SYNTAX),
        ("SORT_RO list STORE to", SYNTAX),
        ("SORT list LIMIT a 1", "-ERR value is not an integer or out of range"),
    ]);
}

#[test]
fn numbers_must_fit_in_a_double() {
    let mut server = Server::new();
    for (weight, is_number) in [
        ("1.5", true),
        ("+1", true),
        ("1.", true),
        ("1E+2", true),
        ("inf", true),
        ("-Infinity", true),
        ("1e400", false),
        ("nan", false),
        (" 1", false),
        ("0x10", false),
        ("", false),
    ] {
        server.write(|txn| {
            let key = txn.key(b"one");
            txn.delete(&key);
            txn.edit_list(&key).expect("the key is new").push(weight.as_bytes());
        });
        assert_eq!(server.run("SORT one") != NO_NUMBER, is_number, "{weight:?}");
    }
}
