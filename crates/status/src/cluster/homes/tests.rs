//! Tests of the alerts about homes, and of the commands that they suggest.

use trefoil_wire::resp::client::Value;

use super::remedy::{guess_prefix, prefix_words};
use crate::cluster::alerts::Kind;
use crate::cluster::{Alert, Health, Status};
use crate::report::{DuplicatedKey, HomeRule, KeyBytes, Overlap};
use crate::{Answer, Contact};

const REGIONS: [&str; 3] = ["us", "eu", "ap"];
const NOW_MS: u64 = 100_000;

fn rule(prefix: &str, home: &str, state: &str) -> HomeRule {
    let (prefix, region) = (KeyBytes(prefix.into()), Some(home.into()));
    HomeRule { prefix, region, state: state.into(), changed_ms: 1_000, ..HomeRule::default() }
}

/// The report of a region of one node, whose links from the regions in `down` are down.
fn region(name: &str, down: &[&str], rules: &[HomeRule]) -> Answer {
    let words = |words: &[&str]| Value::Array(words.iter().map(|it| Value::bulk(*it)).collect());
    let id = 1 + REGIONS.iter().position(|it| *it == name).expect("a region");
    let info = format!("role:master\ntrefoil_role:leader\ntrefoil_node:{id}\nregion:{name}");
    let links = REGIONS.into_iter().filter(|it| *it != name).map(|it| {
        words(&["region", it, "state", if down.contains(&it) { "down" } else { "streaming" }])
    });
    let reply = Value::Map(vec![
        (Value::bulk("info"), Value::bulk(info.as_str())),
        (Value::bulk("lag"), Value::Array(links.collect())),
        (Value::bulk("keyspace"), words(&["mode", "multi-leader"])),
    ]);
    let contact = Contact { address: format!("{name}:1"), ..Contact::default() };
    let mut answer = Answer::new(contact, &reply);
    answer.report.homes = rules.into();
    answer
}

#[track_caller]
fn alert(answers: &[Answer], kind: Kind) -> Alert {
    let mut alerts = Status::of(answers, NOW_MS).alerts;
    alerts.retain(|alert| alert.kind == kind);
    assert_eq!(alerts.len(), 1, "{alerts:?}");
    alerts.remove(0)
}

#[test]
fn a_change_raises_an_alert_only_once_it_is_stuck() {
    let moving = HomeRule { waiting_for: vec!["eu".into()], ..rule("q:", "eu", "changing") };
    let all = REGIONS.map(|it| region(it, &[], std::slice::from_ref(&moving)));
    assert_eq!(Status::of(&all, NOW_MS).alerts, []);

    let here = HomeRule { stuck_ms: Some(6_000), ..moving };
    let there = HomeRule { waiting_for: vec!["us".into()], ..here.clone() };
    let answers = [region("us", &["ap"], &[here]), region("eu", &["us"], &[there])];
    let found = alert(&answers, Kind::HomeStuck);
    assert!(found.text.contains("6.0 s for eu, so"), "{found:?}");
    assert_eq!(found.remedies, ["trefoil home set q: us --without ap,eu --host us --port 1"]);
}

#[test]
fn a_move_is_suggested_only_where_the_home_is_unreachable() {
    let rules = |state| [rule("a", "eu", state), HomeRule { db: 2, ..rule("", "eu", state) }];
    let mut answers =
        [region("us", &["eu"], &rules("unreachable")), region("ap", &[], &rules("active"))];
    let found = alert(&answers, Kind::HomeUnreachable);
    assert!(found.text.ends_with("from us, where its keys fail: prefix \"a\" and database 2"));
    assert_eq!(found.remedies[1], "trefoil home set '' us --db 2 --without eu --host us --port 1");
    answers.reverse();
    assert!(alert(&answers, Kind::HomeUnreachable).remedies.is_empty());
}

#[test]
fn an_overlap_is_a_warning_and_then_a_note_for_a_day() {
    let forced = |until_ms| HomeRule {
        changed_ms: 2_000,
        overlaps: vec![Overlap { region: "eu".into(), until_ms }],
        ..rule("q:", "us", "active")
    };
    let old = region("eu", &["us"], &[rule("q:", "eu", "active")]);
    let open = alert(&[old, region("us", &["eu"], &[forced(None)])], Kind::HomeOverlap);
    assert_eq!(open.health, Health::Degraded);

    let all = REGIONS.map(|it| region(it, &[], &[forced((it == "eu").then_some(62_000))]));
    let ended = alert(&all, Kind::HomeOverlapEnded);
    assert!(ended.text.contains("00:00:02 UTC to 1970-01-01 00:01:02 UTC (60 s)"), "{ended:?}");
    assert_eq!(Status::of(&all, NOW_MS).health, Health::Healthy);
    assert_eq!(Status::of(&all, 25 * 3_600_000).alerts, []);
}

#[test]
fn one_rule_covers_a_librarys_duplicates_and_homed_keys_need_none() {
    let mut us = region("us", &[], &[rule("done:", "eu", "active")]);
    let keys = [("pop", 1, "emails"), ("lock", 1, "unacked_mutex"), ("pop", 0, "done:1")];
    us.report.duplicates.extend(keys.map(|(kind, db, key)| DuplicatedKey {
        kind: format!("duplicate-{kind}"),
        db,
        key: KeyBytes(key.into()),
        ..DuplicatedKey::default()
    }));
    let found = alert(&[us], Kind::DuplicatePop);
    assert_eq!(found.remedies, ["trefoil home set '' us --db 1 --host us --port 1"]);
}

#[test]
fn prefixes_follow_the_conventions_of_libraries() {
    for (key, prefix) in [
        ("celery", ""),
        ("emails\x06\x163", ""),
        ("queue:default", ""),
        ("schedule", ""),
        ("{jobs}celery\x06\x163", "{jobs}"),
        ("bull:unlock:wait", "bull:"),
        ("rq:queue:default", "rq:"),
        ("shop:locks:order:7", "shop:locks:"),
        ("order:7:lock", "order:"),
        ("lock-7", "lock-"),
        ("jobs", "jobs"),
        ("", ""),
    ] {
        assert_eq!(guess_prefix(key.as_bytes()), prefix.as_bytes(), "{key:?}");
    }
}

#[test]
fn any_prefix_is_safe_in_a_shell_and_on_a_terminal() {
    for (prefix, words) in [
        (&b"lock:"[..], "lock:"),
        (b"{a,b}$x*", "'{a,b}$x*'"),
        (b"a'", "--hex 6127"),
        (b"-p", "--hex 2d70"),
        (b"\0\n\xff", "--hex 000aff"),
    ] {
        assert_eq!(prefix_words(prefix), words);
    }
    assert_eq!(KeyBytes(b"a\"\x1b\xff".into()).to_string(), r#""a\"\u{1b}\xff""#);
}
