//! The status of a whole cluster, computed from its nodes' reports without any I/O.
//!
//! A cluster consists of groups: one for each shard in single-leader mode, one for each region in
//! multi-leader mode, and one for each node in leaderless mode.

use serde::Serialize;

use super::alerts::{Alert, Health};
use super::answer::{Answer, local_group};
use super::cluster_alerts::alerts;
use super::group::{Group, GroupSummary};
use super::history::{Conflicts, Failover, Receipt, conflicts, failovers, receipts};
use super::sharded;
use super::shards::{Hints, Placement, hints, placement};
use super::topology::{Link, Node, Topology};
use super::upgrade::Upgrade;
use crate::member_table::MemberTable;
use crate::names::short;
use crate::record::Record;
use crate::slot_map::SlotMap;

/// The model behind `trefoil status`, `/api/status` and service discovery.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Status {
    pub(super) health: Health,
    /// The headline.
    pub(super) summary: String,
    /// `single-leader`, `multi-leader` or `leaderless`.
    pub(super) mode: String,
    /// The client address of the node that was asked first.
    pub(super) asked: String,
    pub(super) at_ms: u64,
    pub(super) alerts: Vec<Alert>,
    pub(super) nodes: Vec<Node>,
    pub(super) links: Vec<Link>,
    pub(super) groups: Vec<GroupSummary>,
    pub(super) failovers: Vec<Failover>,
    pub(super) receipts: Vec<Receipt>,
    pub(super) conflicts: Option<Conflicts>,
    pub(super) hints: Vec<Hints>,
    pub(super) placement: Option<Placement>,
    /// The feature level and the progress of an upgrade.
    pub(super) upgrade: Option<Upgrade>,
    /// The member table, with live membership.
    pub(super) membership: Option<MemberTable>,
    /// The shards of a sharded single-leader cluster, and its rebalance.
    pub(super) sharding: Option<SlotMap>,
    /// The group of each entry of `sharding.shards`.
    #[serde(skip)]
    pub(super) shard_groups: Vec<Group>,
    /// Whether the node that was asked first belongs to none of these shards any more.
    #[serde(skip)]
    pub(super) is_removed: bool,
    /// The group of the node that was asked first.
    #[serde(flatten)]
    pub(super) local: Group,
}

impl Status {
    /// Combines the answers. The first must be a report; later ones may be failures or duplicates.
    #[must_use]
    pub fn of<'a>(answers: impl IntoIterator<Item = &'a Answer>, at_ms: u64) -> Status {
        let answers = distinct(answers);
        let local_name = local_group(&answers);
        let mut local = Group::of(local_name, &in_group(&answers, local_name));
        // Only a region's leader knows the other regions, and a witness may not even know the mode.
        let informed =
            || in_group(&answers, local_name).into_iter().filter(|it| it.info("region").is_some());
        let source = informed().find(|it| it.node() == local.leader).or_else(|| informed().next());
        let source = source.or(answers.first().copied());
        let keyspace = source.and_then(|it| it.keyspace.as_ref()).map(Record::new);
        let policy = |name: &str| keyspace.map(|it| it.text(name)).unwrap_or_default();
        let table = answers.first().and_then(|it| it.table.as_ref());
        let membership = table.or(source.and_then(|it| it.table.as_ref())).map(MemberTable::new);

        let described = source.map(|it| it.report().records("groups")).unwrap_or_default();
        let mut names: Vec<String> = described.iter().map(|row| row.text("name")).collect();
        names.extend(local.regions.iter().map(|region| region.name.clone()));
        names.sort();
        names.dedup();
        let others = names.iter().map(|name| Group::of(name, &in_group(&answers, name)));
        let mut groups: Vec<Group> = others.chain([local.clone()]).collect();
        groups.sort_by(|a, b| a.name.cmp(&b.name));

        let (sharding, shard_groups) = sharded::groups(&answers).unzip();
        let shard_groups = shard_groups.unwrap_or_default();
        let mut is_removed = false;
        if let Some(first) = shard_groups.first() {
            let asked = answers.first().and_then(|answer| answer.node()).unwrap_or_default();
            let own = shard_groups.iter().find(|it| it.members.iter().any(|it| it.node == asked));
            is_removed = own.is_none();
            local = own.unwrap_or(first).clone();
            groups.clone_from(&shard_groups);
        }

        let mode = if sharding.is_some() { "single-leader".into() } else { policy("mode") };
        let topology =
            Topology::new(&groups, mode == "leaderless", membership.as_ref(), &described);
        let failovers = failovers(&topology, &answers);
        let mut status = Status {
            health: Health::Healthy,
            summary: String::new(),
            asked: answers.first().map_or(String::new(), |first| first.contact.address.clone()),
            at_ms,
            alerts: Vec::new(),
            links: topology.links(),
            groups: groups.iter().map(|group| group.summary(topology.leader_of(group))).collect(),
            receipts: receipts(&topology, &answers, &failovers),
            failovers,
            conflicts: (!local_name.is_empty()).then(|| conflicts(&answers)),
            hints: hints(&topology, &answers),
            placement: source.and_then(|source| placement(&topology, source)),
            upgrade: Upgrade::of(&topology.nodes, &answers),
            nodes: topology.nodes,
            mode,
            membership,
            sharding,
            shard_groups,
            is_removed,
            local,
        };
        let quorums = ["n", "r", "w"].map(|name| format!("{name} {}", policy(name))).join(", ");
        status.summary = status.headline(&quorums);
        status.alerts = alerts(&status, &groups);
        status.health = status.alerts.iter().map(|it| it.health).max().unwrap_or(Health::Healthy);
        status
    }

    fn headline(&self, quorums: &str) -> String {
        let control = &self.local.control;
        let detail = match (self.mode.as_str(), &control.leader, self.local.managed) {
            ("leaderless", ..) => format!("leaderless, {quorums}"),
            ("multi-leader", ..) => {
                let names: Vec<&str> = self.groups.iter().map(|it| it.name.as_str()).collect();
                format!("multi-leader, regions {}", names.join(", "))
            }
            (_, _, false) if self.nodes.len() > 1 => "manual failover (REPLICAOF)".into(),
            (_, _, false) => "no other members".into(),
            (_, None, true) => "the control plane has no leader".into(),
            (_, Some(leader), true) => format!(
                "node {} leads the control plane of {} voters, term {}",
                short(leader),
                control.voters.len(),
                control.term
            ),
        };
        let reachable = self.nodes.iter().filter(|node| node.is_reachable()).count();
        let shards = match self.shard_groups.len() {
            0 => String::new(),
            1 => "1 shard; ".into(),
            count => format!("{count} shards; "),
        };
        format!("{reachable} of {} nodes reachable; {shards}{detail}", self.nodes.len())
    }
}

/// Drops the later answers of a node that was reached at several addresses.
pub(super) fn distinct<'a>(answers: impl IntoIterator<Item = &'a Answer>) -> Vec<&'a Answer> {
    let mut seen = std::collections::BTreeSet::new();
    answers.into_iter().filter(|answer| answer.node().is_none_or(|id| seen.insert(id))).collect()
}

/// The answers of one group, reports before failures.
fn in_group<'a>(answers: &[&'a Answer], name: &str) -> Vec<&'a Answer> {
    let local = local_group(answers);
    let mut found: Vec<_> = answers.iter().copied().filter(|it| it.group(local) == name).collect();
    found.sort_by_key(|answer| answer.trouble.is_some());
    found
}
