//! Builds a collection from the complete result of a command such as ZUNIONSTORE.
//!
//! It is a row or a tree as if its elements had been added one at a time.

use super::element::{FieldElement, ScoredElement, put_bytes};
use super::integers::{COUNT_MAX, parse_integer};
use super::large::{Form, LargeCollection};
use super::list::InOrder;
use super::sorted::{Ranked, Sorted, elements};
use super::table::ByHash;
use super::tree::{Order, Tree};
use crate::key::KeyHasher;

/// The members of a new sorted set, in any order. A repeated member must have the same score.
#[derive(Clone, Default, Debug)]
pub struct ScoredMembers {
    row: Vec<u8>,
    len: usize,
}

impl ScoredMembers {
    /// Copies a member to the end.
    #[inline]
    pub fn push(&mut self, Ranked { score, member }: Ranked<'_>) {
        ScoredElement { score, member }.put(&mut self.row);
        self.len += 1;
    }

    /// The number of members that were pushed.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether no member was pushed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Iterates over the members in the order in which they were pushed.
    pub fn iter(&self) -> impl Iterator<Item = Ranked<'_>> {
        elements(&self.row).map(|ScoredElement { score, member }| Ranked { score, member })
    }
}

impl LargeCollection {
    /// Builds a list.
    pub(crate) fn of_values<'v>(values: impl Iterator<Item = &'v [u8]>) -> LargeCollection {
        let mut row = Vec::new();
        values.for_each(|value| put_bytes(&mut row, value));
        LargeCollection(Form::List(Tree::of_ordered(&InOrder, &row)))
    }

    /// Builds a set of distinct members. Returns `None` if it may be packed or a single row: the
    /// form and the order of such a set depend on the sequence of its insertions.
    pub(crate) fn of_members<'m>(
        hasher: &KeyHasher,
        members: impl Iterator<Item = &'m [u8]>,
    ) -> Option<LargeCollection> {
        let mut row = Vec::new();
        let (mut count, mut are_integers) = (0, true);
        for field in members {
            FieldElement { field, value: b"", deadline: None }.put(&mut row);
            count += 1;
            are_integers = are_integers && parse_integer(field).is_some();
        }
        if (are_integers && count <= COUNT_MAX) || ByHash::fits_entry(row.len(), count as u64) {
            return None;
        }
        Some(LargeCollection(Form::Set(Tree::of_fields(ByHash(hasher), &row))))
    }

    /// Builds a sorted set of distinct members. Returns `None` if one is repeated with its score.
    pub(crate) fn of_scored(
        hasher: &KeyHasher,
        members: &ScoredMembers,
    ) -> Option<LargeCollection> {
        let build = |row| LargeCollection(Form::Sorted(Sorted::of_ordered(ByHash(hasher), row)));
        if elements(&members.row).is_sorted_by(|a, b| a < b) {
            return Some(build(&members.row));
        }
        let mut ordered = Vec::from_iter(elements(&members.row));
        ordered.sort_unstable();
        let mut row = Vec::with_capacity(members.row.len());
        ordered.iter().for_each(|element| element.put(&mut row));
        ordered.is_sorted_by(|a, b| a < b).then(|| build(&row))
    }
}
