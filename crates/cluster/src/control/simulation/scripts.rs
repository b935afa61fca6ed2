//! Scripted scenarios on three nodes, each with one fault, checked against a transcript.

use trefoil_clock::{ClusterId, Identity, NodeId};
use trefoil_replication::single_leader::Acks;

use super::faults::FaultProfile;
use super::machine::address;
use super::world::World;
use crate::control::{Action, Force, Recovery, Request};
use crate::message::Message;
use crate::state::{DEFAULT_KEYSPACE, Failover, KeyspacePolicy, ResignReason};

const LEADER: NodeId = NodeId(1);

/// A cluster of three nodes that the founder leads.
fn three() -> World {
    three_with_seed(7)
}

fn three_with_seed(seed: u64) -> World {
    let mut world = World::quiet(seed, FaultProfile::quiet(), Acks::SemiSync(1));
    for node in world.nodes() {
        world.start(node).expect("nothing is broken");
    }
    world.play_until(10_000).expect("nothing is broken");
    world.transcript = Some(Vec::new());
    world
}

/// Runs for `for_ms`, and returns the transcript.
fn transcript(mut world: World, for_ms: u64) -> Vec<String> {
    let end_ms = world.now_ms + for_ms;
    world.play_until(end_ms).expect("nothing is broken");
    world.transcript.expect("it is written")
}

#[test]
fn a_leader_that_is_killed_is_revoked_and_the_best_follower_leads_within_a_second() {
    let mut world = three();
    world.machines.get_mut(&LEADER).expect("it exists").crash(0);
    let expected = [
        "2: shard 0: node 1 is no longer the leader of epoch 1: it was unreachable",
        "2: is to end 1",
        "3: shard 0: node 1 is no longer the leader of epoch 1: it was unreachable",
        "3: is to end 1",
        "2: shard 0: node 3 leads in epoch 2, after node 1",
        "2: is to follow node 3 in 2",
        "3: shard 0: node 3 leads in epoch 2, after node 1",
        "3: is to lead in 2",
        "3: may count 2 nodes",
    ];
    assert_eq!(transcript(world, 1_000), expected);
}

#[test]
fn a_leader_that_is_asked_hands_over_at_once() {
    let mut world = three();
    let request = Request::Failover { to: Some(NodeId(3)), force: Force::No, within_ms: None };
    world
        .with(NodeId(2), |control, clock_ms, out| {
            control.request(clock_ms, request, out);
        })
        .expect("nothing is broken");
    let expected = [
        "1: is to hand over to node 3",
        "1: holds no lease",
        "2: shard 0: node 1 is no longer the leader of epoch 1: a handover was requested",
        "2: is to end 1",
        "3: shard 0: node 1 is no longer the leader of epoch 1: a handover was requested",
        "3: is to end 1",
        "1: shard 0: node 1 is no longer the leader of epoch 1: a handover was requested",
        "1: is to end 1",
        "2: shard 0: node 3 leads in epoch 2, after node 1",
        "2: is answered: node 3 leads in epoch 2",
        "2: is to follow node 3 in 2",
        "1: shard 0: node 3 leads in epoch 2, after node 1",
        "1: is to follow node 3 in 2",
        "3: shard 0: node 3 leads in epoch 2, after node 1",
        "3: is to lead in 2",
    ];
    assert_eq!(transcript(world, 200), expected);
}

#[test]
fn a_new_raft_leader_waits_for_reports_before_it_refuses_a_failover() {
    for seed in 0..20 {
        let mut world = three_with_seed(seed);
        world.machines.get_mut(&NodeId(2)).expect("it exists").crash(0);
        let request = Request::Failover { to: None, force: Force::No, within_ms: None };
        let asked = world.with(LEADER, |control, clock_ms, out| {
            control.request(clock_ms, request, out);
        });
        asked.expect("nothing is broken");
        let lines = transcript(world, 3_000);
        let expected = "1: is answered: node 3 leads in epoch 2";
        assert!(lines.iter().any(|line| line == expected), "seed {seed}: {lines:#?}");
    }
}

/// Sends a request from node 2.
fn ask(world: &mut World, request: Request) {
    let asked = world.with(NodeId(2), |control, clock_ms, out| {
        control.request(clock_ms, request, out);
    });
    asked.expect("nothing is broken");
}

fn play(world: &mut World, for_ms: u64) {
    world.play_until(world.now_ms + for_ms).expect("nothing is broken");
}

#[test]
fn a_forced_failover_to_a_dead_node_fails_and_another_node_is_elected() {
    let mut world = three();
    world.machines.get_mut(&NodeId(3)).expect("it exists").crash(0);
    play(&mut world, 2_000);
    let (to, within_ms) = (Some(NodeId(3)), Some(100));
    ask(&mut world, Request::Failover { to, force: Force::Yes, within_ms });
    let lines = transcript(world, 7_000);
    let has = |text: &str| lines.iter().any(|line| line.contains(text));
    assert!(has("is answered: ") && has("node 3 is not eligible to lead"), "{lines:#?}");
    assert!(has("is to lead in 2"), "{lines:#?}");
}

/// Starts a handover to a node that is paused and lags.
fn handover_that_waits(within_ms: Option<u64>) -> World {
    let mut world = three();
    let now_ms = world.now_ms;
    world.machines.get_mut(&NodeId(3)).expect("it exists").paused_until_ms = now_ms + 60_000;
    let end = |world: &World, node| world.machines[&node].replica.end();
    while end(&world, LEADER) == end(&world, NodeId(3)) {
        play(&mut world, 1);
    }
    world.transcript = Some(Vec::new());
    ask(&mut world, Request::Failover { to: Some(NodeId(3)), force: Force::No, within_ms });
    world
}

#[test]
fn a_failover_is_aborted_at_once_while_the_next_leader_lacks_something() {
    let mut world = handover_that_waits(Some(20_000));
    play(&mut world, 50);
    ask(&mut world, Request::AbortFailover);
    play(&mut world, 20);
    ask(&mut world, Request::AbortFailover);
    let expected = [
        "1: is to hand over to node 3",
        "1: may count 2 nodes",
        "1: leads on",
        "2: is answered: the failover was aborted; the leader is unchanged",
        "2: is answered: done",
        "2: is answered: No failover in progress.",
    ];
    assert_eq!(transcript(world, 20), expected);
}

#[test]
fn a_handover_lasts_until_the_requested_timeout() {
    for within_ms in [300, 9_000] {
        let mut world = handover_that_waits(Some(within_ms));
        play(&mut world, within_ms - 10);
        let leads_on = |said: &[String]| said.iter().any(|line| line == "1: leads on");
        let said = world.transcript.clone().expect("it is written");
        assert!(!leads_on(&said) && said.iter().all(|line| !line.contains("answered")), "{said:?}");
        let said = transcript(world, 100);
        assert!(leads_on(&said), "{said:?}");
    }
}

#[test]
fn writes_do_not_wait_for_a_handover_that_the_control_plane_has_forgotten() {
    let mut world = handover_that_waits(Some(3_600_000));
    play(&mut world, 100);
    // Node 2 is the Raft leader.
    world.machines.get_mut(&NodeId(2)).expect("it exists").crash(0);
    let said = transcript(world, 1_500);
    assert!(said.iter().any(|line| line == "1: leads on"), "{said:?}");
}

#[test]
fn under_manual_failover_an_unhealthy_leader_resumes_once_it_recovers() {
    let mut world = three();
    let policy = KeyspacePolicy { failover: Failover::Manual, ..KeyspacePolicy::alone() };
    ask(&mut world, Request::SetPolicy { keyspace: DEFAULT_KEYSPACE.to_owned(), policy });
    play(&mut world, 100);
    world.machines.get_mut(&LEADER).expect("it exists").healthy = false;
    let epoch = trefoil_clock::Epoch(1);
    world.resign(LEADER, epoch, None, ResignReason::SickDisk).expect("nothing is broken");
    world.transcript = Some(Vec::new());
    play(&mut world, 5_000);
    assert_eq!(world.transcript, Some(Vec::new()), "nobody takes its place");
    world.machines.get_mut(&LEADER).expect("it exists").healthy = true;
    let said = transcript(world, 2_000);
    assert!(said.iter().any(|line| line == "1: is to lead in 2"), "{said:?}");
}

#[test]
fn three_nodes_vote_as_soon_as_the_third_has_joined() {
    let mut world = World::quiet(7, FaultProfile::quiet(), Acks::SemiSync(1));
    for node in world.nodes() {
        world.start(node).expect("nothing is broken");
    }
    let voters = |world: &World| {
        let control = world.machines[&LEADER].control.as_ref().expect("it runs");
        (control.state.members.len(), control.raft.config().voters.len())
    };
    while voters(&world).0 < 3 {
        play(&mut world, 1);
    }
    play(&mut world, 250);
    assert_eq!(voters(&world), (3, 3));
}

#[test]
fn a_leader_that_starts_again_uncleanly_does_not_wait_to_be_missed() {
    let mut world = three();
    world.machines.get_mut(&LEADER).expect("it exists").crash(0);
    world.start(LEADER).expect("nothing is broken");
    let expected = [
        "2: node 1 restarted",
        "3: node 1 restarted",
        "1: node 1 restarted",
        "1: is to decline 1",
        "2: shard 0: node 1 is no longer the leader of epoch 1: it did not shut down cleanly",
        "2: shard 0: the election is waiting: 0 of the electable nodes have \
         reported their log positions, 2 are needed",
        "2: is to end 1",
        "2: shard 0: the election is waiting: 1 of the electable nodes have \
         reported their log positions, 2 are needed",
        "3: shard 0: node 1 is no longer the leader of epoch 1: it did not shut down cleanly",
        "3: is to end 1",
        "1: shard 0: node 1 is no longer the leader of epoch 1: it did not shut down cleanly",
        "1: is to end 1",
        "2: shard 0: node 3 leads in epoch 2, after node 1",
        "2: is to follow node 3 in 2",
        "1: shard 0: node 3 leads in epoch 2, after node 1",
        "1: is to follow node 3 in 2",
        "3: shard 0: node 3 leads in epoch 2, after node 1",
        "3: is to lead in 2",
    ];
    assert_eq!(transcript(world, 250), expected);
}

/// Restores node 2 from a copy of its disk. The synced indexes are committed twice after the copy
/// is made, because the first entry records an index that the copy still has.
fn two_is_restored() -> World {
    let mut world = three();
    let two = NodeId(2);
    let copy = world.machines[&two].copy_of_disk();
    world.play_until(world.now_ms + 21_000).expect("nothing is broken");
    world.machines.get_mut(&two).expect("it exists").restore(copy);
    world.start(two).expect("nothing is broken");
    world
}

#[test]
fn an_old_copy_of_a_disk_is_refused_and_gets_no_directive() {
    let told = transcript(two_is_restored(), 5_000);
    let is_refusal = |line: &String| {
        line.starts_with("2: the cluster refused to admit this node: this node's data directory")
    };
    assert!(told.iter().any(is_refusal), "{told:?}");
    assert!(!told.iter().any(|line| line.starts_with("2: is to")), "{told:?}");
}

#[test]
fn an_old_copy_of_a_voter_makes_no_majority() {
    let mut world = two_is_restored();
    world.machines.get_mut(&LEADER).expect("it exists").crash(0);
    // Two of three nodes are up, but one has forgotten the votes that it cast since the copy.
    let told = transcript(world, 20_000);
    assert!(!told.iter().any(|line| line.contains("leads in epoch 2")), "{told:?}");
}

#[test]
fn a_recovered_follower_leads_and_fences_the_old_majority() {
    let mut world = three();
    world.machines.values_mut().for_each(|machine| machine.crash(0));
    let identity = Identity { node: NodeId(3), cluster: ClusterId(1) };
    let survivor = world.machines.get_mut(&identity.node).expect("it exists");
    let recovery = Recovery::plan(identity, &survivor.copy_of_disk(), 1).expect("a data node");
    survivor.restore(recovery.log);
    for node in world.nodes() {
        world.start(node).expect("nothing is broken");
    }
    let said = transcript(world, 3_000);
    assert!(said.iter().any(|line| line == "3: is to lead in 1002"), "{said:?}");
    for old in ["1: ", "2: "] {
        let lines: Vec<_> = said.iter().filter_map(|line| line.strip_prefix(old)).collect();
        let fenced = "the cluster at 127.0.0.1:7003 was recovered without this node";
        assert_eq!(lines, ["holds no lease", fenced]);
    }
}

#[test]
fn independent_recoveries_do_not_fence_each_other() {
    let mut world = three();
    let [mut first, second] = [2, 3].map(|id| {
        let identity = Identity { node: NodeId(id.into()), cluster: ClusterId(1) };
        let machine = world.machines.get_mut(&identity.node).expect("it exists");
        machine.restore(
            Recovery::plan(identity, &machine.copy_of_disk(), id).expect("a data node").log,
        );
        world.start(identity.node).expect("nothing is broken");
        world.machines.get_mut(&identity.node).and_then(|it| it.control.take()).expect("it runs")
    });
    let mut out = Vec::new();
    second.send_to(&address(NodeId(2)), Message::Fenced, &mut out);
    let Some(Action::Send { datagram, .. }) = out.pop() else { panic!("nothing was sent") };
    first.receive(world.now_ms, &address(NodeId(3)), &datagram, &mut out);
    assert!(out.is_empty() && !first.halted, "{out:?}");
}
