//! Follows a cluster from the reports of its nodes, and tells the proxy's workers where to forward.
//!
//! The tracker's knowledge is only a hint. A node that does not lead, or does not own a slot, refuses
//! the commands, so a stale view delays them but cannot misplace them.
//!
//! Invariants: the control state and the leader's position never move backwards, and reports from
//! another cluster are ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{ClusterId, Epoch, EpochTable, FeatureLevel, Identity, Lsn, NodeId, ShardId};
use trefoil_cluster::control::decode_state;
use trefoil_cluster::state::{ControlState, FIRST_SHARD, PeerAddress};
use trefoil_replica::replication::{LeaderLink, LinkState, Role};

use super::report::{ControlUpdate, History, Report};
use crate::acl::Account;
use crate::auth::read;
use crate::node::Node;
use crate::table::TABLE;

/// A node that has not reported for this long counts as down.
const SILENCE_MS_MAX: u64 = 1_000;
/// The proxy's shard in its slot table. It owns no slots, so every key is forwarded.
const NO_SHARD: ShardId = ShardId(u32::MAX);

/// A connection that the proxy keeps to a node.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Contact {
    /// Polls the node with this client address.
    Client(PeerAddress),
    /// Polls the node with this peer address.
    Peer(PeerAddress),
    /// Receives this leader's published messages.
    Feed(NodeId),
}

impl fmt::Display for Contact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Contact::Client(address) | Contact::Peer(address) => address.fmt(f),
            Contact::Feed(leader) => leader.fmt(f),
        }
    }
}

/// The last outcome of polling one contact.
enum Link {
    Up(Box<Heard>),
    Down(String),
    /// It leads to another cluster.
    Foreign,
}

struct Heard {
    report: Report,
    address: PeerAddress,
    /// When the report was asked for.
    at_ms: u64,
    /// The shortest round trip on this connection.
    round_trip_us: u64,
}

struct Control {
    version: (u64, u64),
    voters: BTreeSet<NodeId>,
    state: ControlState,
}

/// A proxy's driver. The caller keeps a connection for each contact that [`Tracker::step`] returns.
pub struct Tracker {
    seeds: Vec<Contact>,
    links: BTreeMap<Contact, Link>,
    wanted: BTreeSet<Contact>,
    /// The ids in the first report.
    clusters: Vec<ClusterId>,
    /// `None` for a lone node, and for nodes that are linked by REPLICAOF.
    control: Option<Control>,
    /// The leader of the shard with slot 0. It runs commands without keys and supplies the users.
    leader: Option<NodeId>,
    /// That leader's position in the last report that was adopted.
    position: Option<(Epoch, Lsn)>,
    history: Option<History>,
    /// The users of the proxy's own ACL file.
    own_users: Option<Vec<Arc<Account>>>,
    is_serving: bool,
}

impl Tracker {
    /// Makes `node` a proxy that looks for its cluster at `seeds`.
    #[must_use]
    pub fn new(node: &Node, seeds: Vec<Contact>) -> Tracker {
        node.proxy.get_or_init(Default::default);
        // Forwarding waits for a new leader only in a managed cluster.
        node.control_plane.set_managed(true);
        node.replication.set_role(Role::Following);
        node.restrain();
        Tracker {
            seeds,
            links: BTreeMap::new(),
            wanted: BTreeSet::new(),
            clusters: Vec::new(),
            control: None,
            leader: None,
            position: None,
            history: None,
            own_users: None,
            is_serving: false,
        }
    }

    /// Whether the last step wanted this contact.
    #[must_use]
    pub fn wants(&self, contact: &Contact) -> bool {
        self.wanted.contains(contact)
    }

    /// Notes that a poll has failed.
    pub fn on_failure(&mut self, contact: &Contact, error: String) {
        if let (Some(Link::Up(heard)), true) = (self.links.get(contact), self.is_serving) {
            tracing::warn!("lost the link to the node at {}: {error}", heard.address);
        }
        self.links.insert(contact.clone(), Link::Down(error));
    }

    /// Takes a report that was asked for at `at_ms`, on the lease clock, from a peer address.
    pub fn on_report(
        &mut self,
        node: &Node,
        (contact, address): (&Contact, &PeerAddress),
        mut report: Report,
        (at_ms, mut round_trip_us): (u64, u64),
    ) {
        if self.clusters.is_empty() {
            self.clusters = report.cluster_ids();
        }
        if !report.cluster_ids().iter().any(|id| self.clusters.contains(id)) {
            if !matches!(self.links.insert(contact.clone(), Link::Foreign), Some(Link::Foreign)) {
                tracing::warn!(
                    "the node at {address} belongs to another cluster and is ignored; restart the proxy if the cluster was recreated"
                );
            }
            return;
        }
        if let Some(Link::Up(before)) = self.links.remove(contact) {
            round_trip_us = round_trip_us.min(before.round_trip_us);
            if let (Some(leading), Some(before)) = (&mut report.leading, before.report.leading) {
                leading.history = leading.history.take().or(before.history);
            }
        }
        let control = report.control.take();
        let heard = Heard { report, address: address.clone(), at_ms, round_trip_us };
        match control {
            Some(update) => self.on_control(node, update),
            None if self.control.is_none() => self.on_unmanaged(node, &heard),
            None => {}
        }
        if self.leader == Some(heard.report.node) {
            self.adopt(node, &heard);
        }
        self.links.insert(contact.clone(), Link::Up(Box::new(heard)));
    }

    fn on_control(&mut self, node: &Node, update: ControlUpdate) {
        let ControlUpdate { version, voters, state } = update;
        if self.control.as_ref().is_some_and(|known| known.version >= version) {
            return;
        }
        let Some(state) = decode_state(&state) else {
            return tracing::error!("cannot decode the cluster's state; upgrade this proxy");
        };
        let is_sharded = state.sharding.is_enabled();
        let is_main = |shard| !is_sharded || state.sharding.slots_of(shard).has_slot(0);
        let main = state.shards.iter().find(|(shard, _)| is_main(**shard));
        let leader = main.and_then(|(_, shard)| state.members.get(&shard.leader));
        if let Some(mut view) = node.proxy.get().map(|proxy| proxy.view()) {
            let members = state.members.values();
            view.addresses = members.map(|it| (it.node, it.addresses.peers.clone())).collect();
            view.leaders = state.shards.values().map(|shard| shard.leader).collect();
        }
        if is_sharded {
            // Each shard has its own log, so no single epoch table can judge a session.
            node.replication.set_epochs(EpochTable::default());
        }
        node.sharding.set_state(&state, if is_sharded { NO_SHARD } else { FIRST_SHARD });
        if let Some(leader) = leader {
            let addresses = &leader.addresses;
            self.follow(node, leader.node, (addresses.client_host.clone(), addresses.client_port));
        }
        self.control = Some(Control { version, voters, state });
        node.note_answer();
    }

    /// Without a control plane, the leader is the node that claims the newest epoch.
    fn on_unmanaged(&mut self, node: &Node, Heard { report, address, .. }: &Heard) {
        let is_newest = |epoch| self.position.is_none_or(|(known, _)| known < epoch);
        let leads = report.leading.as_ref().is_some_and(|it| is_newest(it.epoch));
        if let Some(mut view) = node.proxy.get().map(|proxy| proxy.view()) {
            view.addresses.insert(report.node, address.clone());
            if leads {
                view.leaders = BTreeSet::from([report.node]);
            }
        }
        if leads {
            self.follow(node, report.node, (address.host(), address.port()));
            node.note_answer();
        }
    }

    fn follow(&mut self, node: &Node, leader: NodeId, (host, port): (String, u16)) {
        if self.leader.replace(leader) == Some(leader) {
            return;
        }
        tracing::info!("forwarding to the leader {leader} at {host}:{port}");
        self.position = None;
        node.replication.set_leader(Some(LeaderLink {
            host,
            port,
            state: LinkState::Streaming,
            node: Some(leader),
            end: Lsn::ZERO,
            heard_ms: 0,
            trouble: None,
        }));
    }

    /// Takes over what only the leader knows for certain.
    fn adopt(&mut self, node: &Node, Heard { report, at_ms, .. }: &Heard) {
        let (Some(leading), Some(proxy)) = (&report.leading, node.proxy.get()) else { return };
        let position = Some((leading.epoch, leading.last));
        let Some(history) = leading.history.as_ref().filter(|_| position >= self.position) else {
            return;
        };
        node.replication.set_identity(Identity { node: node.id, cluster: report.cluster });
        node.feature_level.set(report.levels);
        proxy.view().region = report.region;
        if self.history.as_ref() != Some(history) {
            let own = self.own_users.get_or_insert_with(|| node.users().from_file.clone());
            if super::users::adopt(node, own, history).is_none() {
                return tracing::error!("node {} has sent malformed ACL users", report.node);
            }
            let epochs = EpochTable::from_entries(history.epochs.clone());
            let epochs = epochs.filter(|_| !node.sharding.is_enabled());
            node.replication.set_epochs(epochs.unwrap_or_default());
            self.history = Some(history.clone());
        }
        proxy.users_asked_ms.fetch_max(*at_ms, Relaxed);
        self.position = position;
    }

    /// Chooses the replica to read from, and returns the contacts that need a connection.
    pub fn step(&mut self, node: &Node, now_ms: u64) -> BTreeSet<Contact> {
        let Some(proxy) = node.proxy.get() else { return BTreeSet::new() };
        let mut wanted = self.members_to_watch();
        if !self.is_serving || wanted.iter().all(|it| self.heard(it, now_ms).is_none()) {
            wanted.extend(self.seeds.iter().cloned());
        }
        self.links.retain(|contact, _| wanted.contains(contact));
        let mut view = proxy.view();
        view.replica = self.choose_replica(node, view.replica, now_ms);
        let state = |it: &Contact| (it.to_string(), self.heard(it, now_ms).is_some());
        view.links = wanted.iter().map(state).collect();
        if proxy.wants_messages.load(Relaxed) {
            wanted.extend(view.leaders.iter().copied().map(Contact::Feed));
        }
        self.wanted.clone_from(&wanted);
        wanted
    }

    /// A failover needs a majority of the voters, so one of them always knows the new leader.
    fn members_to_watch(&self) -> BTreeSet<Contact> {
        let Some(Control { voters, state, .. }) = &self.control else { return BTreeSet::new() };
        let is_watched = |node: NodeId| {
            !state.sharding.is_enabled() || voters.contains(&node) || self.leader == Some(node)
        };
        let members = state.members.values().filter(|member| is_watched(member.node));
        members.map(|member| Contact::Peer(member.addresses.peers.clone())).collect()
    }

    fn heard(&self, contact: &Contact, now_ms: u64) -> Option<&Heard> {
        match self.links.get(contact)? {
            Link::Up(heard) if now_ms < heard.at_ms + SILENCE_MS_MAX => Some(heard),
            _ => None,
        }
    }

    /// Prefers the proxy's zone, then the current choice, then the shortest round trip.
    fn choose_replica(&self, node: &Node, current: Option<NodeId>, now_ms: u64) -> Option<NodeId> {
        if !node.settings.proxy.reads_from_replica() || node.sharding.is_enabled() {
            return None;
        }
        let zone = read(&node.settings.replication.zone);
        let is_leader = |it: &Heard| self.leader == Some(it.report.node);
        let heard = self.links.keys().filter_map(|contact| self.heard(contact, now_ms));
        let best = heard.filter(|it| it.report.serves_reads || is_leader(it)).min_by_key(|it| {
            let is_far = !zone.is_empty() && it.report.zone != zone;
            (is_far, is_leader(it), current != Some(it.report.node), it.round_trip_us)
        });
        best.filter(|it| !is_leader(it)).map(|it| it.report.node)
    }

    /// Decides whether the proxy can start serving. `Ok(Some(reason))` means not yet. Seeds that have
    /// not answered are waited for only while `is_early`.
    ///
    /// # Errors
    /// The proxy cannot serve this cluster with its settings.
    pub fn try_start(&mut self, node: &Node, is_early: bool) -> Result<Option<String>, String> {
        let reports = || {
            self.links.values().filter_map(|link| match link {
                Link::Up(heard) => Some(&heard.report),
                Link::Down(_) | Link::Foreign => None,
            })
        };
        if reports().any(|report| report.is_leaderless) {
            return Err("the cluster is leaderless, which a proxy does not support; connect the \
                        application to its nodes"
                .into());
        }
        let is_foreign = |seed: &&Contact| matches!(self.links.get(seed), Some(Link::Foreign));
        if let Some(seed) = self.seeds.iter().find(is_foreign) {
            return Err(format!(
                "{seed} is not in the same cluster or region as the other nodes; a proxy serves one"
            ));
        }
        let is_waiting = is_early && self.seeds.iter().any(|seed| !self.links.contains_key(seed));
        let leader = reports().find(|report| self.leader == Some(report.node));
        let Some(leader) = leader.filter(|_| self.position.is_some() && !is_waiting) else {
            let outcome = |contact: &Contact| match self.links.get(contact) {
                Some(Link::Down(error)) => format!("{contact}: {error}"),
                Some(Link::Up(_) | Link::Foreign) => format!("{contact}: it is not the leader"),
                None => format!("{contact}: it has not responded"),
            };
            let outcomes: Vec<_> = self.wanted.iter().map(outcome).collect();
            return Ok(Some(format!(
                "cannot reach the cluster's leader ({})",
                outcomes.join("; ")
            )));
        };
        check_settings(node, leader)?;
        let level = node.feature_level.agreed();
        if level < FeatureLevel::V0_3 {
            return Ok(Some(format!(
                "a proxy needs feature level {}, but the cluster is at level {level}; upgrade all \
                 its nodes",
                FeatureLevel::V0_3
            )));
        }
        self.is_serving = true;
        Ok(None)
    }
}

/// Checks the settings that must agree with the leader's.
fn check_settings(node: &Node, leader: &Report) -> Result<(), String> {
    if leader.has_renames && !TABLE.has_renames() {
        return Err("the cluster renames commands, but this proxy would offer them under their \
                    original names; give it the nodes' rename-command directives with --config"
            .into());
    }
    if leader.databases != node.keyspace.databases {
        let count = leader.databases;
        return Err(format!("the cluster has {count} databases; add --databases {count}"));
    }
    if node.settings.proxy.reads_from_replica() && node.sharding.is_enabled() {
        return Err("--read-from replica does not work in a sharded cluster; remove it".into());
    }
    Ok(())
}
