//! Copies whole values from one key to another, for RENAME, COPY and MOVE.

use std::ops::ControlFlow;

use crate::collection::{Content, LargeCollection};
use crate::crdt::OwnedPut;
use crate::entry::{Entry, Payload, SharedBytes, Value};
use crate::item::Item;
use crate::key::Key;
use crate::kind::Marks;
use crate::record::Effect;
use crate::record::codec::Table;
use crate::types::document::{Document, Generation};

use super::merged::Reach;
use super::mutate::{NewValue, mutation};
use super::{Deadline, Kept, NewString, OverBudget, RecordTooLong, Txn};

/// A value of any type with its deadline, independent of its key. Large values are shared with the
/// store; small ones are copied.
#[derive(Clone, Debug)]
pub struct DetachedValue {
    value: CarriedValue,
    deadline: Option<u64>,
    item: Option<Item>,
}

#[derive(Clone, Debug)]
enum CarriedValue {
    Small { bytes: Vec<u8>, raw: bool },
    Large { shared: SharedBytes, raw: bool },
    Collection { kept: Kept, marks: Marks },
}

impl DetachedValue {
    /// The key's expiry in Unix milliseconds.
    #[must_use]
    pub fn deadline(&self) -> Option<u64> {
        self.deadline
    }

    /// The value, unless it is a string.
    #[must_use]
    pub fn collection(&self) -> Option<&Kept> {
        if let CarriedValue::Collection { kept, .. } = &self.value { Some(kept) } else { None }
    }

    /// The value, if it is a string that is shared with the store.
    #[must_use]
    pub fn shared_string(&self) -> Option<&SharedBytes> {
        if let CarriedValue::Large { shared, .. } = &self.value { Some(shared) } else { None }
    }

    /// The value's memory in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        match &self.value {
            CarriedValue::Small { bytes, .. } => bytes.len(),
            CarriedValue::Large { shared, .. } => shared.len(),
            CarriedValue::Collection { kept, .. } => kept.memory(),
        }
    }

    fn encoded_len(&self) -> usize {
        let Some(kept) = self.collection() else { return self.memory() };
        let mut len = 0;
        kept.shared().for_each_row(|row| len += row.len());
        len
    }

    /// An estimate of the work to copy the value. For a collection it is the number of elements,
    /// and for a string the number of elements that would take about as long to copy.
    #[must_use]
    pub fn extent(&self) -> u64 {
        match &self.value {
            CarriedValue::Small { bytes, .. } => bytes.len() as u64 / BYTES_PER_ELEMENT,
            CarriedValue::Large { shared, .. } => shared.len() as u64 / BYTES_PER_ELEMENT,
            CarriedValue::Collection { kept, .. } => kept.len(),
        }
    }
}

const BYTES_PER_ELEMENT: u64 = 256;

impl DetachedValue {
    pub(super) fn of_entry(entry: Entry) -> Option<DetachedValue> {
        let marks = entry.marks();
        let raw = marks.has(Marks::RAW);
        let value = match entry.payload() {
            Payload::Inline(bytes) if entry.is_string() => {
                CarriedValue::Small { bytes: bytes.to_vec(), raw }
            }
            Payload::Shared(shared) => {
                CarriedValue::Large { shared: SharedBytes::clone(shared), raw }
            }
            _ => CarriedValue::Collection { kept: Kept::of_entry(entry)?, marks },
        };
        Some(DetachedValue { value, deadline: entry.deadline(), item: entry.item() })
    }

    /// Appends the effect that stores this value under `key`.
    pub fn encode(&self, table: Table, key: &[u8], out: &mut Vec<u8>) {
        match &self.value {
            CarriedValue::Small { bytes, .. } => self.encode_with((table, key), bytes, out),
            CarriedValue::Large { shared, .. } => self.encode_with((table, key), shared, out),
            CarriedValue::Collection { kept, .. } => {
                self.encode_with((table, key), &kept.shared().elements(), out);
            }
        }
    }

    /// The length of a string, or the number of elements of a collection.
    pub(super) fn units(&self) -> u64 {
        self.collection().map_or_else(|| self.memory() as u64, Kept::len)
    }

    /// Like [`DetachedValue::encode`], for about `len` bytes from the [unit](DetachedValue::units)
    /// `from` on. No element is cut. Returns the number of units.
    pub(super) fn encode_part(
        &self,
        name: (Table, &[u8]),
        from: u64,
        len: usize,
        out: &mut Vec<u8>,
    ) -> u64 {
        let string = match &self.value {
            CarriedValue::Small { bytes, .. } => &bytes[from as usize..],
            CarriedValue::Large { shared, .. } => &shared[from as usize..],
            CarriedValue::Collection { kept, .. } => {
                let mut elements = Vec::new();
                let mut count = 0;
                kept.shared().walk(from, |element| {
                    elements.extend_from_slice(element);
                    count += 1;
                    if elements.len() < len {
                        ControlFlow::Continue(())
                    } else {
                        ControlFlow::Break(())
                    }
                });
                self.encode_with(name, &elements, out);
                return count;
            }
        };
        let part = &string[..len.min(string.len())];
        self.encode_with(name, part, out);
        part.len() as u64
    }

    /// Appends the effect that stores `bytes` as the string or the elements of this value.
    fn encode_with(&self, (table, key): (Table, &[u8]), bytes: &[u8], out: &mut Vec<u8>) {
        let DetachedValue { deadline, item, .. } = *self;
        match self.value {
            CarriedValue::Small { raw, .. } | CarriedValue::Large { raw, .. } => {
                Effect::PutString { table, key, value: bytes, deadline, raw, creates: false, item }
                    .encode(out);
            }
            CarriedValue::Collection { ref kept, marks } => {
                let content = Content::from_trusted(kept.kind(), bytes);
                Effect::PutCollection { table, key, content, deadline, marks }.encode(out);
            }
        }
    }

    pub(super) fn item(&self) -> Option<Item> {
        self.item
    }

    /// The marks of a collection.
    pub(super) fn marks(&self) -> Option<Marks> {
        if let CarriedValue::Collection { marks, .. } = self.value { Some(marks) } else { None }
    }
}

impl Txn<'_> {
    /// Returns a key's value for a single call to [`Txn::put_down`]. The key is not changed.
    ///
    /// # Errors
    /// The value does not fit in this transaction's record.
    pub fn pick_up(&mut self, key: &Key<'_>) -> Result<Option<DetachedValue>, RecordTooLong> {
        let carried = self.carry(key);
        // A value's memory exceeds its encoded length, so compute the length only if the memory
        // does not fit.
        if let Some(carried) = &carried
            && self.check_room([carried.memory()]).is_err()
        {
            self.check_room([carried.encoded_len()])?;
        }
        Ok(carried)
    }

    /// Reserves the memory that [`Txn::put_down`] needs.
    ///
    /// # Errors
    /// The process is too close to its memory limit.
    pub fn reserve_for(&mut self, carried: &DetachedValue) -> Result<(), OverBudget> {
        let count = carried.collection().map_or(1, Kept::len);
        self.reserve_shared(count, || carried.encoded_len(), false)
    }

    /// Like [`Txn::reserve_for`], for a value that also stays under its old key.
    ///
    /// # Errors
    /// It does not fit.
    pub fn reserve_for_copy(&mut self, carried: &DetachedValue) -> Result<(), OverBudget> {
        let count = carried.collection().map_or(1, Kept::len);
        self.reserve_shared(count, || carried.encoded_len(), true)
    }

    fn carry(&mut self, key: &Key<'_>) -> Option<DetachedValue> {
        DetachedValue::of_entry(self.find(key)?.1)
    }

    /// Replaces the value and deadline of `key` with those from [`Txn::pick_up`].
    pub fn put_down(&mut self, key: &Key<'_>, carried: &DetachedValue) {
        let deadline = carried.deadline.map_or(Deadline::None, Deadline::At);
        let new = match &carried.value {
            CarriedValue::Small { bytes, raw } => {
                NewString { value: Value::Inline(bytes), raw: *raw }
            }
            CarriedValue::Large { shared, raw } => {
                NewString { value: Value::Shared(shared), raw: *raw }
            }
            CarriedValue::Collection { kept, marks } => {
                self.put_collection(key, kept, *marks, deadline);
                return;
            }
        };
        self.put_with_item(key, new, carried.item, deadline);
    }

    /// Replaces a key's value with an existing collection.
    pub(super) fn put_collection(
        &mut self,
        key: &Key<'_>,
        kept: &Kept,
        marks: Marks,
        deadline: Deadline,
    ) {
        self.assert_may_change();
        let deadline = deadline.resolve(self.find(key));
        let elements = (kept.shared().elements(), kept.len() as usize);
        let put = OwnedPut::new(self.table, (kept.kind(), marks), elements, deadline);
        self.put_encoded(key, kept, &put);
    }

    /// Like [`Txn::put_collection`], given the effect that writes `kept` to the selected table.
    pub(super) fn put_encoded(&mut self, key: &Key<'_>, kept: &Kept, put: &OwnedPut) {
        self.assert_may_change();
        let effect @ Effect::PutCollection { content, deadline, marks, .. } =
            put.effect(key.bytes())
        else {
            unreachable!("an owned put writes a collection")
        };
        let large = kept.shared();
        let payload = large.as_row().map_or(Payload::Large(large), Payload::Inline);
        let (kind, soonest) = (large.kind(), large.soonest());
        mutation(|| {
            let found = self.find(key);
            let stamp = self.begin(key.bytes().len() + content.elements().len() + 24);
            self.encode_as(&effect, Reach { put: Some(put), ..Reach::default() });
            let value = NewValue { kind, marks, payload, soonest, item: None };
            self.store(key, found, value, deadline, stamp);
        });
    }

    /// The [extent](DetachedValue::extent) of a value if it can be copied between detached keys,
    /// and otherwise 0. The merging modes cannot stage the write of a string.
    #[must_use]
    pub fn detachable_extent(&self, carried: &DetachedValue) -> u64 {
        if self.keyspace.is_merged() && carried.collection().is_none() {
            0
        } else {
            carried.extent()
        }
    }

    /// Draws the generation of a new document.
    pub fn new_generation(&mut self) -> Generation {
        Generation(u64::from(self.random()) << 32 | u64::from(self.random()))
    }

    /// Like [`Txn::put_down`], but a document becomes a new generation. Otherwise, two copies of a
    /// template that have had the same key in turn would count as one document.
    pub fn put_copy(&mut self, key: &Key<'_>, mut carried: DetachedValue) {
        if let CarriedValue::Collection { kept, .. } = &mut carried.value
            && let Some(document) = kept.other().and_then(|it| it.downcast::<Document>())
        {
            let mut copy = LargeCollection::empty(kept.kind());
            let put = |name: &[u8], value: &[u8]| copy.other_mut().put_element(name, value);
            document.copy_as(self.new_generation(), put);
            *kept = Kept(copy.into());
        }
        self.put_down(key, &carried);
    }
}
