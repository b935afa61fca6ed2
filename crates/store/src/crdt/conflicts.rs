//! A bounded log of write conflicts, so that operators can inspect the values that lost, the
//! elements that were popped twice and the locks that were granted twice.

mod duplicates;
mod held;
mod hidden;
mod open;

use std::collections::VecDeque;

use super::codec::{writes_of_bytes, writes_to_bytes};
use super::{Place, Write};
use crate::record::codec::Table;
use crate::record::{ClaimKind, DecodeError, Note};
pub use duplicates::{Duplicate, DuplicatedKey, Duplicates};
pub(crate) use held::Alert;
use held::HeldAlerts;
pub use open::TypedValue;

/// The size of a conflict, excluding its names and values.
const HEAD_BYTES: usize = 200;
/// A new conflict is checked for duplicates against this many recent ones.
const REPEATED_MAX: usize = 64;

/// A value that a concurrent write hides, or a [`Duplicate`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Conflict {
    /// The key's table.
    pub table: Table,
    /// The key.
    pub key: Box<[u8]>,
    /// The field, member, entry id or JSON path of the hidden value; empty for a string and a list
    /// element. For a duplicate, the start of the element.
    pub name: Box<[u8]>,
    /// The write that hides it. For a duplicate, the earlier record, without a value.
    pub kept: Write,
    /// The hidden value. For a duplicate, the later record, without a value.
    pub lost: Write,
    /// The names of the kept and the lost type, if they differ.
    pub types: Option<[Box<[u8]>; 2]>,
    /// Set if no value is hidden, but two clients have obtained the same thing.
    pub duplicate: Option<Duplicate>,
}

/// The most recent conflicts.
#[derive(Default)]
pub struct Conflicts {
    /// Oldest first.
    last: VecDeque<Conflict>,
    bytes: usize,
    /// The number of conflicts recorded, including those no longer retained.
    total: u64,
    duplicates: Duplicates,
    held: HeldAlerts,
}

impl Conflicts {
    /// The approximate size limit. The newest conflict is kept even if it exceeds this.
    pub(crate) const BYTES_MAX: usize = 16 << 20;

    /// Adds a conflict unless an earlier merge has, as when a snapshot and the log overlap. The
    /// newest `own` entries are from the same merge, which can hide equal elements of a list.
    pub(crate) fn add_new(&mut self, conflict: Conflict, own: usize) -> bool {
        let is_new = !self.newest().skip(own).take(REPEATED_MAX).any(|known| *known == conflict);
        if is_new {
            self.add(conflict);
        }
        is_new
    }

    pub(crate) fn add(&mut self, conflict: Conflict) {
        self.bytes += conflict.size();
        self.total += 1;
        self.duplicates.add(&conflict);
        self.last.push_back(conflict);
        while self.bytes > Conflicts::BYTES_MAX && self.last.len() > 1 {
            self.bytes -= self.last.pop_front().map_or(0, |oldest| oldest.size());
        }
    }

    /// The retained conflicts, newest first.
    pub fn newest(&self) -> impl ExactSizeIterator<Item = &Conflict> {
        self.last.iter().rev()
    }

    /// The number of conflicts recorded, including those no longer retained.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.total
    }

    /// The summary of the conflicts that are duplicates.
    #[must_use]
    pub fn duplicates(&self) -> &Duplicates {
        &self.duplicates
    }

    /// Estimated heap usage in bytes.
    #[must_use]
    pub fn memory(&self) -> u64 {
        self.bytes as u64
    }

    /// Empties the log and the list of keys with duplicates, without resetting the totals.
    pub fn clear(&mut self) {
        self.last = VecDeque::new();
        self.bytes = 0;
        self.duplicates.forget_keys();
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.last.iter().for_each(|conflict| conflict.encode(out));
    }
}

impl Conflict {
    /// The name of its kind, as clients see it.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        self.duplicate.map_or("value", |it| it.kind.conflict_name())
    }

    /// Its name for those who may see keys but no values. A popped element is a value.
    #[must_use]
    pub fn public_name(&self) -> &[u8] {
        let is_pop = self.duplicate.is_some_and(|it| it.kind == ClaimKind::Pop);
        if is_pop { b"" } else { &self.name }
    }

    /// A copy without its values, to work on after the log's lock is released.
    #[must_use]
    pub fn without_values(&self) -> Conflict {
        let Conflict { table, key, name, kept, lost, types, duplicate } = self;
        let [kept, lost] = [kept, lost].map(|write| Write::new(write.dot, Box::default()));
        let (key, name, types) = (key.clone(), name.clone(), types.clone());
        Conflict { table: *table, key, name, kept, lost, types, duplicate: *duplicate }
    }

    /// The bytes that it counts for in the log.
    pub(crate) fn size(&self) -> usize {
        let Conflict { key, name, kept, lost, .. } = self;
        HEAD_BYTES + key.len() + name.len() + kept.value.len() + lost.value.len()
    }

    /// Appends it as a [`Note::Conflict`].
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let Conflict { table, key, name, kept, lost, types, duplicate } = self;
        // The write comes last on each side. A type's name and a duplicate are optional.
        let [kept, lost] = [(0, kept), (1, lost)].map(|(side, write)| {
            let name = types.iter().map(|it| Write::new(write.dot, it[side].clone()));
            let duplicate = duplicate.filter(|_| side == 0).map(Duplicate::to_write);
            writes_to_bytes(&name.chain(duplicate).chain([write.clone()]).collect::<Vec<_>>())
        });
        Note::Conflict { table: *table, key, name, kept: &kept, lost: &lost }.encode(out);
    }

    /// Decodes a [`Note::Conflict`].
    pub(crate) fn decode(note: &Note<'_>) -> Result<Conflict, DecodeError> {
        let &Note::Conflict { table, key, name, kept, lost } = note else {
            return Err(DecodeError::NotAPut);
        };
        let (mut kept, mut lost) = (writes_of_bytes(kept)?, writes_of_bytes(lost)?);
        let writes = kept.pop().zip(lost.pop()).ok_or(DecodeError::Truncated)?;
        let (types, duplicate) = match (kept.pop(), lost.pop()) {
            (Some(kept), Some(lost)) => (Some([kept.value, lost.value]), None),
            (Some(write), None) => (None, Some(Duplicate::of_write(&write)?)),
            (None, _) => (None, None),
        };
        let (kept, lost) = writes;
        Ok(Conflict { table, key: key.into(), name: name.into(), kept, lost, types, duplicate })
    }
}

impl Place {
    /// The field, member or stream entry id, as shown to clients.
    pub(crate) fn name(&self) -> std::borrow::Cow<'_, [u8]> {
        match self {
            _ if let Some(bits) = self.bits() => bits.label().into_bytes().into(),
            Place::In(crate::Kind::Other(other), name) => other.label(name),
            Place::In(kind, name) if *kind != crate::Kind::List => name[..].into(),
            _ => b"".into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::Dot;

    use super::*;
    use crate::record::Effect;

    fn conflict(byte: u8, len: usize) -> Conflict {
        let write = |byte, len| Write::new(Dot::STABLE, vec![byte; len].into());
        let (key, name) = (b"k"[..].into(), b"n"[..].into());
        let types = (byte == 2).then(|| [b"hash"[..].into(), b"set"[..].into()]);
        let duplicate = (byte == 3).then_some(Duplicate { kind: ClaimKind::Lock, found_ms: 77 });
        let (kept, lost) = (write(byte, 1), write(byte, len));
        Conflict { table: 0, key, name, kept, lost, types, duplicate }
    }

    #[test]
    fn the_newest_conflicts_are_kept_within_the_size_limit() {
        let mut conflicts = Conflicts::default();
        (0..5).for_each(|byte| conflicts.add(conflict(byte, 4 << 20)));
        assert!(!conflicts.add_new(conflict(4, 4 << 20), 0));
        let kept: Vec<u8> = conflicts.newest().map(|it| it.lost.value[0]).collect();
        assert_eq!((kept, conflicts.total()), (vec![4, 3, 2], 5));
        conflicts.add(conflict(9, 2 * Conflicts::BYTES_MAX));
        assert_eq!(conflicts.newest().len(), 1, "however long it is");
        conflicts.clear();
        assert_eq!((conflicts.newest().len(), conflicts.bytes, conflicts.total()), (0, 0, 6));
    }

    #[test]
    fn conflicts_are_included_in_a_snapshot() {
        let mut conflicts = Conflicts::default();
        (1..4).for_each(|byte| conflicts.add(conflict(byte, byte.into())));
        let mut bytes = Vec::new();
        conflicts.encode(&mut bytes);
        let (mut rest, mut read) = (&bytes[..], Vec::new());
        while !rest.is_empty() {
            let Ok(Effect::Note(note)) = Effect::decode(&mut rest) else { panic!("no note") };
            let conflict = Conflict::decode(&note).expect("the encoding is valid");
            let Note::Conflict { kept, lost, .. } = note else { panic!("no conflict") };
            // The format puts each side's write last.
            let last = [kept, lost].map(|bytes| writes_of_bytes(bytes).expect("writes").pop());
            assert_eq!(last, [Some(conflict.kept.clone()), Some(conflict.lost.clone())]);
            read.push(conflict);
        }
        assert!(read.iter().rev().eq(conflicts.newest()));
    }
}
