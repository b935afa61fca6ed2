//! Random samples of keys, for eviction, active expiry and RANDOMKEY.
//!
//! A stripe is drawn in proportion to its keys, and then keys within it. Every key therefore has
//! the same chance, however the keys are spread over slots and databases.

use crate::entry::Entry;
use crate::keyspace::Keyspace;
use crate::record::codec::{TABLES, Table};
use crate::tally::StripeCounts;
use crate::txn::Writer;

/// The weights are read again after this long, or after one draw for this many keys.
const WEIGHTS_AGE_MAX_MS: u64 = 100;
const KEYS_PER_DRAW: u64 = 16;
const DRAWS_MIN: u64 = 32;
/// RANDOMKEY gives up after this many expired keys.
const EXPIRED_KEYS_MAX: usize = 100;

/// Which keys a sample is drawn from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Population {
    /// All keys.
    AllKeys,
    /// Keys with a deadline. A sample may also contain hashes in which only fields have one.
    WithDeadline,
    /// Keys with a deadline, and hashes in which a field has one.
    Timed,
}

impl Population {
    fn count(self, counts: &StripeCounts) -> i64 {
        match self {
            Population::AllKeys => counts.keys.get(),
            Population::WithDeadline if counts.deadlines.get() == 0 => 0,
            Population::WithDeadline | Population::Timed => counts.timed.get(),
        }
    }
}

/// Stripes, each with the sum of its own weight and those before it.
#[derive(Default)]
struct Weights(Vec<(u64, Table, u16)>);

impl Weights {
    fn total(&self) -> u64 {
        self.0.last().map_or(0, |(sum, ..)| *sum)
    }

    /// Adds a table's eligible stripes. One with fewer than `run` keys yields all of them in a
    /// draw, so it weighs as much as a full run.
    fn add(
        &mut self,
        keyspace: &Keyspace,
        table: Table,
        (population, run): (Population, usize),
        is_eligible: impl Fn(u16) -> bool,
    ) {
        let keys = match population {
            Population::AllKeys => keyspace.sum(|tally| tally.keys(table)),
            Population::WithDeadline => keyspace.sum(|tally| tally.deadlines(table)),
            Population::Timed => keyspace.sum(|tally| tally.timed(table)),
        };
        if keys <= 0 {
            return;
        }
        for (number, stripe) in (0..).zip(keyspace.stripes(table)) {
            let keys = population.count(&stripe.counts);
            if keys > 0 && is_eligible(number) {
                self.0.push((self.total() + keys.max(run as i64) as u64, table, number));
            }
        }
    }

    fn pick(&self, random: u64) -> Option<(Table, u16)> {
        let point = random.checked_rem(self.total())?;
        let (_, table, stripe) = self.0[self.0.partition_point(|(sum, ..)| *sum <= point)];
        Some((table, stripe))
    }
}

/// Draws from the keys of all databases that a writer may expire or evict.
#[derive(Default)]
pub(crate) struct Sampler {
    weights: Weights,
    weighed_ms: u64,
    draws_left: u64,
}

impl Sampler {
    /// Visits up to `run` keys of one stripe under its lock. Returns false if there are no keys.
    /// Every call on one sampler has the same `population`. The sample is fair while `run` stays
    /// the same.
    pub(crate) fn draw(
        &mut self,
        keyspace: &Keyspace,
        writer: &mut Writer,
        (population, run): (Population, usize),
        mut visit: impl FnMut(Table, u16, Entry),
    ) -> bool {
        if self.draws_left == 0 || writer.now_ms.abs_diff(self.weighed_ms) >= WEIGHTS_AGE_MAX_MS {
            self.weights.0.clear();
            for table in (0..TABLES).filter(|table| keyspace.has_table(*table)) {
                let is_eligible = |stripe| writer.may_reclaim(keyspace, stripe);
                self.weights.add(keyspace, table, (population, run), is_eligible);
            }
            self.weighed_ms = writer.now_ms;
            let total = self.weights.total();
            self.draws_left = if total == 0 { 0 } else { DRAWS_MIN.max(total / KEYS_PER_DRAW) };
        }
        let Some((table, stripe)) = self.weights.pick(writer.random_u64()) else { return false };
        let mut is_outdated = true;
        if writer.may_reclaim(keyspace, stripe) {
            let held = keyspace.hold(table, stripe);
            let index = match population {
                Population::AllKeys => &held.state().index,
                Population::WithDeadline | Population::Timed => &held.state().deadlines,
            };
            let visit = |pointer| {
                is_outdated = false;
                visit(table, stripe, Entry::from_pointer(pointer));
            };
            index.visit_random(run, || writer.random_u64(), visit);
        }
        self.draws_left = if is_outdated { 0 } else { self.draws_left - 1 };
        true
    }
}

/// A live key of a database, chosen uniformly. `None` if there is none, or nearly all have expired.
pub fn random_key(keyspace: &Keyspace, writer: &mut Writer, db: u8) -> Option<Vec<u8>> {
    random_key_of_table(keyspace, writer, keyspace.table_of(db))
}

/// Like [`random_key`], but takes a table instead of a database number.
pub(crate) fn random_key_of_table(
    keyspace: &Keyspace,
    writer: &mut Writer,
    table: Table,
) -> Option<Vec<u8>> {
    let (mut weights, now_ms) = (Weights::default(), writer.stored_expiry_ms());
    let is_visible = |stripe| keyspace.serves(stripe) && !writer.hides(stripe);
    weights.add(keyspace, table, (Population::AllKeys, 1), is_visible);
    (0..EXPIRED_KEYS_MAX).find_map(|_| {
        let (_, stripe) = weights.pick(writer.random_u64())?;
        let mut key = None;
        let take = |pointer| {
            let entry = Entry::from_pointer(pointer);
            key = entry.deadline().is_none_or(|ms| ms > now_ms).then(|| entry.key().to_vec());
        };
        keyspace.hold(table, stripe).state().index.visit_random(1, || writer.random_u64(), take);
        key
    })
}
