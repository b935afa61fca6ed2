//! Follows a cluster from the reports of its nodes, and tells the proxy's workers where to forward.
//!
//! The tracker's knowledge is only a hint. A node that does not lead, or does not own a slot,
//! refuses the commands, so a stale view delays them but cannot misplace them.
//!
//! Invariants: the control state never moves backwards, the leader's position does so only in an
//! [`unmanaged`] group, and only a [`cutover`] or a [`fallback`] leads to another log.

mod cutover;
mod fallback;
mod unmanaged;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};

use trefoil_clock::{
    ClusterId, Epoch, EpochTable, FeatureLevel, Identity, Lsn, NodeId, ShardId, SortedMap,
    SortedSet,
};
use trefoil_cluster::control::decode_state;
use trefoil_cluster::feature_level::Levels;
use trefoil_cluster::state::{ControlState, FIRST_SHARD, PeerAddress};
use trefoil_replica::health::{Cause, Problem};
use trefoil_replica::single_leader::replication::{LeaderLink, LinkState, Role};

use super::members::{Fitness, Heard, Members, SILENCE_MS_MAX};
use super::report::{ControlUpdate, History, Report};
use crate::acl::Account;
use crate::auth::read;
use crate::node::{Node, ProxyView};
use crate::table::TABLE;
use cutover::Cutover;
use fallback::Fallback;

/// The proxy is unready once a leader has not reported for this long.
const LEADER_SILENCE_MS: u64 = 2_000;
/// The pause between two polls, and that for a leader which is polled only for readiness.
const POLL_MS: u64 = 50;
const HEALTH_POLL_MS: u64 = 250;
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

/// The addresses at which a proxy looks for its cluster.
pub struct Seeds {
    pub(super) own: Vec<Contact>,
    /// Those of a second region, if it has one.
    pub(super) fallback: Vec<Contact>,
}

/// The last outcome of polling one contact.
enum Link {
    Up(Box<Poll>),
    Down(String),
    /// It leads to another cluster.
    Foreign,
}

impl Link {
    /// The last poll, if it has succeeded and is younger than `age_ms`.
    fn within(&self, age_ms: u64, now_ms: u64) -> Option<&Poll> {
        match self {
            Link::Up(poll) if now_ms < poll.at_ms + age_ms => Some(poll),
            _ => None,
        }
    }
}

/// A poll that was answered.
pub(super) struct Poll {
    pub(super) report: Report,
    /// The node's peer address.
    pub(super) address: PeerAddress,
    /// When the report was asked for, on the lease clock.
    pub(super) at_ms: u64,
    /// The shortest round trip on this connection.
    pub(super) round_trip_us: u64,
}

struct Control {
    version: (u64, u64),
    voters: SortedSet<NodeId>,
    state: ControlState,
}

/// A proxy's knowledge of its cluster and of its own links.
pub(super) struct Tracker {
    seeds: Vec<Contact>,
    links: SortedMap<Contact, Link>,
    wanted: SortedSet<Contact>,
    /// When a contact may be dialed again; `u64::MAX` while it has a connection.
    redial_ms: SortedMap<Contact, u64>,
    /// The ids in the first report. In a leaderless cluster, those in all its members' reports.
    clusters: Vec<ClusterId>,
    /// `None` for a lone node, and for nodes that are linked by REPLICAOF.
    control: Option<Control>,
    /// Set if the cluster is leaderless.
    members: Option<Members>,
    /// The leader of the shard with slot 0, or the chosen leaderless node. It runs commands without
    /// keys and supplies the users.
    leader: Option<NodeId>,
    /// That leader's position in the last report that was adopted.
    position: Option<(Epoch, Lsn)>,
    history: Option<History>,
    /// Without a control plane: each epoch, with its leader, in the logs of all leaders so far.
    known_epochs: SortedSet<(Epoch, NodeId)>,
    /// Without a control plane: the epochs of the last leader that has committed.
    branch: EpochTable,
    /// The users of the proxy's own ACL file.
    own_users: Option<Vec<Arc<Account>>>,
    /// The proxy's own passwords when it last adopted the leader's users.
    own_passwords: Vec<Vec<u8>>,
    is_serving: bool,
    cutover: Cutover,
    fallback: Fallback,
    /// The members of a region that the proxy has just moved to, until one has sent its state.
    arrival_contacts: SortedSet<Contact>,
}

impl Tracker {
    /// Makes `node` a proxy that looks for its cluster at `seeds`.
    pub(super) fn new(node: &Node, seeds: Seeds) -> Tracker {
        node.replica.topology.become_proxy();
        node.replica.replication.set_role(Role::Following);
        node.replica.update_write_admission();
        Tracker {
            seeds: seeds.own,
            links: SortedMap::new(),
            wanted: SortedSet::new(),
            redial_ms: SortedMap::new(),
            clusters: Vec::new(),
            control: None,
            members: None,
            leader: None,
            position: None,
            history: None,
            known_epochs: SortedSet::new(),
            branch: EpochTable::default(),
            own_users: None,
            own_passwords: Vec::new(),
            is_serving: false,
            cutover: Cutover::default(),
            fallback: Fallback::new(seeds.fallback),
            arrival_contacts: SortedSet::new(),
        }
    }

    /// Whether the last step wanted this contact.
    pub(super) fn wants(&self, contact: &Contact) -> bool {
        self.wanted.contains(contact)
    }

    /// Notes that a poll has failed.
    pub(super) fn on_failure(&mut self, contact: &Contact, error: String) {
        if self.is_on_standby(contact) {
            self.fallback.links.insert(contact.clone(), Link::Down(error));
            return;
        }
        if let Some(Link::Up(poll)) = self.links.get(contact) {
            self.members.iter_mut().for_each(|members| members.on_failure(&poll.address));
            if self.is_serving {
                tracing::warn!("lost the link to the node at {}: {error}", poll.address);
            }
        }
        self.links.insert(contact.clone(), Link::Down(error));
    }

    /// Notes that a contact has no connection, and may be dialed again at `redial_ms`.
    pub(super) fn on_closed(&mut self, contact: &Contact, redial_ms: u64) {
        self.redial_ms.insert(contact.clone(), redial_ms);
    }

    /// Takes a report, and the last history that has arrived on the same connection.
    pub(super) fn on_report(
        &mut self,
        node: &Node,
        contact: &Contact,
        mut poll: Poll,
        history: Option<&History>,
    ) {
        let Poll { report, address, .. } = &poll;
        if !self.is_own_cluster(node, report) {
            if !matches!(self.links.insert(contact.clone(), Link::Foreign), Some(Link::Foreign)) {
                tracing::warn!(
                    "the node at {address} belongs to another cluster and is ignored; restart the proxy if the cluster was recreated"
                );
            }
            return;
        }
        let leads = poll.report.leading.is_some();
        match poll.report.control.take() {
            // A member's own control plane says nothing about the others.
            _ if self.members.is_some() => self.on_member(node, &poll),
            Some(update) => self.on_control(node, update),
            None if self.control.is_none() => self.on_unmanaged(node, &poll, history),
            None => {}
        }
        if leads && self.leader == Some(poll.report.node) {
            // Commands reach it from now on, so tokens must not skip its check until the next step.
            node.proxy.view().unled_since_ms = None;
        }
        if let Some(history) = history.filter(|_| self.leader == Some(poll.report.node)) {
            self.adopt(node, &poll, history);
        }
        self.links.insert(contact.clone(), Link::Up(Box::new(poll)));
    }

    /// The first report decides which cluster the proxy serves, and whether that is leaderless.
    fn is_own_cluster(&mut self, node: &Node, report: &Report) -> bool {
        let is_first = self.clusters.is_empty();
        if is_first && report.member().is_some_and(|member| member.is_leaderless) {
            self.members = Some(Members::default());
            node.replica.topology.set_called_leaderless(true);
        }
        let mut ids = report.cluster_ids();
        ids.extend(self.members.as_ref().and(report.member()).map(|member| member.cluster));
        let is_own = is_first || ids.iter().any(|id| self.clusters.contains(id));
        // The members' logs identify the cluster when a member table replaces a static list.
        if is_first || is_own && self.members.is_some() {
            ids.retain(|id| !self.clusters.contains(id));
            self.clusters.extend(ids);
        }
        is_own
    }

    fn on_member(&mut self, node: &Node, poll: &Poll) {
        let (Some(members), Some(member)) = (&mut self.members, poll.report.member()) else {
            return;
        };
        let Poll { at_ms, round_trip_us, .. } = *poll;
        let (member, address) = (member.clone(), poll.address.clone());
        members.on_report(poll.report.node, Heard { member, address, at_ms, round_trip_us });
        self.follow_best_member(node, at_ms);
    }

    /// Moves to another leaderless node, if one is better. Without any, the proxy stays.
    fn follow_best_member(&mut self, node: &Node, now_ms: u64) {
        let Some(members) = &mut self.members else { return };
        members.update(&mut node.proxy.view(), now_ms);
        let zone = read(&node.replica.settings.replication.zone);
        let current = self.leader.filter(|_| self.is_serving);
        let best = members.choose(node.id, &zone, current, now_ms);
        if let Some((best, address)) = best.filter(|(best, _)| self.leader != Some(*best)) {
            let address = (address.host(), address.port());
            node.proxy.view().leaders = SortedSet::from([best]);
            self.follow(node, best, address);
            node.replica.note_answer();
        }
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
        let mut view = node.proxy.view();
        view.addresses =
            state.members.values().map(|it| (it.node, it.addresses.peers.clone())).collect();
        view.leaders = state.shards.values().map(|shard| shard.leader).collect();
        drop(view);
        if is_sharded {
            // Each shard has its own log, so no single epoch table can judge a session.
            node.replica.replication.set_epochs(EpochTable::default());
        }
        node.replica.sharding.set_state(&state, if is_sharded { NO_SHARD } else { FIRST_SHARD });
        if let Some(leader) = leader {
            let addresses = &leader.addresses;
            self.follow(node, leader.node, (addresses.client_host.clone(), addresses.client_port));
        }
        self.control = Some(Control { version, voters, state });
        self.arrival_contacts.clear();
        node.replica.note_answer();
    }

    fn follow(&mut self, node: &Node, leader: NodeId, (host, port): (String, u16)) {
        if self.leader.replace(leader) == Some(leader) {
            return;
        }
        let role = if self.members.is_some() { "the node" } else { "the leader" };
        tracing::info!("forwarding to {role} {leader} at {host}:{port}");
        self.position = None;
        node.replica.replication.set_leader(Some(LeaderLink {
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
    fn adopt(&mut self, node: &Node, Poll { report, at_ms, .. }: &Poll, history: &History) {
        let Some(leading) = &report.leading else { return };
        let proxy = &node.proxy;
        let position = Some((leading.epoch, leading.last));
        proxy.view().replicas = report.appendix.replicas;
        if position < self.position {
            return;
        }
        node.replica.replication.set_identity(Identity { node: node.id, cluster: report.cluster });
        // A new node of release 0.6.0 reports a lower level for its first seconds.
        let [required, agreed] = [report.levels.required, report.levels.agreed]
            .map(|level| level.max(FeatureLevel::PREVIOUS));
        node.replica.feature_level.set(Levels { required, agreed });
        proxy.view().region = report.region;
        let passwords = node.replica.settings.passwords();
        if self.history.as_ref() != Some(history) || self.own_passwords != passwords {
            self.own_passwords = passwords;
            node.replica.homes.adopt(history.homes.clone());
            let own = self.own_users.get_or_insert_with(|| node.users().from_file.clone());
            if super::users::adopt(node, own, history).is_none() {
                return tracing::error!("node {} has sent malformed ACL users", report.node);
            }
            let epochs = EpochTable::from_entries(history.epochs.clone());
            let has_one_log = !node.topology().is_sharded() && self.members.is_none();
            let epochs = epochs.filter(|_| has_one_log);
            node.replica.replication.set_epochs(epochs.unwrap_or_default());
            self.history = Some(history.clone());
        }
        proxy.users_asked_ms.fetch_max(*at_ms, Release);
        self.position = position;
        self.cutover.leader_fence.clone_from(&report.migration.fence);
    }

    /// Chooses the replica to read from, and returns the contacts to dial now.
    pub(super) fn step(&mut self, node: &Node, now_ms: u64) -> Vec<Contact> {
        let proxy = &node.proxy;
        self.follow_best_member(node, now_ms);
        self.step_cutover(node, proxy, now_ms);
        let mut wanted = self.members_to_watch();
        if !self.is_serving || wanted.iter().all(|it| self.recent_poll(it, now_ms).is_none()) {
            wanted.extend(self.seeds.iter().cloned());
        }
        wanted.extend(self.cutover.targets());
        self.links.retain(|contact, _| wanted.contains(contact));
        wanted.extend(self.fallback.contacts().cloned());
        self.fallback.links.retain(|contact, _| wanted.contains(contact));
        let mut view = proxy.view();
        view.replica = self.choose_replica(node, view.replica, now_ms);
        let is_up = |it: &Contact| {
            let link = self.links.get(it).or(self.fallback.links.get(it));
            link.is_some_and(|link| link.within(SILENCE_MS_MAX, now_ms).is_some())
        };
        let state = |it: &Contact| (it.to_string(), is_up(it));
        view.links = wanted.iter().map(state).collect();
        self.choose_sources(&mut view, now_ms);
        if proxy.wants_messages.load(Relaxed) {
            wanted.extend(view.publishers().chain(self.cutover.publishers()).map(Contact::Feed));
        }
        self.redial_ms.retain(|_, at_ms| *at_ms > now_ms);
        let due: Vec<_> =
            wanted.iter().filter(|it| !self.redial_ms.contains_key(it)).cloned().collect();
        self.redial_ms.extend(due.iter().map(|contact| (contact.clone(), u64::MAX)));
        self.wanted = wanted;
        due
    }

    /// Publishes the nodes that INFO describes.
    fn choose_sources(&self, view: &mut ProxyView, now_ms: u64) {
        let recent = self.links.values().filter_map(|link| link.within(SILENCE_MS_MAX, now_ms));
        let up: SortedSet<_> = recent.map(|it| it.report.node).collect();
        let mut nodes = view.leaders.clone();
        nodes.extend(self.members.iter().flat_map(Members::nodes).chain(view.replica));
        let mut sources: Vec<_> = nodes.iter().map(|node| (*node, up.contains(node))).collect();
        sources.sort_by_key(|(node, _)| self.leader != Some(*node));
        view.figures.set_sources(sources);
    }

    /// Whether routing depends on a member's reports. A failover needs a majority of the voters,
    /// so one of them always knows the new leader.
    fn informs_routing(&self, member: NodeId) -> bool {
        if self.members.is_some() {
            return self.leader == Some(member);
        }
        self.control.as_ref().is_none_or(|Control { voters, state, .. }| {
            !state.sharding.is_enabled() || voters.contains(&member) || self.leader == Some(member)
        })
    }

    /// The pause between two polls of a member.
    pub(super) fn poll_interval_ms(&self, member: NodeId) -> u64 {
        let is_needed = self.informs_routing(member) && !self.fallback.is_idle(member);
        self.pause_ms(if is_needed { POLL_MS } else { HEALTH_POLL_MS })
    }

    fn members_to_watch(&self) -> SortedSet<Contact> {
        if let Some(members) = &self.members {
            return members.peers().cloned().map(Contact::Peer).collect();
        }
        let Some(Control { state, .. }) = &self.control else {
            return self.arrival_contacts.clone();
        };
        let leaders = state.shards.values().filter_map(|shard| state.members.get(&shard.leader));
        let members = state.members.values().filter(|member| self.informs_routing(member.node));
        members.chain(leaders).map(|it| Contact::Peer(it.addresses.peers.clone())).collect()
    }

    /// Publishes which shards have a reachable leader. Returns the problem of one that has none.
    pub(super) fn check_leaders(&self, node: &Node, now_ms: u64) -> Option<Problem> {
        let leaders = match node.replica.sharding.table() {
            Some(table) => {
                let with_leader = |shard| (shard, table.leaders.get(&shard).map(|it| it.node));
                table.data_shards().into_iter().map(with_leader).collect()
            }
            None => vec![(FIRST_SHARD, self.leader)],
        };
        let recent = self.links.values().filter_map(|link| link.within(LEADER_SILENCE_MS, now_ms));
        let leading: SortedMap<_, _> = recent
            .filter(|it| it.report.leading.is_some())
            .map(|it| (it.report.node, self.member_problem(&it.report).is_none()))
            .collect();
        let is_up = |leader: Option<NodeId>| leader.and_then(|it| leading.get(&it)) == Some(&true);
        let mut view = node.proxy.view();
        let is_led = self.leader.is_some_and(|it| leading.contains_key(&it));
        view.unled_since_ms = (!is_led).then_some(view.unled_since_ms.unwrap_or(now_ms));
        view.shards = leaders.iter().map(|&(shard, leader)| (shard, is_up(leader))).collect();
        if let Some(problem) = self.cutover_problem() {
            return Some(Cause::NoLeader.because(problem));
        }
        let (ShardId(shard), leader) = leaders.into_iter().find(|(_, it)| !is_up(*it))?;
        if self.members.is_some() {
            let outcomes = self.describe(self.links.keys());
            let text = format!("the proxy cannot reach a node that is ready ({outcomes})");
            return Some(Cause::NoLeader.because(text));
        }
        let address = leader.and_then(|leader| view.addresses.get(&leader));
        let contacts = match address.map(|it| Contact::Peer(it.clone())) {
            // Without a control plane, any seed may be the next leader.
            Some(contact) if self.control.is_some() && self.wants(&contact) => vec![contact],
            _ => self.seeds.clone(),
        };
        Some(Cause::NoLeader.because(format!(
            "the proxy cannot reach the leader of shard {shard} ({})",
            self.describe(&contacts)
        )))
    }

    /// Why commands fail on a leaderless node, if they do.
    fn member_problem<'a>(&self, report: &'a Report) -> Option<&'a str> {
        let member = self.members.as_ref().and(report.member())?;
        let problem = member.problem.as_deref().unwrap_or("it does not serve data");
        (member.fitness > Fitness::Draining).then_some(problem)
    }

    /// Says for each contact why it is not a reachable leader.
    fn describe<'a>(&self, contacts: impl IntoIterator<Item = &'a Contact>) -> String {
        let outcome = |contact: &Contact| match self.links.get(contact) {
            Some(Link::Down(error)) => format!("{contact}: {error}"),
            Some(Link::Foreign) => format!("{contact}: it is in another cluster"),
            Some(Link::Up(poll)) if self.members.is_some() => {
                let problem = self.member_problem(&poll.report);
                format!("{contact}: {}", problem.unwrap_or("it has not responded"))
            }
            Some(Link::Up(poll)) if self.is_replaced(&poll.report) => format!(
                "{contact}: it leads, but was replaced; restart the proxy if it is the right leader"
            ),
            Some(Link::Up(poll))
                if poll.report.leading.is_none() || self.is_deposed(poll.report.node) =>
            {
                format!("{contact}: it is not the leader")
            }
            Some(Link::Up(_)) | None => format!("{contact}: it has not responded"),
        };
        contacts.into_iter().map(outcome).collect::<Vec<_>>().join("; ")
    }

    fn is_deposed(&self, member: NodeId) -> bool {
        let mut shards = self.control.iter().flat_map(|it| it.state.shards.values());
        self.leader != Some(member) && shards.all(|shard| shard.leader != member)
    }

    fn recent_poll(&self, contact: &Contact, now_ms: u64) -> Option<&Poll> {
        self.links.get(contact)?.within(SILENCE_MS_MAX, now_ms)
    }

    /// Prefers the proxy's zone, then the current choice, then the shortest round trip.
    fn choose_replica(&self, node: &Node, current: Option<NodeId>, now_ms: u64) -> Option<NodeId> {
        if !node.replica.settings.proxy.reads_from_replica() || node.topology().is_sharded() {
            return None;
        }
        let zone = read(&node.replica.settings.replication.zone);
        let is_leader = |it: &Poll| self.leader == Some(it.report.node);
        let polls = self.links.keys().filter_map(|contact| self.recent_poll(contact, now_ms));
        let best = polls.filter(|it| it.report.serves_reads || is_leader(it)).min_by_key(|it| {
            let is_far = !zone.is_empty() && it.report.zone != zone;
            (is_far, is_leader(it), current != Some(it.report.node), it.round_trip_us)
        });
        best.filter(|it| !is_leader(it)).map(|it| it.report.node)
    }

    /// Decides whether the proxy can start serving. `Ok(Some(reason))` means not yet. Nodes that
    /// have not answered are waited for only while `is_early`.
    ///
    /// # Errors
    /// The proxy cannot serve this cluster with its settings.
    pub(super) fn try_start(
        &mut self,
        node: &Node,
        is_early: bool,
        now_ms: u64,
    ) -> Result<Option<String>, String> {
        if let Some(problem) = self.cutover_problem() {
            return Ok(Some(problem));
        }
        let reports = || {
            self.links.values().filter_map(|link| match link {
                Link::Up(poll) => Some(&poll.report),
                Link::Down(_) | Link::Foreign => None,
            })
        };
        let is_foreign = |seed: &&Contact| matches!(self.links.get(seed), Some(Link::Foreign));
        if let Some(seed) = self.seeds.iter().find(is_foreign) {
            return Err(format!(
                "{seed} is not in the same cluster or region as the other nodes; a proxy serves one"
            ));
        }
        let members = self.members_to_watch();
        let is_waiting = is_early
            && (self.fallback.is_unheard()
                || self.seeds.iter().chain(&members).any(|it| !self.links.contains_key(it)));
        let leader = reports().find(|report| self.leader == Some(report.node));
        let Some(leader) = leader.filter(|_| self.position.is_some() && !is_waiting) else {
            let outcomes = self.describe(self.wanted.iter().filter(|it| !self.fallback.has(it)));
            let whom = self.members.as_ref().map_or("the cluster's leader", |_| "a member");
            return Ok(Some(format!("cannot reach {whom} ({outcomes})")));
        };
        check_settings(node, leader)?;
        self.fallback.check(leader)?;
        let (level, needed) = (leader.levels.agreed, FeatureLevel::PREVIOUS);
        if level < needed {
            return Ok(Some(format!(
                "a proxy needs feature level {needed}, but the cluster is at level {level}; upgrade \
                 all its nodes"
            )));
        }
        self.choose_sources(&mut node.proxy.view(), now_ms);
        self.is_serving = true;
        Ok(None)
    }
}

fn check_renames(report: &Report) -> Result<(), String> {
    if report.has_renames && !TABLE.has_renames() {
        return Err("the cluster renames commands, but this proxy would offer them under their \
                    original names; give it the nodes' rename-command directives with --config"
            .into());
    }
    Ok(())
}

/// Checks the settings that must agree with the leader's.
fn check_settings(node: &Node, leader: &Report) -> Result<(), String> {
    check_renames(leader)?;
    if leader.databases != node.replica.keyspace.databases {
        let count = leader.databases;
        return Err(format!("the cluster has {count} databases; add --databases {count}"));
    }
    // The setting was made for the first cluster. After a move, reads go to the leaders instead.
    let uses_replica = node.replica.settings.proxy.reads_from_replica() && node.proxy_moves() == 0;
    let is_leaderless = node.topology().is_leaderless();
    if uses_replica && (is_leaderless || node.topology().is_sharded()) {
        let kind = if is_leaderless { "leaderless" } else { "sharded" };
        return Err(format!("--read-from replica does not work in a {kind} cluster; remove it"));
    }
    Ok(())
}
