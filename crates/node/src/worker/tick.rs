//! A worker's periodic work: active expiry, and lazy freeing of large collections.
//!
//! Each tick grants a time budget. It is spent in slices with commands served in between. A scan that finds few expired
//! keys stops until the next tick.

use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use trefoil_replica::wal::LogHealth;
use trefoil_store::expiry::{ExpiryCursor, expire_step};
use trefoil_telemetry::timing::Event;

use super::Worker;

/// The budget per unit of effort: a quarter of a tick at the highest effort, and a tenth of that at the lowest.
const ALLOWANCE_PER_EFFORT: Duration = Duration::from_micros(2_500);
const EFFORT_MAX: u64 = 10;
/// The approximate maximum delay that this work adds to a command.
const SLICE: Duration = Duration::from_micros(500);
/// Steps between two clock reads.
const STEPS_PER_LOOK: usize = 16;
/// The slice for lazy freeing, which can take seconds in total.
const CLEARING_SLICE: Duration = Duration::from_micros(100);
/// Rows freed between two clock reads.
const ROWS_PER_LOOK: usize = 32;
/// A scan continues while at least one key in this many has expired.
const WORTH_ONE_IN: usize = 10;
/// The minimum number of keys and steps in a tick.
const KEYS_MIN: usize = 64;
const STEPS_MIN: usize = 512;

/// The time that a deterministic worker charges for the work between two clock reads.
const NOMINAL_LOOK: Duration = Duration::from_micros(25);

/// See [`trefoil_store::txn::Writer::stopwatch`].
pub(super) fn stopwatch_ms() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed().as_millis() as u64
}

/// Measures a slice of background work.
enum SliceTimer {
    Real(Instant),
    /// The nominal time that has been charged.
    Nominal(Duration),
}

impl SliceTimer {
    fn elapsed(&mut self) -> Duration {
        match self {
            SliceTimer::Real(start) => start.elapsed(),
            SliceTimer::Nominal(spent) => {
                *spent += NOMINAL_LOOK;
                *spent
            }
        }
    }
}

/// The remaining background work of this tick.
#[derive(Default)]
pub struct Chores {
    cursor: ExpiryCursor,
    /// The remaining budget.
    allowance: Duration,
    /// The steps taken in this tick.
    steps: usize,
    pub looked_at: usize,
    deleted: usize,
}

impl Chores {
    /// Whether the scan finds too few expired keys to continue.
    fn is_idle(&self) -> bool {
        (self.looked_at >= KEYS_MIN || self.steps >= STEPS_MIN)
            && self.deleted * WORTH_ONE_IN < self.looked_at.max(1)
    }
}

impl Worker {
    /// Keeps real time out of this worker's decisions, so that a simulation repeats exactly. Background work is
    /// budgeted by its amount, and a script never counts as slow.
    pub fn make_deterministic(&mut self) {
        self.is_deterministic = true;
        self.writer.stopwatch = || 0;
    }

    fn start_slice(&self) -> SliceTimer {
        match self.is_deterministic {
            true => SliceTimer::Nominal(Duration::ZERO),
            false => SliceTimer::Real(Instant::now()),
        }
    }

    /// A tick, about ten times a second.
    pub fn on_tick(&mut self) {
        self.reroute_blocked_clients();
        if self.index == 0 {
            self.sync_policies();
            self.drop_idle_caches();
            self.node.retain_for_slots();
        }
        let settings = &self.node.settings;
        self.node.applier.fit_to(settings.maxmemory.load(Relaxed));
        let active = settings.active_expire.load(Relaxed);
        let effort = settings.active_expire_effort.load(Relaxed).clamp(1, EFFORT_MAX) as u32;
        let cursor = std::mem::take(&mut self.chores.cursor);
        let allowance = if active { ALLOWANCE_PER_EFFORT * effort } else { Duration::ZERO };
        self.chores = Chores { cursor, allowance, ..Chores::default() };
    }

    /// Whether there is something left to do before the next tick.
    #[inline]
    #[must_use]
    pub fn has_chores(&self) -> bool {
        !self.chores.allowance.is_zero() || self.clears_away()
    }

    /// Whether this worker frees deleted collections. The first worker does so for all.
    fn clears_away(&self) -> bool {
        self.index == 0 && self.node.keyspace.has_lazy_frees()
    }

    /// Does one slice of background work. Call it within a turn.
    pub fn do_chores(&mut self) {
        let begun = Instant::now();
        self.do_slice();
        self.node.timing.on_event(Event::ExpireCycle, begun.elapsed());
    }

    fn do_slice(&mut self) {
        if self.clears_away() {
            let mut timer = self.start_slice();
            while timer.elapsed() < CLEARING_SLICE && self.node.keyspace.free_lazily(ROWS_PER_LOOK)
            {
            }
        }
        if self.chores.allowance.is_zero() {
            return;
        }
        let behind = self.node.log.holds_writes() || self.node.log.health() != LogHealth::Writing;
        let paused = self.node.held(self.writer.now_ms).is_some();
        if !self.pass.is_inside() || behind || paused {
            self.chores.allowance = Duration::ZERO;
            return;
        }
        let mut timer = self.start_slice();
        let shares = self.node.workers;
        let chores = &mut self.chores;
        loop {
            for _ in 0..STEPS_PER_LOOK {
                let step = expire_step(
                    &self.node.keyspace,
                    &mut self.writer,
                    &mut chores.cursor,
                    self.index,
                    shares,
                );
                chores.steps += 1;
                chores.looked_at += step.looked_at;
                chores.deleted += step.deleted;
                // One pass per tick, unless it found many expired keys.
                if chores.is_idle() || (step.wrapped && chores.deleted == 0) {
                    chores.allowance = Duration::ZERO;
                    return;
                }
            }
            let spent = timer.elapsed();
            if spent >= SLICE || spent >= chores.allowance {
                chores.allowance = chores.allowance.saturating_sub(spent);
                return;
            }
        }
    }
}
