//! Paces eviction by bytes.
//!
//! A command frees a bounded amount before it runs, and background slices free the rest. A worker
//! that has added much more than it has evicted delays its writes, so large values cannot outrun
//! the eviction of small ones. Other excess, such as after `maxmemory` was lowered, delays nothing.
//!
//! Background eviction starts with a lowered limit or a command, which in the merging modes has to
//! be a write. A start with a mistyped `maxmemory`, or a standby region with a lower one, therefore
//! deletes nothing by itself.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Lsn, RegionId, Shards};
use trefoil_replica::health::readiness::readiness;
use trefoil_store::eviction::{Policy, Pool, Victim};
use trefoil_store::walk::Population;

use super::Executor;
use super::memory::Room;

/// The bytes that are evicted before one command, or between two clock reads in the background.
const STEP_BYTES: i64 = 8 << 10;
/// Writes wait while their worker has added this many bytes beyond the limit.
const DEBT_BYTES_MAX: u64 = 256 << 10;
/// A node that stores only some shards can fill up while the writers' nodes have room. It evicts
/// once their writes take it this fraction above its limit.
const FOREIGN_EXCESS_ONE_IN: u64 = 32;
/// Keys that their homes have been asked to evict count as freed, so that writes do not wait for a
/// round trip. They may take this fraction of the limit, and at most this many bytes.
const REQUESTED_ONE_IN: u64 = 16;
const REQUESTED_BYTES_MAX: u64 = 4 << 20;

/// One worker's eviction state.
#[derive(Default)]
pub(super) struct Eviction {
    pool: Pool,
    /// The other workers' bytes of data, cached for this turn.
    pub(super) others_bytes: Option<i64>,
    /// This worker's byte counter without its part of the excess.
    settled_bytes: i64,
    /// The limit and the excess at the last tick.
    last_tick: Option<(u64, u64)>,
    /// Background eviction has been started, and has not reached the limit.
    is_started: bool,
    /// It can continue before the next tick.
    pub(super) has_backlog: bool,
    /// The last record when a search found nothing. The next write or tick allows another search.
    exhausted_at: Option<(Lsn, Policy)>,
    /// Another region that is the home of a key which that search would otherwise have chosen.
    skipped_home: Option<RegionId>,
}

/// The outcome of a search for one key to evict.
#[derive(PartialEq, Eq)]
enum Search {
    /// It has been evicted, or its home has been asked to.
    Freed,
    /// It can be evicted once this region has confirmed its homes (ADR 78).
    Withheld,
    Exhausted,
}

impl Executor {
    /// Evicts one step's worth of keys while more than `limit` bytes are in use.
    #[cold]
    pub(super) fn evict(&mut self, limit: u64) -> Room {
        self.eviction.has_backlog = false;
        if !self.may_evict_now() {
            return Room::Enough;
        }
        let Some(policy) = self.policy_in_force() else { return Room::None };
        let window = (limit / REQUESTED_ONE_IN).min(REQUESTED_BYTES_MAX);
        let mut requested = self.open_requests();
        let goal = self.own_bytes() - requested as i64 - STEP_BYTES;
        let mut waits_for_homes = false;
        while self.own_bytes() - requested as i64 > goal
            && self.memory() > limit + requested.min(window)
        {
            let search =
                (requested <= window).then(|| self.evict_or_request(policy, &mut requested));
            if search == Some(Search::Freed) {
                continue;
            }
            waits_for_homes = requested > 0 || search == Some(Search::Withheld);
            if waits_for_homes {
                break;
            }
            // Another worker may have freed memory in the meantime.
            self.eviction.others_bytes = None;
            if self.memory() <= limit {
                return Room::Enough;
            }
            let (vitals, home) = (&self.replica.vitals, self.eviction.skipped_home);
            if let Some(home) = home {
                vitals.starved_by.store(home.0, Relaxed);
            }
            vitals.starved_ms.store(home.map_or(0, |_| self.writer.now_ms), Relaxed);
            return Room::None;
        }
        if self.memory() > limit {
            self.eviction.others_bytes = None;
        }
        let excess = self.memory().saturating_sub(limit + requested.min(window));
        let debt = self.debt(excess);
        let starts = debt > 0 || !self.replica.topology().merges();
        self.eviction.is_started = excess > 0 && (self.eviction.is_started || starts);
        self.eviction.has_backlog = self.eviction.is_started && !waits_for_homes;
        if debt <= DEBT_BYTES_MAX {
            return Room::Enough;
        }
        self.needs_timed_retry = true;
        Room::Soon
    }

    /// An eviction is a write, so it is skipped while writes are refused, delayed, paused or
    /// forwarded.
    pub(super) fn may_evict_now(&self) -> bool {
        !(self.is_following() || self.replica.follows_redis() || self.holds_background_writes())
    }

    /// The eviction policy, unless no key may be evicted.
    pub(super) fn policy_in_force(&self) -> Option<Policy> {
        // A migration relies on the keys that it has verified.
        let evicts = self.replica.settings.evicts() && !self.replica.is_importing();
        let policy = self.replica.settings.eviction_policy().filter(|_| evicts)?;
        Some(match is_planted(Defect::PersistentKeyEvicted) {
            true => Policy { population: Population::AllKeys, ..policy },
            false => policy,
        })
    }

    /// The memory that other homes have been asked to free, and that is still in use.
    fn open_requests(&mut self) -> u64 {
        if self.writer.foreign_keys.is_none() {
            return 0;
        }
        self.settle_requests();
        // The deletes that have ended requests are in another thread's count.
        self.eviction.others_bytes = None;
        self.node.remote_eviction.requested_bytes()
    }

    /// Evicts one key, or asks its home to and updates `requested`.
    fn evict_or_request(&mut self, policy: Policy, requested: &mut u64) -> Search {
        let (node, keyspace, now_ms) = (&self.node, &self.replica.keyspace, self.writer.now_ms);
        let search = Some((keyspace.sequencer().last_lsn(), policy));
        if self.eviction.exhausted_at == search {
            return Search::Exhausted;
        }
        let samples = self.replica.settings.maxmemory_samples.load(Relaxed) as usize;
        let keeps = |table, key: &[u8]| self.replica.is_slot_target(table, key);
        let (homes, has_skipped) = (self.homes.table.as_deref(), Cell::new(false));
        let is_withheld = |db, key: &[u8]| homes.is_some_and(|it| it.withholds(it.lookup(db, key)));
        // Withheld keys are ranked too, so that hotter keys are not evicted in their place.
        let may_choose = |db, key: &[u8]| {
            let may = is_withheld(db, key)
                || homes.is_some_and(|it| node.remote_eviction.may_request(it, db, key, now_ms));
            has_skipped.set(has_skipped.get() || !may);
            may
        };
        let (pool, writer) = (&mut self.eviction.pool, &mut self.writer);
        match pool.choose(keyspace, writer, policy, samples, keeps, may_choose) {
            Some(Victim::Evicted) => {}
            Some(Victim::Foreign(key)) if is_withheld(key.db, &key.name) => {
                return Search::Withheld;
            }
            Some(Victim::Foreign(key)) => {
                node.request_eviction(homes.expect("a request needs a table"), key, now_ms);
                *requested = node.remote_eviction.requested_bytes();
                if *requested > 0 {
                    self.replica.vitals.starved_ms.store(0, Relaxed);
                }
            }
            None => {
                // A second search tells whether the policy covers any of the skipped keys.
                let home_of = |db, key: &[u8]| {
                    let key_home = homes?.lookup(db, key);
                    key_home.home.filter(|_| key_home.awaits.is_none())
                };
                let has_home = |db, key: &[u8]| home_of(db, key).is_some();
                let skipped = has_skipped.get().then(|| {
                    Pool::default().choose(keyspace, writer, policy, samples, keeps, has_home)
                });
                self.eviction.skipped_home = match skipped.flatten() {
                    Some(Victim::Evicted) => return Search::Freed,
                    Some(Victim::Foreign(key)) => home_of(key.db, &key.name),
                    None => None,
                };
                self.eviction.exhausted_at = search;
                return Search::Exhausted;
            }
        }
        Search::Freed
    }

    /// Starts or resumes background eviction. Call it on each tick.
    pub(super) fn check_eviction_backlog(&mut self) {
        let settings = &self.replica.settings;
        let limit = if settings.evicts() { settings.data_limit() } else { u64::MAX };
        let excess = self.node.eviction_backlog();
        self.eviction.exhausted_at = None;
        let Some((last_limit, last_excess)) = self.eviction.last_tick.replace((limit, excess))
        else {
            self.eviction.settled_bytes = self.own_bytes();
            return;
        };
        let is_filled_by_peers = excess > last_excess.max(limit / FOREIGN_EXCESS_ONE_IN)
            && self.replica.keyspace.holdings().is_some_and(|it| !it.serves.includes(Shards::DATA));
        let starts = self.debt(excess) > 0
            || (self.writer.worker == 0 && (limit < last_limit || is_filled_by_peers));
        self.eviction.is_started = excess > 0 && (self.eviction.is_started || starts);
        self.eviction.has_backlog |= self.eviction.is_started;
    }

    /// Evicts until the node is within its limit or `has_time` returns false.
    pub(super) fn evict_in_background(&mut self, mut has_time: impl FnMut() -> bool) {
        self.eviction.has_backlog = self.eviction.has_backlog && self.may_evict_in_background();
        while self.eviction.has_backlog && has_time() {
            (self.eviction.has_backlog, self.eviction.others_bytes) = (false, None);
            self.room();
        }
    }

    /// Whether the node would accept a client's write. See `memory_for_changes` for the slots.
    pub(super) fn may_evict_in_background(&self) -> bool {
        let node = &self.replica;
        self.gate.is_inside()
            && !is_planted(Defect::NoBackgroundEviction)
            && !self.writer.hides_expired
            && node.control_plane.lease.expired_for_ms().is_none()
            && readiness(node).is_ok()
            && node.change_slots().iter().flat_map(|slot| &slot.into).all(|it| it.len_max > 0)
    }

    /// The part of `excess` that this worker's writes have caused.
    fn debt(&mut self, excess: u64) -> u64 {
        let own = self.own_bytes();
        self.eviction.settled_bytes = self.eviction.settled_bytes.clamp(own - excess as i64, own);
        own.abs_diff(self.eviction.settled_bytes)
    }

    pub(super) fn own_bytes(&self) -> i64 {
        self.replica.keyspace.tally(self.writer.worker).bytes.get()
    }
}
