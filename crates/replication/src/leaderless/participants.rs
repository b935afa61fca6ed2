//! Which replicas form a command's quorum, and whether enough of them are reachable.
//!
//! While a partition moves, both its old and its new replica serve it, and its quorums grow by one.
//! Any such quorum intersects those from before and after the move, like Cassandra's pending
//! ranges.

use std::fmt;
use std::sync::atomic::Ordering;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{RegionId, ShardId, Shards};

use super::level::{LOCAL, Quorums, majority};
use super::watermarks::{PeerMarks, Reached, Watermarks};

/// The largest count that [`in_at_least`] supports. It is the largest replication factor.
const COUNT_MAX: usize = 8;

/// A quorum size in the form shown to clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Requirement {
    /// Replicas that must take part, including this node.
    pub needed: usize,
    /// Replicas that could take part.
    pub replicas: usize,
    /// Only replicas in this node's zone count.
    pub is_local: bool,
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = if self.is_local { " in this zone" } else { "" };
        write!(f, "{} of {} replicas{place} are needed", self.needed, self.replicas)
    }
}

/// Too few replicas are reachable for a quorum.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub struct Unavailable {
    /// The quorum that can't be formed.
    pub need: Requirement,
    /// Reachable replicas, including this node.
    pub reachable: usize,
    /// Those of them that may have lost writes; 0 unless that is the cause.
    pub doubtful: usize,
}

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {} can be reached", self.need, self.reachable)?;
        if self.doubtful == 0 {
            return Ok(());
        }
        write!(
            f,
            ", but {} of them may have lost writes in a power failure or a failover; start the \
             missing members, or remove them if they are lost",
            self.doubtful
        )
    }
}

impl Watermarks {
    /// The number of replicas beyond `n` that serve a moving partition.
    #[must_use]
    pub fn surplus(&self, partition: ShardId) -> usize {
        // Every node stores the common partition.
        let Some(copies) = self.replication_factor().filter(|_| partition != ShardId(0)) else {
            return 0;
        };
        let serve = self.peers().filter(|marks| marks.serves.get().has(partition)).count();
        (serve + 1).saturating_sub(copies)
    }

    /// The part of `partitions` in which the peers may not form a quorum, if each takes part in the
    /// partitions that `takes_part` returns. It decides all partitions at once, and leaves moving
    /// partitions and zone-local quorums to be checked one by one.
    pub(super) fn without_quorum(
        &self,
        replicas: usize,
        partitions: Shards,
        takes_part: impl Fn(&PeerMarks) -> Shards,
    ) -> Shards {
        let others = replicas.saturating_sub(1);
        let is_countable =
            |copies: &usize| others.max(*copies) <= COUNT_MAX && partitions.len() > 1;
        let Some(copies) = self.replication_factor().filter(is_countable) else {
            return partitions;
        };
        let parts = self.peers().map(|marks| marks.stores.get().among(takes_part(marks)));
        let with_quorum = in_at_least(others, parts);
        let moving = in_at_least(copies, self.peers().map(|marks| marks.serves.get()));
        partitions.without(with_quorum.without(moving.among(Shards::DATA)))
    }

    /// The peers that count towards a quorum of `replicas` in `partition`.
    pub(super) fn counted_peers(
        &self,
        replicas: usize,
        partition: ShardId,
    ) -> impl Iterator<Item = &PeerMarks> {
        let counts = move |marks: &&PeerMarks| replicas != usize::from(LOCAL) || marks.is_near();
        self.peers().filter(counts).filter(move |marks| marks.stores.get().has(partition))
    }

    /// The number of peers in such a quorum.
    pub(super) fn others_needed(&self, replicas: usize, partition: ShardId) -> usize {
        match replicas {
            0 | 1 => 0,
            _ if replicas == usize::from(LOCAL) => majority(self.in_zone(partition)) - 1,
            _ if is_planted(Defect::SurplusIgnored) => replicas - 1,
            _ => replicas - 1 + self.surplus(partition),
        }
    }

    /// The number of the partition's replicas in this zone, including this node.
    fn in_zone(&self, partition: ShardId) -> usize {
        let serve = |partition| {
            let in_zone =
                self.peers().filter(|marks| marks.is_near() && marks.serves.get().has(partition));
            in_zone.filter(|marks| !marks.is_new.load(Ordering::Acquire)).count() + 1
        };
        if partition != ShardId(0) || self.replication_factor().is_none() {
            return serve(partition);
        }
        // The common partition needs no larger quorum than any data partition.
        self.served().among(Shards::DATA).iter().map(serve).min().unwrap_or(1)
    }

    /// Describes a quorum size. A zone-local one refers to the partition with the fewest replicas.
    pub fn need(&self, replicas: u8) -> Requirement {
        self.need_of(replicas, ShardId(0))
    }

    fn need_of(&self, replicas: u8, partition: ShardId) -> Requirement {
        if replicas == LOCAL {
            let in_zone = self.in_zone(partition);
            return Requirement { needed: majority(in_zone), replicas: in_zone, is_local: true };
        }
        Requirement { needed: replicas.into(), replicas: self.replicas(), is_local: false }
    }

    /// The smallest number of reachable replicas among `partitions`, including this node.
    #[must_use]
    pub fn reachable(&self, partitions: Shards) -> usize {
        let up = |partition| self.up(1, partition).saturating_sub(self.surplus(partition));
        partitions.iter().map(up).min().unwrap_or(self.peers().count()) + 1
    }

    fn up(&self, replicas: usize, partition: ShardId) -> usize {
        let is_up = |marks: &&PeerMarks| marks.is_up();
        self.counted_peers(replicas, partition).filter(is_up).count()
    }

    /// Returns the worst shortfall if one of the quorums can't be formed in one of `partitions`.
    pub fn unavailable(&self, quorums: Quorums, partitions: Shards) -> Option<Unavailable> {
        let writes = Some(quorums.writes).filter(|writes| *writes != quorums.reads);
        let too_few = std::iter::once(quorums.reads).chain(writes).find_map(|replicas| {
            let shortfall = |partition| {
                let up = self.up(replicas.into(), partition);
                (up < self.others_needed(replicas.into(), partition)).then(|| {
                    let need = self.need_of(replicas, partition);
                    let surplus = if need.is_local { 0 } else { self.surplus(partition) };
                    Unavailable { need, reachable: up.saturating_sub(surplus) + 1, doubtful: 0 }
                })
            };
            let if_up = |marks: &PeerMarks| if marks.is_up() { Shards::ALL } else { Shards::NONE };
            let unsure = self.without_quorum(replicas.into(), partitions, if_up);
            unsure.iter().filter_map(shortfall).min_by_key(|shortfall| shortfall.reachable)
        });
        too_few.or_else(|| self.too_few_intact(quorums.reads, partitions))
    }

    /// The shortfall of a read quorum that would have to rely on a replica in doubt.
    fn too_few_intact(&self, reads: u8, partitions: Shards) -> Option<Unavailable> {
        let size = usize::from(reads);
        let lacks = |partition: &ShardId| {
            self.intact_value(size, (*partition).into(), |peer| {
                Reached::everywhere(peer.is_up().into())
            }) == 0
        };
        let partition = partitions.among(self.partitions_with_doubts()).iter().find(lacks)?;
        let (need, reachable) = (self.need_of(reads, partition), self.up(size, partition) + 1);
        Some(Unavailable { need, reachable, doubtful: self.count_doubtful(size, partition) })
    }

    /// Like [`Watermarks::unavailable`], for the partitions whose commands this node forwards.
    pub fn unavailable_elsewhere(&self, quorums: Quorums) -> Option<Unavailable> {
        self.replication_factor()?;
        // A zone-local quorum is counted in the zone of whichever replica gets the command.
        let count = |replicas| if replicas == LOCAL { 1 } else { replicas };
        let need = self.need(count(quorums.reads).max(count(quorums.writes)));
        let elsewhere = Shards::DATA.without(self.served());
        let up = || self.peers().filter(|peer| peer.is_up());
        let reachable = |partition| match self.is_sloppy.load(Ordering::Relaxed) {
            false => self.up(1, partition),
            // One replica has to run the command. Any node can stand in, including this one.
            true if up().any(|peer| peer.serves.get().has(partition)) => up().count() + 1,
            true => 0,
        };
        let reachable = elsewhere.iter().map(reachable).min()?;
        if reachable < need.needed {
            return Some(Unavailable { need, reachable, doubtful: 0 });
        }
        if self.is_sloppy.load(Ordering::Relaxed) {
            return None;
        }
        let need = self.need(count(quorums.reads));
        elsewhere.iter().find_map(|partition| {
            let (reachable, doubtful) = (self.up(1, partition), self.count_doubtful(1, partition));
            let is_short = need.needed > 1 && reachable < need.needed + doubtful;
            (is_short && !self.other_copies(1, partition).all(PeerMarks::is_up))
                .then_some(Unavailable { need, reachable, doubtful })
        })
    }

    /// Whether an unhedged request goes to `peer`. Peers in this zone rank first, importing and
    /// stalled ones later, and stand-ins that accept no more hints last. Ties go round the ring
    /// from this node, which spreads the load. All replicas are asked while one of them is in
    /// doubt.
    pub fn is_preferred(&self, peer: RegionId, replicas: usize, partitions: Shards) -> bool {
        let Some(own) = self.peer(peer) else { return false };
        let doubtful = if replicas > 1 { self.partitions_with_doubts() } else { Shards::NONE };
        let accepts = |marks: &PeerMarks| marks.serves.get().with(marks.subscribed.get());
        let order = |marks: &PeerMarks| {
            (
                marks.is_stalled.load(Ordering::Relaxed),
                !marks.is_near(),
                marks.is_importing.load(Ordering::Relaxed),
                marks.id.0.wrapping_sub(self.own.0),
            )
        };
        let if_before = |marks: &PeerMarks| match marks.is_up() && order(marks) < order(own) {
            true => accepts(marks).without(doubtful),
            false => Shards::NONE,
        };
        let unsure = self.without_quorum(replicas, partitions.among(own.stores.get()), if_before);
        unsure.iter().any(|partition| {
            let rank = |marks: &PeerMarks| (!accepts(marks).has(partition), order(marks));
            let is_before = |marks: &&PeerMarks| marks.is_up() && rank(marks) < rank(own);
            let counted_peers = || self.counted_peers(replicas, partition);
            counted_peers().any(|marks| marks.id == peer)
                && (doubtful.has(partition)
                    || counted_peers().filter(is_before).count()
                        < self.others_needed(replicas, partition))
        })
    }
}

/// The partitions that are in at least `count` of the sets.
fn in_at_least(count: usize, sets: impl Iterator<Item = Shards>) -> Shards {
    let mut by_count = [Shards::NONE; COUNT_MAX + 1];
    by_count[0] = Shards::ALL;
    for set in sets {
        for fewer in (0..count).rev() {
            by_count[fewer + 1] = by_count[fewer + 1].with(by_count[fewer].among(set));
        }
    }
    by_count[count]
}
