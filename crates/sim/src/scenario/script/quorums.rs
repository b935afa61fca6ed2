//! Quorums and locks through followers, and through nodes that cannot reach the primary.

use trefoil_check::Action;
use trefoil_clock::ShardId;
use trefoil_clock::defect::{Defect, plant};

use super::Script;
use crate::invariants::{COUNTER, LOCK, TALLY};
use crate::rng::Rng;
use crate::scenario::Topology;
use crate::scenario::nemesis::partition_until;
use crate::scenario::plan::Plan;
use crate::world::{Connection, Host, MS, SECOND, Thread, words};

impl Script {
    /// A cluster of `members` regions or leaderless nodes.
    pub(super) fn with_members(topology: Topology, members: usize) -> Script {
        let mut rng = Rng::new(1);
        let drawn = Plan::draw(topology, &mut rng);
        let nodes = members * drawn.shard_size + 1;
        Script::of(
            Plan { nodes, shards: members, discovers: true, restart_after: MS, ..drawn },
            rng,
        )
    }

    fn follower_in_region(&self, region: u32) -> Host {
        let leader = self.cluster.leader_of(ShardId(region)).expect("the region has a leader");
        leader / 3 * 3 + (leader + 1) % 3
    }

    fn send_with_quorums(&mut self, host: Host, line: &str) -> Connection {
        let mut connection = self.send(host, "CONSISTENCY QUORUM");
        assert_eq!(self.reply(1_000, &mut connection), "OK");
        connection.send(&[words(line)]);
        connection
    }

    fn call_with_quorums(&mut self, host: Host, line: &str) -> String {
        let mut connection = self.send_with_quorums(host, line);
        self.reply(30_000, &mut connection)
    }

    fn hand_over_region(&mut self, region: u32) {
        let former = self.cluster.leader_of(ShardId(region));
        self.call(self.follower_in_region(region), "FAILOVER NOW");
        self.wait(5_000, |it| ![None, former].contains(&it.cluster.leader_of(ShardId(region))));
    }

    fn separate_regions(&mut self, ms: u64) {
        let until = self.cluster.world.now + ms * MS;
        partition_until(&mut self.cluster, &[0, 1, 2], until, "partitions");
    }
}

#[test]
fn waitaof_covers_the_writes_that_other_members_have_run() {
    for (members, quorums, condition) in
        [(3, "QUORUM", "XX"), (4, "QUORUM", "XX"), (4, "R 1 W 1", "")]
    {
        let mut script = Script::with_members(Topology::Leaderless, members);
        for host in 0..members {
            assert_eq!(script.call(host, "CONFIG SET fsync no"), "OK");
        }
        let mut client = script.send(2, "CLIENT ID");
        let id = script.reply(1_000, &mut client).replace(|it: char| !it.is_numeric(), "");
        let mut call = |script: &mut Script, line: &str| {
            client.send(&[words(line.trim())]);
            script.reply(5_000, &mut client)
        };
        (0..20).for_each(|at| assert_eq!(call(&mut script, &format!("SET k{at} v NX")), "OK"));
        assert_eq!(call(&mut script, &format!("CONSISTENCY {quorums}")), "OK");
        script.run(500);
        let lagging = if condition.is_empty() { 0..members } else { 2..3 };
        lagging.for_each(|host| script.stall(host, &[Thread::Receivers], 300));
        for at in 0..20 {
            assert_eq!(call(&mut script, &format!("SET k{at} w {condition}")), "OK");
        }
        // No member has a follower, so only CLIENT UNBLOCK ends the second one.
        let synced = "Array([Integer(1), Integer(0)])";
        assert_eq!(call(&mut script, "WAITAOF 1 0 0"), synced);
        client.send(&[words("WAITAOF 1 1 0")]);
        script.run(30);
        assert_eq!(script.call(2, &format!("CLIENT UNBLOCK {id}")), "Integer(1)");
        assert_eq!(script.reply(50, &mut client), synced);
        (0..members).for_each(|host| script.cluster.power_off(host));
        script.run(5_000);
        for at in 0..20 {
            assert_eq!(script.call(0, &format!("GET k{at}")), "w", "k{at}, {members}, {quorums}");
        }
    }
}

fn race_through_followers(defect: Option<Defect>) {
    let mut script = Script::with_members(Topology::Regions, 2);
    plant(defect);
    script.separate_regions(200);
    let attempts = [0, 1].map(|region| {
        let (host, now) = (script.follower_in_region(region), script.cluster.world.now);
        let action = Action::SetIfAbsent(host.to_string());
        let index = script.cluster.checker.races.begin(now, host, action);
        (index, script.send_with_quorums(host, &format!("SET {LOCK} {host} NX")))
    });
    for (index, mut connection) in attempts {
        let reply = script.reply(5_000, &mut connection);
        assert!(reply == "OK" || reply == "Null", "{reply}");
        script.cluster.checker.races.on_answered(script.cluster.world.now, index, reply == "OK");
    }
    script.run(1_000);
    script.cluster.checker.finish(&mut script.cluster.world);
    assert_eq!(script.cluster.checker.violation(), None);
}

#[test]
fn a_lock_has_one_owner_through_followers() {
    race_through_followers(None);
}

#[test]
#[should_panic(expected = "P17")]
fn detects_quorums_that_are_not_forwarded() {
    race_through_followers(Some(Defect::QuorumsNotForwarded));
}

/// Each node runs `lines` at the same moment, with `%` replaced by its number. The last reply ends
/// with a count.
fn race_for_counts(policy: &str, defect: Option<Defect>, key: &'static str, lines: &[&str]) {
    let mut script = Script::with_members(Topology::Leaderless, 3);
    assert_eq!(script.call(0, &format!("KEYSPACE ALTER default ordered-writes {policy}")), "OK");
    script.run(1_000);
    plant(defect);
    for round in 0..5 {
        let connections = [0, 1, 2].map(|host| {
            let connection = Connection::open(&script.cluster.world.network, host, 0);
            let own = |line: &&str| words(&line.replace('%', &format!("{round}-{host}")));
            connection.send(&lines.iter().map(own).collect::<Vec<_>>());
            connection
        });
        for mut connection in connections {
            let replies: Vec<_> =
                lines.iter().map(|_| script.reply(5_000, &mut connection)).collect();
            let mut numbers = replies[lines.len() - 1].rsplit(['(', ')']);
            let count = numbers.find_map(|it| it.parse().ok()).expect("a count");
            script.cluster.checker.on_counted(connection.host, key, count);
            assert_eq!(script.cluster.checker.violation(), None);
        }
    }
}

const ADD_AND_COUNT: &[&str] = &["MULTI", "SADD {race}tally %", "SCARD {race}tally", "EXEC"];
const INCREMENT: &[&str] = &["INCR {race}counter"];

#[test]
fn racing_clients_get_different_counts() {
    race_for_counts("conditional", None, TALLY, ADD_AND_COUNT);
    race_for_counts("auto", None, COUNTER, INCREMENT);
}

#[test]
#[should_panic(expected = "P17")]
fn detects_transactions_that_count_without_a_primary() {
    race_for_counts("conditional", Some(Defect::NoPrimary), TALLY, ADD_AND_COUNT);
}

#[test]
#[should_panic(expected = "P17")]
fn detects_increments_that_are_not_ordered() {
    race_for_counts("conditional", None, COUNTER, INCREMENT);
}

#[test]
fn a_lock_is_kept_through_a_failover_in_each_region() {
    let mut script = Script::with_members(Topology::Regions, 2);
    assert_eq!(script.call_with_quorums(script.follower_in_region(0), "SET lock 1 NX"), "OK");
    for region in [0, 1] {
        script.hand_over_region(region);
        script.run(5_000);
        for host in 0..6 {
            assert_eq!(script.call_with_quorums(host, "SET lock 2 NX"), "Null");
        }
    }
}

#[test]
fn a_reply_is_recovered_after_a_handover_only_with_its_write_quorum() {
    let mut script = Script::with_members(Topology::Regions, 2);
    for (partition_ms, expected) in [(1_500, "Integer(1)"), (20_000, "UNKNOWN")] {
        let follower = script.follower_in_region(0);
        let mut connection = script.send(follower, "CONSISTENCY W 2");
        assert_eq!(script.reply(1_000, &mut connection), "OK");
        script.separate_regions(partition_ms);
        connection.send(&[words("INCR counter")]);
        script.run(100);
        script.hand_over_region(0);
        let reply = script.reply(15_000, &mut connection);
        assert!(reply.contains(expected), "{reply}");
        script.run(3_000);
    }
}

#[test]
fn a_node_that_has_lost_only_the_primary_relays_and_does_not_depose_it() {
    let mut script = Script::with_members(Topology::Leaderless, 3);
    let primaries = |script: &Script| -> Vec<Host> {
        let is_primary = |host: &Host| {
            let node = script.cluster.world.machines[*host].node();
            node.is_some_and(|node| !node.replica.merging.led_partitions().is_empty())
        };
        script.cluster.world.hosts().filter(is_primary).collect()
    };
    assert_eq!(script.call_with_quorums(0, "SET first 1 NX"), "OK");
    let primary = primaries(&script)[0];
    let others = [(primary + 1) % 3, (primary + 2) % 3];
    // One of the two is the next candidate.
    for host in others {
        let until = script.cluster.world.now + 12 * SECOND;
        for (from, to) in [(host, primary), (primary, host)] {
            script.cluster.world.network.lock().routes[from][to].streams_blocked_until = until;
        }
        script.run(8_000);
        let line = format!("SET lock{host} 1 NX");
        assert_eq!(script.call_with_quorums(host, &line), "OK");
        assert_eq!(script.call_with_quorums(primary, &line), "Null");
        assert!(script.cluster.world.now < until);
        assert_eq!(primaries(&script), [primary]);
        script.run(8_000);
    }
    // A relay that has lost the primary too lets a successor be elected.
    script.kill(primary);
    script.run(4_000);
    let mut attempts = others.map(|host| script.send_with_quorums(host, "SET last 1 NX"));
    let mut replies = attempts.each_mut().map(|it| script.reply(5_000, it));
    replies.sort();
    assert_eq!(replies, ["Null", "OK"]);
}

#[test]
fn a_failed_transaction_is_not_forwarded() {
    // Some nodes are followers, or are not replicas of the key.
    for (topology, members, hosts) in [(Topology::Regions, 2, 6), (Topology::Leaderless, 4, 4)] {
        let mut script = Script::with_members(topology, members);
        for host in 0..hosts {
            let mut connection = script.send_with_quorums(host, "MULTI");
            connection.send(&["SET key value", "SET key", "EXEC", "EXISTS key"].map(words));
            let [.., exec, exists] = [(); 5].map(|()| script.reply(5_000, &mut connection));
            assert!(exec.starts_with("EXECABORT"), "n{host}: {exec}");
            assert_eq!(exists, "Integer(0)");
        }
    }
}
