//! What all workers share: the keyspace, the log's queue, the gates, the configuration.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use trefoil_clock::{EpochTable, Identity, Lsn};
use trefoil_store::Keyspace;

use crate::acl::Acl;
use crate::agreement::Agreement;
use crate::applier::ApplyQueue;
use crate::auth;
use crate::client_counts::ClientCounts;
use crate::clients::Clients;
use crate::config::take_effect;
use crate::counters::Counters;
use crate::exclusive::{ExclusiveGate, Wake};
use crate::freshness::{Holders, Sessions};
use crate::log::{Fsync, LogQueue};
use crate::long_calls::LongCalls;
use crate::mail::{Mail, Post};
use crate::monitors::Monitors;
use crate::pause::Pause;
use crate::pubsub::hub::{Hub, Kind};
use crate::pubsub::{Outbox, Posted};
use crate::regions::{RegionMap, Regions};
use crate::replication::Replication;
use crate::scripting::Scripting;
use crate::session::Restrictions;
use crate::settings::{Quorums, Settings};
use crate::snapshot::SnapshotStatus;
use crate::timing::Timing;
use crate::tracking::Tracking;
use crate::waiters::Waiters;

/// See the module.
pub struct Node {
    /// The keyspace `default`.
    pub keyspace: Keyspace,
    /// The way to the log.
    pub log: Arc<LogQueue>,
    /// Its place among other nodes.
    pub replication: Replication,
    /// What the cluster decides, and what it is asked.
    pub agreement: Agreement,
    /// A leader's records on their way to the data.
    pub applier: ApplyQueue,
    /// What the sessions of a follower have seen.
    pub sessions: Sessions,
    /// All workers' batches, or one alone.
    pub exclusive: ExclusiveGate,
    /// The configuration in force.
    pub settings: Settings,
    /// Users and the log of denials.
    pub acl: Acl,
    /// How many connections there are.
    pub client_counts: ClientCounts,
    /// The registry of connections.
    pub clients: Clients,
    /// How workers reach each other.
    pub post: Arc<dyn Post>,
    /// Who wants a snapshot and how the last one went.
    pub snapshots: SnapshotStatus,
    /// What is counted besides the data.
    pub counters: Counters,
    /// What took long.
    pub timing: Timing,
    /// Who is shown every command.
    pub monitors: Monitors,
    /// Another one with every start: 40 hexadecimal digits.
    pub run_id: String,
    /// Reasons why commands of every session are looked at twice (a pause, for instance); 0: none.
    pub special: AtomicU64,
    /// Who listens to which channels.
    pub hub: Hub,
    /// The keys that clients may have cached.
    pub tracking: Arc<Tracking>,
    /// Messages that followers' clients are to get, or (of a follower) this node's.
    pub outbox: Outbox,
    /// Commands that take long.
    pub long_calls: LongCalls,
    pub(crate) scripting: Scripting,
    pub(crate) pause: Pause,
    /// Held by who finds out whether [`Node::RESTRAINED`] is to be set.
    restraint: Mutex<()>,
    /// Clients that wait for a list or a sorted set.
    pub(crate) waiters: Waiters,
    /// Other regions that write the same keyspace. None: there are none.
    pub regions: Option<Regions>,
    /// How many workers there are.
    pub workers: usize,
}

impl Node {
    /// In [`Node::special`]: CLIENT PAUSE.
    pub const PAUSED: u64 = 1;
    /// In [`Node::special`]: this node does not lead, or too few follow it.
    pub const RESTRAINED: u64 = 2;
    /// In [`Node::special`]: several regions write, who can't merge all there is.
    pub const MERGES: u64 = 4;
    /// In [`Node::special`]: a script has exceeded `busy-reply-threshold`.
    pub const BUSY: u64 = 32;

    /// A node around what recovery found.
    #[must_use]
    pub fn new(
        keyspace: Keyspace,
        log: Arc<LogQueue>,
        (identity, epochs): (Identity, EpochTable),
        workers: usize,
        settings: Settings,
        post: Arc<dyn Post>,
    ) -> Node {
        // Four more parties than workers: the applier, the peers thread, who merges, and snapshots.
        let exclusive = ExclusiveGate::new(workers + 4);
        let map =
            RegionMap::configured(&settings.replication).expect("it was checked at the start");
        // Who applies does not while others' records are merged: they count alike.
        let regions = map.map(|map| Regions::new(map, workers, workers + 2));
        let special = if regions.is_some() { Node::MERGES } else { 0 };
        let snapshots = SnapshotStatus::default();
        let applier = ApplyQueue::new(keyspace.sequencer().last_lsn());
        let node = Node {
            acl: Acl::new(keyspace.catalog()),
            keyspace,
            log,
            applier,
            replication: Replication::new(identity, epochs),
            agreement: Agreement::default(),
            sessions: Sessions::default(),
            exclusive,
            settings,
            client_counts: ClientCounts::new(workers),
            clients: Clients::default(),
            post,
            snapshots,
            special: AtomicU64::new(special),
            hub: Hub::new(),
            tracking: Arc::default(),
            outbox: Outbox::default(),
            long_calls: LongCalls::default(),
            scripting: Scripting::new(workers),
            pause: Pause::default(),
            restraint: Mutex::default(),
            waiters: Waiters::default(),
            regions,
            workers,
            counters: Counters::new(workers),
            timing: Timing::default(),
            monitors: Monitors::default(),
            run_id: new_run_id(),
        };
        node.replication.observe_stream_ms(node.keyspace.sequencer().last().hlc.millis());
        take_effect(&node);
        node
    }

    /// What [`trefoil_store::txn::Writer::following_ms`] is to be: asked for inside the exclusive gate,
    /// where the role stays what it is.
    #[inline]
    #[must_use]
    pub fn following_ms(&self) -> Option<u64> {
        let replication = &self.replication;
        if replication.is_leading() { None } else { Some(replication.stream_ms()) }
    }

    /// The applier's seat at the exclusive gate, and its counters in the keyspace.
    #[must_use]
    pub fn applier_seat(&self) -> usize {
        self.workers
    }

    /// Whether commands of every session are looked at twice because of the node's role. Those of a
    /// node that does not lead always are.
    pub(crate) fn restrain(&self) {
        // Two threads tell it, each of what it has changed itself: the later one sees both.
        let _telling = self.restraint.lock().unwrap_or_else(PoisonError::into_inner);
        let lapsed = self.agreement.lease.lapsed_ms().is_some();
        if lapsed || !self.replication.is_leading() || self.replication.is_blocked() {
            self.special.fetch_or(Node::RESTRAINED, Ordering::SeqCst);
        } else {
            self.special.fetch_and(!Node::RESTRAINED, Ordering::SeqCst);
        }
    }

    /// Nobody is shown the data from now on: it may hold what was never committed, or will be exchanged.
    pub(crate) fn hide(&self) {
        self.replication.hide(self.keyspace.sequencer().last_lsn());
    }

    /// Sends a message to all who listen to a channel. How many there are here. It must not be seen while what was written
    /// before it can still be lost.
    pub(crate) fn tell(&self, kind: Kind, channel: &[u8], payload: &[u8]) -> usize {
        let depends_on = self.keyspace.sequencer().last_lsn();
        if self.outbox.is_wanted() {
            let (channel, payload) = (channel.into(), payload.into());
            self.outbox.put(Posted { kind, channel, payload, after: depends_on });
            self.post.wake_peers();
        }
        self.hub.publish(&*self.post, kind, (channel, payload), depends_on)
    }

    /// Wakes those who wait at the exclusive gate.
    pub fn wake(&self, wake: Wake) {
        match wake {
            Wake::None => {}
            Wake::One(seat) if seat < self.workers => self.post.post(seat as u32, Mail::Wake),
            Wake::One(seat) if seat == self.applier_seat() => self.applier.wake(),
            Wake::One(_) => self.post.wake_peers(),
            Wake::All => {
                for worker in 0..self.workers {
                    self.post.post(worker as u32, Mail::Wake);
                }
                self.applier.wake();
                self.post.wake_peers();
            }
        }
    }

    /// What a new session may not do yet.
    #[must_use]
    pub fn first_restrictions(&self) -> Restrictions {
        let mut restrictions = Restrictions::default();
        if auth::is_required(self) {
            restrictions.set(Restrictions::UNAUTHENTICATED);
        }
        restrictions
    }

    /// The last record that this node's log answers for: it is written, and on disk if `fsync` is `always`.
    #[inline]
    #[must_use]
    pub fn acknowledged(&self) -> Lsn {
        match self.log.fsync() {
            Fsync::Always => self.log.durable(),
            Fsync::Everysec | Fsync::No => self.log.appended(),
        }
    }

    /// How many replicas take part in a command whose connection does not say it: one, where only this node writes.
    #[must_use]
    pub fn quorums(&self) -> Quorums {
        match &self.regions {
            None => Quorums { reads: 1, writes: 1 },
            Some(regions) => self.settings.replication.quorums(regions.quorum.replicas()),
        }
    }

    /// Replies may leave that depend on records up to this one.
    #[inline]
    #[must_use]
    pub fn released(&self) -> Lsn {
        self.released_by(None)
    }

    /// The same where these have to hold them. None: as many as the keyspace says, of all that lies here.
    #[inline]
    #[must_use]
    pub fn released_by(&self, holders: Option<Holders>) -> Lsn {
        if !self.agreement.lease.holds() {
            return Lsn::ZERO;
        }
        let remote = self.replication.remote();
        // A follower shows what its leader has let go.
        let regions = self.regions.as_ref().filter(|_| self.replication.is_leading());
        let remote = regions.map_or(remote, |regions| {
            let said = holders.and_then(|holders| Some(regions.quorum.number(holders.word?)));
            let shards = holders.and_then(|holders| holders.shards);
            let shards = shards.unwrap_or_else(|| regions.quorum.here());
            let replicas = said.unwrap_or_else(|| self.quorums().writes);
            remote.min(regions.quorum.released(replicas.into(), shards, || self.keyspace.written()))
        });
        // What a leader that others can follow acknowledges is in its log: if its process dies, the archive
        // shows what they did not get.
        let by_log = remote < Lsn(u64::MAX)
            || self.agreement.lease.is_required()
            || regions.is_some_and(|regions| regions.quorum.gates());
        match self.log.fsync() {
            Fsync::Everysec | Fsync::No if !by_log => remote,
            _ => self.acknowledged().min(remote),
        }
    }

    /// Whether replies may leave that have waited for this node's log, which answered for records up to `before`.
    #[must_use]
    pub fn lets_go(&self, before: Lsn) -> bool {
        let Some(regions) = &self.regions else { return self.released() > before };
        let holders = |word| Holders { word: Some(word), shards: None };
        let fewest = regions.quorum.fewest().map(holders);
        fewest.is_none_or(|fewest| self.released_by(Some(fewest)) > before)
    }

    /// The same for replies that were given in this reign. None: it is over, and what becomes of the
    /// records that they depend on is unknown.
    #[inline]
    #[must_use]
    pub fn released_in(&self, reign: u64, holders: Option<Holders>) -> Option<Lsn> {
        // In this order: a bound of the next reign is only seen together with that.
        let released = self.released_by(holders);
        (self.replication.reign() == reign).then_some(released)
    }

    /// Another number whenever replies may leave because other regions hold more.
    #[must_use]
    pub fn releases(&self) -> u64 {
        self.regions.as_ref().map_or(0, |regions| regions.quorum.releases())
    }

    /// Whether replies wait for anything.
    #[inline]
    #[must_use]
    pub fn is_gated(&self) -> bool {
        self.log.fsync() == Fsync::Always
            || self.waits_for_others()
            || self.agreement.lease.is_required()
    }

    /// Whether they wait for other nodes.
    #[inline]
    #[must_use]
    pub fn waits_for_others(&self) -> bool {
        self.replication.gates()
            || self.regions.as_ref().is_some_and(|regions| regions.quorum.gates())
    }

    /// Finds out anew how long commands have to take to be looked at more closely. To be called when
    /// anything has changed that decides it.
    pub fn decide_notice(&self) {
        self.monitors.while_none_comes(|is_empty| {
            let limit = if is_empty { self.settings.timing.limit_ns() } else { 0 };
            self.timing.set_notice_ns(limit);
        });
    }

    /// Whether commands are looked at twice.
    #[inline]
    #[must_use]
    pub fn is_special(&self) -> bool {
        self.special.load(Ordering::Relaxed) != 0
    }
}

/// From the hasher's own keys, which the operating system's randomness seeds.
fn new_run_id() -> String {
    use std::hash::{BuildHasher as _, RandomState};
    let words: [u64; 3] = std::array::from_fn(|i| RandomState::new().hash_one(i));
    format!("{:016x}{:016x}{:08x}", words[0], words[1], words[2] as u32)
}
