//! The durable state that a node starts from.

use thiserror::Error;
use trefoil_clock::NodeId;

use crate::action::Write;
use crate::config::Config;
use crate::entry::{Entry, HardState, Index, LogPosition, Snapshot, Term};

/// The result of all writes. A joining node starts with [`Start::default`], and the first node of a
/// cluster with [`Start::founding`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Start {
    /// The persisted term and vote.
    pub hard: HardState,
    /// The newest snapshot.
    pub snapshot: Option<Snapshot>,
    /// The entries after the snapshot.
    pub entries: Vec<Entry>,
}

/// Why a node cannot start from its stored state. Nothing was changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum StartError {
    /// An entry is missing.
    #[error("entry {} of the control log is missing", .0.0)]
    Missing(Index),
    /// An entry's term is lower than its predecessor's.
    #[error("entry {} of the control log has a lower term than its predecessor", .0.0)]
    TermFalls(Index),
    /// An entry's term is higher than the saved term.
    #[error("the control log has entries beyond the last saved term, {}", .0.0)]
    TermUnknown(Term),
    /// There is no voter, or a node is both voter and learner.
    #[error("entry {} of the control log is an invalid membership configuration", .0.0)]
    BadConfig(Index),
    /// The snapshot or a command was written by a newer release.
    #[error("this release cannot read the control log up to entry {}", .0.0)]
    Unreadable(Index),
    /// The name of the founder's host, region or zone is too long.
    #[error("the name of this node's host, region or zone is too long")]
    LongName,
}

impl Start {
    /// The initial state of a new one-node cluster. [`Start::write`] must be on disk before it is
    /// used.
    #[must_use]
    pub fn founding(node: NodeId, data: Vec<u8>) -> Start {
        Start::default().force_new_cluster(node, data)
    }

    /// Replaces this log by a snapshot with `data` in which `node` is the only member. This
    /// overrides consensus: the caller must ensure that the other members never take part again.
    #[must_use]
    pub fn force_new_cluster(&self, node: NodeId, data: Vec<u8>) -> Start {
        let covered = self.snapshot.as_ref().map_or(Index::ZERO, |snapshot| snapshot.index);
        let index = self.entries.last().map_or(covered, |entry| entry.index).next();
        let term = Term(self.hard.term.0 + 1);
        let config_at = LogPosition { term, index };
        let snapshot = Snapshot { index, term, config: Config::of_one(node), config_at, data };
        Start {
            hard: HardState { term, vote: None },
            snapshot: Some(snapshot),
            entries: Vec::new(),
        }
    }

    /// Whether any stored configuration, committed or not, names a node other than `own`.
    #[must_use]
    pub fn belongs_to_others(&self, own: NodeId) -> bool {
        let configs = self.entries.iter().filter_map(Entry::config);
        let snapshot = self.snapshot.as_ref().map(|snapshot| &snapshot.config);
        configs.chain(snapshot).any(|config| config.members().any(|node| node != own))
    }

    /// The whole state as one write to an empty store.
    #[must_use]
    pub fn write(&self) -> Write {
        Write {
            hard: Some(self.hard),
            snapshot: self.snapshot.clone(),
            truncate_from: None,
            entries: self.entries.clone(),
        }
    }

    /// Replays the next write.
    pub fn apply(&mut self, write: Write) {
        if let Some(hard) = write.hard {
            self.hard = hard;
        }
        if let Some(snapshot) = write.snapshot {
            self.entries.retain(|entry| entry.index > snapshot.index);
            self.snapshot = Some(snapshot);
        }
        if let Some(from) = write.truncate_from {
            self.entries.retain(|entry| entry.index < from);
        }
        self.entries.extend(write.entries);
    }

    /// Checks that the state is a valid log.
    ///
    /// # Errors
    /// The first inconsistency.
    pub fn check(&self) -> Result<(), StartError> {
        let mut last = self.snapshot.as_ref().map(Snapshot::position).unwrap_or_default();
        let kept = last.index;
        if self.snapshot.as_ref().is_some_and(|snapshot| !snapshot.config.is_well_formed()) {
            return Err(StartError::BadConfig(kept));
        }
        for entry in self.entries.iter().filter(|entry| entry.index > kept) {
            // Every log begins with a snapshot.
            if entry.index != last.index.next() || self.snapshot.is_none() {
                return Err(StartError::Missing(last.index.next()));
            }
            if entry.term < last.term {
                return Err(StartError::TermFalls(entry.index));
            }
            if entry.config().is_some_and(|config| !config.is_well_formed()) {
                return Err(StartError::BadConfig(entry.index));
            }
            last = entry.position();
        }
        if last.term > self.hard.term {
            return Err(StartError::TermUnknown(self.hard.term));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {

    use trefoil_clock::SortedSet;

    use super::*;
    use crate::entry::Payload;

    #[test]
    fn a_node_belongs_to_a_group_once_its_log_names_another_node() {
        let (founder, newcomer) = (NodeId(1), NodeId(2));
        let founding = Start::founding(founder, Vec::new());
        assert!(
            !founding.belongs_to_others(founder) && !Start::default().belongs_to_others(founder)
        );
        assert!(founding.belongs_to_others(newcomer), "the newcomer has only the first entries");
        let config = Config::new(SortedSet::from([founder]), SortedSet::from([newcomer]));
        let entry = Entry { index: Index(2), term: Term(1), payload: Payload::Config(config) };
        assert!(Start { entries: vec![entry], ..founding }.belongs_to_others(founder));
    }
}
