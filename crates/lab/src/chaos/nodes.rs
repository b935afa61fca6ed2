//! The cluster of a chaos run. It adds fault injection to every node, routes manually configured
//! links through proxies, and records which node the harness takes for the leader.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use anyhow::{Context, Result, bail};

use super::Options;
use super::partial::Preload;
use super::proxy::{Condition, Link};
use super::topology::Topology;
use crate::cluster::views::{COMMAND_TIMEOUT, View, view_within};
use crate::cluster::{Cluster, NodeConfig};

/// All nodes, and the harness's view of which one leads.
pub(super) struct Nodes {
    /// The processes. Start them only with [`Nodes::start`], which prepares them for faults.
    pub(super) cluster: Cluster,
    preload: Preload,
    topology: Topology,
    /// Whether failover is manual, so that only this harness chooses the leader.
    by_hand: bool,
    /// The proxies, indexed by follower and then by leader. A node's link to itself is never used.
    links: Vec<Vec<Link>>,
    leader: AtomicUsize,
    /// Incremented before and after every fault that may lose writes under `async`. Sessions and
    /// terms end when it changes.
    term: AtomicU64,
}

impl Nodes {
    /// Chooses the ports and opens the proxies, but starts no node.
    pub(super) fn new(binary: PathBuf, dir: &Path, options: &Options) -> Result<Nodes> {
        let Options { topology, acks, by_hand, .. } = *options;
        let count = options.count();
        let flags = match topology {
            Topology::SingleLeader => format!("--threads 1 --acks {acks}"),
            // The default policy of three nodes is `semi-sync:1`.
            _ => "--threads 2".to_owned(),
        };
        let flags = flags.split(' ').chain(["--failover-per-minute-max", "0"]);
        let parameters = flags.map(str::to_owned).collect();
        let node_config = NodeConfig { binary, parameters, by_hand };
        let cluster = Cluster::on_this_host(node_config, dir, count)?;
        let links_to_all = |_| (0..count).map(|to| Link::open(cluster.peer_port(to))).collect();
        let links = (0..count).map(links_to_all).collect::<Result<_, _>>()?;
        Ok(Nodes {
            cluster,
            preload: Preload::new(dir)?,
            topology,
            by_hand,
            links,
            leader: AtomicUsize::new(0),
            term: AtomicU64::new(0),
        })
    }

    pub(super) fn topology(&self) -> Topology {
        self.topology
    }

    /// The directory whose files inject faults into a node.
    pub(super) fn fault_dir(&self, node: usize) -> PathBuf {
        self.cluster.dir(node).with_extension("faults")
    }

    /// Fails with the output of `trefoil status` unless the cluster [is healthy](is_healthy).
    pub(super) fn check_status(&self, node: usize) -> Result<()> {
        let port = self.client_port(node).to_string();
        let status = |more: &[&str]| {
            Command::new(self.cluster.binary())
                .args(["status", "--port", &port])
                .args(more)
                .output()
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
        self.cluster.count()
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
        self.cluster.address(node).port()
    }

    /// The proxy through which `follower` was told to reach `leader`.
    pub(super) fn link(&self, follower: usize, leader: usize) -> &Link {
        &self.links[follower][leader]
    }

    /// Removes the network faults from all links.
    pub(super) fn clear_links(&self) {
        self.links.iter().flatten().for_each(|link| link.set(Condition::Clear));
    }

    /// Starts a node. With manual failover, `follow` makes it a follower of that node through their
    /// proxy, whatever its previous role. Otherwise `follow` is the member whose cluster it joins.
    pub(super) fn start(&self, node: usize, follow: Option<usize>) -> Result<()> {
        let mut command = self.cluster.command(node, follow.filter(|_| !self.by_hand));
        command.args(self.topology.flags(node).split_whitespace());
        self.preload.apply(&mut command, &self.fault_dir(node))?;
        if let Some(leader) = follow.filter(|_| self.by_hand) {
            // Write the role file directly. Only a REPLICAOF target that is a peer port routes the
            // replication link through the proxy.
            self.cluster.forget_role(node)?;
            let role = self.cluster.dir(node).join("replication.role");
            let port = self.link(node, leader).port();
            fs::write(&role, format!("follower 127.0.0.1 {port} peers adopts\n"))
                .with_context(|| format!("cannot write {}", role.display()))?;
        }
        self.cluster.spawn(node, command)
    }

    /// A node's replication state. The timeout allows for a node that a fault has slowed down.
    pub(super) fn view(&self, node: usize) -> Result<View> {
        view_within(COMMAND_TIMEOUT, self.cluster.address(node))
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
