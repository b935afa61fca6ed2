//! Lists that several regions write. All of them know a value by its position, which it keeps from when it comes into the
//! list until it goes; an index means something else in each region.

use std::ops::ControlFlow;

use crate::collection::element::{put_placed, split_placed};
use crate::collection::{Direction, ListView};
use crate::crdt::position::{Inserted, between};
use crate::record::Edit;
use crate::txn::edit::Editor;

impl Editor<'_, '_> {
    /// The list that is edited.
    pub(in crate::txn) fn list(&self) -> ListView<'_> {
        let list = self.value().as_list().expect("the editor of a list holds one");
        list.placed(self.is_merged())
    }

    /// Puts a new value before the one at `index`, or at the end.
    pub(in crate::txn) fn insert_value(&mut self, index: u64, value: &[u8]) {
        if !self.is_merged() {
            return self.insert(index, value);
        }
        let new = self.next_inserted();
        let list = self.list();
        let index = index.min(list.len());
        let left = index.checked_sub(1).and_then(|left| list.position(left));
        let position = between(left, list.position(index), new);
        self.insert(index, &placed(&position, value));
    }

    /// Puts another value in the place of the one at `index`, which is there.
    pub(in crate::txn) fn replace_value(&mut self, index: u64, value: &[u8]) {
        if !self.is_merged() {
            return self.replace(index, value);
        }
        let position = self.list().position(index).expect("the value is there").to_vec();
        self.replace(index, &placed(&position, value));
    }

    /// What this record inserts next.
    fn next_inserted(&mut self) -> Inserted {
        let crdt = self.txn.keyspace.crdt().expect("a keyspace of several regions");
        let dot = crdt.name(self.txn.begin(0).hlc, crdt.shard_of(self.key.stripe()));
        let index = self.txn.inserted;
        self.txn.inserted += 1;
        Inserted { dot, index }
    }

    /// Makes a position hold a value, or nothing.
    pub(super) fn put_at(&mut self, position: &[u8], value: Option<&[u8]>) {
        match (self.list().find(position), value) {
            (Ok(index), Some(value)) => self.replace(index, &placed(position, value)),
            (Ok(index), None) => self.remove_range(index, 1),
            (Err(index), Some(value)) => self.insert(index, &placed(position, value)),
            (Err(_), None) => {}
        }
    }

    /// Makes an edit that a log tells of. The list need not be what it was then.
    pub(in crate::txn) fn replay_placed(&mut self, edit: Edit<'_>) {
        match edit {
            Edit::Append(element) | Edit::Insert(_, element) | Edit::Replace(_, element) => {
                let (position, value) = split_placed(element);
                self.put_at(position, Some(value));
            }
            Edit::Remove(position) => self.put_at(position, None),
            _ => {}
        }
    }

    /// How others are told that up to `count` values go, from `start` on.
    pub(in crate::txn) fn removal(&self, start: u64, mut count: u64) -> Vec<u8> {
        let mut edits = Vec::new();
        self.list().walk_elements(Direction::Forward, start, |element| {
            if count == 0 {
                return ControlFlow::Break(());
            }
            count -= 1;
            Edit::Remove(split_placed(element).0).encode(&mut edits);
            ControlFlow::Continue(())
        });
        edits
    }
}

fn placed(position: &[u8], value: &[u8]) -> Vec<u8> {
    let mut element = Vec::with_capacity(position.len() + value.len() + 2);
    put_placed(&mut element, position, value);
    element
}
