//! Mutators that write part of a string: SETBIT, BITFIELD and SETRANGE.

use std::sync::Arc;

use super::mutate::mutation;
use super::{Deadline, NewString, Txn};
use crate::BitRange;
use crate::crdt::string_edit::StringEdit;
use crate::entry::{SHARED_LEN_MIN, Value};
use crate::key::Key;

impl Txn<'_> {
    /// Overwrites a string with `bytes` from `offset` on, padding with zeros. The caller must have
    /// checked that the key holds a string or is missing.
    pub fn set_range(&mut self, key: &Key<'_>, offset: usize, bytes: &[u8]) {
        self.write_range(key, BitRange::of_bytes(offset..offset + bytes.len()), bytes, false);
    }

    /// Like [`Txn::set_range`], for the bytes that `bits` lies in. Their other bits must have their
    /// current values. A write that changes nothing is logged only where it can win a merge.
    pub fn set_bits(&mut self, key: &Key<'_>, bits: BitRange, bytes: &[u8]) {
        let current = self.find(key).and_then(|(_, entry)| entry.value().bytes().get(bits.bytes()));
        self.write_range(key, bits, bytes, current == Some(bytes));
    }

    fn write_range(&mut self, key: &Key<'_>, bits: BitRange, bytes: &[u8], is_unchanged: bool) {
        self.assert_may_change();
        let offset = bits.bytes().start;
        let edit = StringEdit { offset: Some(offset), bytes: bytes.into(), item: None };
        let crdt = self.keyspace.crdt();
        let patch = |crdt| mutation(|| self.patch_string(crdt, key, (bits, &edit), is_unchanged));
        if crdt.is_some_and(patch) || is_unchanged {
            return;
        }
        if self.find(key).is_some() {
            return self.edit_string(key, &edit);
        }
        let mut value = vec![0; offset + bytes.len()];
        value[offset..].copy_from_slice(bytes);
        if value.len() < SHARED_LEN_MIN {
            self.put(key, NewString { value: Value::Inline(&value), raw: true }, Deadline::None);
        } else {
            let value = Value::Shared(&Arc::new(value));
            self.put(key, NewString { value, raw: true }, Deadline::None);
        }
    }
}
