//! Small clusters on a lossy simulated network. `cargo xtask gossip` measures larger ones.

use super::{CLUSTER, Conditions, Network, measure};
use crate::{MemberState, Metadata, Options};

const ALIVE: [MemberState; 1] = [MemberState::Alive];
const DOWN: [MemberState; 1] = [MemberState::Down];

fn ours() -> Options {
    Options { cluster: Some(CLUSTER), ..Options::default() }
}

fn validate(network: &Network) {
    network.living().for_each(crate::Gossip::validate);
}

fn all_see_all(network: &Network, nodes: usize) -> bool {
    (0..nodes).all(|node| network.all_see(node, &ALIVE))
}

#[test]
fn nodes_that_know_one_seed_discover_all_members() {
    for (seed, loss) in [(1, 0), (2, 50), (3, 200)] {
        let mut network = Network::new(seed, Conditions::losing(loss));
        network.add(ours());
        let first = network.identity(0).address;
        for _ in 1..10 {
            let node = network.add(Options::default());
            network.drive(node, |gossip, now_ms, out| gossip.announce(now_ms, first, out));
        }
        let complete = |network: &Network| (0..10).all(|node| network.sees_all(node));
        let took_ms = network.run_until(20_000, complete);
        assert!(took_ms.is_some(), "seed {seed}, {loss} of 1,000 lost");
        validate(&network);
    }
}

#[test]
fn updates_deaths_and_joins_spread_on_a_lossy_network() {
    for (nodes, loss) in [(3, 0), (3, 200), (10, 50), (30, 10), (30, 200)] {
        let measured = measure(nodes, loss, 7, 5_000);
        let times = [measured.updated_ms, measured.joined_ms, measured.informed_ms];
        let quick = times.iter().all(|ms| ms.is_some_and(|ms| ms < 5_000));
        assert!(quick, "{nodes} nodes, {loss} of 1,000 lost: {measured:?}");
        let known = measured.all_detected_ms.is_some_and(|ms| ms < 15_000);
        assert!(known, "{nodes} nodes, {loss} of 1,000 lost: {measured:?}");
    }
}

#[test]
fn no_node_is_suspected_without_packet_loss() {
    let mut network = Network::running(20, 11, Conditions::losing(0));
    network.run_for(60_000);
    assert_eq!((network.probes_failed(), network.tally().renewals), (0, 0));
}

#[test]
fn no_node_is_declared_dead_at_ten_percent_packet_loss() {
    let mut network = Network::running(20, 12, Conditions::losing(100));
    network.run_for(60_000);
    assert_eq!((network.tally().downs, network.tally().renewals), (0, 0));
    assert!(network.probes_failed() > 0, "some probes failed");
}

#[test]
fn both_sides_of_a_partition_merge_after_it_heals() {
    for seed in [21, 22] {
        let mut network = Network::running(9, seed, Conditions::losing(20));
        (0..3).for_each(|node| network.put_on_side(node, 1));
        let parted = |network: &Network| {
            let sees = |at: usize, node: usize| {
                let row = network.gossip(at).and_then(|it| it.member(network.identity(node).id));
                row.map(|row| row.state)
            };
            sees(0, 8) == Some(MemberState::Down) && sees(8, 0) == Some(MemberState::Down)
        };
        assert!(network.run_until(30_000, parted).is_some());
        network.run_for(10_000);
        (0..3).for_each(|node| network.put_on_side(node, 0));
        let healed = network.run_until(30_000, |network| all_see_all(network, 9));
        assert!(healed.is_some(), "seed {seed}");
        validate(&network);
    }
}

#[test]
fn an_isolated_node_rejoins_by_itself() {
    for nodes in [2, 3] {
        let mut network = Network::running(nodes, 31, Conditions::losing(20));
        network.put_on_side(0, 1);
        assert!(network.run_until(20_000, |network| network.all_see(0, &DOWN)).is_some());
        network.run_for(10_000);
        network.put_on_side(0, 0);
        let healed = network.run_until(20_000, |network| all_see_all(network, nodes));
        assert!(healed.is_some(), "{nodes} nodes");
        validate(&network);
    }
}

#[test]
fn all_members_see_a_restart_as_a_new_generation() {
    let mut network = Network::running(10, 41, Conditions::losing(20));
    network.kill(3);
    network.restart(3, ours());
    let seed = network.identity(0).address;
    network.drive(3, |gossip, now_ms, out| gossip.announce(now_ms, seed, out));
    let back =
        network.run_until(5_000, |network| network.all_see(3, &ALIVE) && network.sees_all(3));
    assert!(back.is_some());
    assert_eq!(network.tally().downs, 0, "nobody had to die for it");
    validate(&network);
}

#[test]
fn all_nodes_converge_on_the_newest_of_many_changes() {
    let mut network = Network::running(10, 51, Conditions::losing(100));
    for change in 0..20u32 {
        network.drive(4, |gossip, now_ms, out| {
            let metadata = Metadata { zone: format!("zone {change}"), ..Metadata::default() };
            gossip.set_own(now_ms, metadata, out).expect("the metadata fits");
        });
        network.run_for(70);
    }
    network.run_for(5_000);
    let id = network.identity(4).id;
    for gossip in network.living().filter(|gossip| gossip.own().identity.id != id) {
        let record = gossip.member(id).and_then(|row| row.record).expect("the record has spread");
        assert_eq!(record.metadata.zone, "zone 19");
    }
}

#[test]
fn the_same_seed_reproduces_a_run() {
    let run = || {
        let mut network = Network::running(12, 61, Conditions::losing(100));
        network.kill(2);
        network.run_for(10_000);
        network.tally()
    };
    assert_eq!(run(), run());
}
