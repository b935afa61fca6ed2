//! Changes of the voters and members at the moment when another node dies.

use trefoil_log::FaultDisk;
use trefoil_replication::single_leader::Acks;

use super::Script;
use crate::rng::Rng;
use crate::scenario::Topology;
use crate::scenario::plan::Plan;
use crate::world::{Host, MS, NEVER};

const WITNESS: Host = 1;

impl Script {
    /// Three named data nodes, of which n0 leads and votes, and a witness that leads Raft.
    fn with_spare_voter() -> Script {
        let mut rng = Rng::new(1);
        let mut plan = Plan {
            nodes: 4,
            shard_size: 4,
            far_from: 4,
            voters: 3,
            witness: Some(WITNESS),
            discovers: false,
            drifts_most: false,
            syncs_always: false,
            restart_after: MS,
            faults_for: 3 * MS,
            ..Plan::draw(Topology::Managed, &mut rng)
        };
        plan.policy.acks = Acks::SemiSync(1);
        assert!(plan.has_names());
        let script = Script::of(plan, rng);
        assert_eq!((script.leader(), script.followers().0), (Some(0), WITNESS));
        assert!(script.is_voter(0));
        script
    }

    fn is_voter(&self, host: Host) -> bool {
        let view = self.cluster.checker.agreed.newest().expect("the cluster has formed");
        view.voters.contains(&self.id(host))
    }
}

#[test]
fn the_leader_may_die_at_any_time_after_a_demotion() {
    // Demotions are decided every 500 ms.
    for delay_ms in [600, 250, 0] {
        let mut script = Script::with_witness(1, Some(2));
        assert_eq!(script.followers(), (2, 1));
        assert_eq!(script.call(2, &format!("CLUSTER DEMOTE-VOTER {}", script.id(1))), "OK");
        script.run(delay_ms);
        script.kill(0);
        assert_eq!(script.wait_for_successor(5_000, 0), 1);
        script.wait(5_000, |it| !it.is_voter(1));
    }
}

#[test]
fn a_voter_is_forgotten_although_another_has_just_died() {
    let mut script = Script::with_spare_voter();
    script.expected_exit = Some("removed");
    script.pause(WITNESS, 1_000);
    script.run(2_000);
    let raft_leader = script.followers().0;
    assert!(![0, WITNESS].contains(&raft_leader) && script.is_voter(WITNESS));
    // Unlike a crash, a power failure closes no connection.
    script.cluster.world.power_off(0);
    script.kill(0);
    let mut request = script.send(raft_leader, &format!("CLUSTER FORGET {}", script.id(WITNESS)));
    script.wait_for_successor(10_000, 0);
    assert_eq!(script.reply(10_000, &mut request), "OK");
}

#[test]
fn replacement_by_name_relies_on_no_node_that_has_just_died() {
    let mut script = Script::with_spare_voter();
    assert_eq!(script.call(0, "CLUSTER VOTERS 1"), "OK");
    script.wait(5_000, |it| [0, 2, 3].iter().all(|host| !it.is_voter(*host)));
    assert_eq!(script.call(0, "SET k kept"), "OK");
    let former = script.id(3);
    script.cluster.replace_disk(3, FaultDisk::new());
    script.cluster.start_at[3] = NEVER;
    script.run(1_000);
    script.start(3);
    // The former member counts as dead after two seconds.
    script.run(900);
    for host in [0, 2] {
        script.kill(host);
    }
    let is_superseded = |script: &Script| {
        let view = script.cluster.checker.agreed.newest().expect("the cluster has formed");
        view.state.names.superseded.contains(&former)
    };
    script.wait(1_500, is_superseded);
    assert!(!script.run_until(10_000, |it| it.leader().is_some()), "{:#?}", script.logged);
    assert!(is_superseded(&script), "the former member stays until a leader has dropped it");
    for host in [0, 2] {
        script.start(host);
    }
    script.wait(10_000, |it| it.leader().is_some());
    assert_eq!(script.call(3, "GET k"), "kept");
}
