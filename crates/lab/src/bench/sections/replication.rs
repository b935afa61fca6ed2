//! Pipelined throughput through one node of each replication mode, relative to a lone node.
//!
//! All nodes and the load generator share two cores, so a share reflects the cluster's CPU cost.

use anyhow::{Context, Result};

use super::TREFOIL_AND_VALKEY;
use super::topology::{Kind, Topology, await_followers};
use crate::bench::figures::Unit;
use crate::bench::load::{self, Load};
use crate::bench::round::{Round, Turn};
use crate::bench::servers::Server;
use crate::bench::tools;
use crate::wait::rest;

const PIPELINE: u32 = 16;

const LONE: &str = "lone node";
/// The reference for semi-synchronous writes, which redis-benchmark cannot send to Valkey.
const LONE_BY_TREFOIL_BENCH: &str = "lone node (trefoil bench)";

/// A lone node precedes the topologies that are compared with it.
const TOPOLOGIES: [(&str, Topology); 7] = [
    (LONE, Topology { nodes: 1, kind: Kind::Lone }),
    ("leaderless, 3 nodes", Topology { nodes: 3, kind: Kind::Leaderless }),
    ("leaderless, 5 nodes, n=3", Topology { nodes: 5, kind: Kind::Leaderless }),
    ("multi-leader, 3 regions", Topology { nodes: 3, kind: Kind::MultiLeader }),
    ("leader and 2 followers, async", Topology { nodes: 3, kind: Kind::Async }),
    (LONE_BY_TREFOIL_BENCH, Topology { nodes: 1, kind: Kind::Lone }),
    ("leader and 2 followers, semi-sync", Topology { nodes: 3, kind: Kind::SemiSync }),
];

pub(super) fn measure(round: &mut Round<'_>) {
    for (name, topology) in TOPOLOGIES {
        let servers: &[Server] = match topology.kind {
            Kind::Lone | Kind::Async | Kind::SemiSync => TREFOIL_AND_VALKEY,
            _ => &[Server::Trefoil, Server::Baseline],
        };
        round.each(servers, name, |turn| measure_one(name, topology, turn));
    }
}

fn measure_one(name: &str, topology: Topology, turn: &mut Turn<'_>) -> Result<()> {
    let plan = turn.plan;
    let nodes = topology.start(plan, turn.server, 0, &[])?;
    load::preload_cluster(&nodes[0], plan.scale.few_keys)?;
    if matches!(topology.kind, Kind::Async | Kind::SemiSync) {
        await_followers(&nodes)?;
    }
    rest(plan.scale.settling_time() / 3)?;
    let uses_trefoil_bench = topology.kind == Kind::SemiSync || name == LONE_BY_TREFOIL_BENCH;
    let has_reads = name == LONE || topology.kind == Kind::Leaderless;
    let needs_wait = topology.kind == Kind::SemiSync && !turn.server.is_trefoil();
    for command in ["set", "get"].into_iter().take(if has_reads { 2 } else { 1 }) {
        let load = Load {
            command,
            then: needs_wait.then_some("WAIT 1 0"),
            ..Load::sets(PIPELINE, plan.scale.few_keys, plan.scale.seconds)
        };
        let (measured, lone) = if uses_trefoil_bench {
            (load::run(&nodes[0], &load)?, LONE_BY_TREFOIL_BENCH)
        } else {
            (tools::redis_benchmark(&nodes[0], &load)?, LONE)
        };
        // A cluster that has lost a node has less to do, and would look faster.
        topology.await_connected(&nodes).context("after the load")?;
        let (command, rate) = (command.to_uppercase(), measured.requests_per_second);
        let metric = format!("{command} throughput");
        turn.add_throughput(&metric, &measured);
        if topology.kind != Kind::Lone {
            let lone_rate = turn.earlier(lone, &metric).context("the lone node failed")?;
            turn.add(&format!("{command} share of a lone node"), Unit::Share, rate / lone_rate);
        }
    }
    Ok(())
}
