//! Starts an epoch and runs the timers: progress reports, log retention and metadata cleanup.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Epoch, Lsn, Origin, Shards};
use trefoil_config::region_map::Participation;
use trefoil_replication::leaderless::{ExpiryGate, Primaries};
use trefoil_replication::multi_leader::{RemoteRun, Stability};
use trefoil_store::Keyspace;
use trefoil_store::crdt::{RegionProgress, ShardOwnership};
use trefoil_store::txn::{hold, log_leadership_start};

use super::merge::are_writes_paused;
use crate::merging::state::{HomeProgress, Merger, Merging, Retention, UnownedKeys};
use crate::replica::Replica;
use crate::sync::lock;

/// The interval between progress reports: normally, and while a shard moves.
const TICK_MS: u64 = 200;
const MOVING_TICK_MS: u64 = 40;
/// The timers may run this early, so that a caller with the same interval misses no turn.
const EARLY_MS: u64 = 5;
/// A node is at rest once nothing has happened for this long.
const REST_AFTER_MS: u64 = 1_000;
/// A peer that lags by fewer progress reports than this is nearly caught up.
const RECENT: usize = 50;

impl Merging {
    /// This region's newest known epoch. The log's epochs don't show it if the data was seeded from
    /// another region.
    pub(crate) fn newest_epoch(&self, replica: &Replica) -> Epoch {
        let clock = replica.keyspace.clock();
        let own = clock.ends().filter(|end| end.origin.region() == self.map().own());
        own.map(|end| end.origin.epoch()).max().unwrap_or_default()
    }

    /// This node now leads its region. Called before the epoch's first command, while none runs.
    pub fn begin_epoch(&self, replica: &Replica, wall_ms: u64) {
        let mut merger = self.merger();
        let (keyspace, map) = (&replica.keyspace, self.map());
        let Some(mut report) = keyspace.standing() else { return };
        let writers = report.clock.ends().map(|end| end.origin.region());
        // The new epoch marks all earlier barriers as answered, so the gate must not poll
        // meanwhile.
        let mut expiry_gate = lock(&self.expiry_gate);
        *expiry_gate = ExpiryGate::default();
        self.quorum_core().begin_epoch(wall_ms);
        drop(expiry_gate);
        if report.clock.ends().any(|end| end.origin.region() != map.own()) {
            self.quorum_core().on_absence();
        }
        let joins = replica.settings.replication.region_joins.load(Relaxed)
            && report.clock.ends().all(|end| end.origin.region() == map.own());
        if map.copies().is_none() && (joins || map.participation() == Participation::Joining) {
            self.quorum_core().on_joining();
        }
        self.quorum_core().on_known_writers(&writers.filter(|it| *it != map.own()).collect());
        *lock(&self.retention) = Retention::default();
        *lock(&self.remote_run) = RemoteRun::default();
        self.reset_outage(keyspace, wall_ms);
        lock(&self.links).values_mut().for_each(|link| link.acked = None);
        if map.copies().is_some() {
            // An interrupted import starts again.
            let holdings = ShardOwnership { takes: Shards::NONE, ..report.holdings };
            report = report.with_holdings(holdings);
        }
        merger.stability = Stability::new(&report, map);
        for peer in map.others().filter(|_| map.copies().is_some()) {
            if let Some(owned) = merger.rebalancer.peers.of(peer) {
                merger.stability.matrix.set_shards(peer, owned.all());
            }
        }
        merger.tick_at_ms = wall_ms + TICK_MS;
        merger.writer.now_ms = wall_ms;
        let origin = Origin::of_region(map.own(), replica.replication.epoch());
        let origin = match is_planted(Defect::OriginReused) {
            true if report.origin.region() == map.own() => report.origin,
            _ => origin,
        };
        merger.log_progress(keyspace, RegionProgress { origin, ..report });
        let first = log_leadership_start(keyspace, &mut merger.writer);
        merger.stability.on_epoch_start(first);
        merger.rebalancer.begin_epoch(first);
        merger.orphans.on_epoch_start(keyspace.ahead());
        merger.unowned_keys = UnownedKeys::ANYWHERE;
        merger.remote_run = RemoteRun::default();
        self.merge_locks.end_runs(&merger);
        merger.homes = HomeProgress::default();
        merger.primaries_version = u64::MAX;
        merger.confirmed = Default::default();
        self.follow_catalog(replica, &mut merger);
        self.review_provisional(replica);
        replica.withhold_homes(wall_ms);
        merger.publish(replica);
        replica.log.pass_on();
        self.quorum.set_served(merger.served(keyspace));
        self.confirm_expiry(replica, wall_ms);
    }

    /// Runs whatever periodic work is due. Returns whether the node is at rest, so that the next
    /// call is needed only for the next progress report, or after a message.
    pub fn tick(&self, replica: &Replica, wall_ms: u64) -> bool {
        let steady_ms = replica.control_plane.lease.now_ms();
        let is_sloppy = replica.settings.replication.sloppy.load(Relaxed);
        self.quorum.set_sloppy(is_sloppy);
        // A hint may outlive its writer, and a stand-in cannot supply the base of an edit.
        let is_hinting = is_sloppy && self.map().others().any(|peer| !self.link(peer).is_up);
        replica.keyspace.set_logs_whole_strings(is_hinting);
        self.drive_quorum(replica, |core, out| core.on_timeout(steady_ms, out));
        self.confirm_expiry(replica, wall_ms);
        self.tick_homes(replica, wall_ms);
        self.relieve_pressure(&replica.keyspace, replica.settings.maxmemory.load(Relaxed), wall_ms);
        let is_waiting = self.awaits_peers(replica);
        let mut merger = self.merge_locks.beside_lanes();
        let last = replica.keyspace.sequencer().last_lsn();
        if merger.quiet_since.0 != last || is_waiting || merger.rebalancer.is_busy() {
            merger.quiet_since = (last, wall_ms);
        }
        let is_at_rest = wall_ms.abs_diff(merger.quiet_since.1) >= REST_AFTER_MS;
        // The second case is a wall clock that was set back.
        let is_due = wall_ms >= merger.tick_at_ms || wall_ms + TICK_MS < merger.tick_at_ms;
        let is_electing = self.quorum_core().primaries.is_electing();
        let has_backlog =
            merger.unowned_keys.is_due(wall_ms) || merger.tombstones.is_urgent(wall_ms);
        if !(is_due || is_electing || has_backlog) || merger.reserved_by.is_some() {
            return is_at_rest;
        }
        self.merge_locks.wait_for_lanes(&merger);
        merger.gate.begin(&replica.exclusive);
        let may_write = merger.gate.is_inside() && !are_writes_paused(replica, wall_ms);
        if may_write && replica.replication.is_leading() && !replica.log.is_behind() {
            let Merger { unowned_keys, writer, .. } = &mut *merger;
            unowned_keys.clear(&replica.keyspace, writer, wall_ms);
            self.run_elections(replica, &mut merger, wall_ms);
            if is_due {
                self.run_timers(replica, &mut merger, wall_ms);
            }
            self.purge_tombstones(&replica.keyspace, &mut merger, wall_ms);
            merger.publish(replica);
            replica.log.pass_on();
        }
        replica.wake(merger.gate.end(&replica.exclusive));
        drop(merger);
        replica.keyspace.drop_stable_metadata();
        is_at_rest
    }

    /// Whether anything goes on between the members that needs timers, and may write no record.
    fn awaits_peers(&self, replica: &Replica) -> bool {
        let (quorum, leads) = (&self.quorum, replica.replication.is_leading());
        self.are_homes_unsettled(replica)
            || (leads && !quorum.is_settled())
            || self.quorum_core().primaries.is_electing()
            || replica.keyspace.provisional().is_some_and(|it| !it.tainted().is_empty())
            || lock(&self.expiry_gate).is_waiting()
    }

    fn run_timers(&self, replica: &Replica, merger: &mut Merger, wall_ms: u64) {
        let (keyspace, map) = (&replica.keyspace, self.map());
        merger.writer.now_ms = wall_ms;
        let holds_back = replica.provisional().read(Primaries::holds_back_stability);
        if let Some(local) = keyspace.standing()
            && let Some(report) = merger.stability.on_timeout(local, holds_back)
        {
            merger.log_progress(keyspace, report);
        }
        self.tick_provisional(replica, merger);
        if map.others().any(|peer| merger.rebalancer.is_transferring(peer)) {
            merger.orphans.on_transfer();
        } else if let Some(orphans) = merger.orphans.on_timeout(wall_ms, map, &keyspace.clock()) {
            hold(keyspace, &mut merger.writer, &orphans);
        }
        self.rebalance(replica, merger, wall_ms);
        merger.tick_at_ms =
            wall_ms + if merger.rebalancer.is_busy() { MOVING_TICK_MS } else { TICK_MS - EARLY_MS };
        *lock(&self.retention) = retention(&merger.stability, keyspace);
        let stamp_ms = keyspace.sequencer().stamp_ms(wall_ms);
        self.pressure
            .lagging
            .store(merger.stability.lagging(map, &keyspace.clock(), stamp_ms), Relaxed);
        self.publish_acked(&merger.stability, keyspace);
    }

    /// Translates each peer's reported version vector into a position in the local log.
    fn publish_acked(&self, stability: &Stability, keyspace: &Keyspace) {
        // Read first, so that the version vector covers at least the records up to here.
        let end = keyspace.sequencer().last_lsn();
        let (map, clock, held) = (self.map(), keyspace.clock(), keyspace.held_by_all(Shards::ALL));
        for (peer, (theirs, shards)) in map.others().zip(stability.matrix.rows()) {
            let acked = if stability.has_caught_up(peer, map, &clock.within(shards), &held) {
                Some(end)
            } else {
                keyspace.reached_by(theirs, shards)
            };
            debug_assert!(acked <= Some(end), "a peer acknowledges only records that exist");
            if let Some(link) = lock(&self.links).get_mut(&peer) {
                link.acked = link.acked.max(acked);
            }
        }
    }
}

/// A peer's stream can resume at the newest local progress report that its version vector covers.
fn retention(stability: &Stability, keyspace: &Keyspace) -> Retention {
    let holds = |(clock, shards)| keyspace.reached_by(clock, shards).map(|lsn| Lsn(lsn.0 - 1));
    let needed: Vec<Option<Lsn>> = stability.matrix.rows().map(holds).collect();
    let by_all = needed.iter().map(|lsn| lsn.unwrap_or(Lsn::ZERO)).min();
    // A sole member keeps no log for others: the next one starts with a state transfer.
    let by_all = by_all.unwrap_or_else(|| keyspace.sequencer().last_lsn());
    let recent = keyspace.stood_before(RECENT).unwrap_or_default();
    let by_best = needed.into_iter().flatten().filter(|lsn| *lsn >= recent).max();
    Retention { by_all, by_best }
}
