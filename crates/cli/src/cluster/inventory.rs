//! The nodes of a running local cluster, and the conditions that scripts and tests wait for.
//!
//! The supervisor knows the processes and the faults, and the nodes know their roles. `trefoil
//! cluster wait` queries the nodes itself, so that the supervisor remains free for fault commands.
//! Each check returns the reason to keep waiting as its error.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use trefoil_clock::SortedSet;
use trefoil_status::record::rows;

use super::layout::{Layout, address, node_name};
use super::query::{self, Endpoint, Role};
use crate::status::{Survey, unsettled};
use crate::target::Target;

/// The supervisor's knowledge of its cluster at one moment.
#[derive(Serialize, Deserialize)]
pub(super) struct Inventory {
    pub(super) nodes: Vec<Node>,
    pub(super) password: Option<Vec<u8>>,
    pub(super) is_leaderless: bool,
    pub(super) partitions: Vec<SortedSet<u16>>,
    /// A line for each fault in force, including stopped nodes.
    pub(super) faults: Vec<String>,
}

/// A node as `--json` prints it.
#[derive(Serialize, Deserialize)]
pub(super) struct Node {
    number: u16,
    name: String,
    role: NodeRole,
    url: String,
    host: Ipv4Addr,
    port: u16,
    http: String,
    memcache: Option<String>,
    websocket: Option<String>,
    region: Option<String>,
    shard: Option<u32>,
    pid: Option<u32>,
}

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
enum NodeRole {
    Leader,
    Follower,
    Leaderless,
    Stopped,
}

impl Node {
    /// A leader counts as a follower until [`Inventory::find_leaders`] has run.
    pub(super) fn new(layout: &Layout, number: u16, shard: Option<u32>, pid: Option<u32>) -> Node {
        let port = layout.client_port(number);
        Node {
            number,
            name: node_name(number),
            role: match pid {
                None => NodeRole::Stopped,
                Some(_) if layout.is_leaderless() => NodeRole::Leaderless,
                Some(_) => NodeRole::Follower,
            },
            url: format!("redis://{}", address(port)),
            host: Ipv4Addr::LOCALHOST,
            port,
            http: address(layout.http_port(number)),
            memcache: layout.memcache_port(number).map(address),
            websocket: layout.websocket_port(number).map(address),
            region: layout.region_name(number).map(str::to_owned),
            shard,
            pid,
        }
    }

    fn shares_log_with(&self, other: &Node) -> bool {
        (&self.region, self.shard) == (&other.region, other.shard)
    }
}

impl Inventory {
    /// The line that `--json` prints.
    pub(super) fn to_json(&self) -> String {
        serde_json::json!({ "nodes": self.nodes }).to_string()
    }

    /// Marks the leaders. Each shard or region with a running node must have exactly one.
    pub(super) fn find_leaders(&mut self) -> Result<()> {
        if self.is_leaderless {
            return Ok(());
        }
        // A node can have moved to another shard since the supervisor asked it.
        for node in self.nodes.iter_mut().filter(|node| node.pid.is_some() && node.region.is_none())
        {
            let endpoint = Endpoint { port: node.port, password: self.password.as_deref() };
            node.shard = query::shard(endpoint).or(node.shard);
        }
        let leaders: Vec<&Node> = self.running().filter(|node| self.leads(node)).collect();
        for node in self.running() {
            if leaders.iter().filter(|leader| leader.shares_log_with(node)).count() != 1 {
                self.role(node)?;
                bail!("{} has no leader", node.name);
            }
        }
        let leaders: Vec<u16> = leaders.iter().map(|leader| leader.number).collect();
        for node in self.nodes.iter_mut().filter(|node| leaders.contains(&node.number)) {
            node.role = NodeRole::Leader;
        }
        Ok(())
    }

    /// Checks that all nodes serve clients and have taken up their votes, so that the cluster can
    /// survive a fault. Alerts do not count, because some last until an operator acts.
    pub(super) fn check_settled(&self) -> Result<()> {
        for writer in self.writers() {
            let survey = Survey::of_cluster(&self.target(writer))?;
            if let Some(reason) = unsettled(&survey) {
                bail!(reason);
            }
            if let Some(link) = survey.status.links.iter().find(|link| !link.up) {
                bail!("the link from {} to {} is down", link.from, link.to);
            }
            let groups = survey.groups().iter().filter(|group| group.managed);
            for member in groups.flat_map(|it| &it.members).filter(|it| it.kind == "data") {
                ensure!(member.electable, "{} is not electable yet", survey.label(&member.node));
            }
        }
        Ok(())
    }

    /// Checks that the running nodes have each other's writes.
    pub(super) fn check_converged(&self, deadline: Instant) -> Result<()> {
        if self.faults.is_empty() {
            self.check_settled()?;
        }
        for writer in self.writers().filter(|writer| writer.region.is_some()) {
            self.compare_members(writer, deadline)?;
        }
        self.writers().try_for_each(|leader| self.check_followers(leader))
    }

    fn compare_members(&self, writer: &Node, deadline: Instant) -> Result<()> {
        let (target, name) = (self.target(writer), &writer.name);
        let left = deadline.saturating_duration_since(Instant::now()).max(Duration::from_secs(1));
        let Ok(reply) = target.connect()?.ask_within(left, &["REPLICATION", "VERIFY"]) else {
            bail!("{name} could not compare its data with the other nodes");
        };
        let mut same = rows(&reply);
        same.retain(|row| row.text("state") == "same");
        for other in self.writers().filter(|other| other.number != writer.number) {
            let is_same = same.iter().any(|row| Some(row.text("region")) == other.region);
            ensure!(is_same, "{name} is not in sync with {}", other.name);
        }
        Ok(())
    }

    fn check_followers(&self, leader: &Node) -> Result<()> {
        let Role::Leads { end } = self.role(leader)? else {
            bail!("{} no longer leads", leader.name);
        };
        let followers = self.running().filter(|node| node.role == NodeRole::Follower);
        for node in followers.filter(|node| node.shares_log_with(leader)) {
            let has_all = matches!(self.role(node)?, Role::Follows { port, state, applied }
                if port == i64::from(leader.port) && state == "connected" && applied >= end);
            ensure!(has_all, "{} has not caught up with {}", node.name, leader.name);
        }
        Ok(())
    }

    /// A leader that is cut off from the majority does not count, even before it has noticed.
    fn leads(&self, node: &Node) -> bool {
        matches!(self.role(node), Ok(Role::Leads { .. }))
            && (self.partitions.is_empty() || self.is_on_majority_side(node))
    }

    fn is_on_majority_side(&self, node: &Node) -> bool {
        let Ok(survey) = Survey::of_group(&self.target(node)) else { return false };
        let side = |node: &Node| self.partitions.iter().position(|it| it.contains(&node.number));
        let voters: Vec<_> = survey.members().filter(|member| member.vote == "voter").collect();
        let is_voter = |other: &Node| voters.iter().any(|it| it.address == address(other.port));
        let reached = self.running().filter(|other| side(other) == side(node) && is_voter(other));
        voters.is_empty() || reached.count() * 2 > voters.len()
    }

    fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.role != NodeRole::Stopped)
    }

    /// The leaders, or the running nodes of a leaderless cluster.
    fn writers(&self) -> impl Iterator<Item = &Node> {
        self.running().filter(|node| node.role != NodeRole::Follower)
    }

    fn role(&self, node: &Node) -> Result<Role> {
        query::role(Endpoint { port: node.port, password: self.password.as_deref() })
            .with_context(|| format!("cannot query {}", node.name))
    }

    fn target(&self, node: &Node) -> Target {
        let password = self.password.as_deref().unwrap_or_default();
        Target::local(node.port, String::from_utf8_lossy(password).into_owned())
    }
}
