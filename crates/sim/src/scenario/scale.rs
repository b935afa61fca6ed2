//! Measures the control plane of an idle sharded cluster with the default timers.

use std::time::{Duration, Instant};

use trefoil_clock::ShardId;
use trefoil_cluster::control::ControlOptions;

use super::cluster::Cluster;
use super::plan::Plan;
use crate::rng::Rng;
use crate::world::{Happening, Keep, MS, Micros, SECOND, Thread, World};

/// The load per simulated second, and the duration of a failover.
#[derive(Debug)]
pub struct Load {
    /// The control and gossip messages of all nodes.
    pub messages: u64,
    /// Those that the busiest node sends or receives.
    pub busiest_messages: u64,
    /// The real time that the busiest node's control thread ran.
    pub busiest: Duration,
    /// The simulated time from a leader's crash until its successor has a lease.
    pub failover: Duration,
}

/// Forms a cluster with three nodes per shard, measures it for some simulated seconds, and kills
/// the last shard's leader.
///
/// # Panics
/// If the cluster does not form or fail over, or if the failover affects another shard.
#[must_use]
pub fn measure(shards: usize, seconds: u32) -> Load {
    let mut rng = Rng::new(1);
    let mut cluster = Cluster::new(Plan::idle(shards, &mut rng), World::new(rng, Keep::Hash));
    cluster.world.network.lock().datagram_losses = 0;
    for machine in &mut cluster.world.machines {
        machine.config.control = ControlOptions::default();
    }
    run_until(&mut cluster, |it| is_balanced(it) && it.complaint().is_none());
    run_for(&mut cluster, SECOND);
    cluster.world.network.lock().datagrams_handled.fill(0);
    let busiest = run_for(&mut cluster, Micros::from(seconds) * SECOND) / seconds;
    let handled = cluster.world.network.lock().datagrams_handled;
    let messages = handled.iter().sum::<u64>() / 2 / u64::from(seconds);
    let busiest_messages = handled.into_iter().max().unwrap_or_default() / u64::from(seconds);

    let last = ShardId(shards as u32 - 1);
    let other_leaders = |it: &Cluster| (0..last.0).map(|n| it.leader_of(ShardId(n))).collect();
    let (before, killed_at): (Vec<_>, _) = (other_leaders(&cluster), cluster.world.now);
    let leader = cluster.leader_of(last).expect("the cluster has formed");
    cluster.kill(leader);
    cluster.park(leader);
    run_until(&mut cluster, |it| it.leader_of(last).is_some_and(|host| it.has_lease(host)));
    assert_eq!(other_leaders(&cluster), before, "a failover has changed another shard");
    let failover = Duration::from_micros(cluster.world.now - killed_at);
    Load { messages, busiest_messages, busiest, failover }
}

fn is_balanced(cluster: &Cluster) -> bool {
    let view = cluster.world.machines[0].node().and_then(|node| node.replica.control_plane.view());
    view.is_some_and(|view| view.state.sharding.rebalance.is_none())
}

fn run_until(cluster: &mut Cluster, is_done: impl Fn(&Cluster) -> bool) {
    let deadline = cluster.world.now + 300 * SECOND;
    while !is_done(cluster) {
        assert!(cluster.world.now < deadline, "timed out: {:?}", cluster.complaint());
        cluster.start_due();
        run_for(cluster, 10 * MS);
    }
}

/// Returns the longest time that one node's control thread has run.
fn run_for(cluster: &mut Cluster, duration: Micros) -> Duration {
    let (end, mut busy) = (cluster.world.now + duration, vec![Duration::ZERO; cluster.plan.nodes]);
    loop {
        let begun = Instant::now();
        match cluster.world.step(end) {
            Happening::Ran(host, Thread::Control) => busy[host] += begun.elapsed(),
            Happening::Timeout => return busy.into_iter().max().unwrap_or_default(),
            Happening::Exited(host, exit) => panic!("n{host} exits: {exit:?}"),
            _ => {}
        }
    }
}
