//! Paces active expiry.
//!
//! In each tick a worker continues its scan and takes a few random samples. Each goes on while it
//! finds enough expired data. The time budget doubles after a tick that ended with a backlog, and
//! halves otherwise.

use std::time::Duration;

use trefoil_store::Keyspace;
use trefoil_store::expiry::{ExpiryCursor, ExpiryProbe, ExpiryStep, expire_step, timed_keys};
use trefoil_store::record::codec::TABLES;
use trefoil_store::txn::Writer;

/// Three quarters of a tick. Deleting a key costs about as much as writing it, so this outruns any
/// client.
const BUDGET_MAX: Duration = Duration::from_millis(75);
/// Scan steps between two clock reads.
const STEPS_PER_LOOK: usize = 16;
/// The work continues while at least one key, or byte, in this many has expired.
const WORTH_ONE_IN: usize = 10;
/// The minimum number of keys or steps that the scan covers in a tick.
const KEYS_MIN: usize = 64;
const STEPS_MIN: usize = 512;
/// Within `STEPS_MIN`, the scan aims to pass all keys in this many ticks.
const TICKS_PER_PASS: usize = 600;
/// The keys that are sampled in a tick at least. The scan alone is enough for fewer keys.
const SAMPLED_KEYS_MIN: usize = 256;
/// A sample costs as much as this many keys, even if its stripe has fewer.
const SAMPLE_COST_MIN: usize = 16;
/// Limits the samples that follow the end of a backlog.
const CREDIT_MAX: usize = 20_000;

/// One worker's active expiry.
#[derive(Default)]
pub(super) struct Expiry {
    cursor: ExpiryCursor,
    probe: ExpiryProbe,
    /// The time for this tick, and what is left of it.
    pub(super) budget: Duration,
    pub(super) allowance: Duration,
    /// The keys that may still be sampled. Expired data earns more.
    credit: usize,
    credit_max: usize,
    average_key_bytes: u64,
    /// Set while the scan continues.
    scan: Option<Scan>,
    /// The keys that were examined in this tick.
    pub(super) looked_at: usize,
    pub(super) deleted: usize,
}

/// The scan's progress in this tick.
#[derive(Default)]
struct Scan {
    keys_min: usize,
    steps: usize,
    looked_at: usize,
    deleted: usize,
}

impl Scan {
    /// Returns whether the scan is done for this tick: after one pass, or when it finds too little.
    fn on_step(&mut self, step: ExpiryStep) -> bool {
        self.steps += 1;
        self.looked_at += step.looked_at;
        self.deleted += step.deleted;
        let has_covered = self.looked_at >= self.keys_min || self.steps >= STEPS_MIN;
        (has_covered && self.deleted * WORTH_ONE_IN < self.looked_at.max(1))
            || (step.wrapped && self.deleted == 0)
    }
}

impl Expiry {
    /// Starts a tick with a budget of at least `least`. Zero turns expiry off.
    pub(super) fn on_tick(&mut self, keyspace: &Keyspace, least: Duration, workers: usize) {
        let adapted = if self.has_backlog() { self.budget * 2 } else { self.budget / 2 };
        self.budget = if least.is_zero() { least } else { adapted.clamp(least, BUDGET_MAX) };
        (self.allowance, self.looked_at, self.deleted) = (self.budget, 0, 0);
        let timed = timed_keys(keyspace);
        let keys_min = KEYS_MIN.max(timed / workers / TICKS_PER_PASS);
        self.scan = Some(Scan { keys_min, ..Scan::default() });
        self.credit_max = if timed < SAMPLED_KEYS_MIN { 0 } else { timed.min(CREDIT_MAX) };
        self.credit = self.credit.max(SAMPLED_KEYS_MIN).min(self.credit_max);
        let keys: u64 = (0..TABLES).map(|db| keyspace.len(db)).sum();
        self.average_key_bytes = keyspace.memory() / keys.max(1);
    }

    /// Whether this tick has found expired data, and would find more.
    pub(super) fn has_backlog(&self) -> bool {
        self.credit > SAMPLED_KEYS_MIN || (self.scan.is_some() && self.deleted >= KEYS_MIN)
    }

    /// Does the work between two clock reads. Returns whether more is worthwhile.
    pub(super) fn advance(
        &mut self,
        keyspace: &Keyspace,
        writer: &mut Writer,
        workers: usize,
    ) -> bool {
        for _ in 0..STEPS_PER_LOOK {
            if self.scan.is_none() {
                break;
            }
            let step = expire_step(keyspace, writer, &mut self.cursor, writer.worker, workers);
            self.scan.take_if(|scan| scan.on_step(step));
            self.count(step);
        }
        if self.credit > 0 {
            let step = self.probe.step(keyspace, writer);
            let cost = if step.wrapped { usize::MAX } else { step.looked_at.max(SAMPLE_COST_MIN) };
            self.credit = self.credit.saturating_sub(cost);
            self.count(step);
        }
        self.scan.is_some() || self.credit > 0
    }

    fn count(&mut self, step: ExpiryStep) {
        self.looked_at += step.looked_at;
        self.deleted += step.deleted;
        let worth = step.deleted.max((step.freed_bytes / self.average_key_bytes.max(1)) as usize);
        self.credit = self.credit_max.min(self.credit + worth * WORTH_ONE_IN);
    }
}
