//! Parses JSON into canonical text.
//!
//! Canonical text has no whitespace, the fewest escapes, numbers as [`Number`] formats them, and no
//! duplicate member names. It is stored, so this form must not change.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::sync::Arc;

use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use xxhash_rust::xxh3::xxh3_64;

use crate::{Name, Number, scan};

/// The most containers that may be nested in a document.
pub const DEPTH_MAX: usize = 128;
/// Offsets into a text have 32 bits, and the canonical form of a number can be five times as long.
const BYTES_MAX: usize = 768 << 20;
/// A text of this many bytes is shared between its clones.
const SHARED_BYTES_MIN: usize = 64 << 10;

/// Invalid JSON. The message has the line and column.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct ParseError(String);

/// One value in canonical text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Text(Form);

/// The length alone decides the form, so equal texts have equal forms.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Form {
    Owned(String),
    /// An `Arc<str>` would copy the text.
    Shared(Arc<String>),
}

impl Text {
    /// Takes text that is canonical already, because it was put together from parts of other texts.
    #[must_use]
    pub fn of_canonical(text: String) -> Text {
        if text.len() < SHARED_BYTES_MIN {
            return Text(Form::Owned(text));
        }
        // The store keeps this allocation, and shrinking it in place might free nothing.
        let is_tight = text.capacity() - text.len() <= text.len() / 8;
        Text(Form::Shared(Arc::new(if is_tight { text } else { text.as_str().into() })))
    }

    /// Parses one value. Of members with the same name, the first gives the place and the last the
    /// value.
    ///
    /// # Errors
    /// The input is not JSON, or is nested deeper than [`DEPTH_MAX`].
    pub fn parse(json: &[u8]) -> Result<Text, ParseError> {
        Text::parse_within(json, DEPTH_MAX)
    }

    /// Like [`Text::parse`], for a value that may nest only `depth` containers.
    ///
    /// # Errors
    /// As for `parse`.
    pub fn parse_within(json: &[u8], depth: usize) -> Result<Text, ParseError> {
        if json.len() > BYTES_MAX {
            return Err(ParseError("the JSON text is too long".into()));
        }
        let json = str::from_utf8(json).map_err(|error| ParseError(error.to_string()))?;
        let mut parser = serde_json::Deserializer::from_str(json);
        parser.disable_recursion_limit();
        // A few numbers that get longer must not double the allocation.
        let out = String::with_capacity(json.len() + json.len() / 64);
        let mut writer = Writer { out, depth_left: depth, hashes: Vec::with_capacity(32) };
        let parsed = writer.deserialize(&mut parser).and_then(|()| parser.end());
        parsed
            .map(|()| Text::of_canonical(writer.out))
            .map_err(|error| ParseError(error.to_string()))
    }

    /// A JSON string with these characters.
    #[must_use]
    pub fn of_string(plain: &str) -> Text {
        Text::of_canonical(format!("\"{}\"", Name::new(plain).escaped()))
    }

    /// A copy of a value.
    #[must_use]
    pub fn of_value<'a>(value: impl crate::Value<'a>) -> Text {
        Text::of_canonical(value.text().into_owned())
    }

    /// The text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        match &self.0 {
            Form::Owned(text) => text,
            Form::Shared(text) => text,
        }
    }

    /// Whether the value nests at most `depth` containers.
    #[must_use]
    pub fn fits_depth(&self, depth: usize) -> bool {
        let (text, mut at, mut open) = (self.as_str().as_bytes(), 0, 0);
        while at < text.len() && open <= depth {
            match text[at] {
                b'"' => at = scan::string_end(text, at) - 1,
                b'[' | b'{' => open += 1,
                b']' | b'}' => open -= 1,
                _ => {}
            }
            at += 1;
        }
        open <= depth
    }
}

impl From<Number> for Text {
    fn from(number: Number) -> Text {
        Text::of_canonical(number.to_string())
    }
}

/// Writes the values that the parser reports.
struct Writer {
    out: String,
    depth_left: usize,
    /// The hashes of the member names of all open objects.
    hashes: Vec<u64>,
}

impl Writer {
    fn open<E: de::Error>(&mut self, bracket: char) -> Result<(), E> {
        let depth_left = self.depth_left.checked_sub(1);
        self.depth_left = depth_left.ok_or_else(|| E::custom("recursion limit exceeded"))?;
        self.out.push(bracket);
        Ok(())
    }

    fn close(&mut self, bracket: char) {
        if self.out.ends_with(',') {
            self.out.pop();
        }
        self.out.push(bracket);
        self.depth_left += 1;
    }

    fn quote(&mut self, escaped: &str) {
        self.out.push('"');
        self.out.push_str(escaped);
        self.out.push('"');
    }

    /// Rewrites the object at `start`, which ends the output, with each name once.
    fn remove_duplicates(&mut self, start: usize) {
        let object = self.out.split_off(start);
        let (mut members, mut places) = (Vec::new(), BTreeMap::new());
        for member in scan::children(object.as_bytes()).map(|range| &object[range]) {
            let name = &member[..scan::string_end(member.as_bytes(), 0)];
            match *places.entry(name).or_insert(members.len()) {
                place if place < members.len() => members[place] = member,
                _ => members.push(member),
            }
        }
        self.out.extend(["{", &members.join(","), "}"]);
    }
}

impl<'de> DeserializeSeed<'de> for &mut Writer {
    type Value = ();

    #[inline]
    fn deserialize<D: de::Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Writer {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.out.push_str("null");
        Ok(())
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.out.push_str(if value { "true" } else { "false" });
        Ok(())
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        self.out.push_str(itoa::Buffer::new().format(value));
        Ok(())
    }

    fn visit_u64<E>(self, value: u64) -> Result<(), E> {
        self.out.push_str(itoa::Buffer::new().format(value));
        Ok(())
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<(), E> {
        write!(self.out, "{}", Number::Float(value)).map_err(E::custom)
    }

    /// The parser lends a string only if it has no escapes.
    fn visit_borrowed_str<E>(self, plain: &'de str) -> Result<(), E> {
        self.quote(plain);
        Ok(())
    }

    fn visit_str<E>(self, plain: &str) -> Result<(), E> {
        self.quote(Name::new(plain).escaped());
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        self.open('[')?;
        while items.next_element_seed(&mut *self)?.is_some() {
            self.out.push(',');
        }
        self.close(']');
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let (start, first) = (self.out.len(), self.hashes.len());
        self.open('{')?;
        let mut name_start = self.out.len();
        while members.next_key_seed(&mut *self)?.is_some() {
            self.hashes.push(xxh3_64(&self.out.as_bytes()[name_start..]));
            self.out.push(':');
            members.next_value_seed(&mut *self)?;
            self.out.push(',');
            name_start = self.out.len();
        }
        self.close('}');
        let hashes = &mut self.hashes[first..];
        hashes.sort_unstable();
        if hashes.windows(2).any(|pair| pair[0] == pair[1]) {
            self.remove_duplicates(start);
        }
        self.hashes.truncate(first);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn canonical(json: &str) -> String {
        Text::parse(json.as_bytes())
            .map_or_else(|error| error.to_string(), |text| text.as_str().into())
    }

    #[test]
    fn the_canonical_form_is_fixed() {
        for (json, text) in [
            (r#" { "b" : [ 1 , { } , [ ] ] , "a" : null } "#, r#"{"b":[1,{},[]],"a":null}"#),
            (r#"{"a":1,"b":{"c":1,"\u0063":2},"a":[3]}"#, r#"{"a":[3],"b":{"c":2}}"#),
            (r#""\u00e9\/\ud83d\ude00\u0001\u000a\"\\\u007f""#, "\"é/😀\\u0001\\n\\\"\\\\\x7f\""),
            (
                "[1.0,1.50,1e2,-0,1E21,0.0000001,1e15,1e16]",
                "[1.0,1.5,100.0,-0.0,1e21,1e-7,1000000000000000.0,1e16]",
            ),
            (
                "[18446744073709551615,18446744073709551616]",
                "[18446744073709551615,1.8446744073709552e19]",
            ),
            ("2.2250738585072011e-308", "2.225073858507201e-308"),
        ] {
            assert_eq!((canonical(json), canonical(text)), (text.into(), text.into()));
        }
    }

    #[test]
    fn errors_have_a_position() {
        assert_eq!(canonical("{a}"), "key must be a string at line 1 column 2");
        assert_eq!(canonical("1 1"), "trailing characters at line 1 column 3");
        assert_eq!(canonical("1e999"), "number out of range at line 1 column 5");
        assert!(Text::parse(b"\"\xff\"").is_err());
    }

    #[test]
    fn nesting_is_limited() {
        let nested = |depth| "[".repeat(depth) + r#""[""# + &"]".repeat(depth);
        let deepest =
            Text::parse(nested(DEPTH_MAX).as_bytes()).expect("the depth is within the limit");
        assert!(deepest.fits_depth(DEPTH_MAX) && !deepest.fits_depth(DEPTH_MAX - 1));
        for depth in [DEPTH_MAX + 1, 1_000_000] {
            assert!(canonical(&nested(depth)).starts_with("recursion limit exceeded"));
        }
    }
}
