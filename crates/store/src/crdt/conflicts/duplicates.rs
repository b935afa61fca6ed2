//! Summarizes the jobs that were popped twice, the locks that were granted twice and the stream
//! entries that readers have missed, for the alerts that name their keys. Other conflicts cannot
//! push anything out of this summary.

use std::collections::VecDeque;

use trefoil_clock::Dot;

use super::Conflict;
use crate::crdt::Write;
use crate::record::codec::Table;
use crate::record::{ClaimKind, DecodeError};

/// The most keys that are listed for each kind.
const KEYS_MAX: usize = 10;
/// The index of late entries, after those of the kinds of claims.
const LATE: usize = ClaimKind::ALL.len();

/// Two replicas have concurrently given the same element or lock to their clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Duplicate {
    /// What the clients have obtained.
    pub kind: ClaimKind,
    /// When this replica merged the second record, in Unix milliseconds. After an outage, both
    /// records are much older.
    pub found_ms: u64,
}

impl Duplicate {
    /// The form in which a conflict's encoding holds it.
    pub(super) fn to_write(self) -> Write {
        let value = [&[self.kind as u8][..], &self.found_ms.to_le_bytes()].concat();
        Write::new(Dot::STABLE, value.into())
    }

    pub(super) fn of_write(write: &Write) -> Result<Duplicate, DecodeError> {
        let mut rest = &write.value[..];
        let kind = ClaimKind::decode(&mut rest)?;
        let found_ms = rest.first_chunk().ok_or(DecodeError::Truncated)?;
        Ok(Duplicate { kind, found_ms: u64::from_le_bytes(*found_ms) })
    }
}

/// A key with duplicates of one kind, or with late entries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DuplicatedKey {
    /// The key's table.
    pub table: Table,
    /// The key.
    pub key: Box<[u8]>,
    /// The duplicates since the key was last quiet.
    pub count: u64,
    /// The name of their kind, as clients see it.
    pub kind: &'static str,
    /// When the latest of them was found, in Unix milliseconds.
    pub found_ms: u64,
}

impl DuplicatedKey {
    fn is_recent(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.found_ms) < Duplicates::QUIET_MS
    }
}

/// The number of duplicates and their latest keys, by kind.
#[derive(Default)]
pub struct Duplicates {
    totals: [u64; LATE + 1],
    /// Newest first.
    keys: [VecDeque<DuplicatedKey>; LATE + 1],
}

impl Duplicates {
    /// A key is no longer reported after this long without a duplicate.
    pub const QUIET_MS: u64 = 10 * 60 * 1000;
    /// The kind of a stream entry that has arrived below the position of a reader on this node.
    pub const LATE_ENTRY: &str = "late-entry";

    pub(super) fn add(&mut self, Conflict { table, key, duplicate, .. }: &Conflict) {
        let Some(Duplicate { kind, found_ms }) = *duplicate else { return };
        let (index, kind) = (kind as usize, kind.conflict_name());
        let key = key.clone();
        self.count(index, DuplicatedKey { table: *table, key, count: 1, kind, found_ms });
    }

    pub(crate) fn add_late_entries(
        &mut self,
        (table, key): (Table, &[u8]),
        count: u64,
        found_ms: u64,
    ) {
        let (key, kind) = (key.into(), Duplicates::LATE_ENTRY);
        self.count(LATE, DuplicatedKey { table, key, count, kind, found_ms });
    }

    fn count(&mut self, index: usize, mut new: DuplicatedKey) {
        self.totals[index] += new.count;
        let keys = &mut self.keys[index];
        let at = keys.iter().position(|it| it.table == new.table && it.key == new.key);
        let before = at.and_then(|at| keys.remove(at)).filter(|it| it.is_recent(new.found_ms));
        new.count += before.map_or(0, |it| it.count);
        keys.truncate(KEYS_MAX - 1);
        keys.push_front(new);
    }

    pub(super) fn forget_keys(&mut self) {
        self.keys = Default::default();
    }

    /// The number of duplicates of a kind.
    #[must_use]
    pub fn total(&self, kind: ClaimKind) -> u64 {
        self.totals[kind as usize]
    }

    /// The number of late entries since this process started.
    #[must_use]
    pub fn late_entries(&self) -> u64 {
        self.totals[LATE]
    }

    /// The keys that had a duplicate within [`Duplicates::QUIET_MS`], by kind and newest first.
    pub fn recent(&self, now_ms: u64) -> impl Iterator<Item = &DuplicatedKey> {
        self.keys.iter().flatten().filter(move |it| it.is_recent(now_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(duplicates: &mut Duplicates, key: u8, kind: ClaimKind, found_ms: u64) {
        let [kept, lost] = [(); 2].map(|()| Write::new(Dot::STABLE, Box::default()));
        let (key, name) = ([key].into(), Box::default());
        let duplicate = Some(Duplicate { kind, found_ms });
        duplicates.add(&Conflict { table: 0, key, name, kept, lost, types: None, duplicate });
    }

    fn recent(duplicates: &Duplicates, now_ms: u64) -> Vec<(u8, u64)> {
        duplicates.recent(now_ms).map(|it| (it.key[0], it.count)).collect()
    }

    #[test]
    fn a_key_is_reported_until_it_has_been_quiet() {
        let mut duplicates = Duplicates::default();
        for (key, found_ms) in [(1, 5), (2, 6), (1, 7)] {
            add(&mut duplicates, key, ClaimKind::Pop, found_ms);
        }
        assert_eq!(recent(&duplicates, 0), [(1, 2), (2, 1)]);
        assert_eq!(recent(&duplicates, Duplicates::QUIET_MS + 6), [(1, 2)]);
        assert_eq!(recent(&duplicates, Duplicates::QUIET_MS + 7), []);
        add(&mut duplicates, 1, ClaimKind::Pop, Duplicates::QUIET_MS + 7);
        assert_eq!(recent(&duplicates, Duplicates::QUIET_MS + 7), [(1, 1)]);
        assert_eq!(duplicates.total(ClaimKind::Pop), 4);
    }

    #[test]
    fn many_locks_neither_grow_the_summary_nor_hide_a_queue() {
        let mut duplicates = Duplicates::default();
        add(&mut duplicates, 0, ClaimKind::Pop, 1);
        (1..=200).for_each(|key| add(&mut duplicates, key, ClaimKind::Lock, 2));
        let recent = recent(&duplicates, 3);
        assert_eq!((recent.len(), &recent[..2]), (1 + KEYS_MAX, &[(0, 1), (200, 1)][..]));
    }
}
