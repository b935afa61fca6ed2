//! Pipelined throughput through one node of each topology, relative to a lone node.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use xtask::{peers, workspace};

use super::{EVERY_SECOND, Plan, Section};
use crate::bench::figures::Figures;
use crate::bench::servers::{Running, Server};
use crate::ports::free_ports;

/// All nodes and the load generator share these cores.
const CORES: &str = "0,1";
const START_TIMEOUT: Duration = Duration::from_secs(60);

struct Topology {
    name: &'static str,
    nodes: usize,
    /// The quorum flags, if it is leaderless.
    leaderless: Option<&'static str>,
}

const TOPOLOGIES: [Topology; 4] = [
    Topology { name: "lone node", nodes: 1, leaderless: None },
    Topology { name: "leader of 3", nodes: 3, leaderless: None },
    Topology { name: "leaderless, 3 nodes", nodes: 3, leaderless: Some("--r quorum --w quorum") },
    Topology {
        name: "leaderless, 5 nodes, n=3",
        nodes: 5,
        leaderless: Some("--n 3 --r quorum --w quorum"),
    },
];

pub(super) fn measure(plan: &Plan, server: Server, into: &mut Figures) -> Result<()> {
    if server != Server::Trefoil {
        return Ok(());
    }
    let mut lone_rates = [0.0; 2];
    for topology in &TOPOLOGIES {
        let nodes = topology.start(plan).context(topology.name)?;
        for (command, lone_rate) in ["SET", "GET"].into_iter().zip(&mut lone_rates) {
            let rate = rate(plan, &nodes[0], command).context(topology.name)?;
            let name = |what| format!("{}: {command} {what}", topology.name);
            into.add(Section::Topologies, &name("rate"), "requests/s", server, rate);
            if topology.nodes == 1 {
                *lone_rate = rate;
            } else {
                into.add(
                    Section::Topologies,
                    &name("share"),
                    "of a lone node",
                    server,
                    rate / *lone_rate,
                );
            }
        }
        drop(nodes);
        std::fs::remove_dir_all(plan.scratch.join("topology"))?;
    }
    Ok(())
}

impl Topology {
    fn start(&self, plan: &Plan) -> Result<Vec<Running>> {
        let peers: Vec<String> =
            free_ports(self.nodes)?.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let members: Vec<String> =
            peers.iter().enumerate().map(|(at, peer)| format!("n{at}={peer}")).collect();
        let mut nodes = Vec::new();
        for (at, peer) in peers.iter().enumerate() {
            let role = match self.leaderless {
                Some(flags) => format!("--region n{at} --regions {} {flags}", members.join(",")),
                None if at > 0 => format!("--join {}", peers[0]),
                None => String::new(),
            };
            let flags: Vec<String> =
                format!("--peer {peer} {role}").split_whitespace().map(str::to_owned).collect();
            let folder = plan.scratch.join(format!("topology/{at}"));
            nodes.push(Server::Trefoil.start_on(
                &plan.trefoil,
                CORES,
                &folder,
                EVERY_SECOND,
                &flags,
            )?);
        }
        let began = Instant::now();
        while !self.is_ready(&nodes).unwrap_or(false) {
            if began.elapsed() > START_TIMEOUT {
                bail!("the cluster is not ready after {START_TIMEOUT:?}");
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(nodes)
    }

    fn is_ready(&self, nodes: &[Running]) -> Result<bool> {
        for node in if self.leaderless.is_some() { nodes } else { &nodes[..1] } {
            let mut connection = node.connect()?;
            connection.call(&["DBSIZE"])?;
            let lag = connection.call(&["REPLICATION", "LAG"])?;
            if lag.lines().filter(|line| *line == "streaming").count() + 1 < self.nodes {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn rate(plan: &Plan, node: &Running, command: &str) -> Result<f64> {
    let requests = (plan.scale.seconds * 400_000.0) as u64;
    let text = workspace::output_of(
        Command::new("taskset")
            .args(["-c", CORES])
            .arg(peers::redis_benchmark()?)
            .args(["--csv", "-c", "50", "-P", "16", "-d", "64", "-r", "100000", "-t", command])
            .args(["-p", &node.port.to_string(), "-n", &requests.to_string()]),
    )?;
    let rate = text.lines().last().and_then(|line| line.split('"').nth(3)?.parse().ok());
    rate.with_context(|| format!("redis-benchmark printed {text:?}"))
}
