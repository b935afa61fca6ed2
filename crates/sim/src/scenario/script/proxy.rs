//! The proxy: P19 across shards, readiness, and subscriptions through a failover.

use std::collections::VecDeque;

use trefoil_clock::ShardId;
use trefoil_clock::defect::{Defect, plant};
use trefoil_log::{Disk as _, FaultDisk};
use trefoil_wire::resp::client::Value;

use super::Script;
use crate::scenario::Topology;
use crate::scenario::nemesis::partition_until;
use crate::world::{Connection, Host, MS, words};

const SECOND_SHARD: ShardId = ShardId(1);
/// Hash tags whose slots alternate between the two halves of the slot range.
const TAGS: [char; 4] = ['a', 'b', 'd', 'c'];

/// The commands that a client repeats.
#[derive(Clone, Copy, Debug)]
enum Shape {
    Pipeline,
    Split,
    Transaction,
    Script,
    Blocking,
}

/// A client with keys of its own in all shards, so that it knows every reply in advance.
struct Caller {
    shape: Shape,
    connection: Connection,
    round: i64,
    expected: VecDeque<Value>,
}

impl Caller {
    /// The commands of the current round, with their replies.
    fn steps(&self) -> Vec<(String, Value)> {
        let (round, keys) = (self.round, TAGS.map(|tag| format!("{{{tag}}}{:?}", self.shape)));
        let simple = |text: &str| Value::Simple(text.into());
        let (number, text) = (|| Value::Integer(round), || Value::Bulk(round.to_string().into()));
        let on_key = |key: &String| match self.shape {
            Shape::Pipeline => {
                vec![(format!("INCR {key}"), number()), (format!("GET {key}"), text())]
            }
            Shape::Split => vec![
                (format!("MSET {key} {round} a {round} b {round}"), simple("OK")),
                (format!("MGET {key} a b"), Value::Array(vec![text(), text(), text()])),
                (format!("DEL {key} a b"), Value::Integer(3)),
            ],
            Shape::Transaction => vec![
                ("MULTI".into(), simple("OK")),
                (format!("INCR {key}"), simple("QUEUED")),
                ("EXEC".into(), Value::Array(vec![number()])),
            ],
            Shape::Script => {
                vec![(format!("EVAL return(redis.call('INCR',KEYS[1])) 1 {key}"), number())]
            }
            Shape::Blocking => {
                let popped = Value::Array(vec![Value::Bulk(key.as_str().into()), text()]);
                vec![
                    (format!("RPUSH {key} {round}"), Value::Integer(1)),
                    (format!("BLPOP {key} 0"), popped),
                ]
            }
        };
        keys.iter().flat_map(on_key).collect()
    }

    /// Checks the replies that have arrived, and starts the next round after the last.
    fn advance(&mut self) -> Result<(), String> {
        while let Some(reply) = self.connection.receive().map_err(|_| "it was disconnected")? {
            let (shape, expected) = (self.shape, self.expected.pop_front());
            if let Value::Error(text) = &reply {
                return Err(format!("{shape:?}: {}", text.escape_ascii()));
            } else if Some(&reply) != expected.as_ref() {
                return Err(format!("{shape:?}: expected {expected:?}, got {reply:?}"));
            }
        }
        if self.expected.is_empty() {
            self.round += 1;
            let steps = self.steps();
            self.connection.send(&steps.iter().map(|(line, _)| words(line)).collect::<Vec<_>>());
            self.expected = steps.into_iter().map(|(_, reply)| reply).collect();
        }
        Ok(())
    }
}

impl Script {
    /// A cluster under `semi-sync:1`, and the host of its ready proxy.
    fn with_proxy(topology: Topology, seed: u64) -> (Script, Host) {
        let mut script = Script::forwarding(topology, seed);
        assert_eq!(script.call(0, "KEYSPACE ALTER default acks semi-sync:1"), "OK");
        let proxy = script.cluster.start_proxy();
        script.run(1_000);
        assert_eq!(script.cluster.proxy_complaint(), None);
        (script, proxy)
    }

    /// Runs until each caller has finished two more rounds.
    fn finish_rounds(&mut self, callers: &mut [Caller]) -> Result<(), String> {
        let (before, mut result) = (Vec::from_iter(callers.iter().map(|it| it.round)), Ok(()));
        self.wait(10_000, |_| {
            result = callers.iter_mut().try_for_each(Caller::advance);
            result.is_err() || callers.iter().zip(&before).all(|(it, round)| it.round > round + 2)
        });
        result
    }
}

/// Runs all shapes of commands through the proxy, during a fault and then during a slot move.
fn call_through_faults(seed: u64, defect: Option<Defect>) -> Result<(), String> {
    let (mut script, proxy) = Script::with_proxy(Topology::Sharded, seed);
    plant(defect);
    let shapes =
        [Shape::Pipeline, Shape::Split, Shape::Transaction, Shape::Script, Shape::Blocking];
    let mut callers = shapes.map(|shape| {
        let connection = Connection::open(&script.cluster.world.network, proxy, 0);
        Caller { shape, connection, round: 0, expected: VecDeque::new() }
    });
    script.finish_rounds(&mut callers)?;
    let leader = script.cluster.leader_of(SECOND_SHARD).expect("the cluster has formed");
    match seed % 4 {
        0 => script.kill(leader),
        1 => script.isolate(leader, 2_500),
        2 => script.pause(leader, 2_500),
        _ => (0..200).for_each(|_| _ = script.cluster.world.network.lock().reset_any()),
    }
    script.finish_rounds(&mut callers)?;
    if !script.cluster.is_running(leader) {
        script.start(leader);
    }
    script.run(4_000);
    assert_eq!(script.call(0, "CLUSTER REMOVE-SHARD 1"), "OK");
    let deadline = script.cluster.world.now + 20_000 * MS;
    let has_moved = |script: &Script| {
        let table =
            script.cluster.world.node_at(proxy).and_then(|node| node.replica.sharding.table());
        table.is_none_or(|table| !table.data_shards().contains(&SECOND_SHARD))
    };
    while !has_moved(&script) {
        assert!(script.cluster.world.now < deadline, "no slots move: {:#?}", script.logged);
        script.finish_rounds(&mut callers)?;
    }
    script.finish_rounds(&mut callers)
}

#[test]
fn commands_through_a_proxy_run_once_during_failovers_and_slot_moves() {
    for seed in 1..=4 {
        assert_eq!(call_through_faults(seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn callers_notice_a_proxy_that_does_not_recover_their_commands() {
    let error = call_through_faults(4, Some(Defect::ProxyLosesReplies)).expect_err("it fails");
    assert!(error.contains("MASTERDOWN") || error.contains("UNKNOWN"), "{error}");
}

#[test]
fn a_pipeline_keeps_its_order_when_the_replica_for_reads_becomes_the_leader() {
    let replica_of = |script: &Script, proxy| {
        let replica = script.cluster.world.node_at(proxy)?.proxy.view().replica?;
        script.cluster.host_of(replica)
    };
    let mut clusters = (1..).map(|seed| Script::with_proxy(Topology::Managed, seed));
    let (mut script, proxy) =
        clusters.find(|(it, proxy)| replica_of(it, *proxy).is_some()).unwrap();
    for round in 0..3 {
        let replica = replica_of(&script, proxy).expect("a follower serves reads");
        let successor = script.id(replica);
        let mut connection = script.send(proxy, &format!("SET count {round}"));
        assert_eq!(script.reply(1_000, &mut connection), "OK");
        let _failover = script.send(replica, &format!("FAILOVER NOW NODE {successor}"));
        script.wait(5_000, |it| {
            let link =
                it.cluster.world.node_at(proxy).and_then(|node| node.replica.replication.leader());
            link.is_some_and(|link| link.node == Some(successor))
        });
        // The proxy learns of a new leader before it chooses another replica.
        let node = script.cluster.world.node_at(proxy).expect("it runs");
        node.proxy.view().replica = Some(successor);
        connection.send(&["INCR count", "GET count", "INCR count"].map(words));
        let number = |added: i64| format!("{:?}", Value::Integer(round + added));
        for expected in [number(1), (round + 1).to_string(), number(2)] {
            assert_eq!(script.reply(5_000, &mut connection), expected);
        }
        script.run(3_000);
    }
}

#[test]
fn a_proxy_is_unready_while_it_is_cut_off_from_any_leader() {
    let (mut script, proxy) = Script::with_proxy(Topology::Sharded, 1);
    let leader = script.cluster.leader_of(SECOND_SHARD).expect("the cluster has formed");
    for (is_isolated, shard) in [(false, "shard 1"), (true, "shard 0")] {
        let until = script.cluster.world.now + 3_000 * MS;
        script.cluster.world.network.lock().routes[leader][proxy].streams_blocked_until = until;
        if is_isolated {
            partition_until(&mut script.cluster, &[proxy], until, "proxies cut off");
        }
        script.run(2_500);
        let complaint = script.cluster.proxy_complaint().expect("it is unready");
        assert!(complaint.contains(shard), "{complaint}");
        script.run(1_500);
        assert_eq!(script.cluster.proxy_complaint(), None);
    }
}

#[test]
fn a_subscription_on_a_proxy_survives_a_failover() {
    let (mut script, proxy) = Script::with_proxy(Topology::Managed, 1);
    let mut subscriber = script.send(proxy, "SUBSCRIBE news");
    script.reply(1_000, &mut subscriber);
    let former = script.leader().expect("the cluster has formed");
    script.kill(former);
    let successor = script.wait_for_successor(5_000, former);
    script.run(1_000);
    script.call(successor, "PUBLISH news hello");
    let message = ["message", "news", "hello"].map(|word| Value::Bulk(word.into()));
    assert_eq!(script.reply(1_000, &mut subscriber), format!("{:?}", Value::Array(message.into())));
}

#[test]
fn a_leader_that_no_follower_has_acknowledged_rules_out_no_write() {
    let reply = ask_restarted_leader(|_| {});
    assert!(reply.starts_with("UNKNOWN") && reply.contains("leader-wait"), "{reply}");
    // Earlier releases leave no marker, so the leader releases its log and answers.
    let reply = ask_restarted_leader(|disk| disk.remove("log.uncommitted").expect("it exists"));
    assert!(reply.starts_with("UNKNOWN") && !reply.contains("leader-wait"), "{reply}");
}

/// The reply to a write that is in doubt, if the next leader restarts before it has a follower.
fn ask_restarted_leader(while_down: impl Fn(&FaultDisk)) -> String {
    let (mut script, proxy) = Script::with_proxy(Topology::Manual, 1);
    assert_eq!(script.call(1, "KEYSPACE ALTER default acks semi-sync:1"), "OK");
    let mut connection = script.send(proxy, "SET key first");
    assert_eq!(script.reply(1_000, &mut connection), "OK");
    script.run(100);
    (1..script.cluster.plan.nodes).for_each(|host| script.pause(host, 100));
    connection.send(&[words("SET key second")]);
    script.run(20);
    script.cluster.world.hosts().for_each(|host| script.kill(host));
    let until = script.cluster.world.now + 1_000 * MS;
    partition_until(&mut script.cluster, &[proxy], until, "proxies cut off");
    script.start(1);
    script.run(200);
    assert_eq!(script.call(1, "REPLICAOF NO ONE"), "OK");
    script.kill(1);
    while_down(&script.cluster.world.machines[1].disk);
    script.start(1);
    script.reply(10_000, &mut connection)
}
