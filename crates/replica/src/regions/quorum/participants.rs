//! Which replicas take part in a command, and whether enough of them can be reached.
//!
//! A number of replicas may be [`LOCAL`]: then only those nearby count, and more than half of them are needed. While a shard moves, those that
//! it leaves and those that it comes to both have it: any set that is enough meets one that was enough before, and one that will be.

use std::fmt;
use std::sync::atomic::Ordering;

use trefoil_clock::{RegionId, ShardId, Shards};
use trefoil_config::settings::{LOCAL, Quorums, majority};

use super::{Mark, Quorum, has};

/// How many replicas a command needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Need {
    /// So many, the one that runs it included.
    pub needed: usize,
    /// Of so many.
    pub replicas: usize,
    /// Only those in the zone count.
    pub is_local: bool,
}

impl fmt::Display for Need {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = if self.is_local { " in this zone" } else { "" };
        write!(f, "{} of {} replicas{place} are needed", self.needed, self.replicas)
    }
}

/// A command needs more replicas than can be reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{need}, {reachable} can be reached")]
pub struct Lack {
    /// What it needs.
    pub need: Need,
    /// So many are there, the one that runs it included.
    pub reachable: usize,
}

impl Quorum {
    /// By how many replicas more than usual a shard is served, while it is on its way: so many more take part in a command.
    #[must_use]
    pub fn surplus(&self, shard: ShardId) -> usize {
        // What is common to all lies everywhere.
        let Some(copies) = self.copies.filter(|_| shard != ShardId(0)) else { return 0 };
        let serve = self.marks.iter().filter(|mark| has(&mark.serves, shard)).count();
        (serve + 1).saturating_sub(copies)
    }

    /// Others that have a shard, and count where so many replicas are needed.
    pub(super) fn with(&self, replicas: usize, shard: ShardId) -> impl Iterator<Item = &Mark> {
        let counts = move |mark: &&Mark| replicas != LOCAL.into() || mark.is_near;
        self.marks.iter().filter(counts).filter(move |mark| has(&mark.has, shard))
    }

    /// So many others have to take part where so many replicas of a shard are needed.
    pub(super) fn others_needed(&self, replicas: usize, shard: ShardId) -> usize {
        match replicas {
            0 | 1 => 0,
            _ if replicas == LOCAL.into() => majority(self.near(shard)) - 1,
            _ => replicas - 1 + self.surplus(shard),
        }
    }

    /// So many replicas serve a shard in this one's zone, this one included.
    fn near(&self, shard: ShardId) -> usize {
        let serve = |shard| {
            let near = self.marks.iter().filter(|mark| mark.is_near && has(&mark.serves, shard));
            near.filter(|mark| !mark.is_new.load(Ordering::Relaxed)).count() + 1
        };
        if shard != ShardId(0) || self.copies.is_none() {
            return serve(shard);
        }
        // What is common to all takes no more than anything else does.
        self.here().among(Shards::DATA).iter().map(serve).min().unwrap_or(1)
    }

    /// What a command needs, of the shard here that has the fewest replicas.
    pub fn need(&self, replicas: u8) -> Need {
        self.need_of(replicas, ShardId(0))
    }

    fn need_of(&self, replicas: u8, shard: ShardId) -> Need {
        if replicas == LOCAL {
            let near = self.near(shard);
            return Need { needed: majority(near), replicas: near, is_local: true };
        }
        Need { needed: replicas.into(), replicas: self.replicas(), is_local: false }
    }

    /// So many replicas of some shards can be reached, this one included: of the one that has the fewest.
    #[must_use]
    pub fn reachable(&self, shards: Shards) -> usize {
        let heard = |shard| self.heard(1, shard).saturating_sub(self.surplus(shard));
        shards.iter().map(heard).min().unwrap_or(self.marks.len()) + 1
    }

    /// So many others that count can be reached.
    fn heard(&self, replicas: usize, shard: ShardId) -> usize {
        let is_heard = |mark: &&Mark| mark.is_heard.load(Ordering::Relaxed);
        self.with(replicas, shard).filter(is_heard).count()
    }

    /// What commands on some shards lack that read from and write to so many replicas. None: enough can be reached.
    pub fn lacks(&self, quorums: Quorums, shards: Shards) -> Option<Lack> {
        [quorums.reads, quorums.writes].into_iter().find_map(|replicas| {
            let lack = |shard| {
                let heard = self.heard(replicas.into(), shard);
                (heard < self.others_needed(replicas.into(), shard)).then(|| {
                    let need = self.need_of(replicas, shard);
                    let surplus = if need.is_local { 0 } else { self.surplus(shard) };
                    Lack { need, reachable: heard.saturating_sub(surplus) + 1 }
                })
            };
            shards.iter().filter_map(lack).min_by_key(|lack| lack.reachable)
        })
    }

    /// Like [`Quorum::lacks`], for the shards whose commands this node forwards.
    pub(crate) fn lacks_elsewhere(&self, quorums: Quorums) -> Option<Lack> {
        self.copies?;
        // A zone-local quorum is counted in the zone of whichever replica gets the command.
        let count = |replicas| if replicas == LOCAL { 1 } else { replicas };
        let need = self.need(count(quorums.reads).max(count(quorums.writes)));
        let elsewhere = Shards::DATA.without(self.here());
        let reachable = elsewhere.iter().map(|shard| self.heard(1, shard)).min()?;
        (reachable < need.needed).then_some(Lack { need, reachable })
    }

    /// Whether a replica is one of the first that have one of these shards, can be heard and count, as many as are needed: these are asked
    /// first, those nearby before others, each one by others; last who takes over shards.
    pub(crate) fn is_needed(&self, region: RegionId, replicas: usize, shards: Shards) -> bool {
        let place = |mark: &Mark| {
            (!mark.is_near, mark.takes.load(Ordering::Relaxed), mark.of.0.wrapping_sub(self.own.0))
        };
        let Some(own) = self.mark(region).map(place) else { return false };
        let is_before = |mark: &&Mark| mark.is_heard.load(Ordering::Relaxed) && place(mark) < own;
        shards.iter().any(|shard| {
            let with = || self.with(replicas, shard);
            with().any(|mark| mark.of == region)
                && with().filter(is_before).count() < self.others_needed(replicas, shard)
        })
    }
}
