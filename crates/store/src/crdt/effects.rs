//! Translates logged effects into CRDT deltas.
//!
//! All replication modes log the same effects. Followers replay them, while other writable replicas
//! read them as deltas. A [`Note::Detail`] before an effect supplies any missing information.

use std::borrow::Cow;
use std::collections::BTreeMap;

use trefoil_clock::{Dot, VersionVector};

use super::codec::{clock_of_bytes, sums_of_bytes};
use super::sketch::{places_of_string, places_of_updates};
use super::string_edit::{StringEdit, StringEdits};
use super::{
    Amount, CellDelta, CellValue, CounterRun, Delta, DotMap, KeptDeadline, KeptDelta, KeyClaim,
    Order, Place, Purge, Total, Write, patch,
};
use crate::collection::Content;
use crate::collection::element::{
    FieldElement, Score, ScoredElement, split_positioned, take_bytes,
};
use crate::item::{self, Item, STORED};
use crate::record::codec::{Scope, Table};
use crate::record::{Cause, DecodeError, Edit, Edits, Effect, Note};
use crate::{BitRange, Kind};

/// The encoded value of a place, or `None` if it is absent.
pub(crate) type PlaceValue = Option<Box<[u8]>>;

/// Shorter edits are decoded at once, which is faster.
const LAZY_EDIT_BYTES_MIN: usize = if cfg!(test) { 16 } else { 16 << 10 };

/// The places that one effect writes, without causal information.
#[derive(Default, Debug)]
pub(crate) struct KeyWrite<'e> {
    /// The effect replaces the key: unlisted places are removed.
    pub(crate) is_whole: bool,
    /// The key expired. Its deadline is kept, so that concurrent additions expire too.
    pub(crate) is_expiry: bool,
    /// The effect is a [patch](super::patch). A whole string in it only replaces the base.
    pub(crate) is_patch: bool,
    /// The elements of a new collection, in either form. They are decoded one at a time.
    content: Option<Content<'e>>,
    edits: Option<Edits<'e>>,
    /// The other new values.
    places: Vec<(Place, PlaceValue)>,
    /// The [`Write::term`] of those values.
    term: Option<Dot>,
    pub(crate) order: Order,
}

impl<'e> KeyWrite<'e> {
    /// The new values.
    pub(crate) fn places(&self) -> impl Iterator<Item = Cow<'_, (Place, PlaceValue)>> {
        self.elements().map(Cow::Owned).chain(self.places.iter().map(Cow::Borrowed))
    }

    /// Like [`KeyWrite::places`], by value.
    pub(crate) fn into_places(self) -> impl Iterator<Item = (Place, PlaceValue)> + use<'e> {
        self.elements().chain(self.places)
    }

    fn elements(&self) -> impl Iterator<Item = (Place, PlaceValue)> + use<'e> {
        self.content.into_iter().flat_map(elements).chain(self.edits.into_iter().flat_map(edited))
    }

    /// Leaves out all places but the deadline.
    pub(crate) fn retain_deadline(&mut self) {
        self.content = None;
        self.edits = None;
        self.places.retain(|(place, _)| *place == Place::Deadline);
    }

    /// Applies a [`Note::Term`]. A new value without a deadline writes an empty one, which fences
    /// the deadline of an earlier term and loses to any other.
    pub(crate) fn set_term(&mut self, term: Dot) {
        self.term = Some(term);
        let has_deadline = matches!(self.places.last(), Some((Place::Deadline, _)));
        if self.is_whole && !has_deadline && self.places().next().is_some() {
            self.places.push((Place::Deadline, Some(Box::default())));
        }
    }

    /// Returns the function that turns the value of a place into a write of the record `dot`.
    pub(crate) fn author(&self, dot: Dot) -> impl Fn(&Place, Box<[u8]>) -> Write + use<> {
        let KeyWrite { is_whole, is_patch, term, order, .. } = *self;
        move |place, value| {
            let is_restored = is_whole && *place == Place::Deadline && value.is_empty()
                || is_patch && *place == Place::string();
            let value = if place.is_patch() { patch::with_dot(dot, &value) } else { value };
            let root = if *place == Place::Deadline { dot } else { order.root(dot) };
            Write { dot, value, is_restored, term, is_ordered: order != Order::Plain, root }
        }
    }

    /// Like [`KeyWrite::of`], after a [`Note::Patch`]. `None` if the effect lacks those bits.
    pub(crate) fn of_patch(effect: &Effect<'e>, bits: BitRange, sequence: u64) -> Option<Self> {
        let (mut write, range) = (KeyWrite { is_patch: true, ..KeyWrite::default() }, bits.bytes());
        let bytes = match *effect {
            Effect::SetRange { offset, bytes, .. } => {
                (offset == range.start as u64 && bytes.len() == range.len()).then_some(bytes)?
            }
            Effect::PutString { value, creates, item, .. } => {
                write.is_whole = true;
                write
                    .places
                    .extend((!creates).then(|| (Place::string(), Some(item::wrap(value, item)))));
                value.get(range)?
            }
            _ => return None,
        };
        let value = [&sequence.to_be_bytes(), bytes].concat();
        write.places.push((Place::patch(bits), Some(value.into())));
        Some(write)
    }

    pub(crate) fn of(effect: &Effect<'e>) -> KeyWrite<'e> {
        match *effect {
            Effect::PutString { value, deadline, item, .. } => {
                let mut places = places_of_string(value, item);
                places.extend(until(deadline));
                KeyWrite { is_whole: true, places, ..KeyWrite::default() }
            }
            Effect::PutCollection { content, deadline, .. } => {
                let (content, places) = (Some(content), Vec::from_iter(until(deadline)));
                KeyWrite { is_whole: true, content, places, ..KeyWrite::default() }
            }
            Effect::Edit { edits, creates: true, .. }
                if edits.bytes().len() >= LAZY_EDIT_BYTES_MIN =>
            {
                KeyWrite { is_whole: true, edits: Some(edits), ..KeyWrite::default() }
            }
            Effect::Edit { edits, creates, .. } => {
                let places = edited(edits).collect();
                KeyWrite { is_whole: creates, places, ..KeyWrite::default() }
            }
            Effect::RaiseRegisters { updates, .. } => {
                KeyWrite { places: places_of_updates(updates.iter()), ..KeyWrite::default() }
            }
            Effect::SetDeadline { deadline, .. } => {
                let ends = deadline.map_or(Box::default(), |ms| ms.to_le_bytes().into());
                KeyWrite { places: vec![(Place::Deadline, Some(ends))], ..KeyWrite::default() }
            }
            Effect::Delete { cause, .. } => {
                let is_expiry = cause == Cause::Expired;
                KeyWrite { is_whole: true, is_expiry, ..KeyWrite::default() }
            }
            Effect::Append { .. } | Effect::SetRange { .. } => {
                let places = vec![(Place::string(), Some(STORED.into()))];
                KeyWrite { places, ..KeyWrite::default() }
            }
            Effect::Extend { .. }
            | Effect::Note(_)
            | Effect::Flush { .. }
            | Effect::Swap { .. } => KeyWrite::default(),
        }
    }
}

fn until(deadline: Option<u64>) -> Option<(Place, PlaceValue)> {
    deadline.map(|ms| (Place::Deadline, Some(ms.to_le_bytes().into())))
}

fn edited(edits: Edits<'_>) -> impl Iterator<Item = (Place, PlaceValue)> {
    edits.iter().filter_map(move |edit| of_edit(&edit, edits.kind()))
}

fn elements(content: Content<'_>) -> impl Iterator<Item = (Place, PlaceValue)> {
    let (kind, mut rest) = (content.kind(), content.elements());
    let next = move || {
        let (name, value): (_, Box<[u8]>) = match kind {
            _ if rest.is_empty() => return None,
            Kind::String => (&[][..], std::mem::take(&mut rest).into()),
            Kind::List => {
                let (position, value) = split_positioned(take_bytes(&mut rest));
                (position, value.into())
            }
            Kind::Other(_) => (take_bytes(&mut rest), take_bytes(&mut rest).into()),
            Kind::Set | Kind::Hash => {
                let element = FieldElement::take(&mut rest);
                (element.field, field_to_bytes(kind, element.value, element.deadline))
            }
            Kind::SortedSet => {
                let element = ScoredElement::take(&mut rest);
                (element.member, element.score.to_bytes().into())
            }
        };
        Some((Place::In(kind, name.into()), Some(value)))
    };
    std::iter::from_fn(next)
}

fn of_edit(edit: &Edit<'_>, kind: Kind) -> Option<(Place, PlaceValue)> {
    let (name, held) = match *edit {
        Edit::Add(_) if kind.registered().is_some() => return None,
        Edit::Set(name, value) if kind.registered().is_some() => (name, Some(value.into())),
        Edit::Add(member) => (member, Some(Box::default())),
        Edit::Set(field, value) => (field, Some(field_to_bytes(kind, value, None))),
        Edit::SetUntil(field, value, at) => (field, Some(field_to_bytes(kind, value, Some(at)))),
        Edit::Score(member, score) => (member, Some(score.to_bytes().into())),
        Edit::Remove(name) => (name, None),
        Edit::Append(element) | Edit::Insert(_, element) | Edit::Replace(_, element) => {
            let (position, value) = split_positioned(element);
            (position, Some(value.into()))
        }
        // A CRDT keyspace never logs this, because list indexes differ between replicas.
        Edit::RemoveRange(..) => return None,
    };
    Some((Place::In(kind, name.into()), held))
}

/// Encodes a hash field as its deadline (Unix ms, or 0) and its value. A set member is empty.
pub(crate) fn field_to_bytes(kind: Kind, value: &[u8], deadline: Option<u64>) -> Box<[u8]> {
    match kind {
        Kind::Hash => [&deadline.unwrap_or(0).to_le_bytes(), value].concat().into(),
        _ => Box::default(),
    }
}

/// Decodes [`field_to_bytes`] into value and deadline.
pub(crate) fn field_of_bytes(held: &[u8]) -> (&[u8], Option<u64>) {
    match held.split_first_chunk() {
        Some((ms, value)) => (value, Some(u64::from_le_bytes(*ms)).filter(|&ms| ms > 0)),
        None => (held, None),
    }
}

/// Decodes the score of a sorted set member.
pub(crate) fn score_of_bytes(held: &[u8]) -> Score {
    held.try_into().map_or(Score::ZERO, Score::from_bytes)
}

/// A score plus its increments, before rounding to `f64`. `None` if there are no increments.
pub(crate) fn exact_score(CellValue { value, added, .. }: CellValue<'_>) -> Option<Total> {
    let score = value.map(score_of_bytes).unwrap_or_default();
    added.and_then(|added| Some(Amount::of_float(score.value())?.plus(added)))
}

/// Whether the place is a score whose exact value does not fit an `f64`.
pub(super) fn is_rounded(place: &Place, reading: Option<CellValue<'_>>) -> bool {
    place.kind() == Some(Kind::SortedSet) && is_rounded_score(reading)
}

pub(super) fn is_rounded_score(reading: Option<CellValue<'_>>) -> bool {
    let exact = reading.and_then(exact_score);
    exact.is_some_and(|exact| Amount::of_float(exact.to_float()).map(Total::from) != Some(exact))
}

/// The deltas of one remote record.
#[derive(Default, Debug)]
pub(crate) struct RecordDelta {
    pub(crate) keys: BTreeMap<(Table, Box<[u8]>), KeyDelta>,
    /// The tables that it flushed. The deltas in `keys` apply after the flush.
    pub(crate) flushed: Vec<Table>,
    /// A [`Note::Handler`], encoded.
    pub(crate) handler: Option<Vec<u8>>,
}

/// The CRDT details of an effect; see [`Note::Detail`].
pub(crate) type Detail = (Place, Scope, Vec<CounterRun>);

/// The part of a remote record that concerns one key.
#[derive(Default, Debug)]
pub(crate) struct KeyDelta {
    pub(crate) delta: Delta,
    /// Causal context for this key beyond that of the record.
    pub(crate) seen: VersionVector,
    /// A client deleted or overwrote the key, as opposed to creating or editing it.
    pub(crate) replaces: bool,
    /// It only drops tombstones.
    pub(crate) is_purge: bool,
    /// The elements that clients have popped, and the locks that they have got.
    pub(crate) claims: Vec<KeyClaim>,
    /// The edits that lead to the string, if the delta [lacks it](Delta::edit).
    pub(crate) edits: Option<Box<StringEdits>>,
    /// Details that apply to the next effect.
    details: Vec<Detail>,
    /// The [`Note::Term`] of the next effect.
    term: Option<Dot>,
    /// The [`Note::Ordered`] of the next effect.
    order: Order,
    /// The [`Note::Deadline`] of the next effect.
    kept: Option<KeptDeadline>,
    /// The [`Note::Patch`] of the next effect.
    patch: Option<(BitRange, u64)>,
    /// `edits` has every change of the string since its base.
    is_editing: bool,
}

impl RecordDelta {
    /// Whether merging it needs exclusive access to the keyspace.
    pub(crate) fn needs_alone(&self) -> bool {
        !self.flushed.is_empty() || self.handler.is_some()
    }

    /// Decodes a record's effects. `name` returns the record's dot in a key's partition.
    pub(crate) fn of(
        name: impl Fn(&[u8]) -> Dot,
        mut effects: &[u8],
    ) -> Result<RecordDelta, DecodeError> {
        let mut decoded = RecordDelta::default();
        while !effects.is_empty() {
            let effect = Effect::decode(&mut effects)?;
            match (effect, effect.key()) {
                (Effect::Note(Note::Detail { place, scope, sums, .. }), Some((table, key))) => {
                    let detail = (Place::of_bytes(place)?, scope, sums_of_bytes(sums)?);
                    decoded.entry(table, key).details.push(detail);
                }
                (Effect::Note(Note::Seen { clock, .. }), Some((table, key))) => {
                    let seen = clock_of_bytes(clock)?;
                    decoded.entry(table, key).seen.join(&seen);
                }
                (Effect::Note(Note::Term { term, .. }), Some((table, key))) => {
                    decoded.entry(table, key).term = Some(term);
                }
                (Effect::Note(Note::Ordered { root, .. }), Some((table, key))) => {
                    decoded.entry(table, key).order = root.map_or(Order::Ordered, Order::Derived);
                }
                (Effect::Note(Note::Deadline { deadline_ms, .. }), Some((table, key))) => {
                    let kept = KeptDeadline { dot: name(key), deadline_ms };
                    decoded.entry(table, key).kept = Some(kept);
                }
                (Effect::Note(Note::Claim(claim)), Some((table, key))) => {
                    let claim = KeyClaim::new(name(key), claim);
                    decoded.entry(table, key).claims.push(claim);
                }
                (Effect::Note(Note::Base { digest, item, .. }), Some((table, key))) => {
                    decoded.entry(table, key).begin_edit(digest, item);
                }
                (Effect::Note(Note::Rebuilt { value, .. }), Some((table, key))) => {
                    decoded.entry(table, key).delta.complete_edit(|| value.into());
                }
                (Effect::Note(Note::Patch { bits, sequence, .. }), Some((table, key))) => {
                    decoded.entry(table, key).patch = Some((bits, sequence));
                }
                (Effect::Note(Note::Unchanged { .. }), _) => {}
                (Effect::Note(Note::Restored { cells, .. }), Some((table, key))) => {
                    // The cells contain the dot, but replay learns of the record through `name`.
                    name(key);
                    decoded.entry(table, key).restore(cells)?;
                    // The remaining effects are the result of merging the note at its origin.
                    break;
                }
                (Effect::Note(Note::Purged { is_whole, rest, .. }), Some((table, key))) => {
                    name(key);
                    decoded.entry(table, key).purge(is_whole, rest)?;
                    break;
                }
                (_, Some((table, key))) => {
                    decoded.entry(table, key).add_effect(name(key), &effect)?;
                }
                (Effect::Flush { table }, None) => {
                    let of_table = decoded.keys.iter_mut().filter(|((of, _), _)| *of == table);
                    of_table.for_each(|(_, saying)| saying.clear());
                    decoded.flushed.push(table);
                }
                (Effect::Note(note @ Note::Handler { .. }), None) => {
                    note.encode(decoded.handler.insert(Vec::new()));
                }
                // The dots already identify the partitions, and database numbering is local.
                (_, None) => {}
            }
        }
        decoded.keys.values_mut().try_for_each(KeyDelta::finish_edits)?;
        Ok(decoded)
    }

    fn entry(&mut self, table: Table, key: &[u8]) -> &mut KeyDelta {
        self.keys.entry((table, key.into())).or_default()
    }
}

impl KeyDelta {
    /// Takes the `cells` of a [`Note::Restored`].
    fn restore(&mut self, cells: &[u8]) -> Result<(), DecodeError> {
        self.delta.places = DotMap::of_bytes(cells)?.whole(Vec::new()).places;
        self.delta.kept.add_write(self.kept.take());
        self.delta.kept.only_adds = true;
        Ok(())
    }

    /// Takes the fields of a [`Note::Purged`].
    fn purge(&mut self, is_whole: bool, rest: &[u8]) -> Result<(), DecodeError> {
        self.delta = Purge { is_whole, rest: DotMap::of_bytes(rest)? }.into_delta();
        self.is_purge = true;
        Ok(())
    }

    /// Takes a [`Note::Base`], unless its edit continues the previous one.
    fn begin_edit(&mut self, digest: u64, item: Option<Item>) {
        if !std::mem::replace(&mut self.is_editing, true) {
            let written = self.delta.string().map(Box::from);
            self.edits = Some(Box::new(StringEdits { digest, item, written, edits: Vec::new() }));
        }
    }

    /// Completes the edits of a string that the same record has written.
    fn finish_edits(&mut self) -> Result<(), DecodeError> {
        match self.edits.as_deref() {
            Some(edits @ StringEdits { written: Some(base), .. }) => {
                self.delta.complete_edit(|| edits.result(item::unwrap(base).0.to_vec()));
            }
            None if self.delta.edit().is_some() => return Err(DecodeError::Truncated),
            _ => {}
        }
        Ok(())
    }

    /// Returns what an effect writes, and follows the edits of the string.
    fn write_of<'e>(&mut self, effect: &Effect<'e>) -> Result<KeyWrite<'e>, DecodeError> {
        if let Some(pending) = &mut self.edits {
            pending.edits.extend(StringEdit::of(effect).map(StringEdit::into_owned));
        }
        let Some((bits, sequence)) = self.patch.take() else {
            let write = KeyWrite::of(effect);
            self.is_editing &= !write.is_whole;
            return Ok(write);
        };
        let write = KeyWrite::of_patch(effect, bits, sequence).ok_or(DecodeError::NotAValue)?;
        if let Effect::PutString { value, creates, .. } = *effect {
            // The delta of a new string has no base for later edits, so they start from nothing.
            let (offset, bytes) = (Some(bits.bytes().start), value[bits.bytes()].to_vec().into());
            let (edits, written) =
                (vec![StringEdit { offset, bytes, item: None }], Some([].into()));
            self.edits =
                creates.then(|| Box::new(StringEdits { digest: 0, item: None, written, edits }));
            self.is_editing = creates;
        }
        Ok(write)
    }

    fn add_effect(&mut self, dot: Dot, effect: &Effect<'_>) -> Result<(), DecodeError> {
        self.delta.kept.add_write(self.kept.take());
        let mut write = self.write_of(effect)?;
        if let Some(term) = self.term.take() {
            write.set_term(term);
        }
        write.order = std::mem::take(&mut self.order);
        let author = write.author(dot);
        let KeyWrite { is_whole, is_patch, mut is_expiry, .. } = write;
        let is_reason = |(_, scope, _): &mut Detail| {
            matches!(scope, Scope::Expiry | Scope::Emptied | Scope::Partial)
        };
        let reason = self.details.extract_if(.., is_reason).last().map(|(_, scope, _)| scope);
        if reason == Some(Scope::Expiry) {
            self.delta.expired.advance(dot);
            is_expiry = true;
        }
        let narrow = |(_, scope, _): &Detail| *scope != Scope::Key;
        let may_be = matches!(effect, Effect::PutString { creates: false, .. });
        let is_narrow = reason == Some(Scope::Partial) || may_be && self.details.iter().any(narrow);
        let mut details: Vec<_> = self.details.extract_if(.., |detail| narrow(detail)).collect();
        details.sort_by(|a, b| a.0.cmp(&b.0));
        // An expiry leaves the deadline as the record's earlier effects have made it.
        let deadline = is_expiry.then(|| self.take(&Place::Deadline));
        if is_whole && !is_narrow {
            self.clear();
            self.replaces |= !effect.creates() && reason.is_none();
        }
        self.delta.places.extend(deadline.map(|deadline| (Place::Deadline, deadline)));
        for (place, _, sums) in details.iter().filter(|(_, scope, _)| *scope == Scope::Nothing) {
            let nothing = CellDelta { sums: sums.clone(), ..CellDelta::nothing() };
            self.delta.places.insert(place.clone(), nothing);
        }
        for (place, held) in write.into_places() {
            if is_narrow && place == Place::Deadline {
                continue;
            }
            let mut incoming = self.take(&place);
            let first = details.partition_point(|(at, ..)| *at < place);
            let detail = details.get(first).filter(|(at, ..)| *at == place);
            if detail.is_none_or(|(_, scope, _)| *scope != Scope::Sum) {
                if place == Place::string() && !is_patch {
                    self.delta.places.retain(|place, _| !place.is_patch());
                }
                let write = held.map(|value| author(&place, value));
                incoming.writes = Some(write.into_iter().collect());
            }
            let sums = detail.into_iter().flat_map(|(.., sums)| sums);
            incoming = sums.fold(incoming, |incoming, sum| incoming.with(*sum));
            self.delta.places.insert(place, incoming);
        }
        Ok(())
    }

    /// Removes all places, keeping the observed counter runs that the removal resets.
    fn clear(&mut self) {
        let nothing = |sums| CellDelta { sums, ..CellDelta::nothing() };
        let places = self.details.drain(..).map(|(place, _, sums)| (place, nothing(sums)));
        self.delta.is_whole = true;
        self.delta.places = places.collect();
        self.delta.kept = KeptDelta::default();
    }

    /// Takes out the delta of a place, which is implicit if the place is not listed.
    fn take(&mut self, place: &Place) -> CellDelta {
        let unlisted = if self.delta.is_whole { CellDelta::nothing } else { CellDelta::default };
        self.delta.places.remove(place).unwrap_or_else(unlisted)
    }
}
