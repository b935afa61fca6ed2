//! Answers a query from the local keyspace, in short steps that respect `scrub-bandwidth`.
//!
//! The steps run on replication threads, so they never wait for the merger or for a stripe.

use trefoil_clock::Shards;
use trefoil_replication::multi_leader::Throttle;
use trefoil_store::Keyspace;
use trefoil_store::crdt::clock_to_bytes;
use trefoil_store::record::codec::{TABLES, Table};
use trefoil_store::txn::{InspectedKey, StripeLocked, ValueHash};

use super::query::{self, Answer, Cursor, Query, Sample, Scope};
use crate::merging::multi_leader::state_transfer::served;
use crate::merging::state::Merging;
use crate::merging::state::passes::TIMEOUT_MS;
use crate::replica::Replica;

/// The work of one step and of its parts, in the equivalent of bytes hashed.
const STEP_COST: usize = 32 << 10;
const SEGMENT_COST: usize = 8;
const KEY_COST: usize = 64;
const SAMPLE_COST: usize = 256;
/// A page of names ends with the step that reaches either limit.
const PAGE_KEYS: usize = 1_024;
const PAGE_BYTES: usize = 256 << 10;

/// A query and its unfinished answer.
pub(crate) struct Inspection {
    /// `None` once all keys are read.
    query: Option<Query>,
    /// The shards that the query reads.
    shards: Shards,
    cursor: Cursor,
    answer: Answer,
    /// Unfinished hashes, each with the index of its bucket or sample.
    hashes: Vec<(usize, ValueHash)>,
    throttle: Throttle,
    /// Whether `scrub-bandwidth` applies.
    is_limited: bool,
    blocked_since_ms: Option<u64>,
    deadline_ms: u64,
}

impl Inspection {
    /// The payload that makes a peer call [`Inspection::lift_limit`] for the open query.
    pub(crate) const LIFT_LIMIT: &[u8] = &[];

    /// `query` is `None` if it could not be decoded.
    pub(super) fn new(keyspace: &Keyspace, query: Option<Query>) -> Inspection {
        let query = query.filter(Query::is_valid);
        let shards_of = |scope: &Scope| {
            let stripes = scope.stripes.clone();
            let shards: Shards = stripes.map(|stripe| keyspace.shard_of(stripe.into())).collect();
            shards.among(Shards::of_bits(scope.shards))
        };
        let mut cursor = Cursor::default();
        let (answer, shards) = match &query {
            None => (Answer::Unsupported, Shards::NONE),
            Some(Query::Sums(scope)) => {
                (Answer::Sums(vec![0; scope.buckets as usize]), shards_of(scope))
            }
            Some(Query::Names { scope, from, .. }) => {
                cursor = *from;
                (Answer::Names { keys: Vec::new(), next: None }, shards_of(scope))
            }
            Some(Query::Samples(keys)) => {
                let shards =
                    keys.iter().map(|key| keyspace.shard_of(keyspace.key(&key.1).stripe()));
                (Answer::Samples(Vec::new()), shards.collect())
            }
        };
        let (hashes, throttle, blocked_since_ms, deadline_ms) = Default::default();
        Inspection {
            query,
            shards,
            cursor,
            answer,
            hashes,
            throttle,
            is_limited: true,
            blocked_since_ms,
            deadline_ms,
        }
    }

    /// Accepts a peer's query.
    pub(crate) fn for_peer(keyspace: &Keyspace, payload: &[u8]) -> Inspection {
        Inspection::new(keyspace, query::decode(payload))
    }

    /// Like [`Inspection::step`], but encodes the answer.
    pub(crate) fn step_for_peer(&mut self, replica: &Replica, now_ms: u64) -> Option<Vec<u8>> {
        self.step(replica, &replica.merging, now_ms).map(|answer| query::encode(&answer))
    }

    /// Ignores `scrub-bandwidth` from now on, because a command waits for the answer.
    pub(crate) fn lift_limit(&mut self) {
        if std::mem::take(&mut self.is_limited) {
            self.deadline_ms = 0;
        }
    }

    /// When the next step is due.
    pub(crate) fn deadline_ms(&self) -> u64 {
        self.deadline_ms
    }

    /// Takes a step if one is due. The last one returns the answer.
    pub(super) fn step(
        &mut self,
        replica: &Replica,
        merging: &Merging,
        now_ms: u64,
    ) -> Option<Answer> {
        if now_ms < self.deadline_ms {
            return None;
        }
        let (keyspace, mut cost) = (&replica.keyspace, 0);
        if self.hashes.is_empty() {
            let read = || {
                has_all_of(replica, merging, self.shards).then(|| self.read(keyspace, &mut cost))
            };
            match merging.try_with_shared_gate(replica, read) {
                Some(None) => return Some(Answer::Unavailable),
                None | Some(Some(Err(StripeLocked))) if cost == 0 => {
                    self.deadline_ms = now_ms + 1;
                    let since_ms = *self.blocked_since_ms.get_or_insert(now_ms);
                    return (now_ms >= since_ms + TIMEOUT_MS).then_some(Answer::Unavailable);
                }
                _ => self.blocked_since_ms = None,
            }
        }
        cost += self.finish_hashes();
        let bandwidth = if self.is_limited { replica.settings.scrub.bandwidth() } else { 0 };
        self.throttle.on_sent(cost, bandwidth, now_ms);
        self.deadline_ms = self.throttle.next_ms();
        let is_done = self.query.is_none() && self.hashes.is_empty();
        is_done.then(|| std::mem::replace(&mut self.answer, Answer::Unavailable))
    }

    /// Reads the next keys under the merge lock.
    fn read(&mut self, keyspace: &Keyspace, cost: &mut usize) -> Result<(), StripeLocked> {
        let Inspection { cursor, hashes, .. } = self;
        let is_done = match (&self.query, &mut self.answer) {
            (Some(Query::Sums(scope)), _) => {
                scan(keyspace, scope, cursor, cost, |_, bucket, key, cost| {
                    hashes.push((bucket as usize, key.start_hash(cost)));
                })?
            }
            (Some(Query::Names { scope, buckets, .. }), Answer::Names { keys, next }) => {
                let has_ended = scan(keyspace, scope, cursor, cost, |table, bucket, key, _| {
                    keys.extend(buckets.binary_search(&bucket).map(|_| (table, key.name().into())));
                })?;
                *next = (!has_ended).then_some(*cursor);
                let bytes: usize = keys.iter().map(|(_, name)| name.len()).sum();
                has_ended || keys.len() >= PAGE_KEYS || bytes >= PAGE_BYTES
            }
            (Some(Query::Samples(keys)), Answer::Samples(samples)) => {
                while let Some((table, name)) =
                    keys.get(samples.len()).filter(|_| *cost < STEP_COST)
                {
                    let (token, clock) = keyspace.inspect_key(*table, name, |key| {
                        hashes.push((samples.len(), key.start_hash(cost)));
                    })?;
                    *cost += SAMPLE_COST + name.len();
                    samples.push(Sample { token, clock: clock_to_bytes(&clock), digest: None });
                }
                samples.len() == keys.len()
            }
            _ => true,
        };
        self.query.take_if(|_| is_done);
        Ok(())
    }

    /// Continues to hash large values, without a lock. Returns the cost.
    fn finish_hashes(&mut self) -> usize {
        let mut cost = 0;
        while let Some((index, hash)) = self.hashes.last_mut().filter(|_| cost < STEP_COST) {
            let Some(hash) = hash.step(&mut cost) else { continue };
            match &mut self.answer {
                Answer::Sums(sums) => sums[*index] = sums[*index].wrapping_add(hash),
                Answer::Samples(samples) => samples[*index].digest = Some(hash),
                _ => {}
            }
            self.hashes.pop();
        }
        cost
    }
}

/// Whether the keys of `shards` reflect exactly the writes that the version vector covers. They
/// need not during a state transfer, whose conflict handler arrives last.
fn has_all_of(replica: &Replica, merging: &Merging, shards: Shards) -> bool {
    let keyspace = &replica.keyspace;
    replica.replication.is_leading()
        && !merging.is_joining(replica)
        && served(replica).includes(shards)
        && keyspace.clock().includes_within(&keyspace.ahead(), shards.with(Shards::COMMON))
}

/// Visits one step's keys with their tables and buckets. Returns whether the scope has ended.
fn scan(
    keyspace: &Keyspace,
    scope: &Scope,
    cursor: &mut Cursor,
    cost: &mut usize,
    mut visit: impl FnMut(Table, u32, &InspectedKey<'_>, &mut usize),
) -> Result<bool, StripeLocked> {
    let shards = Shards::of_bits(scope.shards);
    while cursor.table < TABLES && *cost < STEP_COST {
        let (table, stripe) = (cursor.table, cursor.stripe.max(scope.stripes.start));
        if stripe >= scope.stripes.end || !keyspace.has_table(table) {
            *cursor = Cursor { table: table + 1, stripe: 0, place: 0 };
            continue;
        }
        let mut next = None;
        if shards.has(keyspace.shard_of(stripe.into())) {
            next = keyspace.inspect_segment((table, stripe), cursor.place, |key| {
                *cost += KEY_COST + key.name().len();
                visit(table, (key.name_hash() % u64::from(scope.buckets)) as u32, key, cost);
            })?;
            *cost += SEGMENT_COST;
        }
        *cursor = match next {
            Some(place) => Cursor { table, stripe, place },
            None => Cursor { table, stripe: stripe + 1, place: 0 },
        };
    }
    Ok(cursor.table >= TABLES)
}
