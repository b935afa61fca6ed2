//! The editors that handlers see: of a list, a hash, a set, a sorted set. Each can do what its kind can.

use crate::collection::{Field, ListView, Placed, Score, SortedView, TableView};
use crate::crdt::Amount;
use crate::key::Key;
use crate::kind::Kind;

use super::edit::Editor;
use super::{RecordTooLong, Txn, WrongType};

/// A list that is being changed.
pub struct ListEditor<'t, 'a>(Editor<'t, 'a>);

impl ListEditor<'_, '_> {
    /// As it is now; it may be empty.
    #[must_use]
    pub fn view(&self) -> ListView<'_> {
        self.0.list()
    }

    /// Values in it.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.0.value().len()
    }

    /// Whether it has none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Puts a value before the one at `index`, or at the end.
    pub fn insert(&mut self, index: u64, value: &[u8]) {
        self.0.insert_value(index, value);
    }

    /// Puts a value at the end.
    pub fn push(&mut self, value: &[u8]) {
        self.0.insert_value(u64::MAX, value);
    }

    /// Puts another value in the place of the one at `index`, which is there.
    pub fn replace(&mut self, index: u64, value: &[u8]) {
        self.0.replace_value(index, value);
    }

    /// Takes out up to `count` values from `start` on.
    pub fn remove(&mut self, start: u64, count: u64) {
        self.0.remove_range(start, count);
    }
}

/// A hash that is being changed.
pub struct HashEditor<'t, 'a>(Editor<'t, 'a>);

impl HashEditor<'_, '_> {
    /// As it is now; it may be empty.
    #[must_use]
    pub fn view(&self) -> TableView<'_> {
        self.0.table()
    }

    /// Whether the record has room for the values that these fields have, each as often as it is named: a deadline is
    /// logged together with the value. To be asked before the first change.
    ///
    /// # Errors
    /// It has none.
    pub fn check_room<'n>(
        &self,
        names: impl ExactSizeIterator<Item = &'n [u8]>,
    ) -> Result<(), RecordTooLong> {
        self.0.check_room(names)
    }

    /// Gives a field a value. Whether the field is new.
    pub fn set(&mut self, name: &[u8], value: &[u8]) -> bool {
        self.put(Field { name, value, deadline: None })
    }

    /// The same with a deadline.
    pub fn put(&mut self, field: Field<'_>) -> bool {
        self.0.put_field(field)
    }

    /// Makes a field the sum of what it holds and another number, see [`Txn::increase`]; `field` holds the sum.
    pub fn increase(&mut self, field: Field<'_>, by: Option<Amount>) -> Option<String> {
        self.0.increase_field(field, by)
    }

    /// Takes a field out. Whether it was there.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        self.0.remove(name)
    }
}

/// A set that is being changed.
pub struct SetEditor<'t, 'a>(Editor<'t, 'a>);

impl SetEditor<'_, '_> {
    /// As it is now; it may be empty.
    #[must_use]
    pub fn view(&self) -> TableView<'_> {
        self.0.table()
    }

    /// Adds a member. Whether it is new.
    pub fn add(&mut self, member: &[u8]) -> bool {
        self.0.put_field(Field { name: member, value: b"", deadline: None })
    }

    /// Takes a member out. Whether it was there.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        self.0.remove(member)
    }
}

/// A sorted set that is being changed.
pub struct SortedSetEditor<'t, 'a>(Editor<'t, 'a>);

impl SortedSetEditor<'_, '_> {
    /// As it is now; it may be empty.
    #[must_use]
    pub fn view(&self) -> SortedView<'_> {
        self.0.sorted()
    }

    /// Gives a member a score.
    pub fn put(&mut self, member: &[u8], score: Score) -> Placed {
        self.0.put_score(member, score)
    }

    /// Makes the score of a member the sum of itself and another number, see [`Txn::increase`]. What it is then.
    pub fn increase(&mut self, member: &[u8], sum: Score, by: f64) -> (Placed, Score) {
        self.0.increase_score(member, sum, by)
    }

    /// Takes a member out. Whether it was there.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        self.0.remove(member)
    }
}

impl<'a> Txn<'a> {
    /// Opens the list of a key to change it; one that is not there begins empty.
    pub fn edit_list<'t>(&'t mut self, key: &Key<'t>) -> Result<ListEditor<'t, 'a>, WrongType> {
        Editor::open(self, *key, Kind::List).map(ListEditor)
    }

    /// The same of a hash.
    pub fn edit_hash<'t>(&'t mut self, key: &Key<'t>) -> Result<HashEditor<'t, 'a>, WrongType> {
        Editor::open(self, *key, Kind::Hash).map(HashEditor)
    }

    /// The same of a set.
    pub fn edit_set<'t>(&'t mut self, key: &Key<'t>) -> Result<SetEditor<'t, 'a>, WrongType> {
        Editor::open(self, *key, Kind::Set).map(SetEditor)
    }

    /// The same of a sorted set.
    pub fn edit_sorted_set<'t>(
        &'t mut self,
        key: &Key<'t>,
    ) -> Result<SortedSetEditor<'t, 'a>, WrongType> {
        Editor::open(self, *key, Kind::SortedSet).map(SortedSetEditor)
    }

    /// Takes out fields of a hash that have expired, up to [`EXPIRED_PER_STEP`]. How many; whether the key holds a
    /// hash is not asked.
    ///
    /// [`EXPIRED_PER_STEP`]: super::EXPIRED_PER_STEP
    pub(crate) fn expire_fields(&mut self, key: &Key<'_>) -> usize {
        self.edit_hash(key).map_or(0, |mut hash| hash.0.expire_fields())
    }
}
