//! Eviction: chooses the keys to delete when memory is short.
//!
//! The choice is approximate, as in Redis: a sample of keys is ranked, and a small pool keeps the
//! best candidates from one round to the next. Each eviction is a separate transaction that is
//! logged as a delete. It runs before the command that needs the memory takes its locks.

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
        if writer.following_ms.is_some() {
            return false;
        }
        if self.policy != Some(policy) {
            *self = Pool { policy: Some(policy), ..Pool::default() };
        } else if policy.ranking == Ranking::Random {
            self.candidates.clear();
        }
        // Candidates may have been deleted since they were sampled. If so, sample again.
        for _ in 0..64 {
            if !self.fill(keyspace, writer, policy, samples) {
                return false;
            }
            while let Some(candidate) = self.candidates.pop() {
                let key = keyspace.key(&candidate.key);
                if !writer.may_reclaim(keyspace, key.stripe() as u16)
                    || writer.is_foreign(keyspace, candidate.table, &candidate.key)
                {
                    continue;
                }
                let mut txn = Txn::single_in_table(keyspace, writer, candidate.table, &key);
                let still_may = txn.peek(&key).is_none_or(|meta| {
                    (policy.population == Population::AllKeys || meta.deadline.is_some())
                        && !(meta.kind == Kind::STREAM
                            && keeps_stream(candidate.table, &candidate.key))
                });
                // An expired key that was only hidden until now also frees its memory.
                let evicted = still_may && (txn.evict(&key) || txn.stamp().is_some());
                txn.commit();
                if evicted {
                    return true;
                }
            }
        }
        false
    }

    /// Adds a sample of keys to the pool. Returns whether the pool has any candidate.
    fn fill(
        &mut self,
        keyspace: &Keyspace,
        writer: &mut Writer,
        policy: Policy,
        samples: usize,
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
                let is_foreign = foreign_keys
                    .as_ref()
                    .is_some_and(|has| has(keyspace.db_of(table), entry.key()));
                if !is_exempt && !is_foreign && !is_internal_key(entry.key()) {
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
