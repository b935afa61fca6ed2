//! Reads a value as its text combined with its edits.

use std::borrow::Cow;

use trefoil_json::{Kind, Name, Number, Span, Step, Value};

use super::name::{Base, FLOAT_SUM, ItemKey, LayerId};
use super::slot::{Layer, Slot, item_weight};
use crate::amount::{Amount, Total};

/// A value in a document.
#[derive(Clone, Copy, Debug)]
pub struct Node<'a> {
    /// The value as it was written.
    pub(super) span: Span<'a>,
    base: Base,
    pub(super) edits: Option<&'a Layer>,
}

/// The sources of the value in one place.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Child<'a> {
    pub(super) slot: Option<&'a Slot>,
    /// The value that its container had in this place when the container was written.
    pub(super) inherited: Option<Span<'a>>,
}

impl<'a> Child<'a> {
    pub(super) fn node(self) -> Option<Node<'a>> {
        let (span, base) = match self.slot {
            Some(Slot { written: Some(it), .. }) => (it.text.value(), Some(it.digest)),
            Some(Slot { tombstone: Some(_), .. }) => return None,
            _ => (self.inherited?, None),
        };
        let node = Node { span, base, edits: None };
        Some(Node { edits: self.slot.and_then(|slot| slot.layer(node.layer_id()?)), ..node })
    }
}

/// A number as a counter's amount, if it is one exactly.
pub(super) fn amount_of(number: Number) -> Option<Amount> {
    match number {
        Number::Integer(integer) => Some(integer.into()),
        Number::Float(float) => Amount::of_float(float),
    }
}

impl<'a> Node<'a> {
    /// The layer whose edits apply to this value.
    pub(super) fn layer_id(self) -> Option<LayerId> {
        match self.span.kind() {
            Kind::Object => Some(LayerId::Members(self.base)),
            Kind::Array => Some(LayerId::Items(self.base)),
            Kind::Number => Some(LayerId::Sums),
            Kind::String => Some(LayerId::Suffixes),
            Kind::Null | Kind::Boolean => None,
        }
    }

    /// The place that `key` names in this value's layer.
    pub(super) fn child(self, key: &[u8]) -> Child<'a> {
        let inherited = match (self.kind(), ItemKey::decode(key)) {
            (Kind::Array, ItemKey { index, position: None }) => self.span.item(index),
            (Kind::Object, _) => self.span.member(&name_of(key)),
            _ => None,
        };
        Child { slot: self.slot(key), inherited }
    }

    /// The key of a member or an item, which need not exist.
    pub(super) fn key_of<'s>(self, step: &'s Step<'_>) -> Option<Cow<'s, [u8]>> {
        match (self.kind(), step) {
            (Kind::Object, Step::Member(name)) => Some(name.escaped().as_bytes().into()),
            (Kind::Array, &Step::Index(index)) if index < i32::MAX as usize => {
                Some(self.item_key(index).encode().into())
            }
            _ => None,
        }
    }

    /// The key of the item at `index`. For the array's length, it is past all items.
    pub(super) fn item_key(self, index: usize) -> ItemKey<'a> {
        let Some(edits) = self.edits else { return ItemKey { index, position: None } };
        let start = |key: &[u8], shift| ItemKey::decode(key).index.saturating_add_signed(shift);
        let (skipped, rows) = edits.rows.seek(|key, before| start(key, before.items) <= index);
        let mut shift = skipped.items;
        for (key, slot) in rows {
            let weight = item_weight(key, slot);
            if start(key, shift) > index {
                break;
            } else if start(key, shift) == index && weight > 0 {
                return ItemKey::decode(key);
            } else if start(key, shift) == index && weight == 0 && is_inherited(key) {
                break;
            }
            shift += weight;
        }
        ItemKey { index: index.saturating_add_signed(-shift), position: None }
    }

    /// Whether it has more members or items than `count`. This mostly stops before counting them
    /// all.
    #[must_use]
    pub fn has_more_children(self, count: usize) -> bool {
        let mut written = self.rows(Kind::Object).filter(|(_, slot)| slot.written.is_some());
        let deleted_max = self.edits.map_or(0, |edits| edits.rows.counts().elements as usize);
        written.nth(count).is_some()
            || self.span.child_count() > deleted_max + count
            || self.child_count() > count
    }

    /// The bytes that [`Value::text`] allocates.
    #[must_use]
    pub fn memory_for_text(self) -> usize {
        self.edits.map_or(0, |_| self.size())
    }

    fn slot(self, key: &[u8]) -> Option<&'a Slot> {
        self.edits?.rows.get(key)
    }

    /// The edits, if the value has this type.
    fn rows(self, kind: Kind) -> impl Iterator<Item = (&'a [u8], &'a Slot)> {
        self.edits.filter(|_| self.kind() == kind).into_iter().flat_map(|edits| edits.rows.iter())
    }

    /// The members that follow those that the object was written with.
    fn added_members(self) -> Vec<(Name<'a>, Node<'a>)> {
        let added = self.rows(Kind::Object).filter_map(|(key, slot)| {
            let (name, rank) = (name_of(key), slot.written.as_ref()?.rank);
            let node = Child { slot: Some(slot), inherited: None }.node()?;
            (rank > 0 || self.span.member(&name).is_none()).then_some((rank, name, node))
        });
        let mut added: Vec<_> = added.collect();
        added.sort_by_key(|(rank, ..)| *rank);
        added.into_iter().map(|(_, name, node)| (name, node)).collect()
    }

    /// The value of one of a number's counters.
    pub(super) fn counter(self, key: &[u8]) -> Option<Amount> {
        Amount::of_text(self.slot(key)?.content(false)?.text.as_bytes())
    }

    /// A number with its increments.
    fn sum(self, base: Number) -> Number {
        let counters = self.rows(Kind::Number).filter_map(|(key, _)| self.counter(key));
        let added = counters.fold(Total::default(), Total::plus);
        let Some(sum) = amount_of(base).map(|base| base.plus(added)) else {
            return Number::Float(base.to_float() + added.to_float());
        };
        let is_integer = matches!(base, Number::Integer(_)) && self.slot(FLOAT_SUM).is_none();
        let integer = sum.to_text().parse().ok().filter(|_| is_integer);
        integer.map_or_else(|| Number::Float(sum.to_float()), Number::Integer)
    }

    pub(super) fn write(self, out: &mut String) {
        let text = self.span.as_str();
        match self.kind() {
            _ if self.edits.is_none() => out.push_str(text),
            Kind::Object => write_all(out, ['{', '}'], self.members(), |out, (name, node)| {
                out.extend(["\"", name.escaped(), "\":"]);
                node.write(out);
            }),
            Kind::Array => write_all(out, ['[', ']'], self.items(), |out, node| node.write(out)),
            Kind::String => {
                out.push_str(text);
                for suffix in self.rows(Kind::String).filter_map(|(_, slot)| slot.content(false)) {
                    out.pop();
                    out.push_str(&suffix.text[1..]);
                }
            }
            _ => out.extend(self.span.number().map(|base| self.sum(base).to_string())),
        }
    }
}

pub(super) fn write_all<T>(
    out: &mut String,
    [open, close]: [char; 2],
    children: impl Iterator<Item = T>,
    write: impl Fn(&mut String, T),
) {
    out.push(open);
    for (at, child) in children.enumerate() {
        out.extend((at > 0).then_some(','));
        write(out, child);
    }
    out.push(close);
}

fn name_of(key: &[u8]) -> Name<'_> {
    Name::of_escaped(str::from_utf8(key).unwrap_or_default())
}

fn is_inherited(key: &[u8]) -> bool {
    ItemKey::decode(key).position.is_none()
}

impl<'a> Value<'a> for Node<'a> {
    fn kind(self) -> Kind {
        self.span.kind()
    }

    fn text(self) -> Cow<'a, str> {
        if self.edits.is_none() {
            return self.span.text();
        }
        let mut text = String::with_capacity(self.size() + self.size() / 16 + 16);
        self.write(&mut text);
        text.into()
    }

    fn size(self) -> usize {
        self.span.size().saturating_add_signed(self.edits.map_or(0, |edits| edits.growth))
    }

    fn child_count(self) -> usize {
        let weight = self.edits.map_or(0, |edits| edits.rows.counts().items);
        let members = self.rows(Kind::Object).map(|(key, _)| {
            let child = self.child(key);
            isize::from(child.node().is_some()) - isize::from(child.inherited.is_some())
        });
        self.span.child_count().saturating_add_signed(weight + members.sum::<isize>())
    }

    fn member(self, name: &Name<'_>) -> Option<Self> {
        (self.kind() == Kind::Object).then(|| self.child(name.escaped().as_bytes()).node())?
    }

    fn item(self, index: usize) -> Option<Self> {
        match self.edits {
            None => Child { slot: None, inherited: self.span.item(index) }.node(),
            Some(_) => self.child(&self.key_of(&Step::Index(index))?).node(),
        }
    }

    fn members(self) -> impl Iterator<Item = (Name<'a>, Self)> {
        let kept = self.span.members().filter_map(move |(name, span)| {
            let slot = self.slot(name.escaped().as_bytes());
            let has_moved = slot.and_then(|it| it.written.as_ref()).is_some_and(|it| it.rank > 0);
            Some((name, Child { slot, inherited: Some(span) }.node().filter(|_| !has_moved)?))
        });
        kept.chain(std::iter::once(self).flat_map(Node::added_members))
    }

    fn items(self) -> impl Iterator<Item = Self> {
        let (mut rows, mut spans, mut index) =
            (self.rows(Kind::Array).peekable(), self.span.items(), 0);
        let places = std::iter::from_fn(move || {
            let row = rows.next_if(|(key, _)| ItemKey::decode(key).index == index);
            let slot = row.map(|(_, slot)| slot);
            if row.is_some_and(|(key, _)| !is_inherited(key)) {
                return Some(Child { slot, inherited: None });
            }
            index += 1;
            Some(Child { slot, inherited: Some(spans.next()?) })
        });
        places.filter_map(Child::node)
    }
}
