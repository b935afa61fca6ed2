//! A leader and its followers: finding them, comparing them, and the two steps of their repair.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use trefoil_clock::SortedSet;
use trefoil_status::record::{Record, rows};
use trefoil_status::{Identity, Names};
use trefoil_wire::address::join;
use trefoil_wire::resp::client::Value;

use crate::connection::Connection;
use crate::target::Target;
use crate::view::view;

/// A comparison reads all data. The leader ends it if a follower makes no progress.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(86_400);
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);
const DESCRIBE: [&str; 3] = ["REPLICATION", "REPAIR", "NODE"];

/// The result of comparing one follower with its leader.
#[derive(Default)]
pub(super) struct Follower {
    pub(super) node: String,
    pub(super) is_read_replica: bool,
    /// The first place where it differs.
    pub(super) differs_in: Option<String>,
    /// Identifies its data. It is empty if that equals the leader's.
    pub(super) variant: String,
    /// The reason why not all of its data was compared.
    pub(super) unverified: Option<String>,
}

/// The nodes of one shard, region or REPLICAOF group.
pub(super) struct Group {
    target: Target,
    pub(super) leader: String,
    /// The nodes to which the leader can hand over.
    pub(super) electable: Vec<String>,
    read_replicas: Vec<String>,
    pub(super) names: Names,
}

/// The node's reply to REPAIR NODE.
pub(super) fn describe(target: &Target) -> Result<Value> {
    ask(target, &mut target.connect()?, &DESCRIBE)
}

fn address_in(record: Record<'_>) -> Option<String> {
    Some(join(&record.said("host")?, record.number("port")?.try_into().ok()?))
}

fn ask(target: &Target, connection: &mut Connection, words: &[&str]) -> Result<Value> {
    connection.ask(words).map_err(|error| target.explain(error))
}

impl Group {
    /// The group of each shard of a single-leader cluster. `node` describes the target.
    pub(super) fn of_shards(target: &Target, node: Record<'_>) -> Result<Vec<Result<Group>>> {
        let view = view(&mut target.connect()?, target)?;
        if !view.managed {
            let leader = address_in(node).filter(|_| !node.flag("leading"));
            return Ok(vec![Group::open(target.at(&leader.unwrap_or(target.address()))?)]);
        }
        let nodes = view.addresses();
        let shards = nodes.iter().filter_map(|(node, _)| view.shard_of(node));
        let open = |shard| {
            let mut leaders = nodes.iter().filter(|(node, _)| view.is_leader(node));
            let leader = leaders.find(|(node, _)| view.shard_of(node).is_none_or(|it| it == shard));
            let (id, address) = leader.with_context(|| format!("shard {shard} has no leader"))?;
            Group::open(if *id == node.text("node") {
                target.clone()
            } else {
                target.at(address)?
            })
        };
        Ok(SortedSet::from_iter(shards.chain([view.shard])).into_iter().map(open).collect())
    }

    /// The group that the node at `target` leads.
    pub(super) fn open(target: Target) -> Result<Group> {
        let mut connection = target.connect()?;
        let reply = ask(&target, &mut connection, &DESCRIBE)?;
        let (node, leader) = (Record::new(&reply), Record::new(&reply).text("node"));
        ensure!(node.flag("leading"), "the node at {} is not the leader", target.address());
        if node.flag("managed") {
            let view = view(&mut connection, &target)?;
            let (names, read_replicas) = (view.names(), view.read_replicas());
            return Ok(Group { target, leader, names, electable: view.electable, read_replicas });
        }
        let followers = node.records("followers").into_iter();
        let nodes = followers.map(|it| (it.text("node"), address_in(it).unwrap_or_default()));
        let nodes = nodes.chain([(leader.clone(), target.address())]);
        let identity = |(node, address)| Identity { node, address, ..Identity::default() };
        let names = Names::new(nodes.map(identity));
        Ok(Group { target, leader, names, electable: Vec::new(), read_replicas: Vec::new() })
    }

    fn ask_leader(&self, timeout: Duration, words: &[&str]) -> Result<Value> {
        self.target.connect()?.ask_within(timeout, words).map_err(|it| self.target.explain(it))
    }

    fn target_of(&self, node: &str) -> Result<Target> {
        self.target.at(&self.names.find(node)?.address)
    }

    /// Compares all followers with the leader.
    pub(super) fn compare(&self) -> Result<Vec<Follower>> {
        let reply = self.ask_leader(COMPARE_TIMEOUT, &["REPLICATION", "REPAIR", "FOLLOWERS"])?;
        let follower = |row: Record<'_>| Follower {
            node: row.text("node"),
            is_read_replica: self.read_replicas.contains(&row.text("node")),
            differs_in: row.said("differs-in"),
            variant: row.text("variant"),
            unverified: row.said("unverified"),
        };
        Ok(rows(&reply).into_iter().map(follower).collect())
    }

    /// Makes `node` the leader by a planned failover, which loses no writes.
    pub(super) fn hand_over(&mut self, node: &str) -> Result<()> {
        self.ask_leader(HANDOVER_TIMEOUT, &["FAILOVER", "NOW", "NODE", node])?;
        (self.target, self.leader) = (self.target_of(node)?, node.to_owned());
        Ok(())
    }

    /// Replaces a follower's data with the leader's, and waits until it has caught up.
    pub(super) fn resync(&self, node: &str, wait: Duration) -> Result<()> {
        let (target, mut connection) = self.wait_for(node, wait)?;
        ask(&target, &mut connection, &["REPLICATION", "REPAIR", "RESYNC", &self.leader])?;
        self.wait_for(node, wait).map(drop)
    }

    /// Waits until a follower serves the leader's data. It may be without a link for `wait`.
    pub(super) fn wait_for(&self, node: &str, wait: Duration) -> Result<(Target, Connection)> {
        let target = self.target_of(node)?;
        let (mut connection, mut linked_at) = (target.connect()?, Instant::now());
        loop {
            let reply = ask(&target, &mut connection, &DESCRIBE)?;
            let state = Record::new(&reply);
            ensure!(
                state.text("node") == node,
                "another node has the address {}",
                target.address()
            );
            let is_linked = state.flag("streaming") && state.text("leader") == self.leader;
            if is_linked && state.flag("ready") && !state.flag("resyncing") {
                return Ok((target, connection));
            } else if is_linked || state.flag("resyncing") {
                linked_at = Instant::now();
            } else if linked_at.elapsed() > wait {
                bail!("{} has no link to its leader; see its log", self.names.label(node));
            }
            std::thread::sleep(POLL);
        }
    }
}
