//! How much of a document a reader or a cache has seen. A cursor is valid on every replica.

use std::collections::BTreeMap;
use std::fmt;

use super::name::Generation;
use crate::varint;

/// A version vector: the counter of each author's last update. An author's updates arrive in order.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Progress(BTreeMap<u32, u64>);

/// A position in the history of a document. The default is that of a key that does not exist.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Cursor {
    /// Ascending.
    pub(super) generations: Vec<Generation>,
    pub(super) progress: Progress,
}

impl Progress {
    pub(super) fn of(&self, author: u32) -> u64 {
        self.0.get(&author).copied().unwrap_or(0)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, u64)> {
        self.0.iter().map(|(&author, &counter)| (author, counter))
    }

    pub(super) fn advance(&mut self, author: u32, counter: u64) {
        let last = self.0.entry(author).or_default();
        *last = counter.max(*last);
    }

    pub(super) fn join(&mut self, other: &Progress) {
        other.iter().for_each(|(author, counter)| self.advance(author, counter));
    }

    pub(super) fn includes(&self, other: &Progress) -> bool {
        other.iter().all(|(author, counter)| counter <= self.of(author))
    }

    /// The value of a base.
    pub(super) fn before(&self, state: &[u8]) -> Vec<u8> {
        let mut value = Vec::with_capacity(state.len() + 12 * self.0.len() + 4);
        varint::put(&mut value, self.0.len() as u64);
        for (author, counter) in self.iter() {
            varint::put(&mut value, author.into());
            varint::put(&mut value, counter);
        }
        value.extend_from_slice(state);
        value
    }

    /// The inverse of [`Progress::before`].
    pub(super) fn split(mut value: &[u8]) -> Option<(Progress, &[u8])> {
        let (mut progress, mut take) = (Progress::default(), || varint::take(&mut value).ok());
        for _ in 0..take()? {
            let author = u32::try_from(take()?).ok()?;
            progress.advance(author, take().filter(|counter| (1..1 << 62).contains(counter))?);
        }
        Some((progress, value))
    }
}

impl Cursor {
    /// Parses the form that [`fmt::Display`] writes.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Cursor> {
        let mut cursor = Cursor::default();
        let mut parts = str::from_utf8(text).ok()?.split('.');
        (parts.next()? == "0").then_some(())?;
        let number = |digits: &str| u64::from_str_radix(digits, 16).ok();
        for part in parts {
            match part.split_once('-') {
                Some((author, counter)) => {
                    cursor.progress.advance(number(author)?.try_into().ok()?, number(counter)?);
                }
                None => cursor.generations.push(Generation(number(part)?)),
            }
        }
        cursor.generations.is_sorted_by(|one, next| one < next).then_some(cursor)
    }

    /// The generations of its document, ascending.
    #[must_use]
    pub fn generations(&self) -> &[Generation] {
        &self.generations
    }

    /// Whether the document that `earlier` saw has not been deleted or replaced since.
    #[must_use]
    pub fn continues(&self, earlier: &Cursor) -> bool {
        earlier.generations.iter().all(|it| self.generations.binary_search(it).is_ok())
    }

    /// Whether this cursor has seen everything that `other` has.
    #[must_use]
    pub fn includes(&self, other: &Cursor) -> bool {
        self.continues(other) && self.progress.includes(&other.progress)
    }

    /// The highest counter, which orders the next update after all that were seen.
    #[must_use]
    pub fn counter(&self) -> u64 {
        self.progress.iter().map(|(_, counter)| counter).max().unwrap_or(0)
    }

    /// Whether an update of this author was seen.
    #[must_use]
    pub fn has_author(&self, author: u32) -> bool {
        self.progress.of(author) > 0
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("0")?;
        self.generations.iter().try_for_each(|it| write!(f, ".{:x}", it.0))?;
        self.progress.iter().try_for_each(|(author, counter)| write!(f, ".{author:x}-{counter:x}"))
    }
}
