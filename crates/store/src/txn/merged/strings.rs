//! Logs and merges edits of large strings; see [`crate::crdt::string_edit`].
//!
//! A remote edit is applied in place if its base is the stored value and its writer had seen all
//! writes of the key. Otherwise the merge rebuilds its result and adds that to the record as a
//! [`Note::Rebuilt`], so that replay and relaying need no earlier values.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use trefoil_clock::{Dot, VersionVector};

use super::{LATE_MS, LocalPatch};
use crate::crdt::effects::{KeyDelta, RecordDelta};
use crate::crdt::string_edit::{EDITED_LEN_MIN, StringEdit, StringEdits, digest_of_blocks};
use crate::crdt::string_history::{Undo, Version};
use crate::crdt::{Clocks, CrdtState, DotMap, Write};
use crate::entry::{Entry, Value};
use crate::hyperloglog::MAGIC;
use crate::item;
use crate::key::Key;
use crate::keyspace::Keyspace;
use crate::record::{Effect, Note};
use crate::txn::{Deadline, Mode, NewString, Txn};

/// The most bytes that are rebuilt for one record. For a series of late records, the limit is this
/// plus the size of the data, beyond which a state transfer is cheaper.
const REBUILT_BYTES_MAX: usize = 128 << 20;

impl Keyspace {
    /// Makes edits of strings log their whole result, so that any replica can merge them without
    /// the state of another.
    pub fn set_logs_whole_strings(&self, logs_whole: bool) {
        if let Some(crdt) = self.crdt() {
            crdt.strings.logs_whole.store(logs_whole, Relaxed);
        }
    }
}

impl Txn<'_> {
    /// Edits an existing string for a client.
    pub(in crate::txn) fn edit_merged_string(
        &mut self,
        crdt: &CrdtState,
        key: &Key<'_>,
        edit: &StringEdit<'_>,
    ) {
        let Some((_, entry)) = self.find(key) else { return };
        if self.may_log_edit(crdt, key, entry.value().bytes(), edit) {
            return self.edit_in_place(crdt, key, edit, None);
        }
        let mut value = entry.value().bytes().to_vec();
        edit.apply(&mut value);
        let new = NewString { value: Value::Inline(&value), raw: true };
        self.put_with_item(key, new, edit.item_after(entry.item()), Deadline::Keep);
    }

    fn may_log_edit(
        &self,
        crdt: &CrdtState,
        key: &Key<'_>,
        value: &[u8],
        edit: &StringEdit<'_>,
    ) -> bool {
        // After a conflict, other replicas are likely to have moved on from this base.
        let has_conflict = || {
            let keys = crdt.keys(self.table, key.stripe());
            keys.known.get(key.bytes()).is_some_and(|dots| {
                !dots.conflicting_strings().is_empty() || dots.has_contended_patches()
            })
        };
        value.len() >= EDITED_LEN_MIN
            && !crdt.strings.logs_whole.load(Relaxed)
            && !self.outlives_listed(crdt, key.stripe(), key.bytes())
            && !may_involve_sketch(value, edit)
            && !has_conflict()
    }

    /// Logs and applies an edit, and remembers how to undo it.
    pub(super) fn edit_in_place(
        &mut self,
        crdt: &CrdtState,
        key: &Key<'_>,
        edit: &StringEdit<'_>,
        patch: Option<&LocalPatch>,
    ) {
        let entry = self.stored_string(key).expect("the caller has found the string");
        let (value, base) = (entry.value().bytes(), crdt.strings.digest(entry.value()));
        let (base_len, range) = (value.len(), edit.range(value.len()));
        let overwritten = value[range.start..range.end.min(base_len)].into();
        let rest = base.wrapping_sub(digest_of_blocks(value, &range));
        if matches!(self.mode, Mode::Serving) {
            self.begin(key.bytes().len() + 32);
            Note::Base { table: self.table, key: key.bytes(), digest: base, item: entry.item() }
                .encode(self.writer.log.effects());
        }
        self.log_string_edit(key, edit, patch);
        if base_len < EDITED_LEN_MIN {
            // Only a patch edits such a string, and it names its base for an append that follows.
            return;
        }
        let value = self.stored_string(key).expect("an edit keeps its key").value();
        let result = rest.wrapping_add(digest_of_blocks(value.bytes(), &range));
        crdt.strings.set_digest(value, result);
        crdt.strings.on_edit(self.writer.now_ms);
        let undo = Undo { base, result, base_len, offset: range.start, overwritten };
        self.keep_version(crdt, key, Version::Edited(undo));
    }

    pub(super) fn stored_string(&mut self, key: &Key<'_>) -> Option<Entry> {
        self.look_up(key).map(|(_, entry)| entry).filter(|entry| entry.is_string())
    }

    fn keep_version(&self, crdt: &CrdtState, key: &Key<'_>, version: Version) {
        let lsn = self.keyspace.sequencer().last_lsn();
        crdt.strings.add(lsn, key.bytes(), version, crdt.usage.history_max());
    }

    fn keep_whole(&self, crdt: &CrdtState, key: &Key<'_>, value: Value<'_>) {
        let value = match value {
            Value::Inline(bytes) if bytes.len() < EDITED_LEN_MIN => return,
            Value::Inline(bytes) => Arc::new(bytes.to_vec()),
            Value::Shared(shared) => Arc::clone(shared),
        };
        self.keep_version(crdt, key, Version::Whole(value, OnceLock::new()));
    }

    /// Keeps the large strings that an effect is about to replace.
    pub(in crate::txn) fn keep_replaced_strings(&mut self, crdt: &CrdtState, effect: &Effect<'_>) {
        let (Effect::PutString { key, .. }
        | Effect::PutCollection { key, .. }
        | Effect::Delete { key, .. }) = *effect
        else {
            return;
        };
        let key = self.keyspace.key(key);
        if let Some(entry) = self.stored_string(&key) {
            self.keep_whole(crdt, &key, entry.value());
        }
        if matches!(self.mode, Mode::Serving)
            && let Some(dots) = crdt.keys(self.table, key.stripe()).known.get(key.bytes())
        {
            self.keep_siblings(crdt, &key, &dots, |_| true);
        }
    }

    /// Keeps the conflicting strings of a key that are about to be replaced.
    pub(super) fn keep_siblings(
        &self,
        crdt: &CrdtState,
        key: &Key<'_>,
        dots: &DotMap,
        is_replaced: impl Fn(Dot) -> bool,
    ) {
        if self.logs() && crdt.strings.is_used(self.writer.now_ms) {
            let replaced = dots.conflicting_strings().iter().filter(|it| is_replaced(it.dot));
            replaced.for_each(|write| self.keep_whole(crdt, key, string_of(write)));
        }
    }

    /// Completes the edits of a remote record that cannot be applied in place. Returns the notes to
    /// add to the record, or `None` if it needs a state transfer.
    pub(super) fn rebuild_edits(
        &mut self,
        crdt: &CrdtState,
        record: &mut RecordDelta,
        clocks: Clocks<'_>,
    ) -> Option<Vec<u8>> {
        let mut notes = Vec::new();
        for ((table, name), KeyDelta { delta, seen, edits, .. }) in &mut record.keys {
            let Some(pending) = edits.take() else { continue };
            let Some(dot) = delta.edit() else { continue };
            crdt.strings.on_edit(self.writer.now_ms);
            self.table = *table;
            let (key, mut theirs) = (self.keyspace.key(name), clocks.theirs.clone());
            theirs.join(seen);
            if crdt.keys(*table, key.stripe()).clock(clocks.own).covers(dot) {
                // A state transfer has brought its result.
                continue;
            }
            if !delta.is_whole && self.is_base(crdt, &key, &pending, &theirs) {
                *edits = Some(pending);
                continue;
            }
            let value = pending.result(self.find_base(crdt, &key, pending.digest)?);
            if notes.len() + value.len() > REBUILT_BYTES_MAX
                || self.is_transfer_cheaper(crdt, dot, value.len())
            {
                return None;
            }
            Note::Rebuilt { table: *table, key: name, value: &value }.encode(&mut notes);
            delta.complete_edit(|| value);
        }
        Some(notes)
    }

    /// Whether `edits` apply to the stored value, and conflict with nothing.
    fn is_base(
        &mut self,
        crdt: &CrdtState,
        key: &Key<'_>,
        edits: &StringEdits,
        seen: &VersionVector,
    ) -> bool {
        self.with_dots(crdt, key, |dots| dots.is_observed_string(seen)) != Some(false)
            && self.stored_string(key).is_some_and(|entry| {
                entry.item() == edits.item && crdt.strings.digest(entry.value()) == edits.digest
            })
    }

    fn find_base(&mut self, crdt: &CrdtState, key: &Key<'_>, digest: u64) -> Option<Vec<u8>> {
        let stored = self.stored_string(key).map(Entry::value);
        let find = |siblings: &[Write]| {
            let current: Vec<_> = siblings.iter().map(string_of).chain(stored).collect();
            crdt.strings.find(key.bytes(), digest, &current)
        };
        let found = self.with_dots(crdt, key, |dots| find(dots.conflicting_strings()));
        found.unwrap_or_else(|| find(&[]))
    }

    /// Counts a rebuilt value. A writer pays only for its edits, so it could otherwise stay ahead
    /// of a replica that has to rebuild each result.
    fn is_transfer_cheaper(&self, crdt: &CrdtState, dot: Dot, len: usize) -> bool {
        let now_ms = self.keyspace.sequencer().stamp_ms(self.writer.now_ms);
        let total = crdt.strings.rebuilt_bytes.swap(0, Relaxed) + len;
        let is_cheaper = total > REBUILT_BYTES_MAX + self.keyspace.memory() as usize;
        if !is_cheaper && dot.stamp.millis() + LATE_MS < now_ms {
            crdt.strings.rebuilt_bytes.store(total, Relaxed);
        }
        is_cheaper
    }

    /// Applies the edits that [`Txn::rebuild_edits`] has left. Replay has them as effects.
    pub(super) fn apply_edits(&mut self, crdt: &CrdtState, key: &[u8], edits: &StringEdits) {
        if matches!(self.mode, Mode::Merging) {
            let key = self.keyspace.key(key);
            edits.edits.iter().for_each(|edit| self.edit_in_place(crdt, &key, edit, None));
        }
    }
}

fn string_of(write: &Write) -> Value<'_> {
    Value::Inline(item::unwrap(&write.value).0)
}

/// Whether the base or the result starts like a HyperLogLog, which may merge by register.
pub(super) fn may_involve_sketch(base: &[u8], edit: &StringEdit<'_>) -> bool {
    let written = |at: usize| edit.bytes.get(at.checked_sub(edit.offset?)?);
    base.starts_with(MAGIC)
        || (0..MAGIC.len()).map_while(|at| written(at).or(base.get(at))).eq(MAGIC)
}
