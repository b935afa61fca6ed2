//! P14 and P17 when a replica has lost records that it had acknowledged.

use trefoil_clock::ShardId;
use trefoil_clock::defect::{Defect, plant};
use trefoil_config::settings::Settings;
use trefoil_replica::health::readiness::readiness;
use trefoil_store::key::shard_of_slot;
use trefoil_store::slot::slot_of;

use super::Script;
use crate::invariants::alerts;
use crate::rng::Rng;
use crate::scenario::Topology;
use crate::scenario::nemesis::partition_until;
use crate::scenario::plan::Plan;
use crate::world::{Host, MS, SECOND, words};

const IN_DOUBT: &str = "1 of them may have lost writes";

/// A cluster with `fsync everysec` and asynchronous followers.
fn cluster(topology: Topology, members: usize) -> Script {
    let mut rng = Rng::new(1);
    let drawn = Plan::draw(topology, &mut rng);
    let plan = Plan {
        nodes: members * drawn.shard_size + 1,
        shards: members,
        policy: Settings::default().policy(),
        syncs_always: false,
        discovers: true,
        restart_after: MS,
        ..drawn
    };
    Script::of(plan, rng)
}

/// Cuts a node's power after `work`, of which nothing has reached its disk.
fn forget(script: &mut Script, host: Host, work: impl FnOnce(&mut Script)) {
    let disk = script.cluster.world.machines[host].copy_disk().expect("the disk works");
    work(script);
    script.cluster.power_off(host);
    script.kill(host);
    script.cluster.checker.on_disk_lost(host);
    script.cluster.world.machines[host].disk = disk;
}

fn replicas_of(script: &Script, key: &str) -> Vec<Host> {
    let shard = shard_of_slot(slot_of(key.as_bytes()));
    let serves = |host: &Host| {
        let node = script.cluster.world.machines[*host].node();
        node.is_some_and(|it| it.replica.merging.served().has(shard))
    };
    script.cluster.world.hosts().filter(serves).collect()
}

/// Takes a lock that only the replica `a` keeps: `b` forgets it, and `c` is down. Then stops `a`,
/// and starts the other two.
fn lose_a_copy(script: &mut Script, [a, b, c]: [Host; 3]) {
    script.kill(c);
    script.run(500);
    assert_eq!(script.call(a, "SET {lock}first 1 NX"), "OK");
    forget(script, b, |it| assert_eq!(it.call(a, "SET lock first NX"), "OK"));
    script.kill(a);
    script.start(b);
    script.start(c);
    script.run(3_000);
}

#[track_caller]
fn assert_refused(script: &mut Script, hosts: [Host; 2]) {
    for host in hosts {
        for command in ["GET lock", "SET lock second NX"] {
            let reply = script.call(host, command);
            assert!(reply.contains("NOQUORUM") && reply.contains(IN_DOUBT), "n{host}: {reply}");
        }
    }
}

fn heal(script: &mut Script) {
    script.wait(30_000, |it| it.cluster.complaint().is_none());
    script.run(1_000);
}

/// Runs a command on a connection with these quorums.
fn call_with(script: &mut Script, host: Host, quorums: &str, line: &str) -> String {
    let mut connection = script.send(host, &format!("CONSISTENCY {quorums}"));
    assert_eq!(script.reply(1_000, &mut connection), "OK");
    connection.send(&[words(line)]);
    script.reply(15_000, &mut connection)
}

#[test]
fn a_replica_that_lost_power_counts_only_once_it_has_caught_up() {
    // The lowest member is the primary, so the second order loses the replica's own write.
    for [a, b, c] in [[0, 1, 2], [1, 0, 2]] {
        let script = &mut cluster(Topology::Leaderless, 3);
        lose_a_copy(script, [a, b, c]);
        assert_refused(script, [b, c]);
        assert!(call_with(script, b, "R 1 W 3", "GET lock").contains(IN_DOUBT));
        assert_eq!(call_with(script, b, "R 1 W 1", "EXISTS lock"), "Integer(0)");
        let (alerts, awaited) = (alerts(&script.cluster.world, c), format!("up with \"r{a}\""));
        assert!(alerts.iter().any(|it| it.text.contains(&awaited)), "{alerts:?}");

        script.kill(b);
        script.start(b);
        script.run(3_000);
        assert_refused(script, [b, c]);

        script.start(a);
        heal(script);
        // A crash of the process loses nothing, so two replicas are enough again.
        script.kill(a);
        script.kill(b);
        script.start(b);
        script.run(3_000);
        assert_eq!(script.call(c, "SETNX lock second"), "Integer(0)");
        assert_eq!(script.call(b, "GET lock"), "first");
    }
}

#[test]
fn counting_such_a_replica_hides_a_write_and_grants_a_lock_twice() {
    let script = &mut cluster(Topology::Leaderless, 3);
    plant(Some(Defect::LostRecordsIgnored));
    lose_a_copy(script, [0, 1, 2]);
    plant(None);
    assert_eq!(script.call(2, "EXISTS lock"), "Integer(0)");
    assert_eq!(script.call(2, "SET lock second NX"), "OK");
}

#[test]
fn a_cluster_recovers_from_a_power_failure_of_all_nodes() {
    let script = &mut cluster(Topology::Leaderless, 3);
    assert_eq!(script.call(0, "SET lock first NX"), "OK");
    script.run(2_000);
    (0..3).for_each(|host| script.cluster.power_off(host));
    heal(script);
    script.kill(0);
    script.run(3_000);
    assert_eq!(script.call(1, "SETNX lock second"), "Integer(0)");
}

#[test]
fn only_the_shards_of_a_dead_member_wait_for_its_removal() {
    let script = &mut cluster(Topology::Leaderless, 5);
    let [a, b, c] = replicas_of(script, "lock").try_into().expect("n is 3");
    let keys = (0..200).map(|at| format!("key{at}")).map(|key| (replicas_of(script, &key), key));
    let mut elsewhere = keys.filter(|(hosts, _)| hosts.contains(&b) && !hosts.contains(&a));
    let (hosts, key) = elsewhere.next().expect("the two share only some shards");
    lose_a_copy(script, [a, b, c]);
    assert_refused(script, [b, c]);
    let mut nodes = script.cluster.world.machines.iter().filter_map(|machine| machine.node());
    assert!(nodes.all(|node| readiness(&node.replica).is_err()), "forwarded commands fail too");

    let other = hosts.into_iter().find(|host| *host != b).expect("n is 3");
    script.kill(other);
    script.run(500);
    assert_eq!(script.call(b, &format!("SET {key} value")), "OK");
    script.start(other);
    script.run(10_000);

    assert_eq!(script.call(b, &format!("MEMBER REMOVE r{a} FORCE")), "OK");
    script.cluster.park(a);
    heal(script);
    assert_eq!(script.call(c, "GET {lock}first"), "1");
}

#[test]
fn a_region_that_failed_over_counts_only_once_it_has_caught_up() {
    let script = &mut cluster(Topology::Regions, 3);
    let [a, b, c] = [0, 1, 2].map(|it| script.cluster.leader_of(ShardId(it)).expect("it leads"));
    assert_eq!(script.call(b, "KEYSPACE ALTER default acks async"), "OK");
    script.run(1_000);
    let now = script.cluster.world.now;
    partition_until(&mut script.cluster, &[0, 1, 2, b], now + 20 * SECOND, "partitions");
    assert_eq!(call_with(script, a, "QUORUM", "SET key value"), "OK");
    script.cluster.world.power_off(b);
    script.kill(b);
    script.cluster.park(b);
    script.run(18_000);

    assert_eq!(script.call(c, "EXISTS key"), "Integer(0)");
    let reply = call_with(script, c, "QUORUM", "GET key");
    assert!(reply.contains(IN_DOUBT), "{reply}");
    script.run(10_000);
    (0..3).for_each(|host| script.kill(host));
    assert_eq!(call_with(script, c, "QUORUM", "GET key"), "value");
}
