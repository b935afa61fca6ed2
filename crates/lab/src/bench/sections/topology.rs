//! Starts a cluster in each replication mode, and waits until it has formed.
//!
//! All nodes and the load generator share two cores.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::follower::{await_no_rewrite, valkey_replication_flags};
use crate::bench::connection::Connection;
use crate::bench::figures::Mode;
use crate::bench::plan::Plan;
use crate::bench::servers::{Launch, Running, Server, split};
use crate::ports::free_ports;
use crate::wait::wait_until;

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The copies of each key in a cluster that divides its keys.
pub(super) const COPIES: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Lone,
    Async,
    SemiSync,
    /// A static list of regions with one node each. The first is the default home.
    MultiLeader,
    /// Nodes that found a cluster together, by default with [`COPIES`] replicas of each key.
    Leaderless,
    /// Single-leader shards of [`COPIES`] consecutive nodes.
    Sharded,
}

#[derive(Clone, Copy)]
pub(super) struct Topology {
    pub(super) nodes: usize,
    pub(super) kind: Kind,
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
        Mode::Leaderless => (3, 3, Kind::Leaderless),
    };
    Topology { nodes, kind }.start(plan, server, first_node, wrapper)
}

impl Topology {
    /// The data directories are numbered from `first_node`.
    pub(super) fn start(
        &self,
        plan: &Plan,
        server: Server,
        first_node: usize,
        wrapper: &[&str],
    ) -> Result<Vec<Running>> {
        let ports = free_ports(3 * self.nodes)?;
        let (peers, clients) = ports.split_at(self.nodes);
        let mut nodes: Vec<Running> = Vec::new();
        for node in 0..self.nodes {
            let more = if server.is_trefoil() {
                self.trefoil_flags(node, peers)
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
                ports: Some([clients[2 * node], clients[2 * node + 1]]),
                ..Launch::new(plan, server)
            };
            // A founder opens its client port only when all the others are running.
            let running =
                if self.kind == Kind::Leaderless { launch.spawn_empty() } else { launch.start() };
            nodes.push(running.with_context(|| format!("node {node}"))?);
        }
        if self.kind == Kind::Leaderless {
            wait_until("the founders serve", START_TIMEOUT, || {
                // The others would wait for a founder that has ended, and hide its error.
                nodes.iter_mut().try_for_each(|node| node.process.check_alive())?;
                nodes[0].probe().map(Some)
            })?;
        }
        let nodes = nodes.into_iter().map(Running::ready).collect::<Result<Vec<_>>>()?;
        self.await_connected(&nodes)?;
        nodes.iter().try_for_each(await_no_rewrite)?;
        Ok(nodes)
    }

    fn trefoil_flags(&self, node: usize, peers: &[u16]) -> Vec<String> {
        let join = if node == 0 { String::new() } else { format!("--join 127.0.0.1:{}", peers[0]) };
        let role = match self.kind {
            Kind::Lone => String::new(),
            Kind::Async => format!("--acks async {join}"),
            Kind::SemiSync => format!("--acks semi-sync:1 {join}"),
            Kind::MultiLeader => {
                let members =
                    peers.iter().enumerate().map(|(at, port)| format!("n{at}=127.0.0.1:{port}"));
                format!("--region n{node} --regions {}", members.collect::<Vec<_>>().join(","))
            }
            Kind::Leaderless => {
                let founders: String = peers.iter().map(|it| format!(" 127.0.0.1:{it}")).collect();
                format!("--mode leaderless --node-name n{node} --join{founders}")
            }
            Kind::Sharded if node == 0 => {
                format!("--acks semi-sync:1 --shards {} --shard-size {COPIES}", self.nodes / COPIES)
            }
            Kind::Sharded => format!("--acks semi-sync:1 --shard {} {join}", node / COPIES),
        };
        split(&format!("--peer 127.0.0.1:{} {role}", peers[node]))
    }

    /// Waits until every node that takes writes is streaming to all the others in its shard, and
    /// no keys are moving.
    pub(super) fn await_connected(&self, nodes: &[Running]) -> Result<()> {
        let (nodes_per_writer, followers) = match self.kind {
            Kind::Lone | Kind::Async | Kind::SemiSync => (self.nodes, self.nodes - 1),
            Kind::MultiLeader | Kind::Leaderless => (1, self.nodes - 1),
            Kind::Sharded => (COPIES, COPIES - 1),
        };
        wait_until("all nodes are connected", START_TIMEOUT, || {
            for group in nodes.chunks(nodes_per_writer) {
                // Any node of a new shard can become its leader.
                let candidates = if self.kind == Kind::Sharded { group } else { &group[..1] };
                let links = candidates.iter().map(streaming_links).collect::<Result<Vec<_>>>()?;
                let is_connected = links.iter().any(|links| *links >= followers);
                ensure!(is_connected, "a node has {links:?} of {followers} links");
                self.check_keys_are_placed(&mut group[0].connect()?)?;
            }
            Ok(Some(()))
        })
    }

    fn check_keys_are_placed(&self, node: &mut Connection) -> Result<()> {
        match self.kind {
            Kind::Leaderless => {
                for field in ["shards_to_come", "shards_to_go"] {
                    ensure!(node.info_number("replication", field)? == 0.0, "{field} is not 0");
                }
            }
            Kind::Sharded if self.nodes > COPIES => {
                let status = node.call(&["CLUSTER", "REBALANCE", "STATUS"])?.replace('\n', " ");
                let is_over = status.contains(" running 0 ") && status.contains(" slots-left 0 ");
                let owners = node.info_number_of(&["CLUSTER", "INFO"], "cluster_size")?;
                let has_all_shards = owners as usize == self.nodes / COPIES;
                ensure!(is_over && has_all_shards, "the slots are not spread yet: {status}");
            }
            _ => {}
        }
        Ok(())
    }
}

fn streaming_links(node: &Running) -> Result<usize> {
    let mut connection = node.connect()?;
    connection.call(&["DBSIZE"])?;
    Ok(if node.server.is_trefoil() {
        let lag = connection.call(&["REPLICATION", "LAG"])?;
        lag.lines().filter(|line| *line == "streaming").count()
    } else {
        connection.call(&["INFO", "replication"])?.matches("state=online").count()
    })
}

/// Waits until every follower has acknowledged a write. Valkey reports a replica as online up to a
/// second before it starts streaming to it, and would run unburdened in that second.
pub(super) fn await_followers(nodes: &[Running]) -> Result<()> {
    let mut leader = nodes[0].connect()?;
    leader.call(&["SET", "marker", "1"])?;
    let followers = (nodes.len() - 1).to_string();
    let acknowledged =
        leader.call(&["WAIT", &followers, &START_TIMEOUT.as_millis().to_string()])?;
    ensure!(acknowledged == followers, "{acknowledged} of {followers} followers took a write");
    Ok(())
}
