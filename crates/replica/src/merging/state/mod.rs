//! The state that the multi-leader and leaderless drivers share.
//!
//! Both modes replicate between peers that all accept writes: regions, or leaderless nodes. This
//! module holds their cores and locks; [`crate::merging::multi_leader`] and
//! [`crate::merging::leaderless`] drive them. Locks nest in this order: `passes`, `merge_locks`,
//! `endpoints` or `dialed`, `links`, `quorum_core`.

mod conflict_handler;
mod home_progress;
mod merge_locks;
mod merger;
pub(super) mod passes;
mod pressure;
mod queue_changes;
mod redial;
mod requested_pass;
mod tombstones;
mod unowned_keys;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use trefoil_clock::{ClusterId, Lsn, NodeId, RegionId, Shards, SortedMap};
use trefoil_cluster::sharding::ShardLeader;
use trefoil_config::map_history::MapHistory;
use trefoil_config::region_map::{Address, RegionMap};
use trefoil_config::settings::Settings;
use trefoil_replication::leaderless::{ExpiryGate, Quorum, Watermarks};
use trefoil_replication::multi_leader::{
    ClockSkew, LinkError, LinkStatus, Outage, RemoteRun, mask_bit,
};

use crate::peers::link::Hook;
use crate::sync::lock;
use crate::topology::SharedTopology;

pub use conflict_handler::{check as check_handler, handler_failures, handlers, handlers_of};
pub(super) use home_progress::HomeProgress;
pub(super) use merge_locks::Lane;
pub(crate) use merge_locks::{MergeLocks, Slots};
pub(super) use merger::{Counts, Merger};
pub use pressure::{Metadata, Pressure};
pub use queue_changes::QueueChanges;
pub(super) use redial::Redial;
pub use requested_pass::{Finding, PassReport, PeerReport, RequestedPass};
pub(super) use tombstones::Tombstones;
pub(super) use unowned_keys::UnownedKeys;

/// A peer whose link has been down this long has its records relayed by other peers.
const AWAY_MS: u64 = 2_000;
/// The same with quorums, where commands may be waiting for its last records.
const QUORUM_AWAY_MS: u64 = 100;

/// One replica's replication state towards its peers.
///
/// Every node has one. In single-leader mode it has no peers, and its operations do nothing or
/// report nothing, so their callers need not ask for the mode.
pub struct Merging {
    /// False in single-leader mode. Only a restart can change that.
    pub(super) is_enabled: bool,
    pub(super) maps: MapHistory,
    pub(super) merge_locks: MergeLocks,
    quorum_core: Mutex<Quorum>,
    /// The quorum core's results, which workers read without a lock.
    pub(super) quorum: Arc<Watermarks>,
    /// Until this time on the lease's clock, handoffs are likely to wait for the log.
    pub(super) hands_off_until_ms: AtomicU64,
    /// Write admission while CRDT metadata exceeds `maxmemory`.
    pub(super) pressure: Pressure,
    /// When other members last changed the keys that clients can block on.
    pub(super) queue_changes: QueueChanges,
    /// Ends a receiver's reconnect delay early.
    pub(super) redial: Redial,
    /// Has the receivers stepped at once: one may redial, has the records that it waited for, or
    /// needs another subscription.
    pub(super) wake_receivers: Hook,
    /// Called between two tries for the exclusive gate. A process with threads lets its workers
    /// run.
    pub(super) on_gate_busy: Hook,
    pub(super) links: Mutex<SortedMap<RegionId, LinkStatus>>,
    pub(super) endpoints: Mutex<SortedMap<RegionId, Arc<Endpoint>>>,
    /// The node that each link was last connected to, and its peer address.
    pub(super) dialed: Mutex<SortedMap<RegionId, (NodeId, Address)>>,
    /// The cluster id that each peer had in its last handshake.
    pub(super) cluster_ids: Mutex<SortedMap<RegionId, ClusterId>>,
    pub(super) retention: Mutex<Retention>,
    /// The merger's run as of the last complete message, for the senders.
    pub(super) remote_run: Mutex<RemoteRun>,
    pub(super) expiry_gate: Mutex<ExpiryGate>,
    pub(super) clock_skew: Mutex<ClockSkew>,
    pub(super) outage: Mutex<Outage>,
    pub(super) passes: Mutex<passes::Passes>,
    /// A bit for each peer that has found this node to have lost data.
    rejected_by: AtomicU64,
    /// A peer has writes of this leader that its directory, an older copy, lacks.
    pub(super) is_rolled_back: AtomicBool,
    /// This node's directory is a copy from before its peers joined, so it has no links to them.
    pub(super) is_old_copy: AtomicBool,
    /// Until this record is on disk, peers receive only synced records.
    pub(super) sync_barrier: AtomicU64,
    /// [`Correction::paused`] and [`Correction::is_slow`].
    pub(super) paused_shards: AtomicU64,
    pub(super) is_correcting_slowly: AtomicBool,
}

/// The client address of a member's node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Endpoint {
    /// The node's id.
    pub node: NodeId,
    /// Its host name or IP address.
    pub host: String,
    /// Its client port.
    pub port: u16,
}

/// The LSNs after which peers still need the log.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Retention {
    pub(super) by_all: Lsn,
    /// For the most advanced peer, if one is nearly caught up.
    pub(super) by_best: Option<Lsn>,
}

impl Merging {
    pub(crate) fn new(
        settings: &Settings,
        topology: &SharedTopology,
        merge_locks: MergeLocks,
    ) -> Merging {
        let settings = &settings.replication;
        let map = RegionMap::configured(settings).expect("it was checked at the start");
        map.iter().for_each(|map| topology.on_member_map(map));
        let is_enabled = map.is_some();
        let maps = match map {
            Some(map) => MapHistory::of(settings, map),
            None => MapHistory::new(RegionMap::named(&[""])),
        };
        let quorum = Quorum::new(maps.current());
        Merging {
            is_enabled,
            maps,
            merge_locks,
            quorum: quorum.watermarks(),
            quorum_core: Mutex::new(quorum),
            hands_off_until_ms: AtomicU64::new(0),
            pressure: Pressure::default(),
            queue_changes: QueueChanges::default(),
            redial: Redial::default(),
            wake_receivers: Hook::default(),
            on_gate_busy: Hook::default(),
            links: Mutex::default(),
            endpoints: Mutex::default(),
            dialed: Mutex::default(),
            cluster_ids: Mutex::default(),
            retention: Mutex::default(),
            remote_run: Mutex::default(),
            expiry_gate: Mutex::default(),
            clock_skew: Mutex::default(),
            outage: Mutex::default(),
            passes: Mutex::default(),
            rejected_by: AtomicU64::new(0),
            is_rolled_back: AtomicBool::new(false),
            is_old_copy: AtomicBool::new(false),
            sync_barrier: AtomicU64::new(0),
            paused_shards: AtomicU64::new(0),
            is_correcting_slowly: AtomicBool::new(false),
        }
    }

    /// The member table.
    #[inline]
    #[must_use]
    pub fn map(&self) -> &RegionMap {
        self.maps.current()
    }

    /// Drops the state of the link from a removed peer.
    pub(super) fn forget(&self, peer: RegionId) {
        lock(&self.endpoints).remove(&peer);
        lock(&self.links).remove(&peer);
        self.rejected_by.fetch_and(!mask_bit(peer), Relaxed);
    }

    /// The client address of this node, or the one at which `peer` was last seen leading.
    #[must_use]
    pub fn endpoint(&self, peer: RegionId) -> Option<Arc<Endpoint>> {
        lock(&self.endpoints).get(&peer).cloned()
    }

    /// The data shards that a member serves, as far as this node knows.
    #[must_use]
    pub fn served_by(&self, member: RegionId) -> Shards {
        let is_own = member == self.map().own();
        Shards::DATA.among(if is_own {
            self.quorum.served()
        } else {
            self.quorum.served_by(member)
        })
    }

    /// The merger, while nothing else is merged.
    pub(super) fn merger(&self) -> crate::sync::MutexGuard<'_, Merger> {
        self.merge_locks.alone()
    }

    /// Locks the quorum core. Data commands use [`Merging::quorum_marks`] instead.
    pub(super) fn quorum_core(&self) -> MutexGuard<'_, Quorum> {
        lock(&self.quorum_core)
    }

    /// The shards that this node serves, including the common one.
    #[must_use]
    pub fn shards(&self) -> Shards {
        self.map().copies().map_or(Shards::ALL, |_| self.quorum.served().with(Shards::COMMON))
    }

    /// The status of the link from `peer`.
    #[must_use]
    pub fn link(&self, peer: RegionId) -> LinkStatus {
        lock(&self.links).get(&peer).cloned().unwrap_or_default()
    }

    /// The estimated lag behind the freshest peers that form a majority with this node, so that
    /// one stopped peer does not make the others look stale. `None` if too few were ever heard.
    #[must_use]
    pub fn majority_lag_ms(&self, wall_ms: u64) -> Option<u64> {
        let peers: Vec<_> = self.map().others().map(|it| self.link(it).lag_ms(wall_ms)).collect();
        let needed = peers.len().div_ceil(2);
        let mut lags: Vec<u64> = peers.into_iter().flatten().chain([0]).collect();
        lags.sort_unstable();
        lags.get(needed).copied()
    }

    /// The link from `peer` failed with `error`, or came up.
    pub(super) fn set_link(&self, peer: RegionId, error: Option<LinkError>, wall_ms: u64) {
        if self.map().is_gone(peer) {
            return;
        }
        match &error {
            Some(it) if it.reports_lost_data() => {
                _ = self.rejected_by.fetch_or(mask_bit(peer), Relaxed);
            }
            // A rejection concerns a leader's data. A follower takes that of its own leader.
            None | Some(LinkError::NotLeader) => {
                _ = self.rejected_by.fetch_and(!mask_bit(peer), Relaxed);
            }
            Some(_) => {}
        }
        if error == Some(LinkError::NotLeader) {
            self.is_rolled_back.store(false, Relaxed);
        }
        let mut links = lock(&self.links);
        self.quorum_core().set_up(peer, error.is_none());
        let link = links.entry(peer).or_default();
        let has_failed = link.is_up && error.is_some();
        link.on_change(error, wall_ms);
        if has_failed {
            self.wake_receivers.call();
        }
    }

    pub(super) fn is_away(&self, peer: RegionId, wall_ms: u64) -> bool {
        let timeout_ms = if self.quorum.waits_for_acks() { QUORUM_AWAY_MS } else { AWAY_MS };
        self.link(peer).is_down_for(timeout_ms, wall_ms)
    }

    /// A lower bound on how far this node's clock is ahead of the peer's.
    #[must_use]
    pub fn ahead_ms(&self, peer: RegionId) -> Option<i64> {
        lock(&self.clock_skew).ahead_ms(peer)
    }

    /// The shortest recent round trip to a connected peer.
    #[must_use]
    pub fn round_trip_ms(&self, peer: RegionId) -> Option<u64> {
        lock(&self.clock_skew).round_trip_ms(peer)
    }

    /// Whether peers have found that this node lost data, so that its writes would never replicate.
    /// With `n`, a rejection can be temporary while shards move, and quorums guard writes.
    pub(crate) fn has_lost_data(&self) -> bool {
        self.is_rolled_back.load(Relaxed)
            || self.is_old_copy.load(Relaxed)
            || (self.rejected_by.load(Relaxed) != 0 && self.map().copies().is_none())
    }

    /// Panics if an invariant of a core does not hold; for tests and simulations.
    pub fn validate(&self) {
        let merger = self.merger();
        merger.stability.validate();
        merger.rebalancer.validate();
        self.quorum_core().validate();
    }
}

impl From<&ShardLeader> for Endpoint {
    fn from(leader: &ShardLeader) -> Endpoint {
        let ShardLeader { node, addresses, .. } = leader;
        Endpoint { node: *node, host: addresses.client_host.clone(), port: addresses.client_port }
    }
}
