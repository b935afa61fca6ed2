//! The cluster under test: real processes, each with its own ports, directory and proxied links.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::Signal;

use super::Options;
use super::partial::Preload;
use super::proxy::{Condition, Link};
use super::resp::{Connection, Reply};
use super::topology::Topology;
use crate::ports::free_ports;
use crate::process::Process;

/// The timeout of an administrative command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// One node's ports, directory and process.
struct Node {
    client_port: u16,
    peer_port: u16,
    dir: PathBuf,
    process: Mutex<Option<Process>>,
    /// A proxy to each node, indexed by node number. The node's link to itself is never used, but
    /// keeps the indexing simple.
    links: Vec<Link>,
}

/// All nodes, and the harness's view of which one leads.
pub(super) struct Nodes {
    binary: PathBuf,
    preload: Preload,
    topology: Topology,
    acks: String,
    /// Whether failover is manual, so that only this harness chooses the leader.
    by_hand: bool,
    nodes: Vec<Node>,
    leader: AtomicUsize,
    /// Incremented before and after every fault that may lose writes under `async`. Sessions and
    /// terms end when it changes.
    term: AtomicU64,
}

impl Nodes {
    /// Chooses the ports and opens the proxies, but starts no node.
    pub(super) fn new(binary: &Path, dir: &Path, options: &Options) -> Result<Nodes> {
        let Options { topology, acks, by_hand, .. } = *options;
        let count = options.count();
        let mut ports = free_ports(2 * count)?;
        let peer_ports = ports.split_off(count);
        let mut nodes = Vec::new();
        for (number, (client_port, peer_port)) in
            ports.into_iter().zip(peer_ports.clone()).enumerate()
        {
            let dir = dir.join(format!("node-{number}"));
            fs::create_dir_all(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
            let links =
                peer_ports.iter().map(|port| Link::open(*port)).collect::<Result<_, _>>()?;
            nodes.push(Node { client_port, peer_port, dir, process: Mutex::new(None), links });
        }
        let (leader, term) = (AtomicUsize::new(0), AtomicU64::new(0));
        let (binary, acks) = (std::path::absolute(binary)?, acks.to_string());
        let preload = Preload::new(dir)?;
        Ok(Nodes { binary, preload, topology, acks, by_hand, nodes, leader, term })
    }

    pub(super) fn topology(&self) -> Topology {
        self.topology
    }

    /// The directory whose files inject faults into a node.
    pub(super) fn fault_dir(&self, node: usize) -> PathBuf {
        self.nodes[node].dir.with_extension("faults")
    }

    /// Fails with the output of `trefoil status` unless the cluster [is healthy](is_healthy).
    pub(super) fn check_status(&self, node: usize) -> Result<()> {
        let port = self.client_port(node).to_string();
        let status = |more: &[&str]| {
            Command::new(&self.binary).args(["status", "--port", &port]).args(more).output()
        };
        if !is_healthy(&status(&["--json"])?.stdout) {
            let output = status(&[])?;
            bail!("{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
        }
        Ok(())
    }

    pub(super) fn by_hand(&self) -> bool {
        self.by_hand
    }

    pub(super) fn count(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn leader(&self) -> usize {
        self.leader.load(Ordering::SeqCst)
    }

    pub(super) fn set_leader(&self, node: usize) {
        self.leader.store(node, Ordering::SeqCst);
    }

    pub(super) fn followers(&self) -> Vec<usize> {
        (0..self.count()).filter(|node| *node != self.leader()).collect()
    }

    pub(super) fn term(&self) -> u64 {
        self.term.load(Ordering::SeqCst)
    }

    pub(super) fn end_term(&self) {
        self.term.fetch_add(1, Ordering::SeqCst);
    }

    pub(super) fn client_port(&self, node: usize) -> u16 {
        self.nodes[node].client_port
    }

    pub(super) fn dir(&self, node: usize) -> &Path {
        &self.nodes[node].dir
    }

    /// The proxy through which `follower` was told to reach `leader`.
    pub(super) fn link(&self, follower: usize, leader: usize) -> &Link {
        &self.nodes[follower].links[leader]
    }

    /// Removes the network faults from all links.
    pub(super) fn clear_links(&self) {
        self.nodes.iter().flat_map(|node| &node.links).for_each(|link| link.set(Condition::Clear));
    }

    fn process(&self, node: usize) -> MutexGuard<'_, Option<Process>> {
        self.nodes[node].process.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a node. With manual failover, `follow` makes it a follower of that node through their
    /// proxy, whatever its previous role. Otherwise `follow` is the member whose cluster it joins.
    pub(super) fn start(&self, node: usize, follow: Option<usize>) -> Result<()> {
        let Node { client_port, peer_port, dir, links, .. } = &self.nodes[node];
        let mut command = Command::new(&self.binary);
        command.arg("server").arg("--data-dir").arg(dir);
        command.args(["--port", &client_port.to_string()]);
        command.args(["--peer", &format!("127.0.0.1:{peer_port}")]);
        command.args(["--http", "off", "--failover-per-minute-max", "0"]);
        command.args(self.topology.flags(node).split_whitespace());
        match self.topology {
            Topology::SingleLeader => command.args(["--threads", "1", "--acks", &self.acks]),
            // The default policy of three nodes is `semi-sync:1`.
            _ => command.args(["--threads", "2"]),
        };
        self.preload.apply(&mut command, &self.fault_dir(node))?;
        if let Some(member) = follow.filter(|_| !self.by_hand) {
            command.args(["--join", &format!("127.0.0.1:{}", self.nodes[member].peer_port)]);
        } else if let Some(leader) = follow {
            // Write the role file directly. Only a REPLICAOF target that is a peer port routes the
            // replication link through the proxy.
            crate::role::forget(dir)?;
            let role = dir.join("replication.role");
            let port = links[leader].port();
            fs::write(&role, format!("follower 127.0.0.1 {port} peers adopts\n"))
                .with_context(|| format!("cannot write {}", role.display()))?;
        }
        *self.process(node) = Some(Process::start(&mut command, dir)?);
        Ok(())
    }

    /// Kills a node with SIGKILL.
    pub(super) fn kill(&self, node: usize) -> Result<()> {
        let process = self.process(node).take();
        process.map_or(Ok(()), Process::kill).with_context(|| format!("node {node}"))
    }

    /// Stops a node cleanly, and waits for it to exit.
    pub(super) fn stop(&self, node: usize) -> Result<()> {
        let process = self.process(node).take();
        process.map_or(Ok(()), Process::stop).with_context(|| format!("node {node}"))
    }

    /// Sends SIGSTOP or SIGCONT to a node, if it is running.
    pub(super) fn signal(&self, node: usize, signal: Signal) {
        if let Some(process) = &*self.process(node) {
            // If the process has ended, `deaths` reports it.
            let _ = process.signal(signal);
        }
    }

    /// The nodes that have panicked or ended by themselves, with their last lines of output.
    pub(super) fn deaths(&self) -> Vec<String> {
        let death = |node| self.process(node).as_mut()?.check_alive().err();
        (0..self.count()).filter_map(death).map(|error| error.to_string()).collect()
    }

    /// Runs one command on a new connection. An error reply is returned as an error.
    pub(super) fn ask(&self, node: usize, words: &[&str]) -> Result<Reply> {
        let mut connection = Connection::open(self.client_port(node), COMMAND_TIMEOUT)?;
        let reply =
            connection.call(words).with_context(|| format!("node {node}: {}", words.join(" ")))?;
        match reply {
            Reply::Error(text) => bail!("node {node}: {}: {text}", words.join(" ")),
            reply => Ok(reply),
        }
    }

    /// The fields of INFO replication.
    pub(super) fn info(&self, node: usize) -> Result<Vec<(String, String)>> {
        let reply = self.ask(node, &["INFO", "replication"])?;
        let fields = reply.text().unwrap_or("").lines().filter_map(|line| line.split_once(':'));
        Ok(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }
}

/// Whether the output of `trefoil status --json` has no alert worse than a note. Duplicate pops and
/// lock grants do not count: the workloads race on purpose, and the checkers judge the results.
fn is_healthy(status: &[u8]) -> bool {
    let status: serde_json::Value = serde_json::from_slice(status).unwrap_or_default();
    let is_harmless = |alert: &serde_json::Value| {
        alert["health"] == "healthy"
            || matches!(
                alert["kind"].as_str(),
                Some("duplicate-pop" | "duplicate-lock" | "late-entry")
            )
    };
    status["alerts"].as_array().is_some_and(|alerts| alerts.iter().all(is_harmless))
}

#[cfg(test)]
mod tests {
    use super::is_healthy;

    #[test]
    fn a_duplicate_pop_hides_no_other_alert() {
        let duplicate = r#"{"kind": "duplicate-pop", "health": "degraded"}"#;
        let lag = r#"{"kind": "lag", "health": "degraded"}"#;
        let passes = |alerts: &str| is_healthy(format!(r#"{{"alerts": [{alerts}]}}"#).as_bytes());
        assert!(passes("") && passes(duplicate));
        assert!(!passes(lag) && !passes(&format!("{duplicate}, {lag}")));
        assert!(!is_healthy(b""), "a node that does not answer is not healthy");
    }
}
