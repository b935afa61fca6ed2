//! A forwarded write runs on one leader, and is repeated on another that lacks its record. If the
//! first leader can return with that record, no reply may say that the write was not executed.

use trefoil_wire::resp::client::Value;

use super::Script;
use crate::rng::Rng;
use crate::scenario::Topology;
use crate::scenario::plan::Plan;
use crate::world::{CLIENT_PORT, Connection, Host, MS, ip_of, words};

const REFUSE_WRITES: &str = "CONFIG SET min-replicas-to-write 5";

fn follow(host: Host) -> String {
    format!("REPLICAOF {} {CLIENT_PORT}", ip_of(host))
}

impl Script {
    /// Three nodes under REPLICAOF and `acks async`, of which n0 leads.
    fn replicaof() -> Script {
        let mut rng = Rng::new(1);
        let drawn = Plan::draw(Topology::Manual, &mut rng);
        let plan = Plan { nodes: 3, shard_size: 3, far_from: 3, restart_after: MS, ..drawn };
        let mut script = Script::of(plan, rng);
        script.cluster.checker.promises.keeps_commits = false;
        assert_eq!(script.call(0, "KEYSPACE ALTER default acks async"), "OK");
        script.run(100);
        script
    }

    /// Has n0 run the `lines` of a client of `host`, while nothing that it sends arrives.
    fn run_unreplicated(&mut self, host: Host, lines: &[&str]) -> Connection {
        let mut client = self.send(host, "SET count 0");
        assert_eq!(self.reply(1_000, &mut client), "OK");
        let watches = lines.iter().take_while(|line| line.starts_with("WATCH")).count();
        for line in &lines[..watches] {
            client.send(&[words(line)]);
            assert_eq!(self.reply(1_000, &mut client), "OK");
        }
        self.run(100);
        let until = self.cluster.world.now + 3_000 * MS;
        for to in [1, 2] {
            self.cluster.world.network.lock().routes[0][to].streams_blocked_until = until;
        }
        client.send(&lines[watches..].iter().map(|line| words(line)).collect::<Vec<_>>());
        self.run(50);
        client
    }

    /// The first word of each reply. An error is `-` and its code.
    fn codes(&mut self, client: &mut Connection, count: usize) -> Vec<String> {
        let mut codes = Vec::new();
        self.wait(15_000, |_| {
            while let Some(reply) = client.receive().expect("the connection stays open") {
                codes.push(match &reply {
                    Value::Error(text) => {
                        let text = String::from_utf8_lossy(text);
                        format!("-{}", text.split(' ').next().unwrap_or_default())
                    }
                    Value::Simple(text) | Value::Bulk(text) => String::from_utf8_lossy(text).into(),
                    other => format!("{other:?}"),
                });
            }
            codes.len() >= count
        });
        codes
    }
}

/// Promotes n1, which refuses writes, and then returns to n0's history. Returns the replies to
/// `lines`, and the surviving value of `count`.
fn refuse_and_return(host: Host, lines: &[&str], restarts: bool) -> (Vec<String>, String) {
    let mut script = Script::replicaof();
    assert_eq!(script.call(1, REFUSE_WRITES), "OK");
    let mut client = script.run_unreplicated(host, lines);
    assert_eq!(script.call(1, "REPLICAOF NO ONE"), "OK");
    assert_eq!(script.call(2, &follow(1)), "OK");
    let count = lines.iter().filter(|line| !line.starts_with("WATCH")).count();
    let codes = script.codes(&mut client, count);
    // The client's next write has had no earlier run.
    client.send(&[words("INCR count")]);
    assert_eq!(script.codes(&mut client, 1), ["-NOREPLICAS"]);
    if restarts {
        script.kill(0);
        script.start(0);
        script.run(1_000);
        assert_eq!(script.call(0, "REPLICAOF NO ONE"), "OK");
    }
    for host in [1, 2] {
        assert_eq!(script.call(host, &follow(0)), "OK");
    }
    script.run(5_000);
    (codes, script.call(2, "GET count"))
}

#[test]
fn a_refused_retry_is_unknown_if_its_first_run_can_survive() {
    let transaction = ["WATCH count", "MULTI", "INCR count", "EXEC"];
    let pipeline = ["INCR count", "PING", "GET other", "SET other 1"];
    let mut wrong = Vec::new();
    // The client's own node is promoted, or another. The first leader stays up, or restarts.
    for (host, restarts) in [(1, false), (2, true)] {
        for (lines, expected) in [
            (&pipeline[..1], &["-UNKNOWN"][..]),
            (&["INCR count", "SET other 1"], &["-UNKNOWN", "-UNKNOWN"]),
            (&pipeline, &["-UNKNOWN", "PONG", "Null", "-NOREPLICAS"]),
            (&transaction[1..], &["OK", "QUEUED", "-UNKNOWN"]),
            (&transaction, &["OK", "QUEUED", "-UNKNOWN"]),
        ] {
            let (codes, count) = refuse_and_return(host, lines, restarts);
            if codes != expected || count != "1" {
                wrong.push(format!("n{host} {lines:?}: {codes:?}, and the count is {count}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn a_retry_that_runs_gets_its_reply() {
    for host in [1, 2] {
        let mut script = Script::replicaof();
        let mut client = script.run_unreplicated(host, &["INCR count", "INCR count"]);
        assert_eq!(script.call(1, "REPLICAOF NO ONE"), "OK");
        assert_eq!(script.call(2, &follow(1)), "OK");
        assert_eq!(script.codes(&mut client, 2), ["Integer(1)", "Integer(2)"]);
    }
}

#[test]
fn only_a_failover_that_loses_no_writes_makes_a_refusal_final() {
    for (acks, expected) in [("async", "-UNKNOWN"), ("semi-sync:1", "-NOREPLICAS")] {
        for host in [1, 2] {
            let mut script = Script::new(1);
            script.cluster.checker.promises.is_always_strict = false;
            let policy = format!("KEYSPACE ALTER default acks {acks} on-lost-acks block");
            assert_eq!(script.call(0, &policy), "OK");
            script.run(1_000);
            for follower in [1, 2] {
                assert_eq!(script.call(follower, REFUSE_WRITES), "OK");
            }
            let mut client = script.run_unreplicated(host, &["INCR count"]);
            script.isolate(0, 60_000);
            assert_eq!(script.codes(&mut client, 1), [expected], "{acks} on n{host}");
        }
    }
}
