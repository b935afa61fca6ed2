//! A bounded log of write conflicts, so that operators can inspect the values that lost.

use std::collections::VecDeque;

use super::codec::{writes_of_bytes, writes_to_bytes};
use super::{Place, Write};
use crate::record::codec::Table;
use crate::record::{DecodeError, Note};

/// The approximate size limit. The newest conflict is kept even if it exceeds this.
const BYTES_MAX: usize = 16 << 20;
/// The size of a conflict, excluding its names and values.
const HEAD_BYTES: usize = 200;
/// A new conflict is checked for duplicates against this many recent ones.
const REPEATED_MAX: usize = 64;

/// Two concurrent writes of different values to one place.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Conflict {
    /// The key's table.
    pub table: Table,
    /// The key.
    pub key: Box<[u8]>,
    /// The field or the member; empty for a string, and for a value in a list.
    pub name: Box<[u8]>,
    /// The winner: the write with the later timestamp.
    pub kept: Write,
    /// The losing write.
    pub lost: Write,
}

/// The most recent conflicts.
#[derive(Default)]
pub struct Conflicts {
    /// Oldest first.
    last: VecDeque<Conflict>,
    bytes: usize,
    /// The number of conflicts recorded, including those no longer retained.
    total: u64,
}

impl Conflicts {
    pub(crate) fn add(&mut self, conflict: Conflict) {
        if self.last.iter().rev().take(REPEATED_MAX).any(|known| *known == conflict) {
            return;
        }
        self.bytes += size(&conflict);
        self.total += 1;
        self.last.push_back(conflict);
        while self.bytes > BYTES_MAX && self.last.len() > 1 {
            self.bytes -= self.last.pop_front().map_or(0, |oldest| size(&oldest));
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

    /// Estimated heap usage in bytes.
    #[must_use]
    pub fn memory(&self) -> u64 {
        self.bytes as u64
    }

    /// Empties the log without resetting the total.
    pub fn clear(&mut self) {
        self.last = VecDeque::new();
        self.bytes = 0;
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for Conflict { table, key, name, kept, lost } in &self.last {
            let [kept, lost] =
                [kept, lost].map(|write| writes_to_bytes(std::slice::from_ref(write)));
            let (table, kept, lost) = (*table, &kept[..], &lost[..]);
            Note::Conflict { table, key, name, kept, lost }.encode(out);
        }
    }
}

impl Conflict {
    /// Decodes a [`Note::Conflict`].
    pub(crate) fn decode(note: &Note<'_>) -> Result<Conflict, DecodeError> {
        let &Note::Conflict { table, key, name, kept, lost } = note else {
            return Err(DecodeError::NotAPut);
        };
        let write = |bytes| writes_of_bytes(bytes)?.pop().ok_or(DecodeError::Truncated);
        let (kept, lost) = (write(kept)?, write(lost)?);
        Ok(Conflict { table, key: key.into(), name: name.into(), kept, lost })
    }
}

impl Place {
    /// The field, member or stream entry id, as shown to clients.
    pub(crate) fn name(&self) -> std::borrow::Cow<'_, [u8]> {
        match self {
            Place::In(crate::Kind::Stream, name) => match crate::stream::Name::decode(name) {
                Some(crate::stream::Name::Entry(id)) => id.to_string().into_bytes().into(),
                _ => name[..].into(),
            },
            Place::In(kind, name) if *kind != crate::Kind::List => name[..].into(),
            _ => b"".into(),
        }
    }
}

fn size(conflict: &Conflict) -> usize {
    let Conflict { key, name, kept, lost, .. } = conflict;
    HEAD_BYTES + key.len() + name.len() + kept.value.len() + lost.value.len()
}

#[cfg(test)]
mod tests {
    use trefoil_clock::Dot;

    use super::*;
    use crate::record::Effect;

    fn conflict(byte: u8, len: usize) -> Conflict {
        let write = |byte, len| Write::new(Dot::STABLE, vec![byte; len].into());
        let (key, name) = (b"k"[..].into(), b"n"[..].into());
        Conflict { table: 0, key, name, kept: write(byte, 1), lost: write(byte, len) }
    }

    #[test]
    fn the_newest_are_kept_within_the_bound() {
        let mut conflicts = Conflicts::default();
        (0..5).for_each(|byte| conflicts.add(conflict(byte, 4 << 20)));
        conflicts.add(conflict(4, 4 << 20));
        let kept: Vec<u8> = conflicts.newest().map(|it| it.lost.value[0]).collect();
        assert_eq!((kept, conflicts.total()), (vec![4, 3, 2], 5));
        conflicts.add(conflict(9, 2 * BYTES_MAX));
        assert_eq!(conflicts.newest().len(), 1, "however long it is");
        conflicts.clear();
        assert_eq!((conflicts.newest().len(), conflicts.bytes, conflicts.total()), (0, 0, 6));
    }

    #[test]
    fn a_snapshot_has_them() {
        let mut conflicts = Conflicts::default();
        (1..4).for_each(|byte| conflicts.add(conflict(byte, byte.into())));
        let mut bytes = Vec::new();
        conflicts.encode(&mut bytes);
        let (mut rest, mut read) = (&bytes[..], Vec::new());
        while !rest.is_empty() {
            let Ok(Effect::Note(note)) = Effect::decode(&mut rest) else { panic!("no note") };
            read.push(Conflict::decode(&note).expect("it is whole"));
        }
        assert!(read.iter().rev().eq(conflicts.newest()));
    }
}
