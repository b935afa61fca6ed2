//! Tests of the status page and its alerts, for clusters in various states.

use trefoil_status::cluster::{Health, Status};
use trefoil_status::{Answer, Contact};
use trefoil_wire::resp::client::Value;

use super::super::paint::Look;
use super::super::testing::{map, name, number, text, texts};
use super::page::page;

fn address(digits: &str) -> String {
    format!("127.0.0.1:70{digits}")
}

fn contact(digits: &str) -> Contact {
    Contact { address: address(digits), ..Contact::default() }
}

fn member(digits: &str, kind: &str, silent_ms: Option<i64>) -> Value {
    map([
        ("node", text(&name(digits))),
        ("kind", text(kind)),
        ("vote", text("voter")),
        ("address", text(&address(digits))),
        ("peers", text("127.0.0.1:9000")),
        ("region", text("eu")),
        ("zone", text("a")),
        ("generation", number(2)),
        ("may-lead", Value::Boolean(kind == "data")),
        ("silent-ms", silent_ms.map_or(Value::Null, number)),
    ])
}

fn view(own: &str, granted: i64, members: Vec<Value>) -> Value {
    view_with(own, granted, members, &["11", "22"])
}

fn view_with(own: &str, granted: i64, members: Vec<Value>, electable: &[&str]) -> Value {
    map([
        ("own", text(&name(own))),
        ("cluster", text(&name("cc"))),
        ("managed", number(1)),
        ("raft-leader", text(&name("11"))),
        ("term", number(3)),
        ("index", number(9)),
        ("voters-wanted", number(3)),
        ("voters", texts([&name("11"), &name("22"), &name("33")])),
        ("stage", text(if granted == 1 { "watching" } else { "electing" })),
        ("stage-detail", text(if granted == 1 { "" } else { "no electable node is reachable" })),
        ("members", Value::Array(members)),
        (
            "keyspaces",
            Value::Array(vec![map([
                ("name", text("default")),
                ("acks", text("semi-sync:1")),
                ("ack-level", text("received")),
                ("on-lost-acks", text("block")),
                ("failover", text("automatic")),
                ("max-loss", Value::Null),
                ("chosen", number(1)),
            ])]),
        ),
        (
            "shards",
            Value::Array(vec![map([
                ("shard", number(0)),
                ("epoch", number(4)),
                ("leader", text(&name("11"))),
                ("granted", number(granted)),
                ("since-ms", number(61_000)),
                ("electable", Value::Array(electable.iter().map(|it| text(&name(it))).collect())),
                ("acks", text("semi-sync:1")),
                ("reports-needed", number(1)),
            ])]),
        ),
    ])
}

fn row(digits: &str, state: &str) -> Value {
    map([
        ("node", text(&name(digits))),
        ("address", text(&address(digits))),
        ("state", text(state)),
        ("lag-records", number(3)),
        ("lag-bytes", number(2_500)),
        ("lag-ms", number(12)),
        ("lagging", number(0)),
    ])
}

fn info(digits: &str, role: &str) -> String {
    let node = name(digits);
    let pairs = [
        ("role", if role == "leader" { "master" } else { "slave" }),
        ("trefoil_role", role),
        ("trefoil_node", node.as_str()),
        ("trefoil_version", "0.7.0"),
        ("feature_level", "6"),
        ("feature_level_supported", "7"),
        ("uptime_in_seconds", "90"),
        ("used_memory", "1500000"),
        ("aof_last_write_status", "ok"),
        ("epoch", "4"),
    ];
    pairs.map(|(name, value)| format!("{name}:{value}\r\n")).concat()
}

fn three() -> Vec<Value> {
    vec![
        member("11", "data", None),
        member("22", "data", Some(20)),
        member("33", "witness", Some(30)),
    ]
}

/// A node's reply to REPLICATION STATUS, in parts.
#[derive(Clone, Default)]
struct Reply {
    contact: Contact,
    trouble: Option<String>,
    is_late: bool,
    info: String,
    view: Option<Value>,
    promise: Option<Value>,
    lag: Option<Value>,
    keyspace: Option<Value>,
    diverged: i64,
    problem: Option<Value>,
}

fn status(replies: &[Reply], at_ms: u64) -> Status {
    let answer = |reply: &Reply| {
        let part = |value: &Option<Value>| value.clone().unwrap_or(Value::Null);
        let report = map([
            ("info", text(&reply.info)),
            ("view", part(&reply.view)),
            ("promise", part(&reply.promise)),
            ("lag", part(&reply.lag)),
            ("keyspace", part(&reply.keyspace)),
            ("diverged", number(reply.diverged)),
            ("problems", Value::Array(Vec::from_iter(reply.problem.clone()))),
        ]);
        let mut answer = Answer::new(reply.contact.clone(), &report).late(reply.is_late);
        answer.trouble.clone_from(&reply.trouble);
        answer
    };
    Status::of(&Vec::from_iter(replies.iter().map(answer)), at_ms)
}

fn answer(digits: &str, role: &str, members: Vec<Value>) -> Reply {
    Reply {
        contact: contact(digits),
        view: Some(view(digits, 1, members)),
        info: info(digits, role),
        ..Reply::default()
    }
}

fn well() -> Vec<Reply> {
    let promise = map([
        ("acknowledgements", text("by the own log and followers")),
        ("writes", text("accepted")),
        (
            "acknowledged-writes-survive",
            texts(["P4: an acknowledged write survives the loss of the leader"]),
        ),
        ("may-be-lost-on-power-loss-records", number(7)),
        ("may-be-lost-on-power-loss-ms", number(1_000)),
        ("may-be-lost-on-failover-records", number(0)),
    ]);
    let keyspace =
        map([("name", text("default")), ("fsync", text("everysec")), ("keys", number(5))]);
    let leader = Reply {
        promise: Some(promise),
        keyspace: Some(keyspace),
        lag: Some(Value::Array(vec![row("22", "streaming")])),
        ..answer("11", "leader", three())
    };
    vec![answer("22", "follower", three()), leader, answer("33", "witness", three())]
}

#[test]
fn a_healthy_cluster_fits_on_a_page() {
    let status = self::status(&well(), 0);
    assert_eq!((status.health, status.alerts.len()), (Health::Healthy, 0), "{:?}", status.alerts);
    let expected = "\
HEALTHY  3 of 3 nodes reachable; 11000000 takes writes
If a node is lost, service can stop, but acknowledged writes are kept.
cluster cc000000, 3 voters, seen from 127.0.0.1:7022, 1970-01-01 00:00:00 UTC

MEMBERS
node       clients          role       vote    state     lag                     place   memory    up     version
11000000   127.0.0.1:7011   leader     voter   ok        -                       eu/a    1.4 MiB   90 s   0.7.0
22000000   127.0.0.1:7022   follower   voter   in sync   3 rec, 2.4 KiB, 12 ms   eu/a    1.4 MiB   90 s   0.7.0
33000000   127.0.0.1:7033   witness    voter   ok        -                       eu/a    1.4 MiB   90 s   0.7.0

KEYSPACES
name      leader     epoch       electable                       acks                               failover    fsync      keys
default   11000000   4, 61 s old   11000000 22000000 (1 to elect)   semi-sync:1 received, else block   automatic   everysec   5

FAULT TOLERANCE
loss of       acknowledged writes   service
any node      kept                  stops: too few followers for acks
any 2 nodes   may be lost           stops: no majority of the voters
zone eu/a     may be lost           stops: no majority of the voters

CURRENT GUARANTEES
writes are accepted; acknowledged by the own log and followers
- P4: an acknowledged write survives the loss of the leader
acknowledged writes at this moment, not yet on disk: 7 records from the last 1.0 s; not yet replicated: none
";
    let squeezed = |page: &str| {
        page.lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect::<Vec<_>>()
    };
    assert_eq!(squeezed(&page(&status, Look::Plain)), squeezed(expected));
}

#[test]
fn the_short_page_has_one_incident_for_each_cause() {
    let short = |answers: &[Reply]| super::brief::page(&status(answers, 0), Look::Plain);
    let healthy = short(&well());
    assert_eq!(healthy.lines().next(), page(&status(&well(), 0), Look::Plain).lines().next());
    assert!(healthy.lines().count() <= 14 && healthy.lines().all(|it| it.len() <= 80), "{healthy}");

    let mut answers = well();
    answers[0] =
        Reply { contact: contact("22"), trouble: Some("refused".into()), ..Reply::default() };
    answers.swap(0, 1);
    answers[0].promise = Some(map([
        ("writes", text("refused: too few followers are attached")),
        ("refusal", text("too few followers are attached")),
        ("cause", text("too-few-followers")),
    ]));
    answers[0].diverged = 1;
    let expected = "
critical  node 22000000 at 127.0.0.1:7022 is unreachable: refused
  effect  writes fail
  effect  clients that are connected there must use another node
  next    start it, or if it is running, check the route from here
  check   trefoil cluster members --host 127.0.0.1 --port 7011
  manual  docs/troubleshooting.md#node-down
warning   node 11000000 has an archive of diverged writes
";
    assert!(short(&answers).contains(expected), "{}", short(&answers));
    let incidents = status(&answers, 0).incidents;
    assert_eq!(incidents.iter().filter(|it| it.health != Health::Healthy).count(), 2);
}

#[test]
fn a_detached_follower_cannot_stand_in_for_a_lost_node() {
    for (state, available) in [("streaming", true), ("detached", false)] {
        let members = Vec::from(["11", "22", "33"].map(|it| member(it, "data", None)));
        let mut answers = well();
        answers[2].info = info("33", "follower");
        answers[1].view = Some(view_with("11", 1, members, &["11", "22", "33"]));
        answers[1].lag = Some(Value::Array(vec![row("22", "streaming"), row("33", state)]));
        let any_node = &status(&answers, 0).tolerance[0];
        assert_eq!((any_node.available, any_node.lossless), (available, true), "{any_node:?}");
    }
}

#[test]
fn json_output_is_complete() {
    let json = serde_json::to_value(status(&well(), 7)).expect("it is plain data");
    assert_eq!(json["health"], "healthy");
    assert_eq!(json["keyspaces"][0]["electable"][1], name("22"));
    assert_eq!(json["members"][1]["lag"]["records"], 3);
    assert_eq!(json["promise"]["may-be-lost-on-failover-records"], 0);
    assert_eq!(json["at-ms"], 7);
}

/// Asserts the cluster's health, and that the page contains `part`.
#[track_caller]
fn check(answers: &[Reply], health: Health, part: &str) {
    let status = self::status(answers, 0);
    assert_eq!(status.health, health, "{:?}", status.alerts);
    let page = page(&status, Look::Plain);
    assert!(page.contains(part), "{part:?} in {page}");
}

#[test]
fn problems_are_listed_by_severity() {
    let mut answers = well();
    answers[1].trouble = Some("connection refused".into());
    check(&answers, Health::Down, "critical  the leader of default, node 11000000, is unreachable");

    let mut answers = well();
    for (answer, digits) in answers.iter_mut().zip(["22", "11", "33"]) {
        answer.view = Some(view(digits, 0, three()));
    }
    check(&answers, Health::Down, "keyspace default has no leader: no electable node is reachable");

    let mut answers = well();
    answers[1].lag = Some(Value::Array(vec![row("22", "snapshot")]));
    check(&answers, Health::Degraded, "warning   node 22000000 is still syncing: snapshot");

    let mut answers = well();
    for rows in [vec![], vec![row("22", "detached")], vec![row("22", "lost")]] {
        answers[1].lag = Some(Value::Array(rows));
        check(&answers, Health::Degraded, "node 22000000 is not connected to the leader");
    }

    let mut answers = well();
    answers.pop();
    let members = vec![
        member("11", "data", None),
        member("22", "data", Some(1)),
        member("33", "witness", Some(5_000)),
    ];
    answers[1].view = Some(view("11", 1, members));
    check(&answers, Health::Degraded, "node 33000000 has been unreachable for 5.0 s");

    let mut answers = well();
    answers[0].diverged = 2;
    check(&answers, Health::Degraded, "run: trefoil diverged list --host 127.0.0.1 --port 7022");

    // An alert takes a detail from its field. The field is optional.
    for (cause, (field, value), plain, detailed) in [
        ("log-failed", ("disk-usage", text("3 MB")), "its log\n", "its log; the disk holds 3 MB"),
        ("timers", ("advised-timeout-ms", number(900)), "timeout=MS", "timeout=900"),
        ("no-leader", ("link-error", text("reset")), "the leader\n", "the leader: reset"),
    ] {
        let mut answers = well();
        answers[1].lag = Some(Value::Array(Vec::new()));
        for (name, expected) in [("unknown", plain), (field, detailed)] {
            answers[0].problem = Some(map([
                ("cause", text(cause)),
                ("text", text("a; b (last error: c)")),
                ("advice", text("set failover-timeout=MS")),
                (name, value.clone()),
            ]));
            check(&answers, Health::Degraded, expected);
        }
    }
}

#[test]
fn a_dead_member_has_its_name_in_the_alert_and_the_advice() {
    let named = |digits: &str, silent_ms, name: &str| {
        let Value::Map(mut fields) = member(digits, "data", silent_ms) else { unreachable!() };
        fields.push((text("name"), text(name)));
        Value::Map(fields)
    };
    let mut answers = well();
    answers.pop();
    let members = vec![
        named("11", None, "db-0"),
        named("22", Some(1), "x\n$(y)"),
        named("33", Some(5_000), "db-2"),
    ];
    answers[1].view = Some(view("11", 1, members));
    check(&answers, Health::Degraded, "node db-2 has been unreachable for 5.0 s");
    check(&answers, Health::Degraded, "trefoil cluster remove db-2\n");
    check(&answers, Health::Degraded, "db-0 22000000 (1 to elect)");
}

#[test]
fn an_unfinished_upgrade_is_a_note_that_names_the_old_nodes() {
    let mut answers = well();
    answers[0].info =
        answers[0].info.replace("supported:7", "supported:6").replace("0.7.0", "0.6.0");
    let note = "note      the upgrade is unfinished: the feature level is 6 and cannot rise to 7 \
                while 22000000 (127.0.0.1:7022) runs release 0.6.0\n";
    check(&answers, Health::Healthy, note);
    let json = serde_json::to_value(status(&answers, 0)).expect("it is plain data");
    assert_eq!(json["nodes"][1]["version"], "0.6.0");
    assert_eq!(json["nodes"][1]["feature-level-supported"], 6);
    assert_eq!(json["upgrade"]["finished"], false);
    assert_eq!(json["upgrade"]["waiting-for"][0]["node"], name("22"));
}

#[test]
fn only_a_release_before_the_previous_one_is_unsupported() {
    for (info, expected) in [
        ("trefoil_version:0.1.0", true),
        ("trefoil_version:0.5.0\r\nfeature_level_supported:5", true),
        ("trefoil_version:0.6.0\r\nfeature_level:5\r\nfeature_level_supported:6", false),
        ("", false),
    ] {
        let answer = Answer::new(Contact::default(), &map([("info", text(info))]));
        assert_eq!(answer.report.release.is_unsupported(), expected, "{info}");
    }
}

#[test]
fn a_cluster_with_manual_failover_has_a_status_page() {
    let keyspace = map([
        ("name", text("default")),
        ("acks", text("async")),
        ("epoch", number(2)),
        ("max-loss", text("none")),
    ]);
    let solo = |digits: &str, role: &str| Reply {
        contact: contact(digits),
        info: info(digits, role),
        keyspace: Some(keyspace.clone()),
        ..Reply::default()
    };
    let lag = Some(Value::Array(vec![row("22", "streaming")]));
    let leader = Reply { lag, ..solo("11", "leader") };
    check(
        &[leader.clone(), solo("22", "follower")],
        Health::Healthy,
        "manual failover (REPLICAOF)",
    );
    check(&[solo("11", "leader")], Health::Healthy, "no other members");
    assert_eq!(status(&[solo("11", "leader")], 0).local.keyspaces[0].max_loss, None);
    check(
        &[leader, solo("22", "leader")],
        Health::Degraded,
        "node 22000000 also claims to be the leader",
    );
    check(&[solo("22", "follower")], Health::Down, "keyspace default has no leader");
}

#[test]
fn a_late_report_does_not_remove_a_live_node_from_discovery() {
    let discovered = |late: &str, is_late: bool, gossip: &str| {
        let mut members = three();
        for member in &mut members {
            let Value::Map(fields) = member else { unreachable!() };
            fields.push((text("state"), text(gossip)));
        }
        let mut answers = well();
        answers[0].info += "master_host:db\r\nmaster_port:7011\r\nmaster_link_status:up\r\n";
        answers.iter_mut().for_each(|answer| answer.view = None);
        answers.retain(|answer| answer.contact != contact(late));
        answers[0].view = Some(view(if late == "22" { "11" } else { "22" }, 1, members));
        let trouble = Some("timed out".into());
        answers.push(Reply { contact: contact(late), trouble, is_late, ..Reply::default() });
        let nodes = status(&answers, 0).nodes;
        nodes.iter().map(|node| node.healthy).collect::<Vec<_>>()
    };
    assert_eq!(discovered("11", true, "alive"), [true, true, true]);
    assert_eq!(discovered("22", true, "alive"), [true, true, true]);
    assert_eq!(discovered("11", true, "suspect"), [false, false, true]);
    assert_eq!(discovered("22", false, "alive"), [true, false, true]);
}
