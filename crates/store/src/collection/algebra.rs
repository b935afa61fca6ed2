//! Intersection, difference and union of sets.
//!
//! Packed sets are combined as numbers. Trees all have the same hash order, so a run of members of
//! one tree meets only a run of rows in another, and the two runs are joined in one pass.

use std::borrow::Cow;
use std::ops::ControlFlow;

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use super::element::FieldElement;
use super::integers::{Integers, parse_integer};
use super::table::{ByHash, Form, HASH_END, TableView, by_hash};
use super::tree::{Order, Tree};

/// A batch of candidates starts small, because the caller may want only a few results.
const BATCH_MIN: usize = 8;
const BATCH_MAX: usize = 512;

/// A join passes about this many members in the time of one lookup.
const JOINED_PER_LOOKUP: u64 = 4;

/// A member of a set, or the name of a hash field.
#[derive(Clone, Copy, Debug)]
pub enum Member<'t> {
    /// A member that is stored as bytes, which may also spell an integer.
    Bytes(&'t [u8]),
    /// A member of a packed set.
    Integer(i64),
}

impl<'t> Member<'t> {
    /// Passes the member's bytes to `read`.
    #[inline]
    pub fn with_bytes<T>(self, read: impl FnOnce(&[u8]) -> T) -> T {
        match self {
            Member::Bytes(bytes) => read(bytes),
            Member::Integer(integer) => read(itoa::Buffer::new().format(integer).as_bytes()),
        }
    }

    /// The member's bytes. An integer needs an allocation.
    #[must_use]
    pub fn to_bytes(self) -> Cow<'t, [u8]> {
        match self {
            Member::Bytes(bytes) => bytes.into(),
            Member::Integer(_) => self.with_bytes(<[u8]>::to_vec).into(),
        }
    }

    /// The member's value, if it is an integer in canonical form.
    #[inline]
    #[must_use]
    pub fn integer(self) -> Option<i64> {
        match self {
            Member::Bytes(bytes) => parse_integer(bytes),
            Member::Integer(integer) => Some(integer),
        }
    }
}

impl PartialEq for Member<'_> {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Member::Bytes(left), Member::Bytes(right)) => left == right,
            _ => self.integer() == other.integer(),
        }
    }
}

/// Visits the members that all sets have, until `visit` breaks.
pub fn intersection<'t>(sets: &[TableView<'t>], visit: impl FnMut(Member<'t>) -> ControlFlow<()>) {
    let mut sets = sets.to_vec();
    sets.sort_by_key(|set| set.len());
    filter(&sets, true, visit);
}

/// Visits the members that only the first set has, until `visit` breaks.
pub fn difference<'t>(sets: &[TableView<'t>], visit: impl FnMut(Member<'t>) -> ControlFlow<()>) {
    filter(sets, false, visit);
}

/// Visits each member of the sets once, until `visit` breaks.
pub fn union<'t>(sets: &[TableView<'t>], mut visit: impl FnMut(Member<'t>) -> ControlFlow<()>) {
    if sets.iter().all(|set| set.is_packed()) {
        let _ = packed_union(sets).into_iter().map(Member::Integer).try_for_each(visit);
        return;
    }
    let (mut seen, mut flow) = (HashTable::new(), ControlFlow::Continue(()));
    for set in sets {
        let hash = |member: &Member<'_>| member.with_bytes(|bytes| set.hasher.hash(bytes));
        // The cap matters if `visit` breaks early because memory is short.
        seen.reserve(set.len().min(1 << 14) as usize, hash);
        set.members(|member| {
            if let Entry::Vacant(new) = seen.entry(hash(&member), |it| *it == member, hash) {
                new.insert(member);
                flow = visit(member);
            }
            flow
        });
        if flow.is_break() {
            return;
        }
    }
}

/// Merges by halves, so that duplicates are dropped early.
fn packed_union(sets: &[TableView<'_>]) -> Vec<i64> {
    let (left, right) = sets.split_at(sets.len() / 2);
    if left.is_empty() {
        let only = right.first().and_then(|set| set.packed());
        return only.map(|integers| integers.iter().collect()).unwrap_or_default();
    }
    let mut all = packed_union(left);
    all.extend(packed_union(right));
    // The stable sort finds the two runs and merges them.
    all.sort();
    all.dedup();
    all
}

/// Visits the members of the first set that all others have if `is_common`, or else that none has.
fn filter<'t>(
    sets: &[TableView<'t>],
    is_common: bool,
    mut visit: impl FnMut(Member<'t>) -> ControlFlow<()>,
) {
    let [first, others @ ..] = sets else { return };
    if let Some(first) = first.packed() {
        let mut left = Vec::from_iter(first.iter());
        for other in others {
            match other.packed() {
                Some(other) => retain_integers(&mut left, other, is_common),
                None => left.retain(|&it| other.contains(Member::Integer(it)) == is_common),
            }
        }
        let _ = left.into_iter().map(Member::Integer).try_for_each(visit);
        return;
    }
    let mut flush = |batch: &mut Vec<Candidate<'t>>| {
        others.iter().for_each(|other| retain(batch, *other, is_common));
        batch.drain(..).try_for_each(|candidate| visit(candidate.member))
    };
    let (mut batch, mut batch_len) = (Vec::new(), BATCH_MIN);
    first.members(|member| {
        let hash = member.with_bytes(|bytes| first.hasher.hash(bytes));
        let place = member.with_bytes(|bytes| ByHash::place(bytes, hash));
        batch.push(Candidate { member, hash, place, is_found: false });
        if batch.len() < batch_len {
            return ControlFlow::Continue(());
        }
        batch_len = BATCH_MAX.min(batch_len * 8);
        flush(&mut batch)
    });
    let _ = flush(&mut batch);
}

/// Filters ascending integers by a merge, which has no branch that depends on their values.
fn retain_integers(left: &mut Vec<i64>, other: &Integers, is_common: bool) {
    if left.len() * 8 < other.len() {
        return left.retain(|&it| other.search(it).is_ok() == is_common);
    }
    let right = Vec::from_iter(other.iter());
    let (mut kept, mut at, mut other_at) = (0, 0, 0);
    while let (Some(&own), Some(&theirs)) = (left.get(at), right.get(other_at)) {
        left[kept] = own;
        kept += usize::from(if is_common { own == theirs } else { own < theirs });
        at += usize::from(own <= theirs);
        other_at += usize::from(own >= theirs);
    }
    left.drain(kept..if is_common { left.len() } else { at });
}

struct Candidate<'t> {
    member: Member<'t>,
    hash: u64,
    place: u64,
    is_found: bool,
}

/// Filters a batch by a join or by lookups, whichever is cheaper.
fn retain(batch: &mut Vec<Candidate<'_>>, other: TableView<'_>, is_common: bool) {
    let places = batch.iter().map(|it| it.place);
    let Some((low, high)) = places.clone().min().zip(places.max()) else { return };
    let join_cost = |tree: &Tree<u64>| {
        let within = u128::from(tree.len()) * u128::from(high - low) / u128::from(HASH_END);
        (within as u64 + ByHash::ROW_COUNT_MAX) / JOINED_PER_LOOKUP
    };
    let tree = match other.form {
        Form::Tree(tree) if join_cost(tree) < batch.len() as u64 => tree,
        _ => return batch.retain(|it| other.contains(it.member) == is_common),
    };
    let mut table = HashTable::with_capacity(batch.len());
    for (at, candidate) in batch.iter().enumerate() {
        table.insert_unique(candidate.hash, at, |&at| batch[at].hash);
    }
    let mut next = Some(low);
    while let Some(place) = next.filter(|&place| place <= high) {
        let mut row;
        (row, next) = tree.row_and_next(by_hash(place));
        while !row.is_empty() {
            let (name, len) = FieldElement::skim(row, 0);
            let is_it = |&at: &usize| batch[at].member == Member::Bytes(name);
            if let Some(&at) = table.find(other.hasher.hash(name), is_it) {
                batch[at].is_found = true;
            }
            row = &row[len..];
        }
    }
    batch.retain_mut(|it| std::mem::take(&mut it.is_found) == is_common);
}
