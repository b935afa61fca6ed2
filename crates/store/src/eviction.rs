//! Eviction: chooses the keys to delete when memory is short.
//!
//! The choice is approximate, as in Redis: a sample of keys is ranked, and a small pool keeps the
//! best candidates from one round to the next. Each eviction is a separate transaction that is
//! logged as a delete. It runs before the command that needs the memory takes its locks.
//!
//! A key with its home in another region is ranked like any other, but only that home deletes it.

use crate::entry::Entry;
use crate::internal_keys::is_internal_key;
use crate::keyspace::Keyspace;
use crate::kind::Kind;
use crate::record::codec::Table;
use crate::txn::{Txn, Writer};
use crate::walk::{Population, Sampler};

/// The number of keys sampled per lock acquisition.
const RUN: usize = 5;
/// Bounds a round whose samples contain few evictable keys, such as among the replies of ONCE.
const DRAWS_MAX: usize = 512;
/// After this many draws without an evictable key, each draw takes a whole segment of the index.
const SHORT_DRAWS: usize = 16;
const LONG_RUN: usize = 256;

/// The number of candidates kept between rounds.
const POOL_LEN_MAX: usize = 16;

/// The order in which keys are evicted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ranking {
    /// Least recently used first.
    Lru,
    /// Least frequently used first.
    Lfu,
    /// In random order.
    Random,
    /// Earliest deadline first.
    Deadline,
}

/// An eviction policy other than `noeviction`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Policy {
    /// The keys that may be evicted.
    pub population: Population,
    /// The order in which they are evicted.
    pub ranking: Ranking,
}

/// The key that a round of eviction has chosen.
pub enum Victim {
    /// It has been deleted.
    Evicted,
    /// Its home must be asked to delete it.
    Foreign(ForeignKey),
}

/// A key that only another region may delete.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ForeignKey {
    /// Its database.
    pub db: u8,
    /// Its name.
    pub name: Vec<u8>,
    /// The memory that it takes.
    pub bytes: u64,
    version: u64,
}

impl ForeignKey {
    /// Whether the key is still as it was chosen. Call it outside of any transaction.
    #[must_use]
    pub fn is_unchanged(&self, keyspace: &Keyspace) -> bool {
        let table = keyspace.table_of(self.db);
        keyspace.with_entry(table, &self.name, Entry::version) == Some(self.version)
    }
}

/// The best eviction candidates found so far, ordered from worst to best.
#[derive(Default)]
pub struct Pool {
    candidates: Vec<Candidate>,
    sampler: Sampler,
    /// The policy that selected the candidates.
    policy: Option<Policy>,
}

struct Candidate {
    score: u64,
    table: Table,
    key: Vec<u8>,
}

impl Pool {
    /// Samples about `samples` more keys and evicts one. Returns false if there is nothing to
    /// evict, or on a follower, which leaves eviction to its leader. A stream is skipped if
    /// `keeps_stream` returns true for its table and key.
    pub fn evict_one(
        &mut self,
        keyspace: &Keyspace,
        writer: &mut Writer,
        policy: Policy,
        samples: usize,
        keeps_stream: impl Fn(Table, &[u8]) -> bool,
    ) -> bool {
        self.choose(keyspace, writer, policy, samples, keeps_stream, |_, _| false).is_some()
    }

    /// Like [`Pool::evict_one`], but may instead return one of the [`Writer::foreign_keys`], if
    /// `may_request` returns true for its database and name. That runs under a stripe's lock.
    pub fn choose(
        &mut self,
        keyspace: &Keyspace,
        writer: &mut Writer,
        policy: Policy,
        samples: usize,
        keeps_stream: impl Fn(Table, &[u8]) -> bool,
        may_request: impl Fn(u8, &[u8]) -> bool,
    ) -> Option<Victim> {
        if writer.following_ms.is_some() {
            return None;
        }
        if self.policy != Some(policy) {
            *self = Pool { policy: Some(policy), ..Pool::default() };
        } else if policy.ranking == Ranking::Random {
            self.candidates.clear();
        }
        // Candidates may have been deleted since they were sampled. If so, sample again.
        for _ in 0..64 {
            if !self.fill(keyspace, writer, policy, samples, &may_request) {
                return None;
            }
            while let Some(Candidate { table, key, .. }) = self.candidates.pop() {
                if evict_key(keyspace, writer, (table, &key), policy.population, &keeps_stream) {
                    return Some(Victim::Evicted);
                }
                let db = keyspace.db_of(table);
                if !writer.is_foreign(keyspace, table, &key) || !may_request(db, &key) {
                    continue;
                }
                let describe = |entry: Entry| {
                    let may_go = (policy.population == Population::AllKeys
                        || entry.deadline().is_some())
                        && !(entry.kind() == Kind::STREAM && keeps_stream(table, &key));
                    may_go.then(|| (entry.memory() as u64, entry.version()))
                };
                if let Some((bytes, version)) = keyspace.with_entry(table, &key, describe).flatten()
                {
                    return Some(Victim::Foreign(ForeignKey { db, name: key, bytes, version }));
                }
            }
        }
        None
    }

    /// Adds a sample of keys to the pool. Returns whether the pool has any candidate.
    fn fill(
        &mut self,
        keyspace: &Keyspace,
        writer: &mut Writer,
        policy: Policy,
        samples: usize,
        may_request: impl Fn(u8, &[u8]) -> bool,
    ) -> bool {
        let (run, wanted) = match policy.ranking {
            Ranking::Random => (1, 1),
            // One run may consist of hot keys only, so a pool starts with many.
            _ if self.candidates.is_empty() => (RUN, samples.max(POOL_LEN_MAX * RUN)),
            _ => (RUN, samples),
        };
        let (mut evictable, now_ms) = (0, writer.now_ms);
        let foreign_keys = writer.foreign_keys.clone();
        for draw in 0..DRAWS_MAX {
            let run = if evictable == 0 && draw >= SHORT_DRAWS { LONG_RUN } else { run };
            let consider = |table, _, entry: Entry| {
                let is_exempt =
                    policy.population != Population::AllKeys && entry.deadline().is_none();
                let is_out_of_reach = foreign_keys.as_ref().is_some_and(|has| {
                    let db = keyspace.db_of(table);
                    has(db, entry.key()) && !may_request(db, entry.key())
                });
                if !is_exempt && !is_out_of_reach && !is_internal_key(entry.key()) {
                    evictable += 1;
                    let score = score(keyspace, policy.ranking, entry, now_ms);
                    offer(&mut self.candidates, score, table, entry.key());
                }
            };
            if !self.sampler.draw(keyspace, writer, (policy.population, run), consider)
                || evictable >= wanted
            {
                break;
            }
        }
        !self.candidates.is_empty()
    }
}

/// Evicts the key with this table and name, if it is in `population` and this writer may delete it.
/// Returns whether that has freed memory. See [`Pool::evict_one`] for `keeps_stream`.
pub fn evict_key(
    keyspace: &Keyspace,
    writer: &mut Writer,
    (table, name): (Table, &[u8]),
    population: Population,
    keeps_stream: impl Fn(Table, &[u8]) -> bool,
) -> bool {
    let key = keyspace.key(name);
    if !writer.may_reclaim(keyspace, key.stripe() as u16)
        || writer.is_foreign(keyspace, table, name)
        || is_internal_key(name)
    {
        return false;
    }
    let mut txn = Txn::single_in_table(keyspace, writer, table, &key);
    let still_may = txn.peek(&key).is_none_or(|meta| {
        (population == Population::AllKeys || meta.deadline.is_some())
            && !(meta.kind == Kind::STREAM && keeps_stream(table, name))
    });
    // An expired key that was only hidden until now also frees its memory.
    let evicted = still_may && (txn.evict(&key) || txn.stamp().is_some());
    txn.commit();
    evicted
}

/// The key with the highest score is evicted first.
fn score(keyspace: &Keyspace, ranking: Ranking, entry: Entry, now_ms: u64) -> u64 {
    match ranking {
        Ranking::Lru => keyspace.access_mode().idle_ms(entry.access(), now_ms),
        Ranking::Lfu => 255 - u64::from(keyspace.access_mode().frequency(entry.access(), now_ms)),
        Ranking::Random => 0,
        Ranking::Deadline => u64::MAX - entry.deadline().unwrap_or(u64::MAX),
    }
}

fn offer(candidates: &mut Vec<Candidate>, score: u64, table: Table, key: &[u8]) {
    let full = candidates.len() == POOL_LEN_MAX;
    if full && candidates[0].score >= score
        || candidates.iter().any(|known| known.table == table && known.key == key)
    {
        return;
    }
    if full {
        candidates.remove(0);
    }
    let at = candidates.partition_point(|known| known.score < score);
    candidates.insert(at, Candidate { score, table, key: key.to_vec() });
}
