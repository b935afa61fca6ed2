//! Measures dissemination times, false positives and traffic in the simulation.

use super::{CLUSTER, Conditions, Network};
use crate::{MemberState, Options};
use trefoil_clock::NodeId;

/// The time limit of each measurement.
const TIMEOUT_MS: u64 = 120_000;

/// The results of one run. A time is `None` if it exceeded two minutes.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Measured {
    /// From a new node's first message to its seed until all members see it.
    pub joined_ms: Option<u64>,
    /// From the same moment until the new node has all members' records.
    pub informed_ms: Option<u64>,
    /// From a change of a node's metadata until all members have it.
    pub updated_ms: Option<u64>,
    /// From a crash until the first member declares the node dead.
    pub detected_ms: Option<u64>,
    /// From a crash until all members declare the node dead.
    pub all_detected_ms: Option<u64>,
    /// In an idle cluster: suspicions raised by probes, per node and minute.
    pub false_suspicions: f64,
    /// In an idle cluster: running nodes declared dead, per node and minute.
    pub false_deaths: f64,
    /// In an idle cluster: datagrams sent per node and second.
    pub datagrams: f64,
    /// In an idle cluster: bytes sent per node and second.
    pub bytes: f64,
}

/// Runs a cluster of `nodes` through a metadata change, an idle period, a join and a crash.
#[must_use]
pub fn measure(nodes: usize, loss_per_mille: u64, seed: u64, quiet_ms: u64) -> Measured {
    let mut network = Network::running(nodes, seed, Conditions::losing(loss_per_mille));
    let updated_ms = update(&mut network);
    let (before, failed) = (network.tally(), network.probes_failed());
    network.run_for(quiet_ms);
    let (after, failed) = (network.tally(), network.probes_failed() - failed);
    let seconds = quiet_ms as f64 / 1_000.0 * nodes as f64;
    let (joined_ms, informed_ms) = join(&mut network);
    let (detected_ms, all_detected_ms) = die(&mut network);
    Measured {
        joined_ms,
        informed_ms,
        updated_ms,
        detected_ms,
        all_detected_ms,
        false_suspicions: failed as f64 / seconds * 60.0,
        false_deaths: (after.renewals - before.renewals) as f64 / seconds * 60.0,
        datagrams: (after.datagrams - before.datagrams) as f64 / seconds,
        bytes: (after.bytes - before.bytes) as f64 / seconds,
    }
}

fn update(network: &mut Network) -> Option<u64> {
    let mut version = network.gossip(0)?.own().version();
    network.drive(0, |gossip, now_ms, out| {
        let mut metadata = gossip.own().metadata.clone();
        metadata.raft_leader = Some(NodeId(1));
        gossip.set_own(now_ms, metadata, out).expect("the metadata fits");
    });
    version.counter += 1;
    network.run_until(TIMEOUT_MS, |network| network.all_hold(0, version))
}

fn join(network: &mut Network) -> (Option<u64>, Option<u64>) {
    let seed = network.identity(0).address;
    let node = network.add(Options::default());
    network.drive(node, |gossip, now_ms, out| gossip.announce(now_ms, seed, out));
    let active = [MemberState::Alive, MemberState::Suspect];
    let began_ms = network.now_ms;
    let mut times = (None, None);
    while (times.0.is_none() || times.1.is_none()) && network.now_ms < began_ms + TIMEOUT_MS {
        let passed_ms = network.now_ms - began_ms;
        if times.0.is_none() && network.all_see(node, &active) {
            times.0 = Some(passed_ms);
        }
        if times.1.is_none() && network.sees_all(node) {
            times.1 = Some(passed_ms);
        }
        network.run_for(super::POLL_MS);
    }
    debug_assert_eq!(network.gossip(node).and_then(super::Gossip::cluster), Some(CLUSTER));
    times
}

fn die(network: &mut Network) -> (Option<u64>, Option<u64>) {
    network.kill(1);
    let any = |network: &Network| network.any_sees(1, MemberState::Down);
    let all = |network: &Network| network.all_see(1, &[MemberState::Down]);
    let first = network.run_until(TIMEOUT_MS, any);
    let rest = network.run_until(TIMEOUT_MS, all);
    (first, first.zip(rest).map(|(first, rest)| first + rest))
}
