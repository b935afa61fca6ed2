//! REPLICATION VERIFY: whether other regions hold the same as this one, stripe by stripe, while all go on writing.
//!
//! A stripe that was written to a moment ago can't be compared and is asked for again; one that is written to all the time is given
//! up.

use std::collections::{BTreeMap, VecDeque};

use trefoil_clock::{RegionId, Shards};
use trefoil_store::key::STRIPES;
use trefoil_store::record::codec::Table;
use trefoil_store::record::{DecodeError, Effect, Note};
use trefoil_store::txn::{Comparison, compare};

use crate::replica::Replica;

/// Stripes that are asked for with one question.
const QUESTION_MAX: usize = 16;
/// Stripes that are asked for and not yet compared: several questions are on their way at once.
pub(super) const ASKED_MAX: usize = 128;
/// So many times a stripe is asked for.
const TRIES_MAX: u32 = 5;

/// Whoever wanted to know has gone if he does not fetch it for so long.
const KEPT_MS: u64 = 5_000;

/// See the module.
pub(super) struct Verify {
    regions: BTreeMap<RegionId, Progress>,
    /// When all of it was known.
    ended_ms: Option<u64>,
}

/// How far it has come with a region.
#[derive(Default)]
struct Progress {
    /// Stripes that are still to be compared, and how often they were asked for.
    left: VecDeque<(Table, u16, u32)>,
    asked: VecDeque<(Table, u16, u32)>,
    /// What was told, and waits until all of it is here.
    told: VecDeque<Vec<u8>>,
    seen: Verified,
}

/// What a comparison with a region came to.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Verified {
    /// Stripes that hold the same.
    pub same: u64,
    /// Stripes that were written to all the time.
    pub busy: u64,
    /// The first key that does not: its table, its name.
    pub differs: Option<(Table, Box<[u8]>)>,
}

impl Verify {
    /// Of what lies both here and with each of the others.
    pub(super) fn new(node: &Replica, others: impl Iterator<Item = (RegionId, Shards)>) -> Verify {
        let tables: Vec<Table> = node.keyspace.tables().collect();
        let progress = |(region, shards): (_, Shards)| {
            let is_shared = |stripe: &usize| shards.has(node.keyspace.shard_of(*stripe));
            let stripes = (0..STRIPES).filter(is_shared);
            let left = stripes.flat_map(|at| tables.iter().map(move |it| (*it, at as u16, 0)));
            (region, Progress { left: left.collect(), ..Progress::default() })
        };
        Verify { regions: others.map(progress).collect(), ended_ms: None }
    }

    /// What a region is to be asked for next: three bytes for each stripe, its table and its number.
    pub(super) fn question(&mut self, region: RegionId) -> Option<Vec<u8>> {
        let progress = self.regions.get_mut(&region)?;
        let count = progress.left.len().min(QUESTION_MAX);
        if count == 0 || progress.asked.len() + count > ASKED_MAX {
            return None;
        }
        let asked: Vec<_> = progress.left.drain(..count).collect();
        let bytes = asked.iter().flat_map(|&(table, stripe, _)| {
            let [low, high] = stripe.to_le_bytes();
            [table, low, high]
        });
        let question = bytes.collect();
        progress.asked.extend(asked);
        Some(question)
    }

    /// A region has told these digests, each encoded.
    pub(super) fn on_told(&mut self, region: RegionId, digests: Vec<Vec<u8>>) {
        if let Some(progress) = self.regions.get_mut(&region) {
            progress.told.extend(digests);
        }
    }

    /// Compares what a region has told. No exclusive transaction runs meanwhile.
    pub(super) fn look(&mut self, node: &Replica, region: RegionId) -> Result<(), DecodeError> {
        let Some(progress) = self.regions.get_mut(&region) else { return Ok(()) };
        while let Some(told) = progress.told.front() {
            let Effect::Note(note) = Effect::decode(&mut &told[..])? else { return Ok(()) };
            let Note::Digest { table, stripe, .. } = note else { return Ok(()) };
            let is_it = |asked: &(Table, u16, u32)| (asked.0, asked.1) == (table, stripe);
            let Some(at) = progress.asked.iter().position(is_it) else {
                progress.told.pop_front();
                continue;
            };
            let comparison = compare(&node.keyspace, &note)?;
            if comparison == Comparison::TooEarly {
                return Ok(());
            }
            progress.told.pop_front();
            let tries = progress.asked.remove(at).map_or(0, |asked| asked.2);
            match comparison {
                Comparison::Same => progress.seen.same += 1,
                Comparison::Differs(key) => {
                    progress.seen.differs.get_or_insert((table, key));
                }
                _ if tries >= TRIES_MAX => progress.seen.busy += 1,
                _ => progress.left.push_back((table, stripe, tries + 1)),
            }
        }
        Ok(())
    }

    /// A link is gone: what was asked over it is asked again.
    pub(super) fn leave(&mut self, region: RegionId) {
        if let Some(progress) = self.regions.get_mut(&region) {
            progress.told.clear();
            progress.left.extend(progress.asked.drain(..));
        }
    }

    /// Whether nobody wants to know any more what it came to.
    pub(super) fn is_forgotten(&self, wall_ms: u64) -> bool {
        self.ended_ms.is_some_and(|ended| wall_ms > ended + KEPT_MS)
    }

    /// Whether all has just come to be known.
    pub(super) fn ends(&mut self, is_up: impl Fn(RegionId) -> bool, wall_ms: u64) -> bool {
        let ends = self.ended_ms.is_none() && self.end(is_up).is_some();
        if ends {
            self.ended_ms = Some(wall_ms);
        }
        ends
    }

    /// What it came to for each region, once that is known of all that can be heard.
    pub(super) fn end(
        &self,
        is_up: impl Fn(RegionId) -> bool,
    ) -> Option<Vec<(RegionId, Verified)>> {
        let is_done = |(region, progress): (&RegionId, &Progress)| {
            !is_up(*region) || (progress.left.is_empty() && progress.asked.is_empty())
        };
        let rows = self.regions.iter().map(|(region, progress)| (*region, progress.seen.clone()));
        self.regions.iter().all(is_done).then(|| rows.collect())
    }
}
