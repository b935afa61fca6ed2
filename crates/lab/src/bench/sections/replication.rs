//! Pipelined throughput through one node of each replication mode, relative to a lone node.
//!
//! All nodes and the load generator share two cores, so a share reflects the cluster's CPU cost.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::TREFOIL_AND_VALKEY;
use super::follower::{await_no_rewrite, valkey_replication_flags};
use crate::bench::figures::{Mode, Unit};
use crate::bench::load::{self, Load};
use crate::bench::plan::Plan;
use crate::bench::round::{Round, Turn};
use crate::bench::servers::{Launch, Running, Server, split};
use crate::bench::tools;
use crate::ports::free_ports;
use crate::wait::{rest, wait_until};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const PIPELINE: u32 = 16;

const LONE: &str = "lone node";
/// The reference for semi-synchronous writes, which redis-benchmark cannot send to Valkey.
const LONE_BY_TREFOIL_BENCH: &str = "lone node (trefoil bench)";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Lone,
    Async,
    SemiSync,
    MultiLeader,
    /// With these further flags.
    Leaderless(&'static str),
}

struct Topology {
    name: &'static str,
    nodes: usize,
    kind: Kind,
}

/// A lone node precedes the topologies that are compared with it.
const TOPOLOGIES: [Topology; 7] = [
    Topology { name: LONE, nodes: 1, kind: Kind::Lone },
    Topology { name: "leaderless, 3 nodes", nodes: 3, kind: Kind::Leaderless("") },
    Topology { name: "leaderless, 5 nodes, n=3", nodes: 5, kind: Kind::Leaderless("--n 3") },
    Topology { name: "multi-leader, 3 regions", nodes: 3, kind: Kind::MultiLeader },
    Topology { name: "leader and 2 followers, async", nodes: 3, kind: Kind::Async },
    Topology { name: LONE_BY_TREFOIL_BENCH, nodes: 1, kind: Kind::Lone },
    Topology { name: "leader and 2 followers, semi-sync", nodes: 3, kind: Kind::SemiSync },
];

pub(super) fn measure(round: &mut Round<'_>) {
    for topology in &TOPOLOGIES {
        let servers: &[Server] = match topology.kind {
            Kind::Lone | Kind::Async | Kind::SemiSync => TREFOIL_AND_VALKEY,
            Kind::MultiLeader | Kind::Leaderless(_) => &[Server::Trefoil, Server::Baseline],
        };
        round.each(servers, topology.name, |turn| topology.measure(turn));
    }
}

/// Starts the nodes of a mode. Those of different modes can run at the same time.
pub(super) fn start_in_mode(plan: &Plan, server: Server, mode: Mode) -> Result<Vec<Running>> {
    start_wrapped(plan, server, mode, &[])
}

/// Like [`start_in_mode`], with each node run by a [wrapper](Launch::wrapper).
pub(super) fn start_wrapped(
    plan: &Plan,
    server: Server,
    mode: Mode,
    wrapper: &[&str],
) -> Result<Vec<Running>> {
    let (first_node, nodes, kind) = match mode {
        Mode::Lone => (0, 1, Kind::Lone),
        Mode::Regions => (1, 2, Kind::MultiLeader),
        Mode::Leaderless => (3, 3, Kind::Leaderless("")),
    };
    Topology { name: "", nodes, kind }.start(plan, server, first_node, wrapper)
}

impl Topology {
    fn measure(&self, turn: &mut Turn<'_>) -> Result<()> {
        let plan = turn.plan;
        let nodes = self.start(plan, turn.server, 0, &[])?;
        load::preload_cluster(&nodes[0], plan.scale.few_keys)?;
        if matches!(self.kind, Kind::Async | Kind::SemiSync) {
            await_followers(&nodes)?;
        }
        rest(plan.scale.settling_time() / 3)?;
        let uses_trefoil_bench = self.kind == Kind::SemiSync || self.name == LONE_BY_TREFOIL_BENCH;
        let has_reads = self.name == LONE || matches!(self.kind, Kind::Leaderless(_));
        let needs_wait = self.kind == Kind::SemiSync && !turn.server.is_trefoil();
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
            self.await_connected(&nodes).context("after the load")?;
            let (name, rate) = (command.to_uppercase(), measured.requests_per_second);
            let metric = format!("{name} throughput");
            turn.add_throughput(&metric, &measured);
            if self.kind != Kind::Lone {
                let lone_rate = turn.earlier(lone, &metric).context("the lone node failed")?;
                turn.add(&format!("{name} share of a lone node"), Unit::Share, rate / lone_rate);
            }
        }
        Ok(())
    }

    /// The data directories are numbered from `first_node`.
    fn start(
        &self,
        plan: &Plan,
        server: Server,
        first_node: usize,
        wrapper: &[&str],
    ) -> Result<Vec<Running>> {
        let peers: Vec<u16> = free_ports(self.nodes)?;
        let mut nodes: Vec<Running> = Vec::new();
        for node in 0..self.nodes {
            let more = if server.is_trefoil() {
                self.trefoil_flags(node, &peers)
            } else {
                let leader = nodes.first().map(|it| format!("--replicaof 127.0.0.1 {}", it.port));
                [valkey_replication_flags(), split(&leader.unwrap_or_default())].concat()
            };
            let cpus = plan.cores.both();
            let launch = Launch {
                cpus,
                generator_cpus: cpus,
                node: first_node + node,
                more,
                wrapper,
                reserved_ports: &peers,
                ..Launch::new(plan, server)
            };
            nodes.push(launch.start().with_context(|| format!("node {node}"))?);
        }
        self.await_connected(&nodes)?;
        nodes.iter().try_for_each(await_no_rewrite)?;
        Ok(nodes)
    }

    fn trefoil_flags(&self, node: usize, peers: &[u16]) -> Vec<String> {
        let members = peers.iter().enumerate().map(|(at, port)| format!("n{at}=127.0.0.1:{port}"));
        let regions =
            format!("--region n{node} --regions {}", members.collect::<Vec<_>>().join(","));
        let join = if node == 0 { String::new() } else { format!("--join 127.0.0.1:{}", peers[0]) };
        let role = match self.kind {
            Kind::Lone => String::new(),
            Kind::Async => format!("--acks async {join}"),
            Kind::SemiSync => format!("--acks semi-sync:1 {join}"),
            Kind::MultiLeader => regions,
            Kind::Leaderless(flags) => format!("{regions} --r quorum --w quorum {flags}"),
        };
        split(&format!("--peer 127.0.0.1:{} {role}", peers[node]))
    }

    /// Waits until every node that takes writes is streaming to all the others.
    fn await_connected(&self, nodes: &[Running]) -> Result<()> {
        let has_one_writer = matches!(self.kind, Kind::Lone | Kind::Async | Kind::SemiSync);
        let writers = if has_one_writer { &nodes[..1] } else { nodes };
        wait_until("all nodes are connected", START_TIMEOUT, || {
            for node in writers {
                let mut connection = node.connect()?;
                connection.call(&["DBSIZE"])?;
                let links = if node.server.is_trefoil() {
                    let lag = connection.call(&["REPLICATION", "LAG"])?;
                    lag.lines().filter(|line| *line == "streaming").count()
                } else {
                    connection.call(&["INFO", "replication"])?.matches("state=online").count()
                };
                ensure!(links + 1 >= self.nodes, "a node has {links} of {} links", self.nodes - 1);
            }
            Ok(Some(()))
        })
    }
}

/// Waits until every follower has acknowledged a write. Valkey reports a replica as online up to a
/// second before it starts streaming to it, and would run unburdened in that second.
fn await_followers(nodes: &[Running]) -> Result<()> {
    let mut leader = nodes[0].connect()?;
    leader.call(&["SET", "marker", "1"])?;
    let followers = (nodes.len() - 1).to_string();
    let acknowledged =
        leader.call(&["WAIT", &followers, &START_TIMEOUT.as_millis().to_string()])?;
    ensure!(acknowledged == followers, "{acknowledged} of {followers} followers took a write");
    Ok(())
}
