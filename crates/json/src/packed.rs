//! Canonical text with an index of its large containers, so that a lookup never scans much.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use crate::{Kind, Name, Text, Value, scan};

/// A container of more bytes than this is indexed.
pub(crate) const SCAN_MAX: usize = 2048;

/// An immutable value. A large one is shared between its clones.
#[derive(Clone, Debug)]
pub struct Packed(Form);

#[derive(Clone, Debug)]
enum Form {
    Small(Box<str>),
    Large(Arc<Indexed>),
}

#[derive(Debug)]
struct Indexed {
    text: Text,
    /// Ascending by `start`.
    tables: Box<[Table]>,
    memory: usize,
}

/// The children of one container.
#[derive(Debug)]
struct Table {
    /// The container's offset in the whole text.
    start: u32,
    /// The offset of each child in the container.
    children: Box<[u32]>,
    /// For an object, the hash of each name with the member's number, in ascending order.
    names: Box<[(u32, u32)]>,
}

/// A value within a text.
#[derive(Clone, Copy, Debug)]
pub struct Span<'a> {
    text: &'a str,
    /// The offset of `text` in the indexed text.
    start: u32,
    index: Option<&'a Indexed>,
}

impl Text {
    /// The value. Lookups in it take linear time; see [`Packed`].
    #[must_use]
    pub fn value(&self) -> Span<'_> {
        Span::unindexed(self.as_str())
    }
}

impl Packed {
    /// Copies and indexes `text`, which must be a valid value without whitespace. Otherwise this or
    /// a later read may panic.
    #[must_use]
    pub fn new(text: &str) -> Packed {
        if text.len() <= SCAN_MAX {
            return Packed(Form::Small(text.into()));
        }
        Packed::indexed(Text::of_canonical(text.into()))
    }

    /// Indexes a text. A large one is shared instead of copied.
    #[must_use]
    pub fn of(text: &Text) -> Packed {
        match text.as_str() {
            small if small.len() <= SCAN_MAX => Packed::new(small),
            _ => Packed::indexed(text.clone()),
        }
    }

    /// About the most bytes that indexing this JSON allocates.
    #[must_use]
    pub fn memory_to_index(json: &[u8]) -> usize {
        let commas = || json.iter().filter(|byte| **byte == b',').count();
        if json.len() <= SCAN_MAX { 0 } else { 3 * size_of::<u32>() * commas() }
    }

    fn indexed(text: Text) -> Packed {
        let tables = tables_of(text.as_str().as_bytes());
        let sizes = tables.iter().map(|it| size_of_val(&*it.children) + size_of_val(&*it.names));
        let memory = size_of::<Indexed>() + size_of_val(&*tables) + sizes.sum::<usize>();
        Packed(Form::Large(Arc::new(Indexed { text, tables, memory })))
    }

    /// The value.
    #[must_use]
    pub fn value(&self) -> Span<'_> {
        match &self.0 {
            Form::Small(text) => Span::unindexed(text),
            Form::Large(index) => Span { text: index.text.as_str(), start: 0, index: Some(index) },
        }
    }

    /// A hash of the text. It is stored, so it must not change.
    #[must_use]
    pub fn digest(&self) -> u64 {
        xxh3_64(self.value().text.as_bytes())
    }

    /// Bytes on the heap.
    #[must_use]
    pub fn memory(&self) -> usize {
        match &self.0 {
            Form::Small(text) => text.len(),
            Form::Large(index) => index.text.as_str().len() + index.memory,
        }
    }
}

/// Indexes all large containers in one pass.
fn tables_of(text: &[u8]) -> Box<[Table]> {
    // Each open container has its offset, and the number of its first child in `children`.
    let (mut tables, mut open, mut children) = (Vec::new(), Vec::new(), Vec::new());
    let mut at = 0;
    while at < text.len() {
        match text[at] {
            b'"' => at = scan::string_end(text, at) - 1,
            b'[' | b'{' => {
                open.push((at, children.len()));
                children.push(at as u32 + 1);
            }
            b',' => children.push(at as u32 + 1),
            b']' | b'}' => {
                let (start, first) = open.pop().expect("brackets are balanced");
                if at + 1 - start > SCAN_MAX {
                    tables.push(Table::new(text, start as u32, &children[first..]));
                }
                children.truncate(first);
            }
            _ => {}
        }
        at += 1;
    }
    tables.sort_unstable_by_key(|table| table.start);
    tables.into()
}

impl Table {
    fn new(text: &[u8], start: u32, children: &[u32]) -> Table {
        let members = if text[start as usize] == b'{' { children } else { &[] };
        let name = |at: usize| &text[at + 1..scan::string_end(text, at) - 1];
        let hashes = members.iter().map(|at| xxh3_64(name(*at as usize)) as u32);
        let mut names: Box<[_]> = hashes.zip(0..).collect();
        names.sort_unstable();
        Table { start, children: children.iter().map(|at| at - start).collect(), names }
    }

    /// A child of the container, which has `len` bytes.
    fn child(&self, number: usize, len: usize) -> Option<Range<usize>> {
        let start = *self.children.get(number)? as usize;
        Some(start..self.children.get(number + 1).map_or(len, |next| *next as usize) - 1)
    }
}

impl<'a> Span<'a> {
    pub(crate) fn unindexed(text: &'a str) -> Span<'a> {
        Span { text, start: 0, index: None }
    }

    /// The canonical text.
    #[must_use]
    pub fn as_str(self) -> &'a str {
        self.text
    }

    fn table(self) -> Option<&'a Table> {
        let tables = &self.index.filter(|_| self.text.len() > SCAN_MAX)?.tables;
        tables.binary_search_by_key(&self.start, |table| table.start).ok().map(|at| &tables[at])
    }

    fn part(self, range: Range<usize>) -> Span<'a> {
        Span { start: self.start + range.start as u32, text: &self.text[range], ..self }
    }

    /// The children, if the value has this type.
    fn children(self, kind: Kind) -> impl Iterator<Item = Range<usize>> {
        let (is_kind, table) = (self.kind() == kind, self.table());
        let (mut scanned, mut numbers) = (scan::children(self.text.as_bytes()), 0..);
        std::iter::from_fn(move || match table {
            _ if !is_kind => None,
            Some(table) => table.child(numbers.next()?, self.text.len()),
            None => scanned.next(),
        })
    }

    fn split_member(self, member: Range<usize>) -> (Name<'a>, Span<'a>) {
        let colon = scan::string_end(self.text.as_bytes(), member.start);
        let name = Name::of_escaped(&self.text[member.start + 1..colon - 1]);
        (name, self.part(colon + 1..member.end))
    }
}

impl<'a> Value<'a> for Span<'a> {
    fn kind(self) -> Kind {
        match self.text.as_bytes()[0] {
            b'{' => Kind::Object,
            b'[' => Kind::Array,
            b'"' => Kind::String,
            b't' | b'f' => Kind::Boolean,
            b'n' => Kind::Null,
            _ => Kind::Number,
        }
    }

    fn text(self) -> Cow<'a, str> {
        self.text.into()
    }

    fn size(self) -> usize {
        self.text.len()
    }

    fn child_count(self) -> usize {
        match self.table() {
            Some(table) => table.children.len(),
            None if self.kind().is_container() => self.children(self.kind()).count(),
            None => 0,
        }
    }

    fn member(self, name: &Name<'_>) -> Option<Self> {
        let Some(table) = self.table() else {
            return self.members().find(|(it, _)| it == name).map(|(_, value)| value);
        };
        let hash = xxh3_64(name.escaped().as_bytes()) as u32;
        let from = &table.names[table.names.partition_point(|(it, _)| *it < hash)..];
        let numbers = from.iter().take_while(|(it, _)| *it == hash).map(|(_, it)| *it as usize);
        let members = numbers.filter_map(|number| table.child(number, self.text.len()));
        let mut members = members.map(|member| self.split_member(member));
        members.find(|(it, _)| it == name).map(|(_, value)| value)
    }

    fn item(self, index: usize) -> Option<Self> {
        match self.table().filter(|_| self.kind() == Kind::Array) {
            Some(table) => table.child(index, self.text.len()).map(|item| self.part(item)),
            None => self.items().nth(index),
        }
    }

    fn members(self) -> impl Iterator<Item = (Name<'a>, Self)> {
        self.children(Kind::Object).map(move |member| self.split_member(member))
    }

    fn items(self) -> impl Iterator<Item = Self> {
        self.children(Kind::Array).map(move |item| self.part(item))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::Value as Model;

    use super::*;

    fn models() -> impl Strategy<Value = Model> {
        let string = || prop_oneof![r#"[a,:"\\\[\]{}é\n]{0,20}"#, r#"[a"\\]{300,900}"#];
        let scalar = prop_oneof![
            Just(Model::Null),
            any::<bool>().prop_map(Model::from),
            any::<i64>().prop_map(Model::from),
            any::<f64>().prop_map(Model::from),
            string().prop_map(Model::from),
        ];
        scalar.prop_recursive(4, 60, 8, move |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..8).prop_map(Model::from),
                prop::collection::vec((string(), inner), 0..8).prop_map(Model::from_iter),
            ]
        })
    }

    fn read(value: Span<'_>) -> Model {
        assert_eq!(value.members().count() + value.items().count(), value.child_count());
        assert!(value.item(value.items().count()).is_none());
        assert!(value.member(&Name::new("absent")).is_none());
        match value.kind() {
            Kind::Array => {
                (0..value.child_count()).flat_map(|at| value.item(at)).map(read).collect()
            }
            Kind::Object => {
                let names = value.members().map(|(name, _)| name.plain().into_owned());
                let member = |name: &str| value.member(&Name::new(name)).expect("a listed member");
                names.map(|name| (name.clone(), read(member(&name)))).collect()
            }
            Kind::String => value.string().into(),
            _ => serde_json::from_str(value.as_str()).expect("a scalar"),
        }
    }

    proptest! {
        #[test]
        fn values_read_as_they_were_written(model in models()) {
            let text = Text::parse(format!("{model:#}").as_bytes()).expect("valid JSON");
            prop_assert_eq!(&Text::parse(text.as_str().as_bytes()).expect("valid JSON"), &text);
            prop_assert_eq!(&read(Packed::new(text.as_str()).value()), &model);
            prop_assert_eq!(read(text.value()), model);
        }
    }
}
