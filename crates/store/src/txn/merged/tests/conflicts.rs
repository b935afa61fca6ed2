//! The conflict log records every value that a merge hides (P12).

use super::Command::*;
use super::*;

/// The log of a region, oldest first, as `name=lost` with the types of a type conflict. Its
/// follower must have the same log.
pub(super) fn log(region: &Region) -> Vec<String> {
    let [leader, follower] = [&region.keyspace, &region.follower].map(|keyspace| {
        keyspace.conflicts().expect("a region").newest().cloned().collect::<Vec<_>>()
    });
    assert_eq!(leader, follower);
    let line = |conflict: &crate::crdt::Conflict| {
        let [name, lost] = [&conflict.name, &conflict.lost.value].map(|it| it.escape_ascii());
        let types = conflict
            .types
            .as_ref()
            .map(|[kept, lost]| format!(" {}>{}", kept.escape_ascii(), lost.escape_ascii()));
        format!("{name}={lost}{}", types.unwrap_or_default())
    };
    leader.iter().rev().map(line).collect()
}

/// Runs each list of commands in its own region, concurrently and with ascending timestamps.
fn concurrently(commands: &[&[Command]]) -> Vec<Region> {
    let mut regions = regions();
    for (at, commands) in commands.iter().enumerate() {
        regions[at].writer.now_ms += at as u64;
        regions[at].run(b"k", commands);
    }
    regions
}

#[test]
fn values_hidden_by_another_type_are_logged_on_all_replicas() {
    let cases: [(&[Command], &[Command], &[&str]); 8] = [
        (&[Set(1)], &[AddMember(b'm')], &["=1 set>string"]),
        (&[Set(1)], &[Raise(3, 1)], &["=1 hyperloglog>string"]),
        (&[Increase(4)], &[Push(b'x')], &["=4 list>string"]),
        (&[AddMember(b'a'), AddMember(b'b')], &[Set(1)], &["a=a string>set", "b=b string>set"]),
        (&[SetField(b'f', 7)], &[Score(b'm', 1)], &["f=7 zset>hash"]),
        (&[IncreaseScore(b'm', 15)], &[SetField(b'f', 1)], &["m=1.5 hash>zset"]),
        (&[Push(b'x'), Push(b'x')], &[Set(1)], &["=x string>list", "=x string>list"]),
        (&[AddMember(b'a')], &[AddMember(b'b')], &[]),
    ];
    for (first, second, expected) in cases {
        let mut regions = concurrently(&[first, second]);
        deliver_all(&mut regions);
        regions.iter().for_each(|region| assert_eq!(log(region), expected, "{first:?}"));
    }
}

#[test]
fn a_hidden_hyperloglog_is_logged_as_one_sketch() {
    let mut regions = concurrently(&[&[Raise(3, 1), Raise(9, 2)], &[Set(1)]]);
    let sketch = regions[0].contents().remove(0).1;
    deliver_all(&mut regions);
    let expected = [format!("={} string>hyperloglog", sketch.escape_ascii())];
    regions.iter().for_each(|region| assert_eq!(log(region), expected));
}

#[test]
fn each_change_of_the_visible_type_logs_what_it_hides() {
    let mut regions = concurrently(&[&[AddMember(b'a')], &[Set(1)]]);
    regions[0].run(b"k", &[AddMember(b'b')]);
    regions[0].writer.now_ms += 5;
    regions[0].run(b"k", &[AddMember(b'c')]);
    deliver_all(&mut regions);
    assert_eq!(log(&regions[1]), ["a=a string>set", "b=b string>set", "=1 set>string"]);
}

#[test]
fn increments_of_a_value_that_is_no_number_are_logged() {
    let mut regions = concurrently(&[&[Increase(4)], &[]]);
    let Region { keyspace, writer, .. } = &mut regions[1];
    let key = keyspace.key(b"k");
    let mut txn = Txn::single(keyspace, writer, 0, &key);
    txn.put(&key, b"text"[..].into(), Deadline::None);
    txn.commit();
    regions[1].publish();
    deliver_all(&mut regions);
    regions.iter().for_each(|region| assert_eq!(log(region), ["=4"]));
}

#[test]
fn a_sibling_is_logged_when_a_delete_removes_its_later_twin() {
    let mut regions = concurrently(&[&[Set(1)], &[Set(2)], &[Set(1)]]);
    assert!(deliver(&mut regions, 2, 0) && deliver(&mut regions, 1, 0));
    assert_eq!(log(&regions[0]), ["=2"]);
    regions[2].run(b"k", &[Delete]);
    assert!(deliver(&mut regions, 2, 0));
    assert_eq!(log(&regions[0]), ["=2", "=1"]);
}

#[test]
fn a_sibling_is_logged_once_however_often_its_winner_is_overwritten() {
    let mut regions = concurrently(&[&[Set(1)], &[Set(2)]]);
    (3..9).for_each(|value| regions[1].run(b"k", &[Set(value)]));
    deliver_all(&mut regions);
    assert_eq!(log(&regions[0]), ["=1"]);
}

#[test]
fn a_state_transfer_logs_all_the_values_that_it_hides() {
    for (latest, expected) in
        [(Set(3), ["=1", "=2"]), (AddMember(b'm'), ["=1 set>string", "=2 set>string"])]
    {
        let mut regions = concurrently(&[&[Set(1)], &[Set(2)], &[latest]]);
        assert!(deliver(&mut regions, 0, 1));
        (0..2).for_each(|_| transfer(&mut regions, 1, 2));
        assert_eq!(log(&regions[2]), expected);
    }
}

#[test]
fn a_search_for_siblings_is_bounded() {
    let fields = |value| [1, 2, 3].map(|name| SetField(name, value));
    let mut regions = concurrently(&[&fields(1), &fields(2)]);
    deliver_all(&mut regions);
    let Region { keyspace, writer, .. } = &mut regions[0];
    let key = keyspace.key(b"k");
    let txn = Txn::single(keyspace, writer, 0, &key);
    let found = [(9, 3), (9, 2), (1, 3)].map(|(places_max, groups_max)| {
        let (groups, has_more) = txn.peek_siblings(&key, (places_max, groups_max), |_| ());
        (groups.len().max(1), has_more)
    });
    assert_eq!(found, [(3, false), (2, true), (1, true)]);
}
