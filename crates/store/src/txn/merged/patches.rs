//! Logs and shows writes to some bits of a string; see [`crate::crdt::patch`].
//!
//! A patch is logged as a [`Note::Patch`] before an ordinary effect, which followers replay:
//!
//! * usually a range of the string,
//! * the whole string if the patch creates it, and
//! * the whole string as a new base, if it has siblings, may be the sum of increments, or has a
//!   write that may be voided.

use std::borrow::Cow;
use std::ops::Range;

use trefoil_clock::Dot;

use super::Reach;
use super::stored_value::shown_string;
use super::strings::may_involve_sketch;
use crate::BitRange;
use crate::crdt::effects::{KeyWrite, PlaceValue};
use crate::crdt::string_edit::{EDITED_LEN_MIN, StringEdit};
use crate::crdt::{CellValue, Changes, CrdtState, DotMap, Place};
use crate::entry::{Entry, Value};
use crate::index::Found;
use crate::item::{self, STORED};
use crate::key::Key;
use crate::record::{Effect, Note};
use crate::txn::mutate::{NewValue, edited_item};
use crate::txn::{Deadline, NewString, Txn};

/// No sum of increments has a longer text.
const SUM_LEN_MAX: usize = 128;

/// Marks a local effect as a patch.
#[derive(Clone)]
pub(in crate::txn) struct LocalPatch {
    bits: BitRange,
    /// The string before the patch, if the CRDT metadata needs a copy of it.
    pub(super) base: PlaceValue,
}

impl Txn<'_> {
    /// Logs and applies a client's `edit` as a patch of `bits`. Returns false, having done nothing,
    /// if the edit has to merge like a write of the whole string.
    pub(in crate::txn) fn patch_string(
        &mut self,
        crdt: &CrdtState,
        key: &Key<'_>,
        (bits, edit): (BitRange, &StringEdit<'_>),
        is_unchanged: bool,
    ) -> bool {
        let found = self.find(key);
        let value = found.map_or(&[][..], |(_, entry)| entry.value().bytes());
        let state =
            |it: &DotMap| (it.has_string_increments(), it.has_string_siblings(), it.stored_edit());
        let (has_increments, has_siblings, stored_edit) =
            self.with_dots(crdt, key, state).filter(|_| found.is_some()).unwrap_or_default();
        // No increment can have been compacted into a base that still has its dot.
        let has_base = self.with_dots(crdt, key, DotMap::has_unstable_base) == Some(true);
        let is_sum = may_be_sum(value);
        if has_increments
            || may_involve_sketch(value, edit)
            || is_sum && self.has_pending_increment(key)
        {
            return false;
        }
        let stamp = self.begin(key.bytes().len() + 32);
        if is_unchanged {
            self.log_unchanged(key.bytes());
        }
        let needs_base =
            stored_edit.is_some_and(|dot| dot.stamp != stamp.hlc) && !self.has_pending_base(key);
        let base = found.filter(|_| needs_base).map(|(_, entry)| item::wrap(value, entry.item()));
        let patch = LocalPatch { bits, base };
        if found.is_none()
            || has_siblings
            || (is_sum && !has_base)
            || self.outlives_listed(crdt, key.stripe(), key.bytes())
        {
            self.put_patched(key, found, edit, &patch);
        } else {
            self.edit_in_place(crdt, key, edit, Some(&patch));
        }
        true
    }

    /// Logs and stores the whole result of a patch.
    fn put_patched(
        &mut self,
        key: &Key<'_>,
        found: Option<(Found, Entry)>,
        edit: &StringEdit<'_>,
        patch: &LocalPatch,
    ) {
        let old = found.map(|(_, entry)| entry);
        let mut value = old.map(|entry| entry.value().bytes().to_vec()).unwrap_or_default();
        edit.apply(&mut value);
        let (deadline, item, creates) =
            (Deadline::Keep.resolve(found), edited_item(old), old.is_none());
        let (stamp, table) = (self.begin(key.bytes().len() + value.len() + 64), self.table);
        let (name, value) = (key.bytes(), &value[..]);
        let effect =
            Effect::PutString { table, key: name, value, deadline, raw: true, creates, item };
        let (is_narrow, patch) = (!creates, Some(patch));
        self.encode_as(
            &effect,
            Reach { is_narrow, kept_deadline: deadline, patch, ..Reach::default() },
        );
        let new = NewString { value: Value::Inline(value), raw: true };
        self.store(key, found, NewValue { item, ..new.into() }, deadline, stamp);
    }

    /// Returns what a local effect writes, and logs its [`Note::Patch`] if it is one.
    pub(super) fn log_patch<'e>(
        &mut self,
        dots: &mut DotMap,
        dot: Dot,
        effect: &Effect<'e>,
        patch: Option<&LocalPatch>,
    ) -> KeyWrite<'e> {
        // If this record has written the whole string, the effect may have to continue that write.
        let is_patch = |_: &&LocalPatch| match effect {
            Effect::SetRange { .. } => dots.stored_edit() != Some(dot),
            _ => !dots.is_overwritten_by(dot),
        };
        let (Some(&LocalPatch { bits, ref base }), Some((table, key))) =
            (patch.filter(is_patch), effect.key())
        else {
            return KeyWrite::of(effect);
        };
        let sequence = self.record_len() as u64;
        Note::Patch { table, key, bits, sequence }.encode(self.writer.log.effects());
        if matches!(effect, Effect::SetRange { .. }) {
            dots.pin_base(|| base.clone());
        }
        KeyWrite::of_patch(effect, bits, sequence).expect("the effect has the patch's bytes")
    }

    /// Like `show`, for a string that has patches. `base` is the visible value of its base.
    pub(super) fn show_patched(
        &mut self,
        key: &Key<'_>,
        (changes, dots): (&Changes, &DotMap),
        base: Option<CellValue<'_>>,
    ) {
        let (Some(crdt), stored) = (self.keyspace.crdt(), self.stored_string(key)) else { return };
        if stored.is_some() && !changes.clears && !changes.places.contains(&Place::string()) {
            let ranges = changes.places.iter().filter_map(Place::bits);
            return ranges.for_each(|bits| self.show_bytes(crdt, key, dots, bits.bytes()));
        }
        let value = match base.and_then(|it| it.value) {
            Some(STORED) => {
                stored.map(|it| item::wrap(it.value().bytes(), it.item()).into_vec().into())
            }
            value => value.map(Cow::Borrowed),
        };
        let (value, added) = (dots.patched(value.as_deref()), base.and_then(|it| it.added));
        let visible = shown_string(CellValue { value: Some(&value), added, deadline_ms: None });
        let is_shown = |(text, item): &(Vec<u8>, _)| {
            !changes.clears
                && stored.is_some_and(|it| it.value().bytes() == text && it.item() == *item)
        };
        if let Some((text, item)) = visible.filter(|it| !is_shown(it)) {
            let deadline = if changes.clears { Deadline::None } else { Deadline::Keep };
            self.put_with_item(key, (&*text).into(), item, deadline);
        }
    }

    /// Applies the patches of some bytes to the stored string, unless that changes nothing.
    fn show_bytes(&mut self, crdt: &CrdtState, key: &Key<'_>, dots: &DotMap, range: Range<usize>) {
        let Some(entry) = self.stored_string(key) else { return };
        let (string, offset) = (entry.value().bytes(), Some(range.start));
        let bytes = dots.patched_bytes(string, range.clone());
        if string.get(range) == Some(&bytes[..]) && entry.item() == edited_item(Some(entry)) {
            return;
        }
        let edit = StringEdit { offset, bytes: bytes.into(), item: None };
        if string.len() < EDITED_LEN_MIN {
            self.log_string_edit(key, &edit, None);
        } else {
            self.edit_in_place(crdt, key, &edit, None);
        }
    }
}

/// Whether increments can have produced this text. It depends only on the value, because replicas
/// compact their increments at different times.
fn may_be_sum(value: &[u8]) -> bool {
    (1..=SUM_LEN_MAX).contains(&value.len())
        && !matches!(value, [b'0', b'0'..=b'9', ..])
        && value.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'.'))
}
