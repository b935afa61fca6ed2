//! List edits in multi-leader and leaderless modes. Indexes differ between regions, so each element
//! is identified by a position that stays fixed from its insertion to its removal.

use std::ops::ControlFlow;

use trefoil_clock::Dot;

use crate::collection::element::{put_positioned, split_positioned};
use crate::collection::{Direction, ListView};
use crate::crdt::position::{Inserted, between};
use crate::record::Edit;
use crate::txn::edit::Editor;

/// Room for the removal of an element that was pushed.
const REMOVAL_BYTES: usize = 32;

impl Editor<'_, '_> {
    /// The list being edited.
    pub(in crate::txn) fn list(&self) -> ListView<'_> {
        let list = self.value().as_list().expect("the editor of a list holds one");
        list.placed(self.is_merged())
    }

    /// Inserts a value before the element at `index`, or at the end.
    pub(in crate::txn) fn insert_value(&mut self, index: u64, value: &[u8]) {
        if !self.is_merged() {
            return self.insert(index, value);
        }
        let new = self.take_inserted(1);
        let list = self.list();
        let index = index.min(list.len());
        let left = index.checked_sub(1).and_then(|left| list.position(left));
        let position = between(left, list.position(index), new);
        self.insert(index, &placed(&position, value));
    }

    /// Replaces the value at `index`, which must exist.
    pub(in crate::txn) fn replace_value(&mut self, index: u64, value: &[u8]) {
        if !self.is_merged() {
            return self.replace(index, value);
        }
        let position = self.list().position(index).expect("the index is in range").to_vec();
        self.replace(index, &placed(&position, value));
    }

    /// Reserves unique ids for `count` elements that this record inserts, and returns the first.
    pub(in crate::txn) fn take_inserted(&mut self, count: u32) -> Inserted {
        let stamp = self.txn.begin(0).hlc;
        let dot = match (self.txn.keyspace.crdt(), &self.txn.writer.staged) {
            // The record has no dot yet, and the list may have been locked after its first write.
            (Some(crdt), _) if self.txn.is_tentative() => {
                let stamp = self.txn.keyspace.sequencer().reserve(self.txn.writer.now_ms);
                let partition = crdt.partition_of(self.key.stripe());
                Dot { stamp, origin: crdt.own.origin().in_shard(partition) }
            }
            (Some(crdt), _) => self.txn.dot_of(crdt, self.key.stripe()),
            (None, Some(staged)) => staged.author,
            (None, None) => Dot { stamp, ..Dot::STABLE },
        };
        let index = self.txn.inserted;
        self.txn.inserted += count;
        Inserted { dot, index }
    }

    /// Sets the element at `position`, or removes it if `value` is `None`.
    pub(super) fn put_at(&mut self, position: &[u8], value: Option<&[u8]>) {
        match (self.list().find(position), value) {
            (Ok(index), Some(value)) => self.replace(index, &placed(position, value)),
            (Ok(index), None) => self.remove_range(index, 1),
            (Err(index), Some(value)) => self.insert(index, &placed(position, value)),
            (Err(_), None) => {}
        }
    }

    /// Replays a logged edit by position. The list may have changed since the edit was logged.
    pub(in crate::txn) fn replay_placed(&mut self, edit: Edit<'_>) {
        match edit {
            Edit::Append(element) | Edit::Insert(_, element) | Edit::Replace(_, element) => {
                let (position, value) = split_positioned(element);
                self.put_at(position, Some(value));
            }
            Edit::Remove(position) => self.put_at(position, None),
            _ => {}
        }
    }

    /// Encodes the removal of up to `count` elements from `start` as edits by position, for other
    /// regions.
    pub(in crate::txn) fn removal(&self, start: u64, mut count: u64) -> Vec<u8> {
        let mut edits = Vec::with_capacity(REMOVAL_BYTES);
        if count == 1 {
            let position = self.list().position(start);
            position.into_iter().for_each(|position| Edit::Remove(position).encode(&mut edits));
            return edits;
        }
        self.list().walk_elements(Direction::Forward, start, |element| {
            if count == 0 {
                return ControlFlow::Break(());
            }
            count -= 1;
            Edit::Remove(split_positioned(element).0).encode(&mut edits);
            ControlFlow::Continue(())
        });
        edits
    }
}

fn placed(position: &[u8], value: &[u8]) -> Vec<u8> {
    let mut element = Vec::with_capacity(position.len() + value.len() + 2);
    put_positioned(&mut element, position, value);
    element
}
