//! The status of a whole cluster, computed from its nodes' reports without any I/O.
//!
//! A cluster consists of groups: one for each shard in single-leader mode, one for each region in
//! multi-leader mode, and one for each node in leaderless mode.

mod access;
mod alerts;
mod backup;
mod changes_slots;
mod clock;
mod cluster_alerts;
mod commands;
mod cross_slot;
mod discovery;
mod duplicates;
mod full_nodes;
mod group;
mod group_alerts;
mod headline;
mod history;
mod homes;
mod incidents;
mod member_alerts;
mod members;
mod naming;
mod parameters;
mod policies;
mod problem_alerts;
mod shard_alerts;
mod sharded;
mod shards;
mod tolerance;
mod topology;
mod upgrade;

use serde::Serialize;

use crate::answer::{Answer, distinct, local_group};
use crate::names::Names;
use crate::report::{
    ChangesSlot, Evacuated, Failover, HomeForwarding, MemberTable, OtherGroup, Receipt, SlotMap,
};
pub(crate) use access::quote;
pub use access::{Access, Password};
pub use alerts::{Alert, Health};
use changes_slots::changes_slots;
use cluster_alerts::alerts;
pub use cross_slot::CrossSlot;
pub use discovery::NodeFilter;
use group::GroupSummary;
pub use group::{Group, Keyspace, Member};
use history::{Conflicts, conflicts, failovers, receipts};
pub use homes::{DefaultHome, Home, LOCAL_RISKS};
pub use incidents::Incident;
pub use policies::NumericQuorums;
pub use shards::Hints;
use shards::{ShardAssignments, hints, placement};
pub use tolerance::{Outcome, Tolerance};
pub(crate) use topology::State;
use topology::Topology;
pub use topology::{Link, Node};
use upgrade::Upgrade;

/// The model behind `trefoil status`, `/api/status` and service discovery.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Status {
    pub health: Health,
    /// The headline, which says who takes writes.
    pub summary: String,
    /// A sentence on what the loss of one more node would cost, if that is known.
    pub risk: Option<String>,
    /// `single-leader`, `multi-leader` or `leaderless`.
    pub mode: String,
    /// The client address of the node that was asked first.
    pub asked: String,
    pub at_ms: u64,
    pub alerts: Vec<Alert>,
    /// The alerts, grouped by cause.
    pub incidents: Vec<Incident>,
    #[serde(skip)]
    pub access: Access,
    /// The further failures that the cluster would and would not survive now.
    pub tolerance: Vec<Tolerance>,
    pub nodes: Vec<Node>,
    /// The nodes' display names by their ids.
    #[serde(skip)]
    pub names: Names,
    pub links: Vec<Link>,
    groups: Vec<GroupSummary>,
    pub failovers: Vec<Failover>,
    pub receipts: Vec<Receipt>,
    pub conflicts: Option<Conflicts>,
    pub cross_slot: Option<CrossSlot>,
    pub hints: Vec<Hints>,
    pub default_home: Option<DefaultHome>,
    /// The rules of homed keys, ordered by database and prefix.
    pub homes: Vec<Home>,
    /// The regions that are out of service.
    pub evacuated: Vec<Evacuated>,
    pub home_forwarding: Vec<HomeForwarding>,
    /// The slots of the changes feed, ordered by name.
    pub changes_slots: Vec<ChangesSlot>,
    pub placement: Option<ShardAssignments>,
    /// The feature level and the progress of an upgrade.
    upgrade: Option<Upgrade>,
    /// The member table, with live membership.
    pub membership: Option<MemberTable>,
    /// The shards of a sharded single-leader cluster, and its rebalance.
    pub sharding: Option<SlotMap>,
    /// The group of each entry of `sharding.shards`.
    #[serde(skip)]
    pub shard_groups: Vec<Group>,
    /// Whether the node that was asked first belongs to none of these shards any more.
    #[serde(skip)]
    is_removed: bool,
    /// Whether `r` or `w` counts only the replicas in one zone.
    #[serde(skip)]
    has_local_quorums: bool,
    /// Whether other nodes stand in for unreachable replicas.
    #[serde(skip)]
    is_sloppy: bool,
    #[serde(skip)]
    pub numeric_quorums: NumericQuorums,
    /// The group of the node that was asked first.
    #[serde(flatten)]
    pub local: Group,
}

impl Status {
    /// Combines the answers. The first must be a report; later ones may be failures or duplicates.
    #[must_use]
    pub fn of<'a>(answers: impl IntoIterator<Item = &'a Answer>, at_ms: u64) -> Status {
        Status::with_access(Vec::from_iter(answers), at_ms, Access::default())
    }

    /// Like [`Status::of`], with these options in the suggested commands.
    #[must_use]
    pub fn with_access(answers: Vec<&Answer>, at_ms: u64, access: Access) -> Status {
        let answers = distinct(answers);
        let local_name = local_group(&answers);
        let mut local = Group::of(local_name, &in_group(&answers, local_name));
        let source = best_informed(&answers, local_name, &local);
        let keyspace = source.and_then(|it| it.report.keyspace.clone()).unwrap_or_default();
        let table = answers.first().and_then(|it| it.report.table.as_ref());
        let membership = table.or(source.and_then(|it| it.report.table.as_ref())).cloned();

        let described = source.map(|it| &it.report.groups[..]).unwrap_or_default();
        let mut groups = all_groups(&answers, &local, described);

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
        let mode = if sharding.is_some() { "single-leader".into() } else { keyspace.mode };
        let mut topology =
            Topology::new(&groups, mode == "leaderless", membership.as_ref(), described);
        let failovers = failovers(&topology, &answers);
        let (default_home, homes) = homes::homes(local_name, &groups, &answers);
        let mut status = Status {
            health: Health::Healthy,
            summary: String::new(),
            risk: None,
            asked: answers.first().map_or(String::new(), |first| first.contact.address.clone()),
            at_ms,
            alerts: Vec::new(),
            incidents: Vec::new(),
            access,
            tolerance: Vec::new(),
            names: naming::name_nodes(&mut topology.nodes, &answers),
            links: topology.links(),
            groups: groups.iter().map(|group| group.summary(topology.leader_of(group))).collect(),
            receipts: receipts(&topology, &answers, &failovers),
            failovers,
            conflicts: (!local_name.is_empty()).then(|| conflicts(&answers)),
            cross_slot: None,
            hints: hints(&topology, &answers),
            default_home: None,
            homes,
            evacuated: homes::evacuated(&answers),
            home_forwarding: homes::forwarding(&answers),
            changes_slots: changes_slots(&groups, &answers),
            placement: source.and_then(|source| placement(&topology, source)),
            upgrade: Upgrade::of(&topology.nodes, &answers),
            nodes: topology.nodes,
            mode,
            membership,
            sharding,
            shard_groups,
            is_removed,
            numeric_quorums: NumericQuorums([&keyspace.r, &keyspace.w].map(|it| it.parse().ok())),
            has_local_quorums: keyspace.r.contains("local") || keyspace.w.contains("local"),
            is_sloppy: keyspace.sloppy == "yes",
            local,
        };
        status.cross_slot = CrossSlot::of(&status, &answers);
        status.default_home = default_home.map(|home| DefaultHome::new(home, &status, &answers));
        status.assess(&groups, &answers);
        let quorums = format!("n {}, r {}, w {}", keyspace.n, keyspace.r, keyspace.w);
        status.summary = status.headline(&groups, &quorums);
        status
    }

    /// Fills in the alerts, the health and the fault tolerance.
    fn assess(&mut self, groups: &[Group], answers: &[&Answer]) {
        // The size of a local quorum depends on the node that is asked.
        let is_global = self.mode == "leaderless" && !self.has_local_quorums;
        let promise = self.local.promise.as_ref().filter(|it| is_global && it.w > 0);
        let sizes = promise.map(|it| (it.r as usize, it.w as usize));
        self.alerts = alerts(self, groups, answers);
        self.incidents = incidents::incidents(self, groups);
        self.health = self.alerts.iter().map(|it| it.health).max().unwrap_or(Health::Healthy);
        self.tolerance = tolerance::tolerance(self, groups, sizes);
        let of_homes = homes::tolerance(self);
        self.tolerance.extend(of_homes);
        self.risk = self.next_failure();
    }

    /// The display name of the node with this `name`, which may have left the cluster.
    #[must_use]
    pub fn display_name<'a>(&'a self, name: &'a str) -> &'a str {
        self.nodes.iter().find(|node| node.name == name).map_or(name, |node| &node.display_name)
    }
}

/// Only a region's leader knows the other regions, and a witness may not even know the mode.
fn best_informed<'a>(answers: &[&'a Answer], name: &str, local: &Group) -> Option<&'a Answer> {
    let informed = || in_group(answers, name).into_iter().filter(|it| it.region().is_some());
    let source = informed().find(|it| it.node() == local.leader).or_else(|| informed().next());
    source.or(answers.first().copied())
}

/// The local group and all that it knows of, ordered by name.
fn all_groups(answers: &[&Answer], local: &Group, described: &[OtherGroup]) -> Vec<Group> {
    let mut names: Vec<String> = described.iter().map(|row| row.name.clone()).collect();
    names.extend(local.regions.iter().map(|region| region.name.clone()));
    names.sort();
    names.dedup();
    let others = names.iter().map(|name| Group::of(name, &in_group(answers, name)));
    let mut groups: Vec<Group> = others.chain([local.clone()]).collect();
    groups.sort_by(|a, b| a.name.cmp(&b.name));
    groups
}

/// The answers of one group, reports before failures.
fn in_group<'a>(answers: &[&'a Answer], name: &str) -> Vec<&'a Answer> {
    let local = local_group(answers);
    let mut found: Vec<_> = answers.iter().copied().filter(|it| it.group(local) == name).collect();
    found.sort_by_key(|answer| answer.trouble.is_some());
    found
}
