//! The control-plane driver: connects Raft, leases, gossip and bootstrap to a node, without I/O.
//!
//! `trefoil_cluster` decides. This driver feeds it the node's state and passes its decisions on to
//! the replication driver, the workers, the network and the control log. The caller supplies the
//! time, the received messages and the results of [`StorageJob`]s.
//!
//! Invariant: the lease that workers see never ends later than the one that the cluster granted.

mod actions;
mod decommission;
mod gossip;
mod health;
mod messages;
mod policy;
mod proposals;
mod rejoin;
pub(crate) mod setup;
mod users;

use std::io;
use std::sync::Arc;

use trefoil_clock::{ClusterId, NodeId, SortedMap};
use trefoil_cluster::control::{
    Control, ControlOptions, ControlStart, Event, Region, RequestId, Ticket,
};
use trefoil_cluster::raft::{Index, StartError};
use trefoil_cluster::state::{KeyspacePolicy, Member, NodeName, PeerAddress};
use trefoil_gossip::Gossip;
use trefoil_replica::control::discovery::Discovery;
use trefoil_replica::control::naming::own_name;
use trefoil_replica::control::network::{ControlNetwork, Received, Rejection};
use trefoil_replica::control::storage::StorageJob;
use trefoil_replica::health::watchdog::Watchdog;
use trefoil_replica::storage::manifest::ManifestFile;
use trefoil_replica::sync::lock;

use crate::node::Node;
pub use setup::{ControlSetup, can_found};

/// The longest time between two steps of a cluster member. Heartbeats normally come sooner.
const TICK_MS: u64 = 75;

const COPIED_DIRECTORY: &str =
    "Was the data directory copied? Start additional nodes with an empty directory";

/// Why the node must stop.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// A later start of this node has replaced this process.
    #[error("the cluster has admitted a later start of this node at {0}. {COPIED_DIRECTORY}")]
    Superseded(PeerAddress),
    /// An earlier start of this node is still running.
    #[error("a node with this id is already running at {0}. {COPIED_DIRECTORY}")]
    Duplicate(PeerAddress),
    /// Raft cannot start from the stored state.
    #[error("cannot use the control log: {0}")]
    Start(StartError),
    /// The manifest cannot be written before the node founds or rejoins a cluster.
    #[error(transparent)]
    Manifest(#[from] io::Error),
}

/// The events since the last step.
#[derive(Default)]
pub struct ControlInput {
    /// Messages from other nodes.
    pub messages: Vec<Received>,
    /// The nodes that have closed their last connection and refused a new one.
    pub disconnected: Vec<NodeId>,
    /// Another node's refusal of this process.
    pub rejection: Option<Rejection>,
    /// The writes that have become durable, in order.
    pub persisted: Vec<Ticket>,
}

/// One node's control plane. All times are milliseconds on the clock of the node's lease.
pub struct ControlDriver<N> {
    node: Arc<Node>,
    network: N,
    control: Control,
    own: Member,
    /// The time of the current step. It never decreases.
    now_ms: u64,
    discovery: Discovery,
    /// Starts when the node first sees itself in a cluster.
    gossip: Option<Gossip>,
    gossip_seed: u64,
    gossip_refresh_at_ms: u64,
    users: users::UserSync,
    /// Writes that the caller has not taken yet.
    jobs: Vec<StorageJob>,
    watchdog: Watchdog,
    sample_at_ms: u64,
    /// The earliest time for the next warning about the timers.
    warn_at_ms: u64,
    /// The event after which this node no longer takes part in the control plane.
    halted: Option<Event>,
    /// The end of the granted lease, if the node has one.
    lease_until_ms: Option<u64>,
    /// The ids under which clients wait for the requests in progress.
    requests: SortedMap<RequestId, u64>,
    /// The policy that was last adopted or proposed.
    policy: Option<KeyspacePolicy>,
    /// The earliest time for the next look at the other regions' policies.
    inherit_at_ms: u64,
    /// The pending request that records this node's name, `replica-priority` or inherited policy.
    record_request: Option<RequestId>,
    name: Option<NodeName>,
    /// Whether this process has been a member.
    was_member: bool,
    place: Option<rejoin::Place>,
    /// The control log entry whose slot map the node routes by.
    slot_map_at: Option<(ClusterId, Index)>,
}

impl<N: ControlNetwork> ControlDriver<N> {
    /// Starts the control plane. `seed` determines its random timeouts and gossip targets.
    ///
    /// # Errors
    /// The control log's contents are unusable.
    pub fn new(
        node: Arc<Node>,
        setup: ControlSetup,
        network: N,
        seed: u64,
        now_ms: u64,
    ) -> Result<Self, ControlError> {
        let is_joining = setup.is_joining();
        let ControlSetup { own, seeds, raft, member_table, options, .. } = setup;
        let options = ControlOptions {
            seed,
            created_ms: node.replica.manifest.get().map_or(0, ManifestFile::created_ms),
            region: node.topology().merges().then(|| Region {
                id: node.replica.members().own().0,
                replication_factor: node.replica.members().copies(),
                member_table,
            }),
            ..options
        };
        let start = ControlStart { raft: Some(raft), ..setup::founding_state(&node, own.clone()) };
        let mut out = Vec::new();
        let mut control =
            Control::new(options, start, now_ms, &mut out).map_err(ControlError::Start)?;
        let name = own_name(&node.replica.settings);
        control.set_name(name.clone());
        control.set_predecessor(node.replica.rejoin.predecessor.get().map(|it| it.node));
        if is_joining {
            control.set_memory(node.replica.joining_memory());
            control.join(now_ms, seeds.clone(), &mut out);
        }
        let discovery = match control.is_joining() {
            true => {
                Discovery::new(&node.replica.settings, &seeds, own.node, setup::rank(&node), now_ms)
            }
            false => Discovery::default(),
        };
        let mut driver = ControlDriver {
            node,
            network,
            control,
            own,
            now_ms,
            discovery,
            gossip: None,
            gossip_seed: !seed,
            gossip_refresh_at_ms: 0,
            users: users::UserSync::default(),
            jobs: Vec::new(),
            watchdog: Watchdog::default(),
            sample_at_ms: 0,
            warn_at_ms: 0,
            halted: None,
            lease_until_ms: None,
            requests: SortedMap::new(),
            policy: None,
            inherit_at_ms: 0,
            record_request: None,
            name,
            was_member: false,
            place: None,
            slot_map_at: None,
        };
        driver.execute(out)?;
        Ok(driver)
    }

    /// Handles the input, the node's proposals and the timeouts that are due. Call it when there is
    /// input, after `Post::wake_control`, and at the [`Self::deadline`].
    ///
    /// Read `now_ms` after collecting `input`. A voter's promise then runs from no earlier than the
    /// arrival of the lease request. A leader's lease runs from `now_ms`, which is before its
    /// request is sent, so a slow step can only shorten it.
    ///
    /// # Errors
    /// The node must stop.
    pub fn step(&mut self, now_ms: u64, input: ControlInput) -> Result<(), ControlError> {
        self.now_ms = self.now_ms.max(now_ms);
        if let Some(rejection) = input.rejection {
            self.on_rejection(rejection)?;
        }
        let is_joining = self.control.is_joining();
        self.control.set_memory(if is_joining {
            self.node.replica.joining_memory()
        } else {
            self.node.replica.memory()
        });
        self.control.set_unread_changes(self.node.replica.has_unread_changes());
        for message in &input.messages {
            self.on_message(message)?;
        }
        for node in input.disconnected {
            let mut out = Vec::new();
            self.control.on_disconnected(self.now_ms, node, &mut out);
            self.execute(out)?;
        }
        self.step_discovery()?;
        for ticket in input.persisted {
            let mut out = Vec::new();
            self.control.on_persisted(self.now_ms, ticket, &mut out);
            self.execute(out)?;
        }
        self.submit_proposals()?;
        self.check_health()?;
        let check = lock(&self.node.replica.control_plane.log_check).take();
        self.jobs.extend(check.map(|it| StorageJob::Scrub(it, Arc::clone(&self.node.replica.log))));
        if self.control.deadline().is_some_and(|at_ms| at_ms <= self.now_ms) {
            let mut out = Vec::new();
            self.control.on_timeout(self.now_ms, &mut out);
            self.execute(out)?;
        }
        self.step_gossip();
        self.poll_users();
        self.note_place();
        self.publish_lease();
        Ok(())
    }

    /// The latest time for the next step.
    #[must_use]
    pub fn deadline(&self) -> u64 {
        let tick_ms =
            if self.node.topology().is_managed() { TICK_MS } else { Watchdog::INTERVAL_MS };
        let lease_end = self.lease_until_ms.filter(|&until_ms| until_ms > self.now_ms);
        let deadlines = [self.control.deadline(), self.gossip_deadline(), lease_end];
        deadlines.into_iter().flatten().fold(self.now_ms + tick_ms, u64::min)
    }

    /// Tells the other members that this node is shutting down. No step may follow.
    pub fn stop(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
        self.leave_gossip();
    }

    /// The writes for `ControlStorage::execute`, which must get them in this order.
    #[must_use]
    pub fn take_jobs(&mut self) -> Vec<StorageJob> {
        std::mem::take(&mut self.jobs)
    }

    /// The network, from which the caller collects the input.
    pub fn network_mut(&mut self) -> &mut N {
        &mut self.network
    }

    /// Shows the granted lease to the workers, or that it has expired.
    fn publish_lease(&self) {
        if let Some(until_ms) = self.lease_until_ms {
            self.node.replica.renew_lease(until_ms);
        }
        if self.node.replica.check_lease_expiry() {
            tracing::warn!(
                "leader lease expired: not serving until a majority of the cluster is reachable"
            );
        }
    }
}
