//! Zones, priorities, read replicas and pairs.

use trefoil_clock::defect::{Defect, plant};

use super::Script;
use crate::invariants::status;
use crate::rng::Rng;
use crate::scenario::Topology;
use crate::scenario::nemesis::partition_until;
use crate::scenario::plan::Plan;
use crate::world::{Host, MS};

impl Script {
    /// One machine for each of `zones`, of which the last `read_replicas` are read replicas.
    fn in_zones(zones: &[&'static str], read_replicas: usize) -> Script {
        let (mut rng, nodes) = (Rng::new(1), zones.len());
        let plan = Plan {
            nodes,
            shard_size: nodes,
            far_from: nodes,
            zones: zones.to_vec(),
            read_replicas,
            voters: if nodes < 3 { 1 } else { 3 },
            witness: None,
            priority: None,
            discovers: false,
            drifts_most: false,
            restart_after: MS,
            ..Plan::draw(Topology::Zones, &mut rng)
        };
        Script::of(plan, rng)
    }

    fn partition(&mut self, side: &[Host], ms: u64) {
        let until = self.cluster.world.now + ms * MS;
        partition_until(&mut self.cluster, side, until, "partitions");
    }

    fn is_writable(&self, host: Host) -> bool {
        let node = self.cluster.world.machines[host].node();
        self.leader() == Some(host)
            && node.is_some_and(|node| !node.replica.replication.is_blocked())
    }

    /// The failures after which the status promises service.
    fn survives(&self) -> Vec<String> {
        let claims = status(&self.cluster.world, 0).tolerance.into_iter();
        let survived = claims.filter(|it| it.available && it.lossless);
        survived.map(|it| it.failure.replace("near/", "")).collect()
    }

    fn relayed_by(&self, host: Host) -> usize {
        self.cluster.world.machines[host]
            .node()
            .map_or(0, |it| it.replica.replication.followers().len())
    }

    /// The leader commits a write that `lagging` does not receive, and then fails.
    fn fail_ahead_of(&mut self, lagging: Host) {
        let until = self.cluster.world.now + 5_000 * MS;
        self.cluster.world.network.lock().routes[0][lagging].streams_blocked_until = until;
        assert_eq!(self.call(0, "SET k v"), "OK");
        self.kill(0);
    }
}

#[test]
fn an_allowed_node_catches_up_from_a_barred_one() {
    let mut script = Script::new(1);
    assert_eq!(script.call(1, "CONFIG SET replica-priority 0"), "OK");
    script.run(200);
    script.fail_ahead_of(2);
    script.wait(3_000, |it| {
        assert!(!it.is_writable(1), "a barred node accepts writes");
        it.is_writable(2) || it.has_logged(2, "this node leads")
    });
    assert!(script.has_logged(1, "this node leads"), "{:#?}", script.logged);
    assert_eq!(script.call(2, "GET k"), "v");
}

#[test]
fn a_successor_that_is_barred_during_the_handover_does_not_lead() {
    let mut script = Script::in_zones(&["a", "b", "c"], 0);
    assert_eq!(script.call(1, "CONFIG SET replica-priority 1"), "OK");
    script.run(500);
    script.pause(1, 200);
    assert_eq!(script.call(0, "SET k v"), "OK");
    let mut failover = script.send(0, "FAILOVER NOW");
    script.run(20);
    assert_eq!(script.call(2, "KEYSPACE ALTER default leader-zones c,a"), "OK");
    script.reply(5_000, &mut failover);
    script.wait(5_000, |it| it.is_writable(2));
    assert!(!script.has_logged(1, "this node leads"), "{:#?}", script.logged);
}

#[test]
fn without_an_allowed_node_the_cluster_waits_for_an_override() {
    let mut script = Script::in_zones(&["a", "b", "c"], 0);
    assert!(script.call(0, "KEYSPACE ALTER default leader-zones d").contains("no data node"));
    assert_eq!(script.call(0, "KEYSPACE ALTER default leader-zones a"), "OK");
    assert_eq!(script.survives(), ["zone b", "zone c"]);
    script.kill(0);
    script.run(10_000);
    assert_eq!(script.leader(), None);
    let alerts = status(&script.cluster.world, 1).alerts;
    assert!(alerts.iter().any(|it| it.advice.contains("failover --to")), "{alerts:#?}");
    let node = script.id(1);
    script.cluster.checker.promises.named.insert(node);
    script.call(2, &format!("FAILOVER NOW NODE {node}"));
    assert_eq!((script.call(2, "SET k v"), script.leader()), ("OK".into(), Some(1)));
    script.start(0);
    script.wait(10_000, |it| it.is_writable(0));
    assert_eq!(script.call(0, "GET k"), "v");
}

#[test]
fn voters_spread_and_a_whole_zone_can_be_lost() {
    let mut script = Script::in_zones(&["a", "a", "b", "b", "c", "c"], 0);
    assert_eq!(script.survives(), ["any node", "zone a", "zone b", "zone c"], "by default");
    assert_eq!(script.call(0, "KEYSPACE ALTER default acks semi-sync:1"), "OK");
    script.run(1_000);
    assert_eq!(script.survives(), ["any node", "zone b", "zone c"], "both copies may be in a");
    assert_eq!(script.call(0, "KEYSPACE ALTER default acks cross-zone"), "OK");
    script.run(1_000);
    assert_eq!(script.survives(), ["any node", "zone a", "zone b", "zone c"]);
    assert_eq!(script.call(0, "SET k v"), "OK");
    script.kill(0);
    script.kill(1);
    let leader = script.wait_for_successor(5_000, 0);
    assert_eq!([script.call(leader, "GET k"), script.call(leader, "SET k w")], ["v", "OK"]);
}

/// The leader and one node of another zone are cut off with a write that only they have.
fn cut_off_both_copies(defect: Option<Defect>) -> Option<Host> {
    let mut script = Script::in_zones(&["a", "a", "b", "b", "c"], 0);
    assert_eq!(script.call(0, "KEYSPACE ALTER default acks cross-zone"), "OK");
    script.run(1_000);
    plant(defect);
    let voters = &script.cluster.checker.agreed.newest().expect("it has formed").voters;
    let learner = if voters.contains(&script.id(2)) { 3 } else { 2 };
    script.partition(&[0, learner], 60_000);
    assert_eq!(script.call(0, "SET k v"), "OK");
    script.run(10_000);
    script.leader()
}

#[test]
fn an_election_waits_for_all_but_one_zone() {
    assert_eq!(cut_off_both_copies(None), None);
    assert!(cut_off_both_copies(Some(Defect::ZonesCounted)).is_some());
}

#[test]
fn read_replicas_share_a_stream_and_find_another_source() {
    let mut script = Script::in_zones(&["a", "b", "c", "d", "d", "d"], 3);
    for round in 0..3 {
        let root = (3..6).find(|host| script.relayed_by(*host) == 2).expect("one relays for two");
        let leader = script.leader().expect("the cluster is healthy");
        let leaf = if root == 3 { 4 } else { 3 };
        assert_eq!(script.call(leaf, &format!("SET k {round}")), "OK");
        script.kill(root);
        if round == 1 {
            script.kill(leader);
        }
        script.wait(5_000, |it| (3..6).any(|host| it.relayed_by(host) == 1));
        assert_eq!(script.call(leaf, "GET k"), round.to_string());
        script.start(root);
        if round == 1 {
            script.start(leader);
        }
        script.wait(20_000, |it| {
            it.cluster.complaint().is_none() && (3..6).any(|host| it.relayed_by(host) == 2)
        });
    }
    let view = script.cluster.checker.agreed.newest().expect("it has formed");
    assert!((3..6).all(|host| !view.voters.contains(&script.id(host))));
}

#[test]
fn either_node_of_a_pair_can_stop_after_a_handover() {
    let mut script = Script::in_zones(&["a", "b"], 0);
    for (from, to) in [(0, 1), (1, 0)] {
        script.call(from, "FAILOVER NOW");
        script.kill(from);
        script.run(5_000);
        assert_eq!(script.call(to, "SET k v"), "OK");
        script.start(from);
        script.wait(10_000, |it| it.cluster.complaint().is_none());
        script.run(1_000);
    }
}
