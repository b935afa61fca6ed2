//! The cost of a SET for the busiest node, as a cluster and its clients grow.
//!
//! All nodes share two cores, so throughput cannot grow here. On separate machines the busiest node
//! would limit it, so each cost is that node's, divided by the SETs of the whole cluster.

mod clients;
mod slots;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::topology::{COPIES, Kind, Topology};
use crate::bench::figures::Unit;
use crate::bench::process::CpuTimer;
use crate::bench::round::{Round, Turn};
use crate::bench::servers::{Running, Server};
use crate::bench::sockets::Sockets;
use clients::{Clients, Set};
use slots::SlotMap;

const CPU: &str = "CPU per SET";

/// The highest costs on any node, per SET in the cluster.
struct Costs {
    cpu_us: f64,
    segments: f64,
    bytes: f64,
    sets_per_second: f64,
}

pub(super) fn measure(round: &mut Round<'_>) {
    let plan = round.plan;
    let sets = Set::for_keys(plan.scale.few_keys);
    for (mode, kind) in [("leaderless", Kind::Leaderless), ("sharded", Kind::Sharded)] {
        for &nodes in &plan.cluster_sizes {
            let name = format!("{mode}, {nodes} nodes");
            round.each(&[Server::Trefoil, Server::Baseline], &name, |turn| {
                measure_cluster(turn, mode, Topology { nodes, kind }, &sets)
            });
        }
    }
}

fn measure_cluster(
    turn: &mut Turn<'_>,
    mode: &str,
    topology: Topology,
    sets: &[Set],
) -> Result<()> {
    let nodes = topology.start(turn.plan, turn.server, 0, &[])?;
    let sample = Duration::from_secs_f64(turn.plan.scale.seconds / 3.0);

    // Shards still redirect, so a key that is sent to the wrong one fails the sample.
    let slots = SlotMap::read(&nodes)?;
    let mut clients = Clients::connect(sets, |_, set| slots.port_of(set.slot))?;
    clients.send_all().context("loading the keys")?;
    let routed = costs(&nodes, clients, sample).context("routed clients")?;

    if topology.kind == Kind::Sharded {
        for node in &nodes {
            node.connect()?.call(&["CONFIG", "SET", "shard-routing", "forward"])?;
        }
    }
    let mut clients = Clients::connect(sets, |at, _| nodes[at % nodes.len()].port)?;
    // This opens the links over which nodes forward.
    clients.send_for(sample / 5).context("warming up unrouted clients")?;
    let unrouted = costs(&nodes, clients, sample).context("unrouted clients")?;

    // A cluster that has lost a node has less to do, and would look cheaper.
    nodes.iter().try_for_each(Running::probe).context("after the load")?;
    topology.await_connected(&nodes).context("after the load")?;
    add(turn, &format!("{mode}, routed"), nodes.len(), &routed);
    add(turn, &format!("{mode}, unrouted"), nodes.len(), &unrouted);
    Ok(())
}

/// Runs the load, and measures its CPU time during the last `sample`.
fn costs(nodes: &[Running], mut clients: Clients, sample: Duration) -> Result<Costs> {
    let before = Sockets::read()?;
    // Work that the first SETs defer into the sample stands in for what its last SETs defer.
    let first_sets = clients.send_for(sample / 2)?;
    let timers = nodes.iter().map(|node| CpuTimer::start(node.pid()));
    let (timers, started) = (timers.collect::<Result<Vec<_>>>()?, Instant::now());
    let sets = clients.send_for(sample)? as f64;
    let sets_per_second = sets / started.elapsed().as_secs_f64();
    let seconds = timers.iter().map(CpuTimer::seconds).collect::<Result<Vec<_>>>()?;
    let after = Sockets::read()?;

    let (mut segments, mut bytes) = (0, 0);
    for node in nodes {
        let sent = after.sent_to_peers(&before, node);
        ensure!(sent.bytes > 0, "`ss` shows no traffic from the node on port {}", node.port);
        segments = segments.max(sent.segments);
        bytes = bytes.max(sent.bytes);
    }
    let all_sets = first_sets as f64 + sets;
    Ok(Costs {
        cpu_us: seconds.into_iter().fold(0.0, f64::max) * 1e6 / sets,
        segments: segments as f64 / all_sets,
        bytes: bytes as f64 / all_sets,
        sets_per_second,
    })
}

fn add(turn: &mut Turn<'_>, case: &str, nodes: usize, costs: &Costs) {
    let workload = format!("{case}, {nodes} nodes");
    turn.add_for(&workload, CPU, Unit::Microseconds, costs.cpu_us);
    if let Some(smallest) = turn.earlier(&format!("{case}, {COPIES} nodes"), CPU) {
        turn.add_for(&workload, "CPU relative to 3 nodes", Unit::Multiple, costs.cpu_us / smallest);
    }
    turn.add_for(&workload, "Messages to other nodes per SET", Unit::Frequency, costs.segments);
    turn.add_for(&workload, "Data to other nodes per SET", Unit::Bytes, costs.bytes);
    turn.add_for(&workload, "Throughput on two cores", Unit::PerSecond, costs.sets_per_second);
}
