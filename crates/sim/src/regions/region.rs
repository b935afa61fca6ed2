//! A region: one node, its disk and its clock.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use trefoil_clock::{Lsn, RegionId, Shards, VersionVector};
use trefoil_config::settings::{Fsync, majority};
use trefoil_log::FaultDisk;
use trefoil_node::node::Node;
use trefoil_replica::recovery::StartError;
use trefoil_replica::regions::Regions;
use trefoil_replication::multi_leader::LinkStatus;

use crate::data::Line;
use crate::life::{Life, Place, Setting, WORKERS};
use crate::model::State;
use crate::rng::Rng;

/// Clocks differ by less than a region waits for, milliseconds.
const SKEW_MS_MAX: u64 = 400;

thread_local! {
    static STEADY_MS: Cell<u64> = const { Cell::new(0) };
}

/// Milliseconds of the clock that nobody sets, and that goes as fast everywhere.
pub(super) fn steady_ms() -> u64 {
    STEADY_MS.get()
}

pub(super) fn set_steady_ms(now_ms: u64) {
    STEADY_MS.set(now_ms);
}

/// A simulated region: one node, whose disk and clock outlive its crashes.
pub(super) struct Region {
    pub(super) place: Place,
    pub(super) disk: FaultDisk,
    fsync: Fsync,
    clock: Arc<AtomicU64>,
    /// How much its clock is ahead, and may be.
    pub(super) skew_ms: u64,
    pub(super) skew_ms_max: u64,
    /// None: it is down.
    pub(super) life: Option<Life>,
}

impl Region {
    pub(super) fn new(place: Place, fsync: Fsync, rng: &mut Rng) -> Region {
        let mut region = Region {
            place,
            disk: FaultDisk::new(),
            fsync,
            clock: Arc::default(),
            skew_ms: 0,
            skew_ms_max: SKEW_MS_MAX,
            life: None,
        };
        region.skew(rng);
        region.set_clock(super::START_MS);
        region
    }

    /// Whether it found a snapshot.
    pub(super) fn start(
        &mut self,
        forgets_epochs: bool,
        rng: &mut Rng,
    ) -> Result<bool, StartError> {
        let (fsync, now_ms) = (self.fsync, &self.clock);
        let setting =
            Setting { boot: None, fsync, now_ms, region: Some(self.place), forgets_epochs };
        let (life, report) = Life::begin(&self.disk, setting, rng)?;
        life.node.replica.control_plane.lease.set_clock(steady_ms);
        self.life = Some(life);
        self.regions().begin_epoch(&self.node().replica, self.now_ms());
        Ok(report.snapshot_lsn.0 > 0)
    }

    /// The last record that is left for certain. None: it was down.
    pub(super) fn crash(&mut self, loses_power: bool, rng: &mut Rng) -> Option<Lsn> {
        let life = self.life.take()?;
        let (written, durable) = life.progress();
        drop(life);
        if !loses_power {
            return Some(written);
        }
        self.disk.crash(rng.roll());
        Some(durable)
    }

    /// It ends as a signal ends it, and goes on in the same epoch once it starts. Its last record.
    pub(super) fn stop(&mut self) -> Option<Lsn> {
        let life = self.life.as_mut()?;
        let is_clean = life.stop();
        let (written, durable) = life.progress();
        self.life = None;
        Some(if is_clean { durable } else { written })
    }

    pub(super) fn life(&mut self) -> &mut Life {
        self.life.as_mut().expect("it is up")
    }

    pub(super) fn node(&self) -> &Arc<Node> {
        &self.life.as_ref().expect("it is up").node
    }

    pub(super) fn regions(&self) -> &Regions {
        self.node().replica.regions.as_ref().expect("a node of several regions")
    }

    /// Which one it is.
    pub(super) fn number(&self) -> u32 {
        self.place.own
    }

    /// How many are more than half of those that have a key.
    pub(super) fn majority(&self) -> u8 {
        let Place { count, gone, copies, .. } = self.place;
        majority(copies.unwrap_or(count as usize - gone.iter().len())) as u8
    }

    /// What a key is about to quorums.
    pub(super) fn shard_of(&self, key: &str) -> Shards {
        let keyspace = &self.node().replica.keyspace;
        keyspace.shard_of(keyspace.key(key.as_bytes()).stripe()).into()
    }

    /// Whether a key is on its way, so that it lies in more regions than usual.
    pub(super) fn has_surplus(&self, key: &str) -> bool {
        let quorum = &self.regions().quorum;
        self.shard_of(key).iter().any(|shard| quorum.surplus(shard) > 0)
    }

    /// Whether everything that belongs there lies there, and nothing else.
    pub(super) fn is_arranged(&self) -> bool {
        let map = self.regions().map();
        let is_all = self.regions().shards() == map.shards_of(map.own());
        is_all && self.node().replica.keyspace.holdings().is_none_or(|it| it.takes.is_empty())
    }

    /// Whether a key lies there.
    pub(super) fn has(&self, key: &str) -> bool {
        self.regions().shards().includes(self.shard_of(key))
    }

    /// Whether all keys of a command lie there.
    pub(super) fn has_keys_of(&self, line: &Line) -> bool {
        line.keys().into_iter().all(|key| self.has(&String::from_utf8_lossy(&key)))
    }

    /// What lies both here and there.
    pub(super) fn shared(&self, other: &Region) -> Shards {
        self.regions().shards().among(other.regions().shards())
    }

    /// The part of what some region holds that is about some shards.
    pub(super) fn part(&self, contents: &State, shards: Shards) -> State {
        contents.clone().map(|db| {
            let is_part =
                |key: &[u8]| shards.includes(self.shard_of(&String::from_utf8_lossy(key)));
            db.into_iter().filter(|(key, _)| is_part(key)).collect()
        })
    }

    pub(super) fn link(&self, other: RegionId) -> LinkStatus {
        self.regions().link(other)
    }

    pub(super) fn set_clock(&mut self, now_ms: u64) {
        // It never goes back: a node that notices that waits.
        self.clock.fetch_max(now_ms + self.skew_ms, Relaxed);
    }

    pub(super) fn skew(&mut self, rng: &mut Rng) {
        self.skew_ms = rng.below(self.skew_ms_max);
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.clock.load(Relaxed)
    }

    /// Workers hand over what they have, or the log thread has its turn.
    pub(super) fn work(&mut self, rng: &mut Rng) {
        let worker = rng.below(WORKERS as u64 + 2) as usize;
        if worker < WORKERS {
            self.life().publish(worker);
        } else {
            self.life().drive_or_note_the_loss();
        }
    }

    pub(super) fn work_all(&mut self) {
        for worker in 0..WORKERS {
            self.life().publish(worker);
        }
        (0..3).for_each(|_| self.life().drive_or_note_the_loss());
    }

    pub(super) fn tick(&mut self) {
        self.regions().tick(&self.node().replica, self.now_ms());
        self.regions().validate();
    }

    pub(super) fn expire(&mut self, steps: u64) {
        let now_ms = self.now_ms();
        if !self.life().refuses() {
            self.life().expire(now_ms, steps);
        }
    }

    /// What it holds. What OBJECT ENCODING says is each region's own.
    pub(super) fn contents(&self) -> State {
        let contents = self.life.as_ref().expect("it is up").contents();
        contents.map(|db| db.into_iter().map(|(key, shown)| (key, shown.unmarked())).collect())
    }

    pub(super) fn clock(&self) -> VersionVector {
        self.node().replica.keyspace.clock()
    }

    /// Whether nothing more is remembered of who wrote what than has to be, and nothing is left
    /// that was to expire by then.
    pub(super) fn is_settled(&self, now_ms: u64) -> bool {
        // Values that compete are remembered until somebody writes over them.
        let (keyspace, mut contested) = (&self.node().replica.keyspace, 0);
        keyspace.contested(|_, _| {
            contested += 1;
            true
        });
        if keyspace.unsettled() > contested {
            return false;
        }
        let contents = self.contents();
        let mut shown = contents.iter().flat_map(|db| db.values());
        shown.all(|shown| shown.soonest().is_none_or(|soonest| soonest > now_ms))
    }
}
