//! A worker's background work: active expiry, eviction and lazy freeing.
//!
//! It runs in slices with commands served in between. With a backlog, a slice grows with the time
//! that those commands took, so the work keeps its share of a busy worker and delays a lightly
//! loaded one little.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use trefoil_replica::single_leader::replication::Role;
use trefoil_telemetry::timing::Event;

use super::Executor;
use super::expiry::Expiry;

/// The time between two ticks.
pub const TICK: Duration = Duration::from_millis(100);
/// The least expiry budget per unit of effort: a quarter of a tick at the highest effort, and a
/// tenth of that at the lowest.
const ALLOWANCE_PER_EFFORT: Duration = Duration::from_micros(2_500);
const EFFORT_MAX: u64 = 10;
/// A promoted follower starts active expiry after this many ticks. By then the other nodes listen
/// to it, and get the events of the keys that have expired during the failover.
const TAKEOVER_TICKS: u8 = 20;
/// The shortest slice of expiry, and of eviction and lazy freeing, which have no budget.
const EXPIRY_SLICE: Duration = Duration::from_micros(500);
const CLEARING_SLICE: Duration = Duration::from_micros(100);
const SLICE_MAX: Duration = Duration::from_millis(25);
/// Rows freed between two clock reads.
const ROWS_PER_LOOK: usize = 32;

/// The time that a deterministic worker charges for the work between two clock reads.
const NOMINAL_LOOK: Duration = Duration::from_micros(25);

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

/// The state of the background work.
#[derive(Default)]
pub(super) struct Background {
    expiry: Expiry,
    /// What is left of [`TAKEOVER_TICKS`].
    takeover_ticks: u8,
    /// See [`Executor::make_deterministic`].
    is_deterministic: bool,
    /// The current or last turn was outside the exclusive gate.
    pub(super) is_outside_gate: bool,
    /// The end of the last slice, if work was left. The worker has not slept since.
    paused_at: Option<Instant>,
}

impl Executor {
    /// Keeps real time out of this worker's decisions, so that a simulation repeats exactly.
    /// Background work is budgeted by its amount, and a script never counts as slow.
    pub fn make_deterministic(&mut self) {
        self.background.is_deterministic = true;
        self.writer.stopwatch = || 0;
    }

    pub(crate) fn is_deterministic(&self) -> bool {
        self.background.is_deterministic
    }

    /// The keys that active expiry has examined in this tick.
    #[must_use]
    pub fn examined_for_expiry(&self) -> usize {
        self.background.expiry.looked_at
    }

    fn start_slice(&self) -> SliceTimer {
        match self.background.is_deterministic {
            true => SliceTimer::Nominal(Duration::ZERO),
            false => SliceTimer::Real(Instant::now()),
        }
    }

    /// Gives expiry and eviction their budgets for the next tick.
    pub(in crate::worker) fn on_tick(&mut self) {
        let settings = &self.replica.settings;
        let ticks = &mut self.background.takeover_ticks;
        match self.replica.replication.role() {
            Role::Following => *ticks = TAKEOVER_TICKS,
            Role::Leading => *ticks = ticks.saturating_sub(1),
            Role::Recovering | Role::Loading | Role::Deposed => {}
        }
        let active = settings.active_expire.load(Relaxed) && *ticks == 0;
        let effort = settings.active_expire_effort.load(Relaxed).clamp(1, EFFORT_MAX) as u32;
        let least = if active { ALLOWANCE_PER_EFFORT * effort } else { Duration::ZERO };
        let expiry = &mut self.background.expiry;
        self.node.memory.on_expiry_tick(expiry.deleted, expiry.looked_at);
        expiry.on_tick(&self.replica.keyspace, least, self.replica.workers);
        self.check_remote_eviction();
        self.check_eviction_backlog();
    }

    /// Whether background work remains to be done before the next tick.
    #[inline]
    #[must_use]
    pub fn has_background_work(&self) -> bool {
        self.expires() || self.eviction.has_backlog || self.has_lazy_frees()
    }

    /// A backlog keeps its allowance while it is blocked, or frequent short blocks would starve it.
    #[inline]
    fn expires(&self) -> bool {
        let expiry = &self.background.expiry;
        !(expiry.allowance.is_zero() || (expiry.has_backlog() && self.is_expiry_blocked()))
    }

    fn is_expiry_blocked(&self) -> bool {
        self.background.is_outside_gate || self.holds_background_writes()
    }

    /// Whether this worker frees deleted collections. The first worker does so for all.
    fn has_lazy_frees(&self) -> bool {
        self.writer.worker == 0 && self.replica.keyspace.has_lazy_frees()
    }

    /// Does one slice of background work. Call it within a turn.
    pub fn do_background_work(&mut self) {
        let begun = Instant::now();
        self.background.is_outside_gate = !self.gate.is_inside();
        let commands = self.background.paused_at.map_or(Duration::ZERO, |at| begun - at);
        let slice = commands.clamp(CLEARING_SLICE, SLICE_MAX);
        if self.has_lazy_frees() {
            let mut timer = self.start_slice();
            while timer.elapsed() < slice && self.replica.keyspace.free_lazily(ROWS_PER_LOOK) {}
        }
        if self.expires() {
            let started = Instant::now();
            self.expire_slice(commands);
            let nanos = started.elapsed().as_nanos() as u64;
            self.node.counters.events.expiry_nanos.fetch_add(nanos, Relaxed);
        }
        self.replica.timing.on_event(Event::ExpireCycle, begun.elapsed());
        let mut timer = self.start_slice();
        self.evict_in_background(|| timer.elapsed() < slice);
        self.background.paused_at =
            (self.has_background_work() && !self.background.is_deterministic).then(Instant::now);
    }

    fn expire_slice(&mut self, commands: Duration) {
        let is_blocked = self.is_expiry_blocked();
        let mut timer = self.start_slice();
        let expiry = &mut self.background.expiry;
        let allowance = std::mem::take(&mut expiry.allowance);
        if is_blocked {
            return;
        }
        let share = expiry.budget.div_duration_f64(TICK - expiry.budget);
        let slice = commands.mul_f64(share).clamp(EXPIRY_SLICE, SLICE_MAX).min(allowance);
        while expiry.advance(&self.replica.keyspace, &mut self.writer, self.replica.workers) {
            let spent = timer.elapsed();
            if spent >= slice {
                expiry.allowance = allowance.saturating_sub(spent);
                let is_capped = u64::from(expiry.allowance.is_zero());
                self.node.counters.events.expiry_time_caps.fetch_add(is_capped, Relaxed);
                return;
            }
        }
    }
}
