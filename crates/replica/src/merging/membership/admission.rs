//! Gives a node its replica id before it loads any data: from its `members` file, from the cluster
//! that it joins, or by founding a cluster.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{PoisonError, RwLock};

use trefoil_clock::{ClusterId, NodeId, SortedSet};
use trefoil_cluster::bootstrap::Rank;
use trefoil_cluster::feature_level::Levels;
use trefoil_cluster::state::{Addresses, NodeName, PeerAddress, next_generation};
use trefoil_config::settings::Settings;
use trefoil_log::Disk;
use trefoil_membership::table::{Candidate, Command, Endpoints, Refusal, State, Table};
use trefoil_membership::{Founding, JoinRequest, Message, Stored};

use super::TICK_MS;
use super::error::MembershipError;
use super::messages::{CHANNEL, MembershipInput};
use crate::control::discovery::Discovery;
use crate::control::naming::own_name;
use crate::control::network::{ControlNetwork, Introduction};
use crate::control::removal::mark_removed;
use crate::health::{Cause, Problem};
use crate::repair::rejoin::Succession;
use crate::storage::data_dir::load_generation;
use crate::storage::manifest::{Manifest, founding_n, live_mode, read_members, write_members};

const ASK_INTERVAL_MS: u64 = 150;
const LOG_INTERVAL_MS: u64 = 2_000;
/// How long a founder waits for the join requests of the other initial nodes.
const FOUNDING_TIMEOUT_MS: u64 = 1_000;

/// Whether a starting node has live membership.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need {
    /// It is in single-leader mode, or has a static member list.
    No,
    /// It is new and has no `--mode`, so it takes the mode of its seeds.
    IfSeedsHaveIt,
    /// It needs an [`Admission`].
    Yes,
}

impl Need {
    /// Decides from the flags and the data directory.
    ///
    /// # Errors
    /// A file is unreadable.
    pub fn of<D: Disk>(
        settings: &Settings,
        disk: &D,
        manifest: &Manifest,
    ) -> Result<Need, MembershipError> {
        if read_members(disk)?.is_some() || live_mode(settings).is_some() {
            return Ok(Need::Yes);
        }
        let is_undecided = load_generation(disk).map_err(MembershipError::Read)? == 0
            && manifest.created_ms > 0
            && !["mode", "regions"].iter().any(|name| settings.is_given(name))
            && !settings.replication.is_witness()
            && !settings.replication.is_read_replica();
        Ok(if is_undecided { Need::IfSeedsHaveIt } else { Need::No })
    }
}

/// What the process knows about a starting node.
pub struct AdmissionOptions {
    /// Its id.
    pub node: NodeId,
    /// The addresses that it announces.
    pub addresses: Addresses,
    /// Whether other nodes can connect to it.
    pub has_peer_listener: bool,
    /// The `--join` addresses.
    pub seeds: Vec<PeerAddress>,
    /// A random id for the cluster, in case this node founds one.
    pub new_cluster: ClusterId,
    /// The node's time in Unix milliseconds.
    pub wall_ms: u64,
}

/// A node that is waiting to become a member.
pub struct Admission<D> {
    disk: D,
    seeds: Vec<PeerAddress>,
    request: JoinRequest,
    /// The memory limit that its share of the data must fit.
    limit: Option<u64>,
    /// The parameter `rejoin-after-removal`.
    rejoins: bool,
    /// The parameter `force-join`.
    is_forced: bool,
    /// Its configured name.
    name: Option<NodeName>,
    /// The damaged node that it replaces.
    predecessor: Option<NodeId>,
    generation: u64,
    /// The table from the `members` file.
    stored: Option<Stored>,
    /// The table of the cluster that this node would found.
    founding: Option<Stored>,
    /// The requests of the nodes that would found it together with this one.
    initial: Founding,
    /// Once bootstrap has chosen this node: the nodes that took part, and the end of the wait.
    chosen: Option<(SortedSet<NodeId>, u64)>,
    discovery: Discovery,
    ask_at_ms: u64,
    log_at_ms: u64,
    /// The last logged reason for waiting.
    logged: String,
    deadline_ms: u64,
}

/// A node that has its replica id, and a durable table that shows it.
pub struct Admitted {
    pub(super) stored: Stored,
    pub(super) endpoints: Endpoints,
    pub(super) generation: u64,
}

impl<D: Disk> Admission<D> {
    /// Reads the data directory. Call it before recovery counts this start.
    ///
    /// # Errors
    /// A file is unreadable, or the flags are invalid.
    pub fn new(
        settings: &Settings,
        disk: D,
        options: AdmissionOptions,
        now_ms: u64,
    ) -> Result<Admission<D>, MembershipError> {
        let AdmissionOptions { node, addresses, seeds, .. } = options;
        if !options.has_peer_listener {
            return Err(MembershipError::NoPeerListener);
        }
        let starts = load_generation(&disk).map_err(MembershipError::Read)?;
        let (stored, request) = (read_members(&disk)?, join_request(settings, node, addresses));
        let mut founding = None;
        if let Some(mode) = request.mode.filter(|_| stored.is_none()) {
            let (n, founder) = (founding_n(settings, mode)?, request.candidate_in(mode));
            let table = Table::found(options.new_cluster, mode, n, &founder);
            founding = Some(Stored::of_founder(table.map_err(MembershipError::InvalidName)?));
        }
        // A node that has restored a backup has its table already. Any other must not found without
        // it.
        let can_found = founding.is_some() && !settings.backup.restores();
        let rank = if can_found { Rank::Empty } else { Rank::Witness };
        let succession = Succession::read(&disk).map_err(MembershipError::Read)?;
        Ok(Admission {
            predecessor: succession.map(|it| it.predecessor().node),
            discovery: Discovery::new(settings, &seeds, node, rank, now_ms),
            generation: next_generation(starts, options.wall_ms),
            disk,
            seeds,
            request,
            limit: settings.join_memory_limit(),
            rejoins: settings.network.rejoins_after_removal.load(Relaxed),
            is_forced: settings.network.forces_join.load(Relaxed),
            name: own_name(settings).filter(|name| name.is_configured),
            stored,
            founding,
            initial: Founding::default(),
            chosen: None,
            ask_at_ms: now_ms,
            log_at_ms: now_ms + LOG_INTERVAL_MS,
            logged: String::new(),
            deadline_ms: now_ms,
        })
    }

    /// The table of the cluster that this node would found alone.
    #[must_use]
    pub fn into_founding(self) -> Option<Stored> {
        self.founding
    }

    /// What the network tells other nodes about this process.
    #[must_use]
    pub fn introduction(&self) -> Introduction {
        let address = self.request.candidate.endpoints.peer.clone();
        Introduction { address, generation: self.generation }
    }

    /// Why the node is not a member yet.
    pub fn problem(&self, network: &impl ControlNetwork) -> Problem {
        match self.logged.as_str() {
            "" => self.discovery.problem(network),
            reason => Cause::Unformed.because(format!("not in a cluster yet: {reason}")),
        }
    }

    /// The time at which the next step is due, unless a message arrives first.
    #[must_use]
    pub fn deadline(&self) -> u64 {
        self.deadline_ms
    }

    /// Returns the result once the node is a member. Its table has then completed the settings and
    /// the manifest, and the admission is over.
    ///
    /// # Errors
    /// The node cannot become a member.
    pub fn step(
        &mut self,
        now_ms: u64,
        settings: &Settings,
        manifest: &mut Manifest,
        network: &mut impl ControlNetwork,
        input: MembershipInput,
    ) -> Result<Option<Admitted>, MembershipError> {
        self.deadline_ms = now_ms + TICK_MS;
        let stored = match self.stored.take() {
            Some(stored) => stored,
            None => {
                let Some(stored) = self.enter(now_ms, manifest, network, input)? else {
                    return Ok(None);
                };
                write_members(&self.disk, &stored.encode()).map_err(MembershipError::Write)?;
                stored
            }
        };
        let Candidate { node, endpoints, .. } = &self.request.candidate;
        manifest.adopt(settings, &stored.table, *node)?;
        Ok(Some(Admitted { stored, endpoints: endpoints.clone(), generation: self.generation }))
    }

    /// Joins the seeds' cluster, or founds one if there are no seeds or bootstrap chooses this
    /// node.
    fn enter(
        &mut self,
        now_ms: u64,
        manifest: &mut Manifest,
        network: &mut impl ControlNetwork,
        input: MembershipInput,
    ) -> Result<Option<Stored>, MembershipError> {
        if self.seeds.is_empty() && self.founding.is_some() {
            return Ok(self.founding.take());
        }
        for (from, message) in input.dispatch(&mut self.discovery, network)? {
            if let Message::Join(request) = &message {
                self.initial.on_request(from.node, request.clone());
            }
            let reason = match message {
                Message::Wait(reason) => reason.replace(char::is_control, " "),
                // The operator has canceled this node's join.
                Message::Table(table)
                    if self.rejoins
                        && table.removed_nodes.contains(&self.request.candidate.node) =>
                {
                    mark_removed(&self.disk).map_err(MembershipError::Write)?;
                    return Err(MembershipError::Removed);
                }
                Message::Table(table) => match obstacle(&table, &self.request)? {
                    Some(reason) => reason,
                    None => return Ok(Some(Stored::of_joiner(*table))),
                },
                _ => continue,
            };
            self.discovery.on_joined();
            if self.log_at_ms <= now_ms && reason != self.logged {
                tracing::warn!("waiting to join the cluster: {reason}");
                self.logged = reason;
                self.log_at_ms = now_ms + LOG_INTERVAL_MS;
            }
        }
        if self.discovery.step(now_ms, network) {
            tracing::info!("founding the cluster: all --join nodes are new");
            self.chosen = Some((self.discovery.seed_nodes(network), now_ms + FOUNDING_TIMEOUT_MS));
        }
        if let Some((nodes, until_ms)) = &self.chosen
            && (self.initial.has_all(nodes, self.request.candidate.node) || *until_ms <= now_ms)
        {
            let table = self.founding.take().ok_or(MembershipError::NoMode)?.table;
            let level = Discovery::founding_level(self.request.candidate.node, nodes, network);
            if level > manifest.levels.required {
                manifest.levels = Levels::at(level);
            }
            return Ok(Some(Stored::of_founder(self.initial.extend(table, nodes, &self.seeds))));
        }
        if self.ask_at_ms <= now_ms {
            self.ask_at_ms = now_ms + ASK_INTERVAL_MS;
            let join = Some(match self.predecessor {
                Some(former) => Message::JoinReplacing(self.request.clone(), former),
                None => Message::Join(self.request.clone()),
            });
            let force = self.is_forced.then_some(Message::Force);
            let messages =
                [self.limit.map(Message::Limit), self.name.clone().map(Message::Name), force, join];
            for body in messages.iter().flatten().map(Message::encode) {
                self.seeds.iter().for_each(|seed| network.send(CHANNEL, None, seed, &body));
            }
        }
        Ok(None)
    }
}

impl Admitted {
    /// The id of the member table's cluster.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.stored.table.cluster
    }

    /// The nodes through which `node` joins its region. The region's first node has none.
    #[must_use]
    pub fn region_seeds(&self, node: NodeId) -> Vec<PeerAddress> {
        let region = self.stored.table.member_of(node).filter(|(_, it)| it.first_node != node);
        let nodes = region.into_iter().flat_map(|(_, region)| &region.nodes);
        // Its own address stays if it is the only one, so that an empty node never leads alone.
        let count = nodes.clone().count();
        nodes.filter(|(id, _)| **id != node || count == 1).map(|(_, at)| at.peer.clone()).collect()
    }
}

fn join_request(settings: &Settings, node: NodeId, addresses: Addresses) -> JoinRequest {
    let text = |setting: &RwLock<Vec<u8>>| {
        String::from_utf8_lossy(&setting.read().unwrap_or_else(PoisonError::into_inner))
            .into_owned()
    };
    let client = format!("{}:{}", addresses.client_host, addresses.client_port);
    let name = text(&settings.replication.region);
    let is_named = !name.is_empty();
    let name = match settings.network.configured_name() {
        _ if is_named => name,
        Some(name) => name.replace(['.', '_'], "-"),
        None => format!("node-{}", &node.to_string()[..8]),
    };
    let candidate =
        Candidate { node, name, endpoints: Endpoints { peer: addresses.peers, client } };
    let (zone, mode) = (text(&settings.replication.zone), live_mode(settings));
    JoinRequest { candidate, zone, is_named, mode }
}

/// The reason why this table does not admit the node yet. Fails if waiting cannot help.
fn obstacle(table: &Table, request: &JoinRequest) -> Result<Option<String>, MembershipError> {
    if let Some(mismatch) = request.mismatch(table) {
        return Err(MembershipError::Refused(mismatch));
    }
    match table.state_of(request.candidate.node) {
        State::Joining | State::Active | State::Leaving => Ok(None),
        State::Reserved => Ok(Some(table.progress().unwrap_or_default())),
        State::Removed => match table.after(&Command::Join(request.candidate_in(table.mode))) {
            Ok(_) => Ok(Some("a majority of its nodes has yet to accept the request".into())),
            Err(refusal @ (Refusal::Busy(_) | Refusal::Taken(_))) => Ok(Some(refusal.to_string())),
            Err(refusal) => Err(MembershipError::Refused(refusal.to_string())),
        },
    }
}
