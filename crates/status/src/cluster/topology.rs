//! The nodes of all groups, and the replication links between them.

use serde::Serialize;
use trefoil_replica::health::Severity;

use super::group::{Group, Lag, Member, Region};
use crate::load::Load;
use crate::report::{Capacity, MemberTable, OtherGroup, Release, ScrubCheck};
use crate::text::short;

/// A group that can't be queried counts as reachable while its writes arrive within this time.
const LINKED_LAG_MS: u64 = 1_000;

/// A node's part in replication.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Role {
    Leader,
    #[default]
    Follower,
    Witness,
    /// A node of a leaderless cluster.
    Replica,
}

/// A node's condition.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum State {
    Ok,
    Streaming,
    /// A follower over a lag limit.
    Lagging,
    Syncing,
    Detached,
    NotReady,
    #[default]
    Unreachable,
}

impl Role {
    pub(super) const ALL: [Role; 4] = [Role::Leader, Role::Follower, Role::Witness, Role::Replica];

    pub fn name(self) -> &'static str {
        match self {
            Role::Leader => "leader",
            Role::Follower => "follower",
            Role::Witness => "witness",
            Role::Replica => "replica",
        }
    }
}

impl State {
    pub fn name(self) -> &'static str {
        match self {
            State::Ok => "ok",
            State::Streaming => "streaming",
            State::Lagging => "lagging",
            State::Syncing => "syncing",
            State::Detached => "detached",
            State::NotReady => "not-ready",
            State::Unreachable => "unreachable",
        }
    }
}

impl Serialize for Role {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl Serialize for State {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// A node of any group.
#[derive(Clone, Default, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Node {
    /// The name by which the rest of the status refers to it.
    pub name: String,
    /// What operators see: its `node-name` or host name, made unique, or else `name`.
    pub display_name: String,
    pub node: String,
    pub group: String,
    /// The shard of a data node in a sharded single-leader cluster.
    pub shard: Option<u64>,
    pub region: String,
    pub zone: String,
    pub role: Role,
    pub state: State,
    pub healthy: bool,
    /// Why it can't be queried, or is not ready.
    pub error: Option<String>,
    /// Why it refuses writes that it would otherwise run. It can still be `healthy` for reads.
    pub writes_refused: Option<String>,
    pub address: String,
    pub http: Option<String>,
    pub lag_ms: Option<u64>,
    pub lag_records: Option<u64>,
    #[serde(flatten)]
    pub release: Release,
    pub uptime_s: Option<u64>,
    pub memory: Option<u64>,
    pub capacity: Capacity,
    /// Its load in the last five seconds.
    pub load: Option<Load>,
    pub clients: Option<u64>,
    pub keys: Option<u64>,
    /// The checks that it runs. `None` if it has not reported on them.
    pub scrub: Option<Vec<ScrubCheck>>,
}

impl Node {
    pub fn has_data(&self) -> bool {
        self.role != Role::Witness
    }

    /// Whether it executes the writes of its group.
    pub fn leads(&self) -> bool {
        matches!(self.role, Role::Leader | Role::Replica)
    }

    pub fn is_reachable(&self) -> bool {
        self.state != State::Unreachable
    }
}

/// One direction of replication.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Link {
    pub from: String,
    pub to: String,
    /// `follower` within a group, `peer` between groups.
    pub kind: &'static str,
    pub up: bool,
    pub state: String,
    pub lag_ms: Option<u64>,
    pub lag_records: Option<u64>,
    pub lag_bytes: Option<u64>,
    pub error: Option<String>,
}

/// The groups and their named nodes.
pub(super) struct Topology<'a> {
    pub(super) groups: &'a [Group],
    pub(super) nodes: Vec<Node>,
    is_leaderless: bool,
}

impl<'a> Topology<'a> {
    /// `table` and `described` name the nodes of groups that gave no report.
    pub(super) fn new(
        groups: &'a [Group],
        is_leaderless: bool,
        table: Option<&MemberTable>,
        described: &[OtherGroup],
    ) -> Topology<'a> {
        let mut topology = Topology { groups, nodes: Vec::new(), is_leaderless };
        for group in groups {
            let mut nodes = match group.trouble {
                None => group.members.iter().map(|it| topology.reported(group, it)).collect(),
                Some(_) => {
                    let row = described.iter().find(|row| row.name == group.name);
                    topology.inferred(group, table, row)
                }
            };
            let is_sole = nodes.len() == 1;
            for node in &mut nodes {
                node.group = group.title().into();
                node.healthy = matches!(node.state, State::Ok | State::Streaming);
                node.name = short(&node.node).into();
                node.shard = group.shard.filter(|_| node.role != Role::Witness);
                if !group.name.is_empty() && group.shard.is_none() {
                    node.region.clone_from(&group.name);
                }
                if (is_leaderless && is_sole) || node.node.is_empty() {
                    node.name.clone_from(&group.name);
                }
                if is_leaderless && (is_sole || node.role == Role::Leader) {
                    node.role = Role::Replica;
                }
            }
            nodes.sort_by(|a, b| (&a.address, &a.name).cmp(&(&b.address, &b.name)));
            topology.nodes.append(&mut nodes);
        }
        topology
    }

    fn reported(&self, group: &Group, member: &Member) -> Node {
        let role = match member.kind.as_str() {
            "witness" => Role::Witness,
            _ if member.leads => Role::Leader,
            _ => Role::Follower,
        };
        let (lag_ms, lag_records) = match (role, &member.lag) {
            (Role::Leader, _) => (member.majority_lag_ms, self.unsent_to(group)),
            (Role::Follower, Some(lag)) => (member.lag_ms(), lag.records),
            _ => (None, None),
        };
        Node {
            node: member.node.clone(),
            region: member.region.clone(),
            zone: member.zone.clone(),
            role,
            state: state(group, member, role),
            error: member.trouble.clone().or_else(|| member.not_ready.clone()),
            writes_refused: writes_refused(group, member),
            load: member.load,
            address: member.address.clone(),
            http: member.http.clone(),
            lag_ms,
            lag_records,
            release: member.release.clone(),
            uptime_s: member.uptime_s,
            memory: member.memory,
            capacity: member.capacity.clone(),
            clients: member.clients,
            keys: member.keys,
            scrub: member.scrub.as_ref().map(|it| it.active().cloned().collect()),
            ..Node::default()
        }
    }

    /// The nodes of a group that gave no report, as its peers see them.
    fn inferred(
        &self,
        group: &Group,
        table: Option<&MemberTable>,
        described: Option<&OtherGroup>,
    ) -> Vec<Node> {
        let seen = || self.groups.iter().filter_map(|other| other.peer(&group.name));
        let is_fresh = |peer: &Region| peer.is_up() && peer.lag_ms < Some(LINKED_LAG_MS);
        let is_linked = seen().any(is_fresh);
        let described = described.cloned().unwrap_or_default();
        let rows = table.iter().flat_map(|table| &table.nodes).filter(|row| row.name == group.name);
        let mut known: Vec<(String, String, bool)> = rows
            .map(|row| (row.node.clone(), row.address.clone(), row.gossip == "alive"))
            .collect();
        if known.is_empty() {
            known
                .extend(group.members.iter().map(|it| (it.node.clone(), it.address.clone(), true)));
        }
        if known.is_empty() {
            known.push((described.node.clone(), described.address.clone(), true));
        }
        let is_sole = known.len() == 1;
        let node = |(node, address, is_alive): (String, String, bool)| {
            let leads = is_sole || node == described.node;
            let member = group.members.iter().find(|member| member.node == node);
            Node {
                http: member.and_then(|member| member.http.clone()),
                node,
                address,
                role: if leads { Role::Leader } else { Role::Follower },
                state: if is_linked && is_alive { State::Ok } else { State::Unreachable },
                error: group.trouble.clone(),
                lag_ms: seen().filter_map(|peer| peer.lag_ms).min().filter(|_| leads),
                lag_records: self.unsent_to(group).filter(|_| leads),
                ..Node::default()
            }
        };
        known.into_iter().map(node).collect()
    }

    /// The largest backlog that another group has for this one.
    fn unsent_to(&self, group: &Group) -> Option<u64> {
        let backlogs = self.groups.iter().filter_map(|other| other.peer(&group.name)?.untold);
        backlogs.max().or((self.groups.len() == 1 || group.shard.is_some()).then_some(0))
    }

    /// The name of the node with this id, which may have left the cluster.
    pub(super) fn name_of(&self, id: &str) -> String {
        let node = self.nodes.iter().find(|node| node.node == id);
        node.map_or(short(id), |node| &node.name).into()
    }

    /// The node at the end of a group's links to other groups.
    fn endpoint(&self, group: &str) -> Option<&Node> {
        let nodes = self.nodes.iter().filter(|node| node.group == group);
        nodes.min_by_key(|node| !node.leads())
    }

    pub(super) fn endpoint_name(&self, group: &str) -> String {
        self.endpoint(group).map_or(group, |node| &node.name).into()
    }

    pub(super) fn leader_of(&self, group: &Group) -> Option<String> {
        let node = self.endpoint(group.title()).filter(|_| !self.is_leaderless)?;
        let is_known = group.trouble.is_none() || node.is_reachable();
        (node.role == Role::Leader && is_known).then(|| node.name.clone())
    }

    pub(super) fn links(&self) -> Vec<Link> {
        let mut links = Vec::new();
        for group in self.groups {
            let followers = group.members.iter().filter(|it| !it.leads && it.kind != "witness");
            links.extend(followers.filter_map(|follower| self.follower_link(group, follower)));
            links.extend(self.groups.iter().filter_map(|to| self.peer_link(group, to)));
        }
        links
    }

    fn follower_link(&self, group: &Group, follower: &Member) -> Option<Link> {
        let lag = follower.lag.as_ref();
        Some(Link {
            from: self.name_of(follower.source.as_ref().or(group.leader.as_ref())?),
            to: self.name_of(&follower.node),
            kind: "follower",
            up: lag.is_some_and(|lag| lag.is_attached()),
            state: lag.map_or("detached", |lag| &lag.state).into(),
            lag_ms: follower.lag_ms(),
            lag_records: lag.and_then(|lag| lag.records),
            lag_bytes: lag.and_then(|lag| lag.bytes),
            error: follower.trouble.clone(),
        })
    }

    /// The receiver knows the state and the delay, and the sender knows the backlog.
    fn peer_link(&self, from: &Group, to: &Group) -> Option<Link> {
        let (sent, received) = (from.peer(&to.name), to.peer(&from.name));
        sent.or(received)?;
        let lag_records = sent.and_then(|peer| peer.untold);
        let is_subscribed =
            || lag_records.is_some() && self.endpoint(&to.name).is_some_and(Node::is_reachable);
        let up = received.map_or_else(is_subscribed, Region::is_up);
        let error = received.map_or(&to.trouble, |peer| &peer.trouble);
        Some(Link {
            from: self.endpoint_name(&from.name),
            to: self.endpoint_name(&to.name),
            kind: "peer",
            up,
            state: if up { "streaming" } else { "down" }.into(),
            lag_ms: received.and_then(|peer| peer.lag_ms),
            lag_records,
            lag_bytes: None,
            error: error.clone().filter(|_| !up),
        })
    }
}

fn writes_refused(group: &Group, member: &Member) -> Option<String> {
    let promise = group.promise.as_ref().filter(|_| member.leads);
    let of_leader = promise.and_then(|it| it.refusal());
    let own = member.problems.iter().find(|it| it.severity == Severity::WritesRefused.name());
    own.map(|it| it.text.as_str()).or(of_leader).map(str::to_owned)
}

fn state(group: &Group, member: &Member, role: Role) -> State {
    let lag = member.lag.as_ref();
    // The leader's report describes the links. Without it, the follower's own has to do.
    let is_leader_late =
        group.members.iter().any(|it| it.leads && it.is_late) || group.full_leader.is_some();
    let is_attached = lag.map_or(is_leader_late && member.is_linked, Lag::is_attached);
    match role {
        _ if member.trouble.is_some() && !member.is_late => State::Unreachable,
        _ if member.is_full => State::NotReady,
        Role::Follower if !is_attached => State::Detached,
        Role::Follower if lag.is_some_and(|lag| lag.state != "streaming") => State::Syncing,
        _ if member.not_ready.is_some() => State::NotReady,
        Role::Follower if lag.is_some_and(|lag| lag.over) => State::Lagging,
        Role::Follower => State::Streaming,
        // The epoch is granted, but the node has not taken over yet.
        Role::Leader if member.role.as_deref() != Some("leader") && !member.is_late => {
            State::NotReady
        }
        _ => State::Ok,
    }
}
