//! Connections that go silent while new ones work, and paths that drop large messages.

use trefoil_clock::ShardId;
use trefoil_clock::defect::{Defect, plant};

use super::Script;
use crate::scenario::Topology;
use crate::scenario::nemesis::drop_large_until;
use crate::world::MS;

/// The leader pops a job for a follower's client into a link that has gone silent.
fn pop_into_a_silent_link(is_mutual: bool, defect: Option<Defect>) {
    let mut script = Script::forwarding(Topology::Managed, 1);
    let leader = script.cluster.leader_of(ShardId(0)).expect("the cluster has formed");
    let follower = (leader + 1) % 3;
    plant(defect);
    let mut worker = script.send(follower, "BRPOP jobs 0");
    script.run(200);
    script.cluster.world.network.lock().silence(follower, |from| is_mutual || from != follower);
    assert_eq!(script.call(leader, "RPUSH jobs first"), "Integer(1)");
    let reply = script.reply(11_000, &mut worker);
    assert!(reply.contains(&format!("{:?}", b"first")), "{reply}");
    assert_eq!(script.call(follower, "LLEN jobs"), "Integer(0)");
}

#[test]
fn a_job_that_was_popped_into_a_silent_link_reaches_its_worker() {
    pop_into_a_silent_link(true, None);
    pop_into_a_silent_link(false, None);
}

#[test]
#[should_panic(expected = "timed out")]
fn detects_a_silent_link_that_is_kept() {
    pop_into_a_silent_link(true, Some(Defect::SilentLinkKept));
}

impl Script {
    /// Has n0 log a write that its followers never get.
    fn strand_leader(&mut self) {
        assert_eq!(self.call(0, "SET small 1"), "OK");
        let until = self.cluster.world.now + 600_000 * MS;
        drop_large_until(&mut self.cluster, 0, until);
        let _write = self.send(0, &format!("SET large {}", "x".repeat(5_000)));
        self.run(100);
    }
}

#[test]
fn a_leader_whose_large_messages_are_lost_gives_way() {
    let mut script = Script::new(1);
    script.strand_leader();
    let leader = script.wait_for_successor(7_500, 0);
    assert_eq!(script.call(leader, "INCR small"), "Integer(2)");
    script.wait(2_000, |it| it.causes(leader).contains(&"replication-blocked".to_owned()));
    // The next failover passes over it.
    script.run(3_000);
    assert_eq!(script.call(leader, "FAILOVER"), "OK");
    assert_eq!(script.wait_for_successor(2_000, leader), 3 - leader);
}

#[test]
fn under_manual_failover_it_stays_until_an_operator_forces_it_out() {
    let mut script = Script::new(1);
    assert_eq!(script.call(0, "KEYSPACE ALTER default failover manual"), "OK");
    script.strand_leader();
    script.run(8_000);
    assert_eq!(script.leader(), Some(0));
    let _order = script.send(1, "FAILOVER NOW FORCE");
    let leader = script.wait_for_successor(7_000, 0);
    assert_eq!(script.call(leader, "INCR small"), "Integer(2)");
}

#[test]
fn leadership_does_not_go_round_while_no_replication_link_works() {
    let mut script = Script::new(1);
    let until = script.cluster.world.now + 25_000 * MS;
    for routes in &mut script.cluster.world.network.lock().routes[..3] {
        routes[..3].iter_mut().for_each(|route| route.streams_blocked_until = until);
    }
    script.run(25_000);
    let promotions = script.logged.iter().filter(|(_, it)| it.contains("this node leads in epoch"));
    assert!(promotions.count() <= 2, "{:#?}", script.logged);
    script.wait(30_000, |it| it.cluster.complaint().is_none());
}

#[test]
fn commands_go_around_a_replica_that_only_their_node_receives_from() {
    let mut script = Script::with_members(Topology::Leaderless, 4);
    assert_eq!(script.call(0, "KEYSPACE ALTER default r quorum w quorum"), "OK");
    let until = script.cluster.world.now + 600_000 * MS;
    for to in [1, 2] {
        script.cluster.world.network.lock().routes[0][to].streams_blocked_until = until;
    }
    let failures = |script: &mut Script| {
        (0..30).filter(|at| script.call(3, &format!("SET key{at} value")) != "OK").count()
    };
    assert!(failures(&mut script) > 0, "no key needs the blocked links");
    assert_eq!(failures(&mut script), 0);
    let is_avoided = |script: &Script| {
        let [first, last] = [0, 3].map(|host| script.cluster.world.node_at(host).expect("it runs"));
        last.replica.merging.is_stalled_peer(first.replica.members().own())
    };
    assert!(is_avoided(&script));
    script.cluster.world.network.lock().routes[0]
        .iter_mut()
        .for_each(|it| it.streams_blocked_until = 0);
    script.wait(30_000, |it| !is_avoided(it));
}
