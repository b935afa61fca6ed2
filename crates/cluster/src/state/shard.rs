//! A shard's configuration: its epoch, its leader, and the quorums for commits and elections.
//!
//! With electable set `E`, a commit needs the leader and `k` other members of `E`. An election
//! needs reports from `|E| - k` members. The two sizes add up to more than `|E|`, so every election
//! hears from a node that has each committed record (rule 9).

use serde::{Deserialize, Serialize};
use trefoil_clock::{Epoch, NodeId, SortedSet};
use trefoil_replication::single_leader::Acks;

/// The number of past grants that a shard keeps for status commands.
pub(super) const GRANTS_MAX: usize = 64;

/// Whether a shard's current epoch is in force.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Granted {
    /// The leader may serve while it holds its lease.
    Yes,
    /// The epoch is revoked, and the next one is not granted yet (rule 11).
    Revoked,
}

/// An entry in a shard's history of leaders.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EpochGrant {
    /// The granted epoch.
    pub epoch: Epoch,
    /// Its leader.
    pub leader: NodeId,
}

/// The replicated state of one shard.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Shard {
    /// The newest epoch that was granted.
    pub epoch: Epoch,
    /// The leader of that epoch.
    pub leader: NodeId,
    /// The leader's process. No other process may lead in this epoch.
    pub generation: u64,
    /// Whether the epoch is still in force.
    pub granted: Granted,
    /// The members that may be elected, including the leader. Only their acknowledgements count
    /// towards a commit (rule 9).
    pub electable: SortedSet<NodeId>,
    /// The rule that elections assume for committed records. While the leader switches rules, it
    /// proposes the one that needs more reports.
    pub acks: Acks,
    /// The number of changes to `electable` and `acks` in this epoch.
    pub version: u64,
    /// The last 64 grants at most, oldest first.
    pub grants: Vec<EpochGrant>,
}

impl Shard {
    /// A new shard, in which only the first leader is electable.
    #[must_use]
    pub fn founded(epoch: Epoch, leader: NodeId, generation: u64, acks: Acks) -> Shard {
        Shard {
            epoch,
            leader,
            generation,
            granted: Granted::Yes,
            electable: SortedSet::from([leader]),
            acks,
            version: 0,
            grants: vec![EpochGrant { epoch, leader }],
        }
    }

    /// The size of an election quorum: among this many reports from the electable set, at least one
    /// covers every committed record (rule 9). Under `async`, or a rule that the set is too small
    /// to satisfy, that is the whole set. Under `cross-zone`, fewer reports can be enough.
    #[must_use]
    pub fn reports_needed(&self) -> usize {
        let followers = self.electable.len().saturating_sub(1);
        match self.acks.needed(followers) {
            // A record is on the leader and `needed` followers, so `needed` reports may be missing.
            Some(needed) => self.electable.len() - needed,
            None => self.electable.len(),
        }
        .max(1)
    }

    pub(super) fn grant(&mut self, epoch: Epoch, leader: NodeId, generation: u64) {
        self.epoch = epoch;
        (self.leader, self.generation) = (leader, generation);
        self.granted = Granted::Yes;
        self.version = 0;
        self.grants.push(EpochGrant { epoch, leader });
        if self.grants.len() > GRANTS_MAX {
            self.grants.remove(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shard(acks: Acks, electable: u128) -> Shard {
        let electable = (1..=electable).map(NodeId).collect();
        Shard { electable, ..Shard::founded(Epoch(1), NodeId(1), 1, acks) }
    }

    #[test]
    fn reports_intersect_every_set_that_may_have_acknowledged() {
        for members in 1..=7_usize {
            for needed in 0..members {
                let acks = match needed {
                    0 => Acks::Async,
                    needed => Acks::SemiSync(needed as u32),
                };
                let reports = shard(acks, members as u128).reports_needed();
                // The leader and `needed` followers have a record, and any members may report.
                assert!(reports + needed + 1 > members, "{reports} reports of {members}, {acks}");
                assert!(reports <= members && (needed == 0 || reports < members));
            }
        }
        assert_eq!(shard(Acks::Sync, 3).reports_needed(), 1);
        assert_eq!(shard(Acks::SemiSync(1), 3).reports_needed(), 2);
        assert_eq!(shard(Acks::SemiSync(2), 2).reports_needed(), 2, "nothing was ever committed");
        assert_eq!(shard(Acks::Sync, 1).reports_needed(), 1);
    }
}
