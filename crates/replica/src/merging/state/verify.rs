//! REPLICATION VERIFY: compares stripe digests with each peer while writes continue.
//!
//! A recently written stripe can't be compared. It is retried a few times and then reported as
//! busy.

use std::collections::VecDeque;

use trefoil_clock::{RegionId, Shards, SortedMap};
use trefoil_store::Keyspace;
use trefoil_store::key::STRIPES;
use trefoil_store::record::codec::Table;
use trefoil_store::record::{DecodeError, Effect, Note};
use trefoil_store::txn::{Comparison, compare};

/// Stripes per request.
const REQUEST_MAX: usize = 16;
/// Stripes requested from one peer but not yet compared.
pub(crate) const IN_FLIGHT_MAX: usize = 128;
const TRIES_MAX: u32 = 5;

/// How long an unfetched result is kept.
const KEPT_MS: u64 = 5_000;

/// One comparison with all peers.
pub(crate) struct Verify {
    peers: SortedMap<RegionId, Progress>,
    ended_ms: Option<u64>,
}

#[derive(Default)]
struct Progress {
    /// Table, stripe and number of attempts.
    left: VecDeque<(Table, u16, u32)>,
    in_flight: VecDeque<(Table, u16, u32)>,
    /// Encoded digests that wait until the local stripe has caught up with them.
    digests: VecDeque<Vec<u8>>,
    result: Verified,
}

/// The result of a comparison with one peer.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Verified {
    /// Stripes that match.
    pub same: u64,
    /// Stripes that were written during every attempt.
    pub busy: u64,
    /// The table and name of the first key that differs.
    pub differs: Option<(Table, Box<[u8]>)>,
}

impl Verify {
    /// Compares the given shards with each peer.
    pub(crate) fn new(
        keyspace: &Keyspace,
        others: impl Iterator<Item = (RegionId, Shards)>,
    ) -> Verify {
        let tables: Vec<Table> = keyspace.tables().collect();
        let progress = |(peer, shards): (_, Shards)| {
            let is_shared = |stripe: &usize| shards.has(keyspace.shard_of(*stripe));
            let stripes = (0..STRIPES).filter(is_shared);
            let left = stripes.flat_map(|at| tables.iter().map(move |it| (*it, at as u16, 0)));
            (peer, Progress { left: left.collect(), ..Progress::default() })
        };
        Verify { peers: others.map(progress).collect(), ended_ms: None }
    }

    /// The next request to `peer`: a table byte and a little-endian `u16` for each stripe.
    pub(crate) fn request(&mut self, peer: RegionId) -> Option<Vec<u8>> {
        let progress = self.peers.get_mut(&peer)?;
        let count = progress.left.len().min(REQUEST_MAX);
        if count == 0 || progress.in_flight.len() + count > IN_FLIGHT_MAX {
            return None;
        }
        let in_flight: Vec<_> = progress.left.drain(..count).collect();
        let bytes = in_flight.iter().flat_map(|&(table, stripe, _)| {
            let [low, high] = stripe.to_le_bytes();
            [table, low, high]
        });
        let request = bytes.collect();
        progress.in_flight.extend(in_flight);
        Some(request)
    }

    pub(crate) fn on_digests(&mut self, peer: RegionId, digests: Vec<Vec<u8>>) {
        if let Some(progress) = self.peers.get_mut(&peer) {
            progress.digests.extend(digests);
        }
    }

    /// Checks the peer's digests. The caller holds the shared side of the exclusive gate.
    pub(crate) fn compare(
        &mut self,
        keyspace: &Keyspace,
        peer: RegionId,
    ) -> Result<(), DecodeError> {
        let Some(progress) = self.peers.get_mut(&peer) else { return Ok(()) };
        while let Some(digests) = progress.digests.front() {
            let Effect::Note(note) = Effect::decode(&mut &digests[..])? else { return Ok(()) };
            let Note::Digest { table, stripe, .. } = note else { return Ok(()) };
            let is_it =
                |in_flight: &(Table, u16, u32)| (in_flight.0, in_flight.1) == (table, stripe);
            let Some(at) = progress.in_flight.iter().position(is_it) else {
                progress.digests.pop_front();
                continue;
            };
            let comparison = compare(keyspace, &note)?;
            if comparison == Comparison::TooEarly {
                return Ok(());
            }
            progress.digests.pop_front();
            let tries = progress.in_flight.remove(at).map_or(0, |in_flight| in_flight.2);
            match comparison {
                Comparison::Same => progress.result.same += 1,
                Comparison::Differs(key) => {
                    progress.result.differs.get_or_insert((table, key));
                }
                _ if tries >= TRIES_MAX => progress.result.busy += 1,
                _ => progress.left.push_back((table, stripe, tries + 1)),
            }
        }
        Ok(())
    }

    /// Requeues the requests that were lost with the link.
    pub(crate) fn on_disconnect(&mut self, peer: RegionId) {
        if let Some(progress) = self.peers.get_mut(&peer) {
            progress.digests.clear();
            progress.left.extend(progress.in_flight.drain(..));
        }
    }

    pub(crate) fn has_expired(&self, wall_ms: u64) -> bool {
        self.ended_ms.is_some_and(|ended| wall_ms.abs_diff(ended) > KEPT_MS)
    }

    /// Returns true once, when the results become complete.
    pub(crate) fn poll_finished(&mut self, is_up: impl Fn(RegionId) -> bool, wall_ms: u64) -> bool {
        let has_finished = self.ended_ms.is_none() && self.results(is_up).is_some();
        if has_finished {
            self.ended_ms = Some(wall_ms);
        }
        has_finished
    }

    /// The results, once all reachable peers are done.
    pub(crate) fn results(
        &self,
        is_up: impl Fn(RegionId) -> bool,
    ) -> Option<Vec<(RegionId, Verified)>> {
        let is_done = |(peer, progress): (&RegionId, &Progress)| {
            !is_up(*peer) || (progress.left.is_empty() && progress.in_flight.is_empty())
        };
        let rows = self.peers.iter().map(|(peer, progress)| (*peer, progress.result.clone()));
        self.peers.iter().all(is_done).then(|| rows.collect())
    }
}
