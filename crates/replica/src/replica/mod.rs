//! The state that all threads of one replica share: its store, its log and its role.

mod admission;
mod announce;
mod branch;
mod changes;
mod client_ports;
mod clock;
mod commit;
mod control_plane;
mod damage;
mod data_origin;
mod downtimes;
mod feature_level;
mod homes;
mod migration;
mod notify;
mod pause;
mod reconfigure;
mod redis_source;

mod sharding;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use trefoil_clock::{EpochTable, Identity, Lsn};
use trefoil_config::region_map::RegionMap;
use trefoil_config::settings::Settings;
use trefoil_store::Keyspace;
use trefoil_telemetry::links::LinkTraffic;
use trefoil_telemetry::timing::Timing;

use crate::control::clock::NodeClock;
use crate::control::state::ControlPlane;
use crate::exclusive::{ExclusiveGate, GateHandle, Seat, Wake};
use crate::export::redis_links::RedisLinks;
use crate::export::state::BackupState;
use crate::feed::change_slots::SlotCache;
use crate::feed::notify::Notifier;
use crate::feed::outbox::{Kind, Outbox, Posted};
use crate::health::Vitals;
use crate::host::Host;
use crate::merging::homes::Homes;
use crate::merging::state::{MergeLocks, Merging, Slots};
use crate::repair::follower_comparison::FollowerComparison;
use crate::repair::rejoin::state::RejoinState;
use crate::repair::scrub::state::ScrubStatus;
use crate::single_leader::apply_queue::ApplyQueue;
use crate::single_leader::completions::Lookups;
use crate::single_leader::replication::{Replication, Role};
use crate::single_leader::sessions::Sessions;
use crate::storage::manifest::ManifestFile;
use crate::storage::snapshot::state::SnapshotStatus;
use crate::storage::wal::LogQueue;
use crate::topology::{SharedTopology, Topology};

pub use admission::good_followers;
pub use client_ports::ClientPorts;
pub use commit::{TermCheck, WriteQuorum};
pub use data_origin::DataOrigin;
pub use feature_level::FeatureLevels;
pub use homes::{HomeState, HomeStatus};
pub use migration::{Fence, Import, migration_mark};
pub use pause::Held;
pub use sharding::Sharding;

/// One copy of the data. It knows nothing of clients, and reaches them through its [`Host`].
pub struct Replica {
    /// The keyspace `default`.
    pub keyspace: Keyspace,
    /// The writers' side of [`Replica::topology`].
    pub topology: Arc<SharedTopology>,
    /// The queue to the log thread.
    pub log: Arc<LogQueue>,
    /// This node's role and replication status.
    pub replication: Replication,
    /// State shared with the control thread.
    pub control_plane: ControlPlane,
    /// The features that the cluster may use.
    pub feature_level: FeatureLevels,
    /// The routing table of a sharded cluster.
    pub sharding: Sharding,
    /// The rules of homed keys.
    pub homes: Homes,
    announced: client_ports::AnnouncedAddresses,
    /// The leader's records that are waiting to be applied.
    pub applier: ApplyQueue,
    /// The session clocks, used on a follower.
    pub sessions: Sessions,
    /// The gate that workers share for each batch, or take exclusively.
    pub exclusive: ExclusiveGate,
    /// The configuration in force.
    pub settings: Settings,
    /// Snapshot requests and results.
    pub snapshots: SnapshotStatus,
    /// Replication from and to Redis servers.
    pub redis: RedisLinks,
    migration: migration::Migration,
    /// Open exports and the status of the log archive.
    pub backup: BackupState,
    /// The checks of files and replicas.
    pub scrub: ScrubStatus,
    /// The state that lets this node rejoin if its files get damaged.
    pub rejoin: RejoinState,
    /// Requests to compare or resync followers.
    pub follower_comparison: FollowerComparison,
    /// The decoded slots of the changes feed.
    pub(crate) change_slots: SlotCache,
    /// The record that slots must pass before this shard or member leaves, once it has no keys to
    /// serve.
    pub(crate) drained_at: Mutex<Option<Lsn>>,
    /// This member is leaving, and no slot needs its log any more.
    pub(crate) is_feed_closed: AtomicBool,
    /// The process began with data, and the catalog does not have that restart yet.
    has_unstored_downtime: AtomicBool,
    /// The seat at the exclusive gate that the readers of the changes feed take turns in.
    changes_seat: Mutex<GateHandle>,
    /// Searches for the replies to forwarded commands.
    pub lookups: Lookups,
    /// The progress of the threads, and the problems found in it.
    pub vitals: Vitals,
    /// The slow log and latency events.
    pub timing: Timing,
    /// The traffic on the links to other servers.
    pub traffic: Arc<LinkTraffic>,
    /// Flags for conditions that put every command through extra checks, such as a pause. 0 means
    /// none.
    pub special: AtomicU64,
    /// Pub/sub messages for the followers' clients or, on a follower, for its own.
    pub outbox: Outbox,
    /// The demand for keyspace events, and those that wait for other nodes.
    pub notifier: Notifier,
    /// Serializes updates of [`Replica::WRITES_RESTRICTED`].
    admission_lock: Mutex<()>,
    /// Replication with other regions or leaderless nodes. In single-leader mode there are none.
    pub merging: Merging,
    /// How many workers there are.
    pub workers: usize,
    /// The process that runs this replica.
    pub host: Box<dyn Host>,
    /// The data directory's manifest. A node without a directory has none.
    pub manifest: OnceLock<ManifestFile>,
    /// The clock of the process. Without one, the replica trusts the time that it is given.
    pub clock: OnceLock<Arc<NodeClock>>,
    /// The version of the catalog's policies that is in force.
    pub(crate) applied_policies: Mutex<Option<u64>>,
    /// The names of those that the manifest may lack.
    pub(crate) unstored_policies: Mutex<Vec<&'static str>>,
    pause: pause::Pause,
}

impl Replica {
    /// In [`Replica::special`]: CLIENT PAUSE.
    pub const PAUSED: u64 = 1;
    /// In [`Replica::special`]: this node is not the leader, its lease has expired, or too few
    /// followers are attached.
    pub const WRITES_RESTRICTED: u64 = 2;
    /// In [`Replica::special`]: multi-leader or leaderless mode, which refuses some commands.
    pub const MERGES: u64 = 4;
    /// In [`Replica::special`]: a script has exceeded `busy-reply-threshold`.
    pub const BUSY: u64 = 32;

    /// Creates a replica from the result of recovery. It serves nothing until it is given a role.
    #[must_use]
    pub fn new(
        mut keyspace: Keyspace,
        log: Arc<LogQueue>,
        (identity, epochs): (Identity, EpochTable),
        workers: usize,
        settings: Settings,
        host: Box<dyn Host>,
    ) -> Replica {
        keyspace.databases = settings.databases.load(Ordering::Relaxed) as u8;
        let topology = Arc::new(SharedTopology::default());
        // The applier runs only on followers and the merger only on leaders, so they share a
        // counter slot.
        let merger = Slots { tally: workers, seat: Seat::Merger.slot(workers) };
        let threads = Merging::receiver_threads(workers);
        let lanes = if threads > 1 && keyspace.holdings().is_some() { threads } else { 0 };
        let lane = |at| Slots { tally: keyspace.add_tally(), seat: Seat::Lane(at).slot(workers) };
        let lanes: Vec<Slots> = (0..lanes).map(lane).collect();
        let merging = Merging::new(&settings, &topology, MergeLocks::new(merger, &lanes));
        let replica = Replica {
            applier: ApplyQueue::new(keyspace.sequencer().last_lsn()),
            has_unstored_downtime: (keyspace.sequencer().last_lsn() > Lsn::ZERO).into(),
            keyspace,
            log,
            replication: Replication::new(identity, epochs, Arc::clone(&topology)),
            control_plane: ControlPlane::default(),
            feature_level: FeatureLevels::new(identity.node),
            sharding: Sharding::new(Arc::clone(&topology)),
            homes: Homes::default(),
            announced: client_ports::AnnouncedAddresses::default(),
            sessions: Sessions::default(),
            // The slot after the last lane belongs to the snapshot thread.
            exclusive: ExclusiveGate::new(Seat::Lane(lanes.len()).slot(workers) + 1),
            changes_seat: Mutex::new(GateHandle::new(Seat::ChangesFeed.slot(workers))),
            change_slots: SlotCache::default(),
            drained_at: Mutex::default(),
            is_feed_closed: AtomicBool::new(false),
            settings,
            snapshots: SnapshotStatus::default(),
            redis: RedisLinks::default(),
            migration: migration::Migration::default(),
            backup: BackupState::default(),
            scrub: ScrubStatus::default(),
            follower_comparison: FollowerComparison::default(),
            rejoin: RejoinState::default(),
            lookups: Lookups::default(),
            vitals: Vitals::new(workers),
            timing: Timing::default(),
            traffic: Arc::default(),
            special: AtomicU64::new(if topology.get().merges() { Replica::MERGES } else { 0 }),
            outbox: Outbox::default(),
            notifier: Notifier::default(),
            admission_lock: Mutex::default(),
            merging,
            topology,
            workers,
            host,
            manifest: OnceLock::new(),
            clock: OnceLock::new(),
            applied_policies: Mutex::default(),
            unstored_policies: Mutex::default(),
            pause: Mutex::default(),
        };
        replica.replication.observe_stream_ms(replica.keyspace.sequencer().last().hlc.millis());
        replica.reconfigure();
        replica.update_write_admission();
        replica.retain_for_slots();
        replica
    }

    /// What kind of node this is.
    #[inline]
    #[must_use]
    pub fn topology(&self) -> Topology {
        self.topology.get()
    }

    /// The regions or leaderless nodes. A single-leader cluster is one member without a name.
    #[inline]
    #[must_use]
    pub fn members(&self) -> &RegionMap {
        self.merging.map()
    }

    /// Makes this replica the leader. Only for one without a replication driver, such as a cache.
    pub fn lead_alone(&self) {
        self.replication.set_role(Role::Leading);
        self.update_write_admission();
    }

    /// An empty replica with two workers, whose log is never written.
    #[cfg(test)]
    pub(crate) fn for_tests(host: impl Host + 'static) -> Arc<Replica> {
        Replica::configured_for_tests(host, Settings::default())
    }

    /// Like [`Replica::for_tests`], in the mode that the settings select.
    #[cfg(test)]
    pub(crate) fn configured_for_tests(
        host: impl Host + 'static,
        settings: Settings,
    ) -> Arc<Replica> {
        use trefoil_clock::{ClusterId, Hlc, NodeId};
        use trefoil_store::{KeyHasher, Sequencer};
        let sequencer = Sequencer::starting_after(Lsn::ZERO, Hlc::default());
        let mut keyspace = Keyspace::new(KeyHasher::new(42), sequencer, 3);
        if let Some(map) = RegionMap::configured(&settings.replication).expect("valid settings") {
            keyspace = map.prepare(keyspace);
        }
        let log = Arc::new(LogQueue::new(trefoil_config::settings::Fsync::No, Lsn::ZERO));
        let history = (Identity { node: NodeId(1), cluster: ClusterId(2) }, EpochTable::default());
        let replica = Replica::new(keyspace, log, history, 2, settings, Box::new(host));
        replica.lead_alone();
        Arc::new(replica)
    }

    /// A handle for a seat at the exclusive gate. Each seat may have only one in use.
    #[must_use]
    pub fn gate_handle(&self, seat: Seat) -> GateHandle {
        GateHandle::new(seat.slot(self.workers))
    }

    /// Wakes the threads that wait at the exclusive gate.
    pub fn wake(&self, wake: Wake) {
        match wake {
            Wake::None => {}
            Wake::One(seat) if seat < self.workers => self.host.wake_worker(seat),
            Wake::One(seat) if seat == self.applier_seat() => self.applier.wake(),
            Wake::One(_) => self.host.wake_peers(),
            Wake::All => {
                (0..self.workers).for_each(|worker| self.host.wake_worker(worker));
                self.applier.wake();
                self.host.wake_peers();
            }
        }
    }

    /// The value for [`trefoil_store::txn::Writer::following_ms`]. Call it inside the exclusive
    /// gate, where the role can't change.
    #[inline]
    #[must_use]
    pub fn following_ms(&self) -> Option<u64> {
        let replication = &self.replication;
        if replication.is_leading() { None } else { Some(replication.stream_ms()) }
    }

    /// The applier's slot in the exclusive gate and in the keyspace's counters.
    #[must_use]
    pub fn applier_seat(&self) -> usize {
        Seat::Applier.slot(self.workers)
    }

    /// Recomputes the `WRITES_RESTRICTED` flag from the role, the lease and write admission.
    pub fn update_write_admission(&self) {
        // Two threads call this, each after its own change. The lock makes the later one see both.
        let _guard = self.admission_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let is_expired = self.control_plane.lease.expired_for_ms().is_some();
        if is_expired || !self.replication.is_leading() || self.replication.is_blocked() {
            self.special.fetch_or(Replica::WRITES_RESTRICTED, Ordering::SeqCst);
        } else {
            self.special.fetch_and(!Replica::WRITES_RESTRICTED, Ordering::SeqCst);
        }
    }

    /// Stops serving reads, because the data may contain uncommitted records or is about to be
    /// replaced.
    pub fn hide(&self) {
        self.replication.hide(self.keyspace.sequencer().last_lsn());
    }

    /// Publishes a message to a channel and returns the number of local subscribers. Delivery waits
    /// until all earlier writes are committed.
    pub fn tell(&self, kind: Kind, channel: &[u8], payload: &[u8]) -> usize {
        let after = self.keyspace.sequencer().last_lsn();
        if self.outbox.is_wanted() {
            self.outbox.put(Posted {
                kind,
                channel: channel.into(),
                payload: payload.into(),
                after,
            });
            self.host.wake_peers();
        }
        self.host.publish(kind, (channel, payload), after)
    }

    /// The conditions of [`Replica::special`] that hold now.
    #[inline]
    #[must_use]
    pub fn conditions(&self) -> u64 {
        self.special.load(Ordering::Relaxed)
    }

    /// Whether commands need the extra checks.
    #[inline]
    #[must_use]
    pub fn is_special(&self) -> bool {
        self.conditions() != 0
    }
}
