//! Exactly-once forwarding (P19): clients of nodes that stay up count through failovers and broken
//! links.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::ShardId;
use trefoil_clock::defect::{Defect, plant};
use trefoil_replication::single_leader::{AckPolicy, Acks, OnLost};
use trefoil_wire::refusal::Refusal;
use trefoil_wire::resp::client::Value;

use super::Script;
use crate::rng::Rng;
use crate::scenario::Topology;
use crate::scenario::plan::Plan;
use crate::world::{Connection, Host, MS, Thread, words};

/// The second one computes its key, so it runs behind the exclusive gate.
const SCRIPTS: [&str; 2] =
    ["return(redis.call('INCR',KEYS[1]))", "return(redis.call('INCR',KEYS[1]:sub(1)))"];

/// A client that knows every reply in advance, because only it uses its keys.
struct Counter {
    connection: Connection,
    /// Its keys and their values. With several, a pipeline spans shards.
    counts: Vec<(String, i64)>,
    expected: VecDeque<Value>,
}

impl Counter {
    fn total(&self) -> i64 {
        self.counts.iter().map(|(_, count)| count).sum()
    }

    fn send(&mut self, rng: &mut Rng) {
        let mut commands = Vec::new();
        let simple = |text: &str| Value::Simple(text.into());
        for _ in 0..rng.one_of([1, 1, 3, 8]) {
            // Only plain commands are in flight on several shards at once.
            let (at, kind) = match self.counts.len() {
                1 => (0, rng.below(8)),
                keys => (rng.below(keys as u64) as usize, rng.one_of([0, 0, 1, 5, 5, 5])),
            };
            let (key, count) = &mut self.counts[at];
            *count += i64::from(kind > 2 || *count == 0);
            let (number, text) = (Value::Integer(*count), Value::Bulk(count.to_string().into()));
            let steps = match kind {
                _ if *count == 1 && kind <= 2 => vec![(format!("SET {key} 1"), simple("OK"))],
                0 => vec![(format!("GET {key}"), text)],
                1 => vec![(format!("SETNX {key} 0"), Value::Integer(0))],
                2 => vec![
                    (format!("RPUSH {key}:jobs {count}"), Value::Integer(1)),
                    (
                        format!("BLPOP {key}:jobs 0"),
                        Value::Array(vec![Value::Bulk(format!("{key}:jobs").into()), text]),
                    ),
                ],
                3 => vec![(format!("EVAL {} 1 {key}", rng.one_of(SCRIPTS)), number)],
                4 => vec![
                    ("MULTI".into(), simple("OK")),
                    (format!("INCR {key}"), simple("QUEUED")),
                    ("EXEC".into(), Value::Array(vec![number])),
                ],
                _ => vec![(format!("INCR {key}"), number)],
            };
            for (line, reply) in steps {
                commands.push(words(&line));
                self.expected.push_back(reply);
            }
        }
        self.connection.send(&commands);
    }

    fn receive(&mut self) -> Result<(), String> {
        while let Some(reply) =
            self.connection.receive().map_err(|_| "the connection was closed")?
        {
            let expected = self.expected.pop_front();
            if Some(&reply) != expected.as_ref() {
                let text =
                    if let Value::Error(text) = &reply { &text[..] } else { b"" }.escape_ascii();
                return Err(format!(
                    "{:?}: expected {expected:?}, got {reply:?} {text}",
                    self.counts
                ));
            }
        }
        Ok(())
    }
}

impl Script {
    /// Groups of three nodes under `semi-sync:1`, which keep their logs.
    pub(super) fn forwarding(topology: Topology, seed: u64) -> Script {
        let mut rng = Rng::new(seed);
        let drawn = Plan::draw(topology, &mut rng);
        let (shards, nodes) = match topology {
            Topology::Sharded => (3, 9),
            Topology::Regions => (2, 7),
            _ => (1, 3),
        };
        let plan = Plan {
            nodes,
            shards,
            shard_size: 3,
            far_from: nodes,
            voters: 3,
            witness: None,
            policy: AckPolicy { acks: Acks::SemiSync(1), on_lost: OnLost::Block, ..drawn.policy },
            drifts_most: false,
            restart_after: MS,
            ..drawn
        };
        Script::of(plan, rng)
    }

    /// Fills several segments, and lets snapshots on `hosts` cover each for `ms`.
    pub(super) fn cover_log(&mut self, hosts: &[Host], ms: u64) {
        for _ in 0..4 {
            assert_eq!(self.call(0, &format!("SET key {}", "x".repeat(100_000))), "OK");
            hosts.iter().for_each(|host| _ = self.call(*host, "BGSAVE"));
            self.run(ms);
        }
    }

    /// Keeps the counters busy for `ms`.
    fn count(&mut self, counters: &mut [Counter], rng: &mut Rng, ms: u64) -> Result<(), String> {
        let mut result = Ok(());
        self.run_until(ms, |_| {
            for counter in counters.iter_mut() {
                result = result.clone().and_then(|()| counter.receive());
                if counter.expected.is_empty() {
                    counter.send(rng);
                }
            }
            result.is_err()
        });
        result
    }
}

/// Runs counters on the followers through one fault of the leader. Returns the number of recovered
/// replies.
fn count_through_a_fault(
    topology: Topology,
    seed: u64,
    defect: Option<Defect>,
) -> Result<u64, String> {
    let (mut script, mut rng) = (Script::forwarding(topology, seed), Rng::new(seed));
    assert_eq!(script.call(0, "KEYSPACE ALTER default acks semi-sync:1"), "OK");
    script.run(1_000);
    plant(defect);
    let leader = script.cluster.leader_of(ShardId(0)).expect("the cluster has formed");
    // With shards, the fourth node and its followers forward between shards.
    let hosts = 0..if topology == Topology::Sharded { 6 } else { 3 };
    let hosts: Vec<Host> = hosts.filter(|host| *host != leader).collect();
    let keys = |number: usize| match topology {
        Topology::Sharded if number >= 5 => (0..6).map(|at| format!("{number}:{at}")).collect(),
        _ => vec![format!("{{{number}}}")],
    };
    let counter = |number: usize| Counter {
        connection: Connection::open(&script.cluster.world.network, hosts[number % hosts.len()], 0),
        counts: keys(number).into_iter().map(|key| (key, 0)).collect(),
        expected: VecDeque::new(),
    };
    let mut counters: Vec<Counter> = (0..10).map(counter).collect();
    script.count(&mut counters, &mut rng, 20 + seed % 7)?;
    match seed % 4 {
        0 => script.isolate(leader, 60_000),
        1 => script.pause(leader, 2_500),
        2 => script.kill(leader),
        _ => (0..60).for_each(|_| _ = script.cluster.world.network.lock().reset_any()),
    }
    // Every client must get on, through the failover and after it.
    let before: Vec<i64> = counters.iter().map(Counter::total).collect();
    for round in 0.. {
        script.count(&mut counters, &mut rng, 20)?;
        if counters.iter().zip(&before).all(|(counter, before)| counter.total() > before + 20) {
            break;
        }
        assert!(round < 400, "a client is stuck: {:#?}", script.logged);
    }
    let nodes = script.cluster.world.machines.iter().filter_map(|machine| machine.node());
    Ok(nodes.map(|node| node.replica.replication.recovered.load(Relaxed)).sum())
}

fn assert_exactly_once(topology: Topology, seeds: u64) {
    let run = |seed| {
        count_through_a_fault(topology, seed, None).unwrap_or_else(|it| panic!("seed {seed}: {it}"))
    };
    assert!((1..=seeds).map(run).sum::<u64>() > 0, "no reply was recovered");
}

#[test]
fn forwarded_writes_run_once_and_get_their_replies() {
    assert_exactly_once(Topology::Managed, 24);
}

#[test]
fn forwarded_writes_run_once_across_shards() {
    assert_exactly_once(Topology::Sharded, 8);
}

#[test]
fn a_lagging_follower_reroutes_the_pipeline_of_a_restricted_user_over_a_failover() {
    let mut script = Script::forwarding(Topology::Sharded, 1);
    assert_eq!(script.call(0, "KEYSPACE ALTER default acks semi-sync:1"), "OK");
    assert_eq!(script.call(0, "ACL SETUSER app on nopass ~* +get +incr"), "OK");
    script.run(1_000);
    let leader = script.leader().expect("the cluster has formed");
    // The other follower must win the election, so that this one still forwards.
    let follower = (leader + 1) % 3;
    assert_eq!(script.call(follower, "CONFIG SET replica-priority 0"), "OK");
    script.run(1_000);
    let mut client = script.send(follower, "AUTH app any");
    assert_eq!(script.reply(1_000, &mut client), "OK");
    script.stall(follower, &[Thread::Applier], 20_000);
    let pair = |key| [format!("INCR {key}"), format!("GET {key}")].map(|line| words(&line));
    for round in 1..=2 {
        if round == 2 {
            script.stall(leader, &Thread::WORKERS, 1_000);
        }
        client.send(&Vec::from_iter((0..12).flat_map(pair)));
        if round == 2 {
            script.run(50);
            script.kill(leader);
        }
        for _ in 0..12 {
            assert_eq!(script.reply(10_000, &mut client), format!("Integer({round})"));
            assert_eq!(script.reply(10_000, &mut client), round.to_string());
        }
    }
}

#[test]
fn forwarded_writes_run_once_in_a_region() {
    assert_exactly_once(Topology::Regions, 8);
}

#[test]
fn counters_notice_a_leader_that_does_not_log_replies() {
    let run = |seed| count_through_a_fault(Topology::Managed, seed, Some(Defect::ReplyNotLogged));
    let error = (1..=24).find_map(|seed| run(seed).err()).expect("some write runs twice");
    assert!(
        error.contains("got Integer") || error.contains("got Array") || error.contains("got Bulk"),
        "{error}"
    );
}

#[test]
fn a_leader_finds_a_reply_that_precedes_a_truncation_of_its_log() {
    let mut script = Script::new(1);
    assert_eq!(script.call(0, "KEYSPACE ALTER default acks semi-sync:1"), "OK");
    script.run(1_000);
    let mut client = script.send(2, "INCR count");
    assert_eq!(script.reply(1_000, &mut client), "Integer(1)");
    // The second INCR reaches n1, but its reply does not reach n2. The SET stays on n0.
    let until = script.cluster.world.now + 200 * MS;
    script.cluster.world.network.lock().routes[0][2].streams_blocked_until = until;
    client.send(&[words("INCR count")]);
    script.run(50);
    script.stall(2, &Thread::WORKERS, 3_000);
    script.cluster.world.network.lock().routes[0][1].streams_blocked_until = until;
    let _writer = script.send(0, "SET diverged 1");
    script.run(50);
    (0..100).for_each(|_| _ = script.cluster.world.network.lock().reset_any());
    script.kill(0);
    assert_eq!(script.wait_for_successor(1_000, 0), 1);
    script.start(0);
    script.wait_for_log(1_000, 0, "archived diverged records");
    script.run(500);
    script.call(1, &format!("FAILOVER NOW NODE {}", script.id(0)));
    assert_eq!(script.wait_for_successor(500, 1), 0);
    assert_eq!(script.reply(5_000, &mut client), "Integer(2)");
    let node = script.cluster.world.machines[2].node().expect("it runs");
    assert_eq!(node.replica.replication.recovered.load(Relaxed), 1);
}

#[test]
fn a_reply_is_recovered_although_snapshots_have_covered_its_log() {
    let mut script = Script::new(1);
    assert_eq!(script.call(0, "KEYSPACE ALTER default acks semi-sync:1"), "OK");
    for host in 0..3 {
        assert_eq!(script.call(host, "CONFIG SET max-retained-log 16mb"), "OK");
    }
    script.run(1_000);
    let mut client = script.send(2, "INCR count");
    assert_eq!(script.reply(1_000, &mut client), "Integer(1)");
    let until = script.cluster.world.now + 100 * MS;
    script.cluster.world.network.lock().routes[0][2].streams_blocked_until = until;
    client.send(&[words("INCR count")]);
    script.run(50);
    script.stall(2, &Thread::WORKERS, 6_000);
    (0..100).for_each(|_| _ = script.cluster.world.network.lock().reset_any());
    script.run(1_000);
    script.cover_log(&[0, 1], 1_000);
    assert_eq!(script.reply(5_000, &mut client), "Integer(2)");
    let node = script.cluster.world.machines[2].node().expect("it runs");
    assert_eq!(node.replica.replication.recovered.load(Relaxed), 1);
}

#[test]
fn unknown_for_a_missing_log_is_excused_only_if_the_leader_was_free_to_trim_it() {
    // With short timeouts, a node trims its log earlier than the checker allows.
    for (trims, timeout_ms, age_ms, is_excused) in
        [(0, 10_000, 15_000, true), (1, 10_000, 15_000, false), (0, 1, 5_000, false)]
    {
        let mut script = Script::new(1);
        let settings = format!("CONFIG SET max-retained-log 16mb forward-timeout {timeout_ms}");
        assert_eq!(script.call(trims, &settings), "OK");
        // A repair excuses only the records before it.
        script.cluster.checker.on_logged(trims, "repaired the damage to wal-1.log");
        assert_eq!(script.call(0, "SET key first"), "OK");
        script.run(200);
        let node = script.cluster.world.machines[trims].node().cloned().expect("it runs");
        let after = node.replica.log.appended();
        script.cover_log(&[trims], 2_000);
        script.run(age_ms);
        assert!(node.replica.log.written_end().is_some_and(|it| it.floor.oldest > after.next()));
        let (world, checker) = (&script.cluster.world, &mut script.cluster.checker);
        let cause = format!("the records after {after} have left the log");
        let error = Refusal::WriteReplyLost.with(&[&cause]);
        checker.check_unknown(world, 2, world.now - 500 * MS, error.text());
        assert_eq!(checker.violation().is_none(), is_excused, "n{trims} has trimmed its log");
    }
}
