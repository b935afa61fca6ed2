//! Turns a local collection into another replica's, whose elements arrive in pieces.
//!
//! It edits a copy that shares the unchanged rows with the local value, and holds no lock. Memory
//! and the logged edits therefore follow the difference, not the size of the collection.
//!
//! Invariant: replaying `edits` on the local value gives `value`.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use crate::collection::element::{split_positioned, take_bytes};
use crate::collection::{Content, Direction, Field, LargeCollection, ListView, SharedCollection};
use crate::key::KeyHasher;
use crate::keyspace::Keyspace;
use crate::kind::Kind;
use crate::record::Edit;
use crate::types::Registered;

/// The local elements that one call of [`Difference::remove_some`] looks at.
const SLICE_ELEMENTS: u64 = if cfg!(test) { 3 } else { 4_096 };

/// A collection that is becoming equal to the sender's.
pub(super) struct Difference {
    value: LargeCollection,
    /// The local value, or an empty one if it is of no use.
    base: SharedCollection,
    /// `None` if the whole value is to be logged instead.
    edits: Option<Vec<u8>>,
    /// The number of elements that have arrived. In a list, they are the first of `value`.
    received: u64,
    /// Hashes of the names in `base` that have arrived. Replicas order sets and hashes differently,
    /// so only the last piece shows which names the sender lacks. A list needs none.
    seen: Vec<u64>,
    name_hasher: KeyHasher,
    /// The elements of `base` that were looked up in `seen`, which is sorted from the first on.
    checked: u64,
    is_done: bool,
}

impl Difference {
    /// Starts from `own` if the sender's `first` piece may have anything in common with it.
    pub(super) fn new(
        keyspace: &Keyspace,
        own: Option<&SharedCollection>,
        first: Content<'_>,
    ) -> Difference {
        let kind = first.kind();
        let is_related = |own: &&SharedCollection| match kind {
            _ if own.kind() != kind => false,
            // A document still counts an update as seen after its removal.
            Kind::Other(Registered::Document) => false,
            // Their pieces are random samples.
            Kind::Set | Kind::Hash => {
                Edit::of_content(first).any(|put| stored(own, keyspace.hasher(), put).is_some())
            }
            _ => true,
        };
        let own = own.filter(is_related);
        let base = own.cloned().unwrap_or_else(|| LargeCollection::empty(kind).into());
        // Another attempt has another seed, so it does not repeat a collision.
        let seed = keyspace.hasher().hash(&keyspace.sequencer().last().hlc.0.to_le_bytes());
        Difference {
            value: LargeCollection::clone(&base),
            seen: Vec::with_capacity(if kind == Kind::List { 0 } else { base.len() as usize }),
            base,
            edits: own.map(|_| Vec::new()),
            received: 0,
            name_hasher: KeyHasher::new(seed),
            checked: 0,
            is_done: false,
        }
    }

    pub(super) fn kind(&self) -> Kind {
        self.value.kind()
    }

    /// Takes the sender's next elements, which are of the same kind.
    pub(super) fn add(&mut self, hasher: &KeyHasher, content: Content<'_>) {
        if self.base.is_empty() {
            self.value.extend(hasher, content);
        } else if self.kind() == Kind::List {
            self.add_to_list(content.elements());
        } else {
            Edit::of_content(content).for_each(|put| self.add_named(hasher, put));
        }
    }

    /// Merges by position, by which both lists are sorted.
    fn add_to_list(&mut self, mut rest: &[u8]) {
        loop {
            // Skips the elements that are equal, and counts the local ones before the next.
            let mut equal = 0;
            let mut surplus = 0;
            let mut is_replaced = false;
            list(&self.value).walk_elements(Direction::Forward, self.received, |own| {
                if rest.is_empty() {
                    return ControlFlow::Break(());
                }
                let mut after = rest;
                let theirs = take_bytes(&mut after);
                if surplus == 0 && own == theirs {
                    rest = after;
                    equal += 1;
                    return ControlFlow::Continue(());
                }
                let order = split_positioned(own).0.cmp(split_positioned(theirs).0);
                is_replaced = order == Ordering::Equal;
                if order != Ordering::Less {
                    return ControlFlow::Break(());
                }
                surplus += 1;
                ControlFlow::Continue(())
            });
            self.received += equal;
            if rest.is_empty() {
                return;
            }
            if surplus > 0 {
                self.remove_from_list(surplus);
                continue;
            }
            let element = take_bytes(&mut rest);
            if is_replaced {
                self.value.replace(self.received, element);
                self.log(Edit::Replace(self.received, element));
            } else {
                self.value.insert(self.received, element);
                self.log(Edit::Insert(self.received, element));
            }
            self.received += 1;
        }
    }

    /// Removes the local elements that follow the received ones.
    fn remove_from_list(&mut self, count: u64) {
        if let Some(edits) = &mut self.edits {
            walk_some(&self.value, self.received, count, |mut element| {
                Edit::Remove(split_positioned(take_bytes(&mut element)).0).encode(edits);
            });
        }
        self.value.remove_range(self.received, count);
    }

    fn add_named(&mut self, hasher: &KeyHasher, put: Edit<'_>) {
        let is_equal = stored(&self.base, hasher, put);
        if is_equal.is_some() {
            self.seen.push(self.name_hasher.hash(name_of(put)));
        }
        if is_equal == Some(true) {
            return;
        }
        match put {
            Edit::Score(member, score) => _ = self.value.put_score(hasher, score, member),
            Edit::Set(name, value) if self.kind().registered().is_some() => {
                self.value.other_mut().put_element(name, value);
            }
            _ => _ = self.value.put_field(hasher, field_of(put)),
        }
        self.log(put);
    }

    /// After the last piece, removes some of the local elements that the sender lacks. Returns
    /// false, having done nothing, once there are no more.
    pub(super) fn remove_some(&mut self, hasher: &KeyHasher) -> bool {
        let left = match self.kind() {
            _ if self.base.is_empty() || self.seen.len() as u64 == self.base.len() => 0,
            Kind::List => self.value.len() - self.received,
            _ => self.base.len() - self.checked,
        };
        let count = left.min(SLICE_ELEMENTS);
        if count == 0 {
            self.is_done = true;
        } else if self.kind() == Kind::List {
            self.remove_from_list(count);
        } else {
            self.remove_unseen(hasher, count);
        }
        count > 0
    }

    fn remove_unseen(&mut self, hasher: &KeyHasher, count: u64) {
        if self.checked == 0 {
            self.seen.sort_unstable();
        }
        let base = SharedCollection::clone(&self.base);
        walk_some(&base, self.checked, count, |element| {
            for name in Edit::of_content(Content::from_trusted(base.kind(), element)).map(name_of) {
                if self.seen.binary_search(&self.name_hasher.hash(name)).is_err() {
                    self.value.remove_member(hasher, name);
                    self.log(Edit::Remove(name));
                }
            }
        });
        self.checked += count;
    }

    fn log(&mut self, edit: Edit<'_>) {
        if let Some(edits) = &mut self.edits {
            edit.encode(edits);
            // Followers and recovery load a whole value faster than they replay so many edits.
            if edits.len() > self.base.unpacked_memory() / 2 {
                self.edits = None;
            }
        }
    }

    /// The number of elements, once [`Difference::remove_some`] has finished.
    pub(super) fn final_len(&self) -> Option<u64> {
        self.is_done.then(|| self.value.len())
    }

    /// The sender's value, and the edits that lead to it unless the value itself is shorter.
    pub(super) fn finish(self) -> (LargeCollection, Option<Vec<u8>>) {
        let edits = self.edits.filter(|it| it.len() < self.value.unpacked_memory());
        (self.value, edits)
    }
}

fn list(value: &LargeCollection) -> ListView<'_> {
    value.as_list().expect("the kinds are equal")
}

/// Visits `count` encoded elements, which is at least 1.
fn walk_some(value: &LargeCollection, from: u64, mut count: u64, mut visit: impl FnMut(&[u8])) {
    value.walk(from, |element| {
        visit(element);
        count -= 1;
        if count == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
}

/// Whether `own` has exactly the element that `put` writes, or `None` if it lacks that name.
fn stored(own: &LargeCollection, hasher: &KeyHasher, put: Edit<'_>) -> Option<bool> {
    match (put, own.as_other()) {
        (Edit::Set(name, value), Some(elements)) => Some(*elements.value_of(name)? == *value),
        (Edit::Score(member, score), _) => Some(own.as_sorted(hasher)?.score(member)? == score),
        _ => {
            let theirs = field_of(put);
            let own = own.as_table(hasher, 0)?.get(theirs.name)?;
            Some(own.value == theirs.value && own.deadline == theirs.deadline)
        }
    }
}

fn name_of(put: Edit<'_>) -> &[u8] {
    match put {
        Edit::Score(member, _) => member,
        _ => field_of(put).name,
    }
}

fn field_of(put: Edit<'_>) -> Field<'_> {
    match put {
        Edit::Add(name) => Field { name, value: b"", deadline: None },
        Edit::Set(name, value) => Field { name, value, deadline: None },
        Edit::SetUntil(name, value, at) => Field { name, value, deadline: Some(at) },
        _ => unreachable!("only lists and sorted sets have other elements"),
    }
}
