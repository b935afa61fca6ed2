//! Reads and changes HyperLogLog sketches. A change logs only the registers that rise.

use crate::entry::{Entry, Value};
use crate::hyperloglog::{
    EMPTY, Encoding, Invalid, Registers, Sketch, Update, Updates, raise_dense,
};
use crate::index::Found;
use crate::key::Key;
use crate::kind::Marks;
use crate::record::{Effect, Stamp};

use super::merged::Reach;
use super::mutate::mutation;
use super::{Deadline, NewString, Txn};

/// Why a key cannot be used as a sketch. Nothing was changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SketchError {
    /// The key does not hold a string.
    WrongType,
    /// The string is not a valid sketch.
    Invalid(Invalid),
}

impl From<Invalid> for SketchError {
    fn from(invalid: Invalid) -> SketchError {
        SketchError::Invalid(invalid)
    }
}

impl Txn<'_> {
    /// Estimates the cardinality of a key's sketch. A missing key counts as empty.
    pub fn count_sketch(&mut self, key: &Key<'_>) -> Result<u64, SketchError> {
        let Some(entry) = self.find_counting(key) else { return Ok(0) };
        if !entry.is_string() {
            return Err(SketchError::WrongType);
        }
        self.touch(entry);
        Ok(self.writer.estimates.count(self.keyspace.hasher(), entry.value().bytes())?)
    }

    /// Applies updates to a key's sketch, creating it if necessary. Returns whether the key is new
    /// or a register rose.
    ///
    /// [`Encoding::Dense`] converts a sparse sketch before its size requires it. A keyspace with
    /// several writers ignores that preference and uses the canonical form.
    #[inline]
    pub fn raise_registers(
        &mut self,
        key: &Key<'_>,
        updates: impl Iterator<Item = Update>,
        preferred: Encoding,
    ) -> Result<bool, SketchError> {
        self.assert_may_change();
        let found = self.find(key);
        let stored = match found {
            Some((_, entry)) if !entry.is_string() => return Err(SketchError::WrongType),
            Some((_, entry)) => entry.value().bytes(),
            None => EMPTY,
        };
        let preferred = if self.keyspace.is_merged() { Encoding::Sparse } else { preferred };
        let sketch = Sketch::parse(stored)?;
        let effective = sketch.effective(updates)?;
        let converts = (sketch.encoding(), preferred) == (Encoding::Sparse, Encoding::Dense);
        let updates = Updates(&effective);
        match found {
            Some((_, entry)) if effective.is_empty() && !converts => self.touch(entry),
            Some(_) if self.keyspace.is_merged() && Sketch::parse_canonical(stored).is_none() => {
                // An imported sketch is an opaque string to other replicas until it is rewritten.
                let mut registers = sketch.registers()?;
                registers.extend(updates.iter());
                self.put(key, raw(&registers.encode_canonical()), Deadline::Keep);
            }
            Some(found) if sketch.encoding() == Encoding::Dense => mutation(|| {
                let stamp = self.log_updates(key, found.1, updates, Encoding::Dense);
                self.raise_dense(key, found, updates, stamp);
            }),
            Some(found) => {
                let bytes = self.grown(sketch, updates, preferred)?;
                let encoding = Sketch::parse(&bytes)?.encoding();
                mutation(|| {
                    let stamp = self.log_updates(key, found.1, updates, encoding);
                    self.store(key, Some(found), raw(&bytes).into(), found.1.deadline(), stamp);
                });
            }
            None => {
                let bytes = self.grown(sketch, updates, preferred)?;
                self.put(key, raw(&bytes), Deadline::None);
            }
        }
        Ok(found.is_none() || !effective.is_empty())
    }

    /// Like [`Txn::raise_registers`], for all registers of another sketch.
    pub fn merge_registers(
        &mut self,
        key: &Key<'_>,
        registers: &Registers,
        preferred: Encoding,
    ) -> Result<(), SketchError> {
        let stored = match self.find(key) {
            Some((_, entry)) if !entry.is_string() => return Err(SketchError::WrongType),
            Some((_, entry)) => entry.value().bytes(),
            None if preferred == Encoding::Dense => {
                let bytes = match self.keyspace.is_merged() {
                    true => registers.encode_canonical(),
                    false => registers.encode(preferred),
                };
                self.put(key, raw(&bytes), Deadline::None);
                return Ok(());
            }
            None => EMPTY,
        };
        let updates = registers.updates_above(&Sketch::parse(stored)?.registers()?);
        self.raise_registers(key, updates.into_iter(), preferred).map(drop)
    }

    /// Applies updates to a copy of a sparse sketch, which becomes dense if it outgrows the limit.
    fn grown(
        &self,
        sketch: Sketch<'_>,
        updates: Updates<'_>,
        preferred: Encoding,
    ) -> Result<Vec<u8>, Invalid> {
        let bytes = sketch.raised(updates, preferred)?;
        let fits = match self.keyspace.is_merged() {
            true => Sketch::parse_canonical(&bytes).is_some(),
            false => bytes.len() <= self.keyspace.encodings().sparse_len_max().max(EMPTY.len()),
        };
        if fits || preferred == Encoding::Dense {
            return Ok(bytes);
        }
        sketch.raised(updates, Encoding::Dense)
    }

    fn log_updates(
        &mut self,
        key: &Key<'_>,
        entry: Entry,
        updates: Updates<'_>,
        encoding: Encoding,
    ) -> Stamp {
        let (table, key) = (self.table, key.bytes());
        let stamp = self.begin(key.len() + size_of_val(updates.0) + 16);
        let reach = Reach { kept_deadline: entry.deadline(), ..Reach::default() };
        self.encode_as(&Effect::RaiseRegisters { table, key, updates, encoding }, reach);
        stamp
    }

    fn raise_dense(
        &mut self,
        key: &Key<'_>,
        found @ (_, entry): (Found, Entry),
        updates: Updates<'_>,
        stamp: Stamp,
    ) {
        // SAFETY: the stripe is locked, and the callers no longer use their views of the value.
        let Some(bytes) = (unsafe { entry.inline_mut() }) else {
            return self.edit(key, found, stamp, |bytes| raise_dense(bytes, updates));
        };
        raise_dense(bytes, updates);
        entry.set_version(stamp.lsn.0);
        entry.mark(Marks::RAW);
        entry.mark_edited();
        self.touch(entry);
    }

    /// Replays an [`Effect::RaiseRegisters`]. A key that holds no sketch is left alone.
    pub(super) fn replay_updates(
        &mut self,
        key: &Key<'_>,
        found @ (_, entry): (Found, Entry),
        updates: Updates<'_>,
        encoding: Encoding,
        stamp: Stamp,
    ) {
        let sketch = entry.is_string().then(|| Sketch::parse(entry.value().bytes()));
        let Some(Ok(sketch)) = sketch else { return };
        if sketch.encoding() == Encoding::Dense {
            self.raise_dense(key, found, updates, stamp);
        } else if let Ok(bytes) = sketch.raised(updates, encoding) {
            self.store(key, Some(found), raw(&bytes).into(), entry.deadline(), stamp);
        }
    }

    /// Whether a write of `new` over `old` replaces one plain string with another, as replicas see
    /// it.
    #[inline]
    pub(super) fn stays_plain_string(&self, old: Entry, new: &[u8]) -> bool {
        old.is_string()
            && !self.merges_as_sketch(old.value().bytes())
            && !self.merges_as_sketch(new)
    }

    #[inline]
    pub(super) fn merges_as_sketch(&self, value: &[u8]) -> bool {
        self.keyspace.is_merged() && Sketch::parse_canonical(value).is_some()
    }
}

pub(super) fn raw(bytes: &[u8]) -> NewString<'_> {
    NewString { value: Value::Inline(bytes), raw: true }
}
