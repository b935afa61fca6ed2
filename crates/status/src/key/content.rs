//! A value as INSPECT VALUE returns it, and the places in which two copies differ.

use serde::Serialize;
use trefoil_wire::resp::client::Value;

use super::contrast::Contrast;
use crate::record::Record;

/// The most differences that are listed for one replica.
const DIFFERENCES_MAX: usize = 10;

/// A name and a value. A list's elements have no names, and a set's no values.
type Element = (Vec<u8>, Vec<u8>);

/// The part of a value that has been read.
#[derive(Debug)]
pub(super) struct Content {
    kind: String,
    /// A string or a JSON document is one element.
    elements: Vec<Element>,
    /// Where the next page starts, or `None` if there is none to be had.
    pub(super) cursor: Option<String>,
    /// The last page has been read.
    has_ended: bool,
    /// Some elements are cut.
    is_cut: bool,
    /// Why a page is missing.
    pub(super) error: Option<String>,
}

/// A place in which a copy differs from the reference. A string has neither `name` nor `index`.
#[derive(Debug, Serialize)]
pub struct Difference {
    /// The field, member or stream entry.
    pub name: Option<Contrast>,
    /// The index in a list.
    pub index: Option<u64>,
    /// `None` if that copy lacks the element.
    pub own: Option<Contrast>,
    pub reference: Option<Contrast>,
}

/// A place, and the value that each copy has there.
type Mismatch<'c> = (Option<&'c [u8]>, Option<u64>, [Option<&'c [u8]>; 2]);

impl Content {
    pub(super) fn new(kind: &str) -> Content {
        let (kind, cursor) = (kind.into(), Some("0".into()));
        Content { kind, elements: Vec::new(), cursor, has_ended: false, is_cut: false, error: None }
    }

    fn is_text(&self) -> bool {
        matches!(self.kind.as_str(), "string" | "ReJSON-RL")
    }

    pub(super) fn is_whole(&self) -> bool {
        self.has_ended && !self.is_cut
    }

    /// Adds a page. An error, or a key that has changed its type, ends the reading.
    pub(super) fn add(&mut self, reply: &Result<Value, String>) {
        self.cursor = None;
        let page = match reply.as_ref().map(Record::new) {
            Ok(page) if page.text("type") == self.kind => page,
            other => {
                self.error = Some(other.err().map_or("the key has changed", String::as_str).into());
                return;
            }
        };
        for row in page.records("elements") {
            let bytes = |name| row.get(name).and_then(Value::as_bytes).unwrap_or_default();
            match (self.is_text(), self.elements.first_mut()) {
                (true, Some((_, text))) => text.extend_from_slice(bytes("value")),
                _ => self.elements.push((bytes("name").into(), bytes("value").into())),
            }
        }
        self.cursor = page.said("cursor");
        self.is_cut |= page.flag("cut");
        // A value that a node will not return at all is not an empty one.
        self.has_ended = self.cursor.is_none() && !(self.is_cut && self.elements.is_empty());
    }

    /// The first differences, and the number of all. What was not read counts as no difference.
    pub(super) fn differences(&self, reference: &Content) -> (Vec<Difference>, usize) {
        let copies = [self, reference];
        let found = match self.kind.as_str() {
            _ if self.is_text() => Vec::from_iter(in_text(copies)),
            "list" => by_index(copies),
            _ => by_name(copies),
        };
        let shown = &found[..found.len().min(DIFFERENCES_MAX)];
        let describe = |&(name, index, [own, reference]): &Mismatch<'_>| Difference {
            name: name.map(|name| Contrast::of(name, shown.iter().filter_map(|it| it.0))),
            index,
            own: own.map(|own| Contrast::of(own, reference)),
            reference: reference.map(|reference| Contrast::of(reference, own)),
        };
        (shown.iter().map(describe).collect(), found.len())
    }
}

/// The length up to which both copies are known.
fn known_len(copies: [&Content; 2], len: impl Fn(&Content) -> usize) -> usize {
    copies.into_iter().filter(|it| !it.has_ended).map(len).min().unwrap_or(usize::MAX)
}

fn text_of(copy: &Content) -> &[u8] {
    copy.elements.first().map_or(&[], |(_, text)| text)
}

fn in_text(copies: [&Content; 2]) -> Option<Mismatch<'_>> {
    let known = known_len(copies, |it| text_of(it).len());
    let texts = copies.map(text_of).map(|text| Some(&text[..text.len().min(known)]));
    (texts[0] != texts[1]).then_some((None, None, texts))
}

/// The common end is left out, so that one more element does not make all later ones differ.
fn by_index(copies: [&Content; 2]) -> Vec<Mismatch<'_>> {
    let known = known_len(copies, |it| it.elements.len());
    let [one, other] = copies.map(|it| &it.elements[..it.elements.len().min(known)]);
    let start = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    let ends = one[start..].iter().rev().zip(other[start..].iter().rev());
    let common = ends.take_while(|(a, b)| a == b).count();
    let lists = [one, other].map(|list| &list[..list.len() - common]);
    let at = |index| {
        (None, Some(index as u64), lists.map(|it| it.get(index).map(|it: &Element| &*it.1)))
    };
    (start..lists[0].len().max(lists[1].len())).map(at).filter(|(.., [a, b])| a != b).collect()
}

fn by_name(copies: [&Content; 2]) -> Vec<Mismatch<'_>> {
    let of_side = |side: usize| copies[side].elements.iter().map(move |it| (&*it.0, side, &*it.1));
    let mut all = Vec::from_iter(of_side(0).chain(of_side(1)));
    all.sort_unstable();
    let mut found = Vec::new();
    for same in all.chunk_by(|a, b| a.0 == b.0) {
        let values = [0, 1].map(|side| same.iter().find(|it| it.1 == side).map(|it| it.2));
        let is_known = [0, 1].iter().all(|&side| values[side].is_some() || copies[side].has_ended);
        if is_known && values[0] != values[1] {
            found.push((Some(same[0].0), None, values));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Elements such as `a=1`. A last word `...` stands for those that were not read.
    fn content(kind: &str, text: &str) -> Content {
        let words = text.split(' ').filter(|it| *it != "...");
        let pairs = words.map(|word| word.split_once('=').unwrap_or(("", word)));
        let elements = pairs.map(|(name, value)| (name.into(), value.into())).collect();
        Content { elements, has_ended: !text.ends_with("..."), ..Content::new(kind) }
    }

    #[test]
    fn only_what_was_read_of_both_copies_can_differ() {
        for (kind, own, reference, expected) in [
            ("string", "abc", "abd", "c/d"),
            ("string", "ab ...", "abd", ""),
            ("list", "a b c", "x a b c", "0:-/x"),
            ("list", "a b c d", "a y c z", "1:b/y 3:d/z"),
            ("list", "a b ...", "a b c", ""),
            ("hash", "a=1 b=2 c=3", "d=4 b=5 a=1", "b:2/5 c:3/- d:-/4"),
            ("hash", "b=2 c=3 ...", "d=4 b=5", "b:2/5 c:3/-"),
        ] {
            let (found, _) = content(kind, own).differences(&content(kind, reference));
            let shown = found.into_iter().map(|it| {
                let place = it.name.map(|it| it.text).or(it.index.map(|it| it.to_string()));
                let [a, b] = [it.own, it.reference].map(|it| it.map_or("-".into(), |it| it.text));
                format!("{}{a}/{b}", place.map_or(String::new(), |it| it + ":"))
            });
            assert_eq!(Vec::from_iter(shown).join(" "), expected, "{own} and {reference}");
        }
    }
}
