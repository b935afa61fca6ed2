//! Tests of the alerts about homes, and of the commands that they suggest.

use trefoil_wire::resp::client::Value;

use super::remedy::prefix_words;
use crate::cluster::alerts::Kind;
use crate::cluster::{Alert, Health, Status};
use crate::report::{DuplicatedKey, HomeRule, HomeWait, KeyBytes, Overlap};
use crate::{Answer, Contact};

const REGIONS: [&str; 3] = ["us", "eu", "ap"];
const NOW_MS: u64 = 100_000;

fn rule(prefix: &str, home: &str, state: &str) -> HomeRule {
    let (prefix, region) = (KeyBytes(prefix.into()), Some(home.into()));
    HomeRule {
        prefix,
        db: Some(0),
        region,
        state: state.into(),
        changed_ms: 1_000,
        ..HomeRule::default()
    }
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
    let rules = |state| [rule("a", "eu", state), HomeRule { db: Some(2), ..rule("", "eu", state) }];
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
fn duplicates_are_stopped_by_undoing_the_local_rules_that_apply() {
    let local = |prefix| HomeRule { region: None, local: true, ..rule(prefix, "", "active") };
    let rules = [local("a"), rule("a:", "eu", "active"), local("a:b:"), local("q"), local("q:")];
    for (key, remedies) in [
        ("a:1", &[][..]),
        ("a:b:1", &["remove a:b:"]),
        ("other", &["default us"]),
        ("q:1", &["default us", "remove q", "remove q:"]),
    ] {
        let mut us = region("us", &[], &rules);
        us.report.default_home = Some(HomeRule { db: None, ..local("") });
        let (kind, key) = ("duplicate-pop".into(), KeyBytes(key.into()));
        us.report.duplicates.push(DuplicatedKey { kind, key, ..DuplicatedKey::default() });
        let expected = remedies.iter().map(|it| format!("trefoil home {it} --host us --port 1"));
        assert_eq!(alert(&[us], Kind::DuplicatePop).remedies, Vec::from_iter(expected));
    }
}

#[test]
fn the_default_home_shows_its_cost_and_alerts_only_without_its_link() {
    let seen = |name, down: &[&str]| {
        let mut answer = region(name, down, &[]);
        let state = if name == "us" { "active" } else { "unreachable" };
        answer.report.default_home = Some(HomeRule { db: None, ..rule("", "us", state) });
        let wait = |(prefix, waited_ms): (&str, u64)| HomeWait {
            prefix: KeyBytes(prefix.into()),
            commands: 2,
            waited_ms,
            ..HomeWait::default()
        };
        answer.report.home_waits.extend([("a:", 10), ("\x1b:", 1_000)].map(wait));
        answer
    };
    let status = Status::of(&REGIONS.map(|it| seen(it, &[])), NOW_MS);
    assert!(status.alerts.is_empty() && status.homes.is_empty());
    let loss = status.tolerance.last().expect("a row");
    assert!(loss.failure == "region us" && !loss.available);
    assert_eq!(
        status.default_home.expect("a default home").wait_lines(1)[0],
        "prefix \"\\u{1b}:\": 6 commands waited 3.0 s; to make it local: trefoil home set --hex \
         1b3a --local --host us --port 1"
    );

    let found = alert(&[seen("eu", &["us"])], Kind::HomeUnreachable);
    assert!(found.text.starts_with("the default home us is unreachable from eu, where locks"));
    assert_eq!(found.remedies, ["trefoil home default eu --without us --host eu --port 1"]);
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
