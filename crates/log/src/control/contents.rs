//! The in-memory state that results from applying the batches.
//!
//! Invariants:
//! * Entry indexes are consecutive. The first is at most the snapshot's index plus one, and the
//!   last is at least the snapshot's index.
//! * Without entries, the next index is the snapshot's index plus one.

use std::collections::VecDeque;

use thiserror::Error;

use super::header::CONTROL_LOG_VERSION;
use super::record::{ControlRecord, put_entry, put_hard, put_snapshot};

/// The maximum encoded size of a record in bytes, excluding its payload.
const RECORD_OVERHEAD: u64 = 21;

/// One less than `u64::MAX`, so that every index has a successor.
const INDEX_MAX: u64 = u64::MAX - 1;

/// The contents of the store when it was opened.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Recovered {
    /// The file's format version, which determines how the bytes below are encoded.
    pub version: u32,
    /// The hard state.
    pub hard: Option<Vec<u8>>,
    /// The index of the last entry that the snapshot covers, and the snapshot.
    pub snapshot: Option<(u64, Vec<u8>)>,
    /// The entries with their indexes, which are consecutive.
    pub entries: Vec<(u64, Vec<u8>)>,
    /// Whether the file was missing. If the node has run before, this means that it has lost its
    /// votes.
    pub created: bool,
    /// The size of the truncated torn tail in bytes: 0 if there was none, and at most 17 if only
    /// the sync mark was torn.
    pub torn_bytes: u64,
}

/// The reason why a record cannot be applied to the current state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum SequenceError {
    /// An entry does not have the next index.
    #[error("expected entry {expected}, found {found}")]
    EntryGap {
        /// The next index.
        expected: u64,
        /// The entry's index.
        found: u64,
    },
    /// A snapshot is older than the current one.
    #[error("a snapshot at {found} would replace the one at {have}")]
    SnapshotBack {
        /// The current snapshot's index.
        have: u64,
        /// The new snapshot's index.
        found: u64,
    },
    /// There would be a gap between the snapshot and the retained entries.
    #[error("the snapshot ends at {index}, but the first entry kept would be {first}")]
    SnapshotGap {
        /// The snapshot's index.
        index: u64,
        /// The first retained entry.
        first: u64,
    },
    /// An index has no successor.
    #[error("index {0} is out of range")]
    IndexOverflow(u64),
}

/// The indexes of the snapshot and the entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Bounds {
    snapshot: Option<u64>,
    /// The first entry. `1 <= first <= next`, unless the file's header is not one that Trefoil
    /// wrote.
    first: u64,
    /// One more than the last entry.
    next: u64,
}

impl Bounds {
    fn starting_at(first: u64) -> Bounds {
        Bounds { snapshot: None, first, next: first }
    }

    fn is_empty(self) -> bool {
        self.first == self.next
    }

    fn after(self, record: &ControlRecord) -> Result<Bounds, SequenceError> {
        match *record {
            ControlRecord::Hard(_) => Ok(self),
            ControlRecord::Reset => Ok(Bounds::starting_at(1)),
            ControlRecord::Truncate { from } => {
                Ok(Bounds { next: from.clamp(self.first, self.next), ..self }.normalized())
            }
            ControlRecord::Entry { index, .. } => self.with_entry(index),
            ControlRecord::Snapshot { index, keep_from, .. } => {
                self.with_snapshot(index, keep_from)
            }
        }
    }

    fn with_entry(self, index: u64) -> Result<Bounds, SequenceError> {
        if index != self.next {
            return Err(SequenceError::EntryGap { expected: self.next, found: index });
        }
        if index > INDEX_MAX {
            return Err(SequenceError::IndexOverflow(index));
        }
        Ok(Bounds { next: index + 1, ..self })
    }

    fn with_snapshot(self, index: u64, keep_from: u64) -> Result<Bounds, SequenceError> {
        if let Some(have) = self.snapshot.filter(|have| *have > index) {
            return Err(SequenceError::SnapshotBack { have, found: index });
        }
        if index > INDEX_MAX {
            return Err(SequenceError::IndexOverflow(index));
        }
        let first = keep_from.clamp(self.first, self.next);
        let bounds = Bounds { snapshot: Some(index), first, ..self }.normalized();
        if bounds.first > index + 1 {
            return Err(SequenceError::SnapshotGap { index, first: bounds.first });
        }
        Ok(bounds)
    }

    /// Drops the entries if they end before the snapshot. Without entries, the next index follows
    /// the snapshot.
    fn normalized(self) -> Bounds {
        match self.snapshot {
            Some(index) if self.is_empty() || self.next <= index => {
                Bounds { first: index + 1, next: index + 1, ..self }
            }
            _ => self,
        }
    }
}

/// The live data: hard state, snapshot and entries.
#[derive(Clone, Debug)]
pub(super) struct Contents {
    pub(super) version: u32,
    bounds: Bounds,
    hard: Option<Vec<u8>>,
    /// Present if `bounds.snapshot` is.
    snapshot: Option<Vec<u8>>,
    /// The entries of `bounds.first..bounds.next`.
    entries: VecDeque<Vec<u8>>,
}

impl Contents {
    pub(super) fn new() -> Contents {
        Contents::starting_at(1)
    }

    /// Empty contents whose first entry will have the index `first`.
    pub(super) fn starting_at(first: u64) -> Contents {
        let bounds = Bounds::starting_at(first);
        Contents {
            version: CONTROL_LOG_VERSION,
            bounds,
            hard: None,
            snapshot: None,
            entries: VecDeque::new(),
        }
    }

    pub(super) fn first_index(&self) -> u64 {
        self.bounds.first
    }

    /// Checks that all of `records` could be applied in order.
    pub(super) fn check(&self, records: &[ControlRecord]) -> Result<(), SequenceError> {
        records.iter().try_fold(self.bounds, Bounds::after).map(drop)
    }

    /// Applies a record. Changes nothing on error.
    pub(super) fn apply(&mut self, record: ControlRecord) -> Result<(), SequenceError> {
        let after = self.bounds.after(&record)?;
        match record {
            ControlRecord::Hard(bytes) => self.hard = Some(bytes),
            ControlRecord::Truncate { .. } => {}
            ControlRecord::Entry { bytes, .. } => self.entries.push_back(bytes),
            ControlRecord::Snapshot { bytes, .. } => self.snapshot = Some(bytes),
            ControlRecord::Reset => *self = Contents { version: self.version, ..Contents::new() },
        }
        if after.is_empty() {
            self.entries.clear();
        } else {
            self.entries.drain(..(after.first - self.bounds.first) as usize);
            self.entries.truncate((after.next - after.first) as usize);
        }
        self.bounds = after;
        self.validate();
        Ok(())
    }

    /// Asserts what [`Bounds::after`] has established, and that the payloads match the bounds.
    fn validate(&self) {
        let Bounds { snapshot, first, next } = self.bounds;
        assert_eq!(first + self.entries.len() as u64, next, "every index has one entry");
        assert_eq!(snapshot.is_some(), self.snapshot.is_some(), "a snapshot has an index");
        if let Some(index) = snapshot {
            assert!(first <= index + 1, "no gap follows the snapshot");
            assert!(next > index, "the entries do not end before the snapshot");
        }
    }

    /// Appends records that rebuild these contents when applied to empty contents that start at
    /// [`Contents::first_index`].
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        self.validate();
        if let Some(hard) = &self.hard {
            put_hard(out, hard);
        }
        for (index, bytes) in (self.bounds.first..).zip(&self.entries) {
            put_entry(out, index, bytes);
        }
        if let (Some(index), Some(bytes)) = (self.bounds.snapshot, &self.snapshot) {
            put_snapshot(out, index, self.bounds.first, bytes);
        }
    }

    /// An upper bound on the number of bytes that [`Contents::encode`] appends.
    pub(super) fn encoded_bytes(&self) -> u64 {
        let all = self.hard.iter().chain(&self.snapshot).chain(&self.entries);
        all.map(|bytes| bytes.len() as u64 + RECORD_OVERHEAD).sum()
    }

    pub(super) fn recovered(&self, torn_bytes: u64) -> Recovered {
        Recovered {
            version: self.version,
            hard: self.hard.clone(),
            snapshot: self.bounds.snapshot.zip(self.snapshot.clone()),
            entries: (self.bounds.first..).zip(self.entries.iter().cloned()).collect(),
            created: false,
            torn_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64) -> ControlRecord {
        ControlRecord::Entry { index, bytes: vec![index as u8] }
    }

    fn snapshot(index: u64, keep_from: u64) -> ControlRecord {
        ControlRecord::Snapshot { index, keep_from, bytes: b"all".to_vec() }
    }

    fn applied(records: &[ControlRecord]) -> Contents {
        let mut contents = Contents::new();
        for record in records {
            contents.apply(record.clone()).expect("in order");
        }
        contents
    }

    fn indexes(records: &[ControlRecord]) -> Vec<u64> {
        applied(records).recovered(0).entries.into_iter().map(|(index, _)| index).collect()
    }

    #[test]
    fn a_snapshot_keeps_the_entries_from_keep_from() {
        let five: Vec<_> = (1..=5).map(entry).collect();
        let with = |last| [&five[..], &[last]].concat();
        assert_eq!(indexes(&with(snapshot(3, 2))), [2, 3, 4, 5]);
        assert_eq!(indexes(&with(snapshot(3, 4))), [4, 5]);
        assert_eq!(indexes(&with(snapshot(3, u64::MAX))), [0u64; 0]);
        assert_eq!(indexes(&with(snapshot(9, 2))), [0u64; 0], "nothing could follow entry 5");
        assert_eq!(indexes(&[with(snapshot(9, 2)), vec![entry(10)]].concat()), [10]);
    }

    #[test]
    fn truncating_below_the_snapshot_drops_all_entries() {
        let records = [&(1..=5).map(entry).collect::<Vec<_>>()[..], &[snapshot(3, 1)]].concat();
        let cut = |from| indexes(&[&records[..], &[ControlRecord::Truncate { from }]].concat());
        assert_eq!((cut(5), cut(4)), (vec![1, 2, 3, 4], vec![1, 2, 3]));
        assert_eq!((cut(3), cut(0), cut(9)), (vec![], vec![], vec![1, 2, 3, 4, 5]));
    }

    #[test]
    fn a_rejected_record_changes_nothing() {
        let records = [entry(1), entry(2), entry(3), entry(4), snapshot(2, 2)];
        let mut contents = applied(&records);
        let before = contents.recovered(0);
        let refused = [
            (entry(4), SequenceError::EntryGap { expected: 5, found: 4 }),
            (snapshot(1, 1), SequenceError::SnapshotBack { have: 2, found: 1 }),
            (snapshot(2, 4), SequenceError::SnapshotGap { index: 2, first: 4 }),
            (snapshot(u64::MAX, 0), SequenceError::IndexOverflow(u64::MAX)),
        ];
        for (record, disorder) in refused {
            assert_eq!(contents.check(std::slice::from_ref(&record)), Err(disorder));
            assert_eq!(contents.apply(record), Err(disorder));
            assert_eq!(contents.recovered(0), before);
        }
    }

    #[test]
    fn the_contents_round_trip() {
        let records = [
            vec![],
            vec![ControlRecord::Hard(b"vote".to_vec()), entry(1)],
            vec![entry(1), entry(2), entry(3), snapshot(2, 2)],
            vec![entry(1), snapshot(7, 0)],
            vec![entry(1), ControlRecord::Reset],
        ];
        for records in &records {
            let contents = applied(records);
            let mut body = Vec::new();
            contents.encode(&mut body);
            assert!(body.len() as u64 <= contents.encoded_bytes());
            let mut again = Contents::starting_at(contents.first_index());
            for record in super::super::decode_records(&body).expect("records") {
                again.apply(record).expect("in order");
            }
            assert_eq!(
                (again.recovered(0), again.bounds),
                (contents.recovered(0), contents.bounds)
            );
        }
    }
}
