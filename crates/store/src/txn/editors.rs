//! Typed editors for command handlers. Each exposes only the operations of its type: list, hash,
//! set or sorted set.

use hashbrown::HashTable;

use crate::collection::{
    Field, LargeCollection, ListView, Placed, Ranked, Score, ScoredMembers, SortedView, TableView,
    parse_integer,
};
use crate::crdt::Amount;
use crate::key::Key;
use crate::kind::Kind;
use crate::record::{Edit, Edits};

use super::edit::Editor;
use super::{RecordTooLong, Txn, WrongType};

impl Editor<'_, '_> {
    /// Replaces a new value with `built`, and the edits so far with those that build it.
    ///
    /// The marks for OBJECT ENCODING follow from the elements that were added one at a time, so
    /// the caller first adds those that decide them.
    fn adopt<'e>(&mut self, built: LargeCollection, edits: impl Iterator<Item = Edit<'e>>) {
        let note = |encoded: &mut Vec<u8>| {
            encoded.clear();
            edits.for_each(|edit| edit.encode(encoded));
        };
        self.change(|value, _| (true, *value = built), note);
    }

    /// Applies the edits of a record. Many that create a set or a sorted set build it at once.
    pub(super) fn replay_all(mut self, edits: Edits<'_>) {
        const FILLED_BYTES_MIN: usize = if cfg!(test) { 8 } else { 4 << 10 };
        let is_new = edits.bytes().len() >= FILLED_BYTES_MIN && self.value().is_empty();
        let hasher = self.txn.keyspace.hasher();
        let mut hashes = HashTable::new();
        // Members with equal hashes may be equal, and are then replayed one by one.
        let mut is_distinct = |member| {
            let hash = hasher.hash(member);
            let is_first = hashes.find(hash, |it| *it == hash).is_none();
            hashes.insert_unique(hash, hash, |it| *it);
            is_first
        };
        let (mut members, mut scored) = (Vec::new(), ScoredMembers::default());
        let add = |edit| match (self.kind, edit) {
            (Kind::Set, Edit::Add(member)) => {
                members.push(member);
                is_distinct(member)
            }
            (Kind::SortedSet, Edit::Score(member, score)) => {
                scored.push(Ranked { member, score });
                is_distinct(member)
            }
            _ => false,
        };
        match (is_new && edits.iter().all(add), self.kind) {
            (true, Kind::Set) => SetEditor(self).fill(members.into_iter()),
            (true, _) => SortedSetEditor(self).fill(&scored),
            (false, _) => edits.iter().for_each(|edit| self.replay(edit)),
        }
    }

    fn assert_is_new(&self) {
        assert!(self.value().is_empty() && !self.is_changed, "only a missing key can be filled");
    }
}

/// A list that is being changed.
pub struct ListEditor<'t, 'a>(Editor<'t, 'a>);

impl ListEditor<'_, '_> {
    /// The list with the changes so far. It may be empty.
    #[must_use]
    pub fn view(&self) -> ListView<'_> {
        self.0.list()
    }

    /// The number of elements.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.0.value().len()
    }

    /// Whether the list has no elements.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Inserts a value before the element at `index`, or at the end.
    pub fn insert(&mut self, index: u64, value: &[u8]) {
        self.0.insert_value(index, value);
    }

    /// Appends a value.
    pub fn push(&mut self, value: &[u8]) {
        self.0.insert_value(u64::MAX, value);
    }

    /// Like [`ListEditor::push`] for each value, but faster.
    ///
    /// # Panics
    /// If the key exists.
    pub fn fill<'v>(&mut self, values: impl Iterator<Item = &'v [u8]> + Clone) {
        self.0.assert_is_new();
        if self.0.is_merged() {
            // Each value needs a position.
            return values.for_each(|value| self.push(value));
        }
        let built = LargeCollection::of_values(values.clone());
        if !built.is_empty() {
            self.0.adopt(built, values.map(Edit::Append));
        }
    }

    /// Replaces the element at `index`, which must exist.
    pub fn replace(&mut self, index: u64, value: &[u8]) {
        self.0.replace_value(index, value);
    }

    /// Removes up to `count` elements, starting at index `start`.
    pub fn remove(&mut self, start: u64, count: u64) {
        self.0.remove_range(start, count);
    }

    /// Like [`ListEditor::remove`], for a client that expects to be the only one to get the
    /// elements. If another replica does the same concurrently, that is logged as a conflict.
    pub fn take(&mut self, start: u64, count: u64) {
        self.0.claim_range(start, count);
        self.0.remove_range(start, count);
    }
}

/// A hash that is being changed.
pub struct HashEditor<'t, 'a>(Editor<'t, 'a>);

impl HashEditor<'_, '_> {
    /// The hash with the changes so far. It may be empty.
    #[must_use]
    pub fn view(&self) -> TableView<'_> {
        self.0.table()
    }

    /// Checks that the record has room for the current values of these fields, counting repeated
    /// names each time. This matters because a field's deadline is logged together with its value.
    /// Call it before the first change.
    ///
    /// # Errors
    /// The record would be too long.
    pub fn check_room<'n>(
        &self,
        names: impl ExactSizeIterator<Item = &'n [u8]>,
    ) -> Result<(), RecordTooLong> {
        self.0.check_room(names)
    }

    /// Sets a field without a deadline. Returns whether the field is new.
    pub fn set(&mut self, name: &[u8], value: &[u8]) -> bool {
        self.put(Field { name, value, deadline: None })
    }

    /// Sets a field with an optional deadline. Returns whether the field is new.
    pub fn put(&mut self, field: Field<'_>) -> bool {
        self.0.put_field(field)
    }

    /// Increments a field; see [`Txn::increase`]. `field` holds the resulting sum.
    pub fn increase(&mut self, field: Field<'_>, by: Option<Amount>) -> Option<String> {
        self.0.increase_field(field, by)
    }

    /// Removes a field. Returns whether it existed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        self.0.remove(name)
    }

    /// Like [`ListEditor::take`], for a field. Returns whether it existed.
    pub fn take(&mut self, name: &[u8]) -> bool {
        self.0.take(name)
    }

    /// Like [`Txn::note_granted`], for a field.
    pub fn note_granted(&mut self, name: &[u8], value: &[u8]) {
        self.0.claim_field(name, value);
    }
}

/// A set that is being changed.
pub struct SetEditor<'t, 'a>(Editor<'t, 'a>);

impl SetEditor<'_, '_> {
    /// The set with the changes so far. It may be empty.
    #[must_use]
    pub fn view(&self) -> TableView<'_> {
        self.0.table()
    }

    /// Adds a member. Returns whether it is new.
    pub fn add(&mut self, member: &[u8]) -> bool {
        self.0.put_field(Field { name: member, value: b"", deadline: None })
    }

    /// Like [`SetEditor::add`] for each of these distinct members, but faster.
    ///
    /// # Panics
    /// If the key exists.
    pub fn fill<'m>(&mut self, members: impl Iterator<Item = &'m [u8]> + Clone) {
        self.0.assert_is_new();
        let hasher = self.0.txn.keyspace.hasher();
        let Some(built) = LargeCollection::of_members(hasher, members.clone()) else {
            return members.for_each(|member| _ = self.add(member));
        };
        let longest = members.clone().max_by_key(|member| member.len());
        let text = members.clone().find(|member| parse_integer(member).is_none());
        for member in longest.into_iter().chain(text.filter(|_| text != longest)) {
            self.add(member);
        }
        self.0.adopt(built, members.map(Edit::Add));
    }

    /// Removes a member. Returns whether it existed.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        self.0.remove(member)
    }

    /// Like [`ListEditor::take`], for a member. Returns whether it existed.
    pub fn take(&mut self, member: &[u8]) -> bool {
        self.0.take(member)
    }
}

/// A sorted set that is being changed.
pub struct SortedSetEditor<'t, 'a>(Editor<'t, 'a>);

impl SortedSetEditor<'_, '_> {
    /// The sorted set with the changes so far. It may be empty.
    #[must_use]
    pub fn view(&self) -> SortedView<'_> {
        self.0.sorted()
    }

    /// Sets a member's score, adding the member if necessary.
    pub fn put(&mut self, member: &[u8], score: Score) -> Placed {
        self.0.put_score(member, score)
    }

    /// Like [`SortedSetEditor::put`] for each member, but faster.
    ///
    /// # Panics
    /// If the key exists.
    pub fn fill(&mut self, members: &ScoredMembers) {
        self.0.assert_is_new();
        let Some(built) = LargeCollection::of_scored(self.0.txn.keyspace.hasher(), members) else {
            return members.iter().for_each(|it| _ = self.put(it.member, it.score));
        };
        let Some(longest) = members.iter().max_by_key(|it| it.member.len()) else { return };
        self.put(longest.member, longest.score);
        self.0.adopt(built, members.iter().map(|it| Edit::Score(it.member, it.score)));
    }

    /// Increments a member's score; see [`Txn::increase`]. Also returns the new score.
    pub fn increase(&mut self, member: &[u8], sum: Score, by: f64) -> (Placed, Score) {
        self.0.increase_score(member, sum, by)
    }

    /// Removes a member. Returns whether it existed.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        self.0.remove(member)
    }

    /// Like [`ListEditor::take`], for a member. Returns whether it existed.
    pub fn take(&mut self, member: &[u8]) -> bool {
        self.0.take(member)
    }
}

impl<'a> Txn<'a> {
    /// Opens the list at `key` for editing. A missing key starts as an empty list.
    pub fn edit_list<'t>(&'t mut self, key: &Key<'t>) -> Result<ListEditor<'t, 'a>, WrongType> {
        Editor::open(self, *key, Kind::List).map(ListEditor)
    }

    /// Like [`Txn::edit_list`], for a hash.
    pub fn edit_hash<'t>(&'t mut self, key: &Key<'t>) -> Result<HashEditor<'t, 'a>, WrongType> {
        Editor::open(self, *key, Kind::Hash).map(HashEditor)
    }

    /// Like [`Txn::edit_list`], for a set.
    pub fn edit_set<'t>(&'t mut self, key: &Key<'t>) -> Result<SetEditor<'t, 'a>, WrongType> {
        Editor::open(self, *key, Kind::Set).map(SetEditor)
    }

    /// Like [`Txn::edit_list`], for a sorted set.
    pub fn edit_sorted_set<'t>(
        &'t mut self,
        key: &Key<'t>,
    ) -> Result<SortedSetEditor<'t, 'a>, WrongType> {
        Editor::open(self, *key, Kind::SortedSet).map(SortedSetEditor)
    }

    /// Removes up to [`EXPIRED_PER_STEP`] expired fields of a hash, and returns their number.
    /// Returns 0 if the key holds no hash.
    ///
    /// [`EXPIRED_PER_STEP`]: super::EXPIRED_PER_STEP
    pub(crate) fn expire_fields(&mut self, key: &Key<'_>) -> usize {
        self.edit_hash(key).map_or(0, |mut hash| hash.0.expire_fields())
    }
}
