//! Translates an edit at a path into changes of elements.

use std::ops::{ControlFlow, Range};
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Origin;
use trefoil_json::{Kind, Number, Packed, Step, Text, Value};

use super::data_type::Json;
use super::name::{
    Content, FLOAT_SUM, INTEGER_SUM, ItemKey, ROOT, Role, Segment, TOMBSTONE, VALUE,
};
use super::node::{Child, Node, amount_of, write_all};
use super::patch::{Patch, path_of};
use super::slot::Written;
use crate::amount::Amount;
use crate::position::{Inserted, between_any, in_run};
use crate::types::Elements;

/// In the merging modes, one edit may log this many bytes of tombstones. Beyond that it writes the
/// rest of the container instead, which hides concurrent edits of it.
const TOMBSTONE_BYTES_MAX: usize = 1 << 20;
/// Counters stay well within the range of an [`Amount`], so that those of many replicas add up. The
/// limit exceeds the distance between any two 64-bit integers.
const COUNTER_MAX: f64 = 2e19;

/// A change of the value at a path.
#[derive(Clone, Debug)]
pub struct JsonEdit<'e> {
    /// The path from the root.
    pub path: &'e [Step<'e>],
    /// The change.
    pub change: Change<'e>,
}

/// A change of a value. One that does not suit the value's type does nothing.
#[derive(Clone, Debug)]
pub enum Change<'e> {
    /// Replaces the value, or adds a member or the root.
    Set(&'e Text),
    /// Deletes a member or an item.
    Delete,
    /// Inserts items before this index, which is at most the length.
    Insert(usize, &'e [Text]),
    /// Removes the items in this range.
    RemoveItems(Range<usize>),
    /// Removes all members or items.
    Clear,
    /// Appends a string to a string.
    Append(&'e Text),
    /// Increments a number. In the merging modes, the result may be rounded differently from `sum`.
    Increment {
        /// The increment.
        by: Number,
        /// The result.
        sum: Number,
    },
}

/// RedisJSON cannot write to a path with a name that starts with a space, or has a quote or a
/// backslash. If an edit has one, a single leader announces a write of this common ancestor instead
/// of the edits.
pub(crate) fn addressable_ancestor<'e>(edits: &[JsonEdit<'e>]) -> Option<&'e [Step<'e>]> {
    let is_odd = |step: &Step<'_>| match step {
        Step::Member(name) => name.escaped().starts_with(' ') || name.plain().contains(['"', '\\']),
        Step::Index(_) => false,
    };
    let odd = edits.iter().find_map(|it| Some(&it.path[..it.path.iter().position(is_odd)?]))?;
    // A deleted value is no ancestor of anything.
    let shared = |edit: &JsonEdit<'_>| {
        let parent = &edit.path[..edit.path.len().saturating_sub(1)];
        parent.iter().zip(odd).take_while(|(a, b)| a == b).count()
    };
    Some(&odd[..edits.iter().map(shared).min()?])
}

/// A change of elements.
#[derive(Debug)]
pub(crate) enum Operation {
    Put(Vec<u8>, Vec<u8>),
    /// Puts a value, which shares a large text with the command.
    Write(Vec<u8>, Written),
    Remove(Vec<u8>),
    /// Adds to the counter with this name.
    Add(Vec<u8>, Amount),
    /// Logs a [`Patch`].
    Announce(Vec<u8>),
}

/// A place that exists, or where a member can be added.
pub(super) struct Location<'a> {
    /// The segments of its elements' names.
    pub(super) segments: Vec<u8>,
    pub(super) child: Child<'a>,
    parent: Option<Node<'a>>,
}

impl<'a> Location<'a> {
    /// The place of `key` in `node`, which is the value here.
    fn below(mut segments: Vec<u8>, node: Node<'a>, key: &[u8]) -> Location<'a> {
        let layer = node.layer_id().expect("only a value that can have edits gives a key");
        Segment { layer, key }.encode(&mut segments);
        Location { segments, child: node.child(key), parent: Some(node) }
    }

    fn name(&self, last: u8) -> Vec<u8> {
        [&self.segments[..], &[last]].concat()
    }

    /// See [`Content::hides`].
    fn hides(&self) -> u32 {
        self.child.inherited.map_or(0, Value::size) as u32
    }

    /// Whether to remove `count` children by writing the rest of the container.
    pub(super) fn rewrites(&self, node: Node<'_>, count: usize, is_merged: bool) -> bool {
        let tombstones = count.min(node.span.child_count()) * (self.segments.len() + 32);
        let is_cheaper = || count == node.child_count() || tombstones > node.size();
        count > 0 && (!is_merged || tombstones > TOMBSTONE_BYTES_MAX) && is_cheaper()
    }
}

impl Json {
    pub(super) fn locate(&self, path: &[Step<'_>]) -> Option<Location<'_>> {
        let top = Location { segments: Vec::new(), child: self.top(), parent: None };
        path.iter().try_fold(top, |at, step| {
            let node = at.child.node()?;
            let below = Location::below(at.segments, node, &node.key_of(step)?);
            (matches!(step, Step::Member(_)) || below.child.node().is_some()).then_some(below)
        })
    }

    /// The removal of the edits that concurrent writes have hidden.
    pub(crate) fn sweep(&self, origin: Origin) -> Vec<Operation> {
        let (mut removals, own) = (Vec::new(), u64::from(origin.0) + 1);
        if self.swept_by.load(Relaxed) != own {
            self.hidden(ROOT, &mut |name, _| removals.push(Operation::Remove(name.into())));
            self.swept_by.store(own, Relaxed);
        }
        removals
    }

    /// The operations of an edit. `first` identifies its first inserted item or suffix, if it has
    /// any.
    pub(crate) fn operations(
        &self,
        edit: &JsonEdit<'_>,
        is_merged: bool,
        first: Option<Inserted>,
    ) -> Vec<Operation> {
        let Some(at) = self.locate(edit.path) else { return Vec::new() };
        let mut out = Operations { list: Vec::new(), path: edit.path, is_merged };
        match (&edit.change, at.child.node().map(|node| (node, node.kind())), first) {
            (Change::Set(text), ..) => out.set(&at, text),
            (Change::Delete, Some(_), _) if !edit.path.is_empty() => {
                // Redis deletes a document that JSON.DEL leaves empty, so a replica gets a
                // JSON.SET.
                let root = at.parent.filter(|_| !is_merged && edit.path.len() == 1);
                if root.is_some_and(|root| !root.has_more_children(1)) {
                    let clear = JsonEdit { path: &[], change: Change::Clear };
                    return self.operations(&clear, false, None);
                }
                out.announce(|path| Patch::Delete(path).encode());
                out.delete(&at);
            }
            (Change::Insert(index, items), Some((node, Kind::Array)), Some(first)) => {
                out.insert(&at, node, (*index).min(node.child_count()), items, first);
            }
            (Change::RemoveItems(range), Some((node, Kind::Array)), _) => {
                out.remove_items(&at, node, range.start..range.end.min(node.child_count()));
            }
            (Change::Clear, Some((node, Kind::Array)), _) => {
                out.remove_items(&at, node, 0..node.child_count());
            }
            (Change::Clear, Some((node, Kind::Object)), _) => out.remove_members(&at, node),
            (Change::Append(suffix), Some((node, Kind::String)), Some(first)) => {
                out.append(at, node, suffix, first);
            }
            (&Change::Increment { by, sum }, Some((node, Kind::Number)), _) => {
                out.increment(at, node, by, sum);
            }
            _ => {}
        }
        out.list
    }
}

struct Operations<'e> {
    list: Vec<Operation>,
    path: &'e [Step<'e>],
    is_merged: bool,
}

impl Operations<'_> {
    fn announce(&mut self, encode: impl FnOnce(&str) -> Vec<u8>) {
        if !self.is_merged {
            self.list.push(Operation::Announce(encode(&path_of(self.path))));
        }
    }

    fn put(&mut self, at: &Location<'_>, rank: u64, text: &Text, digest: Option<u64>) {
        let written = Written::new(Packed::of(text), rank, at.hides(), digest);
        self.list.push(Operation::Write(at.name(VALUE), written));
    }

    fn remove_below(&mut self, at: &Location<'_>) {
        for layer in at.child.slot.iter().flat_map(|slot| &slot.layers) {
            let _ = layer.walk(&mut at.segments.clone(), &mut 0, &mut |name, _| {
                self.list.push(Operation::Remove(name.into()));
                ControlFlow::Continue(())
            });
        }
    }

    fn set(&mut self, at: &Location<'_>, text: &Text) {
        let rank = match (at.child.slot.and_then(|slot| slot.written.as_ref()), at.parent) {
            (Some(written), _) => written.rank,
            (None, Some(parent)) if at.child.node().is_none() => {
                parent.edits.map_or(0, |edits| edits.rank_max).saturating_add(1)
            }
            (None, _) => 0,
        };
        self.announce(|path| Patch::Set(path).encode());
        self.put(at, rank, text, self.is_merged.then(|| text.unordered_digest()));
        self.remove_below(at);
    }

    fn delete(&mut self, at: &Location<'_>) {
        self.remove_below(at);
        if at.child.slot.is_some_and(|slot| slot.written.is_some()) {
            self.list.push(Operation::Remove(at.name(VALUE)));
        }
        if at.child.inherited.is_some() {
            let value = Content::tombstone(at.hides()).encode(Role::Tombstone);
            self.list.push(Operation::Put(at.name(TOMBSTONE), value));
        }
    }

    fn insert(
        &mut self,
        at: &Location<'_>,
        array: Node<'_>,
        index: usize,
        items: &[Text],
        mut new: Inserted,
    ) {
        let right = array.item_key(index);
        let left = array.edits.and_then(|edits| edits.rows.before(&right.encode()));
        let left = left.map(ItemKey::decode).filter(|left| left.index == right.index);
        let mut left = left.and_then(|left| left.position).map(Vec::from);
        self.announce(|path| Patch::Insert(path, index as u64).encode());
        for item in items {
            let position = match items {
                [_] => between_any(left.as_deref(), right.position, new),
                _ => in_run(left.as_deref(), right.position, new),
            };
            let key = ItemKey { position: Some(&position), ..right }.encode();
            self.put(&Location::below(at.segments.clone(), array, &key), 0, item, None);
            (left, new.index) = (Some(position), new.index + 1);
        }
    }

    fn remove_items(&mut self, at: &Location<'_>, array: Node<'_>, range: Range<usize>) {
        if at.rewrites(array, range.len(), self.is_merged) {
            let kept = array.items().enumerate().filter(|(index, _)| !range.contains(index));
            let mut text = String::with_capacity(array.size());
            write_all(&mut text, ['[', ']'], kept, |out, (_, item)| item.write(out));
            return self.set(at, &Text::of_canonical(text));
        }
        if !range.is_empty() {
            let Range { start, end } = range;
            self.announce(|path| Patch::Delete(&format!("{path}[{start}:{end}]")).encode());
        }
        for key in range.map(|index| array.item_key(index).encode()) {
            self.delete(&Location::below(at.segments.clone(), array, &key));
        }
    }

    fn remove_members(&mut self, at: &Location<'_>, object: Node<'_>) {
        let count = object.child_count();
        if count > 0 && (!self.is_merged || at.rewrites(object, count, true)) {
            return self.set(at, &Text::of_canonical("{}".into()));
        }
        for (name, _) in object.members() {
            self.delete(&Location::below(at.segments.clone(), object, name.escaped().as_bytes()));
        }
    }

    fn append(&mut self, at: Location<'_>, string: Node<'_>, suffix: &Text, new: Inserted) {
        if suffix.value().kind() == Kind::String {
            let last = string.edits.and_then(|edits| edits.rows.before(&[u8::MAX]));
            let position = between_any(last, None, new);
            self.announce(|path| Patch::Append(path).encode());
            self.put(&Location::below(at.segments, string, &position), 0, suffix, None);
        }
    }

    fn increment(&mut self, at: Location<'_>, number: Node<'_>, by: Number, sum: Number) {
        let key = if let Number::Integer(_) = by { INTEGER_SUM } else { FLOAT_SUM };
        let counted = || {
            amount_of(number.span.number()?)?;
            let by = match by {
                Number::Integer(by) => by.into(),
                Number::Float(by) => Amount::of_increment(by, sum.to_float())?,
            };
            let total = number.counter(key).unwrap_or_default().plus(by);
            (total.to_float().abs().max(sum.to_float().abs()) < COUNTER_MAX).then_some(by)
        };
        match self.is_merged.then(counted).flatten() {
            Some(by) => {
                let counter = Location::below(at.segments, number, key);
                self.list.push(Operation::Add(counter.name(VALUE), by));
            }
            None => self.set(&at, &Text::from(sum)),
        }
    }
}
