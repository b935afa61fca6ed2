//! The cluster under test: real processes, each with its own address and directory.
//!
//! The first node creates the cluster, and the others join it on their first start. On a restart, a
//! node uses its stored membership. `chaos` and `failover` both start their nodes here, and
//! observe them through the submodules.

mod acks;
pub(crate) mod archive;
pub(crate) mod views;
pub(crate) mod watch;

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};
use rustix::process::Signal;

use crate::hosts::Hosts;
use crate::ports::free_ports;
use crate::process::Process;
use crate::resp::Reply;
pub(crate) use acks::Acks;

/// The ports of a node that has its own network namespace.
const CLIENT_PORT: u16 = 6379;
const PEER_PORT: u16 = 7379;
/// The peer secret, which nodes on different hosts need to authenticate each other.
const SECRET: &str = "three leaves, one stem";

/// The executable and the settings that all nodes share.
pub(crate) struct NodeConfig {
    pub(crate) binary: PathBuf,
    /// More options for each node, as `trefoil server` takes them.
    pub(crate) parameters: Vec<String>,
    /// Whether new nodes follow their contact with `--replicaof` instead of joining its cluster.
    /// Members of a cluster elect their leader, and refuse REPLICAOF.
    pub(crate) by_hand: bool,
}

impl NodeConfig {
    /// The nodes of a single-leader cluster, with one worker each. `more` overrides these options.
    pub(crate) fn single_leader(binary: PathBuf, acks: Acks, more: &[String]) -> NodeConfig {
        let usual = ["--peer-secret", SECRET, "--threads", "1", "--acks", &acks.to_string()]
            .map(str::to_owned);
        NodeConfig { binary, parameters: [&usual, more].concat(), by_hand: false }
    }
}

/// A node's address and ports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Place {
    ip: Ipv4Addr,
    client_port: u16,
    peer_port: u16,
}

/// All nodes, indexed by number. Dropping the cluster kills those that are running.
pub(crate) struct Cluster {
    node_config: NodeConfig,
    places: Vec<Place>,
    dir: PathBuf,
    processes: Vec<Mutex<Option<Process>>>,
    /// The network namespaces, if each node has its own. They are dropped after the processes.
    hosts: Option<Hosts>,
}

impl Cluster {
    /// Lays out the nodes on free loopback ports, but does not start them.
    pub(crate) fn on_this_host(
        node_config: NodeConfig,
        dir: &Path,
        count: usize,
    ) -> Result<Cluster> {
        let ports = free_ports(2 * count)?;
        let place = |pair: &[u16]| {
            let ip = Ipv4Addr::LOCALHOST;
            Place { ip, client_port: pair[0], peer_port: pair[1] }
        };
        let places = ports.chunks(2).map(place).collect();
        Cluster::new(node_config, dir, places, None)
    }

    /// Lays out each node on a host of its own, but does not start them.
    pub(crate) fn on_hosts(node_config: NodeConfig, dir: &Path, count: usize) -> Result<Cluster> {
        let hosts = Hosts::build(count)?;
        let place =
            |node| Place { ip: Hosts::ip(node), client_port: CLIENT_PORT, peer_port: PEER_PORT };
        Cluster::new(node_config, dir, (0..count).map(place).collect(), Some(hosts))
    }

    fn new(
        node_config: NodeConfig,
        dir: &Path,
        places: Vec<Place>,
        hosts: Option<Hosts>,
    ) -> Result<Cluster> {
        if dir.exists() {
            fs::remove_dir_all(dir).with_context(|| format!("cannot clear {}", dir.display()))?;
        }
        for dir in (0..places.len()).map(|node| node_dir(dir, node)) {
            fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        }
        let processes = places.iter().map(|_| Mutex::new(None)).collect();
        Ok(Cluster { node_config, places, dir: dir.to_path_buf(), processes, hosts })
    }

    pub(crate) fn count(&self) -> usize {
        self.places.len()
    }

    /// A node's client address.
    pub(crate) fn address(&self, node: usize) -> SocketAddr {
        let place = &self.places[node];
        SocketAddr::new(IpAddr::V4(place.ip), place.client_port)
    }

    /// The client addresses of all nodes.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        (0..self.count()).map(|node| self.address(node)).collect()
    }

    pub(crate) fn peer_port(&self, node: usize) -> u16 {
        self.places[node].peer_port
    }

    /// A node's data directory.
    pub(crate) fn dir(&self, node: usize) -> PathBuf {
        node_dir(&self.dir, node)
    }

    pub(crate) fn binary(&self) -> &Path {
        &self.node_config.binary
    }

    /// The simulated hosts. Fails unless each node has its own.
    pub(crate) fn hosts(&mut self) -> Result<&mut Hosts> {
        self.hosts.as_mut().context("the nodes are not on hosts of their own")
    }

    /// Starts a node. For a node that is new to the cluster, `join` is the member to contact.
    pub(crate) fn start(&self, node: usize, join: Option<usize>) -> Result<()> {
        self.spawn(node, self.command(node, join))
    }

    /// The command that [`Cluster::start`] runs. A caller can extend it for [`Cluster::spawn`].
    pub(crate) fn command(&self, node: usize, join: Option<usize>) -> Command {
        let binary = self.binary();
        let mut command = match &self.hosts {
            Some(hosts) => hosts.command(node, binary),
            None => Command::new(binary),
        };
        command.args(self.words(node, join));
        command
    }

    /// Runs `command` as the process of a node.
    pub(crate) fn spawn(&self, node: usize, mut command: Command) -> Result<()> {
        *self.process(node) = Some(Process::start(&mut command, &self.dir(node))?);
        Ok(())
    }

    fn words(&self, node: usize, join: Option<usize>) -> Vec<String> {
        let Place { ip, client_port, peer_port } = self.places[node];
        let mut words = vec!["server".to_owned()];
        let mut put = |name: &str, value: &str| {
            words.extend([format!("--{name}"), value.to_owned()]);
        };
        put("data-dir", &self.dir(node).to_string_lossy());
        put("port", &client_port.to_string());
        put("peer", &format!("{ip}:{peer_port}"));
        put("http", "off");
        if self.hosts.is_some() {
            put("bind", &ip.to_string());
            put("protected-mode", "no");
        }
        if let Some(member) = join {
            let Place { ip, client_port, peer_port } = self.places[member];
            match self.node_config.by_hand {
                true => put("replicaof", &format!("{ip} {client_port}")),
                false => put("join", &format!("{ip}:{peer_port}")),
            }
        }
        words.extend(self.node_config.parameters.iter().cloned());
        words
    }

    /// Deletes a stopped node's stored role, and the copy from which it would restore it. The node
    /// gets a role at its next start, as a new node would.
    pub(crate) fn forget_role(&self, node: usize) -> Result<()> {
        let dir = self.dir(node);
        for entry in fs::read_dir(&dir).with_context(|| format!("cannot list {}", dir.display()))? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with("replication.role") {
                let path = entry.path();
                fs::remove_file(&path)
                    .with_context(|| format!("cannot remove {}", path.display()))?;
            }
        }
        Ok(())
    }

    /// Runs one command on a new connection to a node. An error reply is returned as an error.
    pub(crate) fn ask(&self, node: usize, words: &[&str]) -> Result<Reply> {
        views::ask(self.address(node), words).with_context(|| name(node))
    }

    /// Makes `node` a follower of `leader` with REPLICAOF.
    pub(crate) fn follow(&self, node: usize, leader: usize) -> Result<()> {
        let Place { ip, client_port, .. } = self.places[leader];
        self.ask(node, &["REPLICAOF", &ip.to_string(), &client_port.to_string()]).map(drop)
    }

    fn process(&self, node: usize) -> MutexGuard<'_, Option<Process>> {
        self.processes[node].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a signal such as SIGSTOP or SIGCONT. Fails if the node is not running.
    pub(crate) fn signal(&self, node: usize, signal: Signal) -> Result<()> {
        self.process(node).as_ref().with_context(|| not_running(node))?.signal(signal)
    }

    /// Kills a node with SIGKILL.
    pub(crate) fn kill(&self, node: usize) -> Result<()> {
        let process = self.process(node).take();
        process.map_or(Ok(()), Process::kill).with_context(|| name(node))
    }

    /// Stops a node cleanly, and waits for it to exit.
    pub(crate) fn stop(&self, node: usize) -> Result<()> {
        let process = self.process(node).take().with_context(|| not_running(node))?;
        process.stop().with_context(|| name(node))
    }

    /// An error for each node that has panicked or ended by itself, with its last lines of output.
    pub(crate) fn deaths(&self) -> impl Iterator<Item = anyhow::Error> {
        (0..self.count()).filter_map(|node| self.process(node).as_mut()?.check_alive().err())
    }

    /// Fails if a node has panicked or ended by itself.
    pub(crate) fn check_alive(&self) -> Result<()> {
        self.deaths().next().map_or(Ok(()), Err)
    }
}

fn name(node: usize) -> String {
    format!("node {node}")
}

fn not_running(node: usize) -> String {
    format!("node {node} is not running")
}

fn node_dir(dir: &Path, node: usize) -> PathBuf {
    dir.join(format!("node-{node}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_nodes_join_or_follow_the_first_one() {
        let dir = tempfile::tempdir().expect("a folder");
        let parameters = ["--fsync".to_owned(), "always".to_owned()];
        let node_config = NodeConfig::single_leader("trefoil".into(), Acks::Sync, &parameters);
        let mut cluster =
            Cluster::on_this_host(node_config, dir.path(), 2).expect("ports and a folder");
        let first = cluster.places[0];
        let join = format!("--join 127.0.0.1:{}", first.peer_port);
        let again = cluster.words(1, None).join(" ");
        assert!(!again.contains("--join"), "{again}");
        let words = cluster.words(1, Some(0)).join(" ");
        assert!(words.contains(&join) && words.ends_with("--acks sync --fsync always"), "{words}");
        assert!(words.contains(&format!("--port {}", cluster.address(1).port())), "{words}");

        cluster.node_config.by_hand = true;
        let words = cluster.words(1, Some(0)).join(" ");
        let follow = format!("--replicaof 127.0.0.1 {}", first.client_port);
        assert!(words.contains(&follow) && !words.contains("--join"), "{words}");
    }
}
