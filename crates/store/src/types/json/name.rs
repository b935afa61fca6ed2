//! The encoding of elements; docs/formats/record.md specifies it.

use trefoil_clock::Hlc;
use trefoil_json::{DEPTH_MAX, Kind, Name, Text, Value};

use crate::amount::Amount;
use crate::{position, varint};

/// The last byte of a name. It sorts a slot's own elements before those below it.
pub(super) const VALUE: u8 = 0;
pub(super) const TOMBSTONE: u8 = 1;
/// The name of the document's root value.
pub(super) const ROOT: &[u8] = &[VALUE];

/// The keys of a number's two counters. A number with the second one is a float.
pub(super) const INTEGER_SUM: &[u8] = b"i";
pub(super) const FLOAT_SUM: &[u8] = b"f";

/// Takes the place of a position in the key of an item that its array was written with. It sorts
/// after the items that were inserted before that item.
const INHERITED: u8 = 0xff;
/// Precedes [`Content::digest`]. No JSON text starts with this byte.
const DIGEST_TAG: u8 = 1;
/// The encoded length of [`Content::digest`].
pub(super) const DIGEST_BYTES: usize = 1 + size_of::<u64>();
const STAMP_MAX: Hlc = Hlc(1 << 62);

/// The digest of a written value, or `None` for one that is a part of a written value.
pub(super) type Base = Option<u64>;

/// Identifies a set of edits in one slot by the value that they apply to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum LayerId {
    /// Members of one object, by their escaped names.
    Members(Base),
    /// Items of one array, by [`ItemKey`].
    Items(Base),
    /// The increments of whichever number is in the slot.
    Sums,
    /// What was appended to whichever string is in the slot, by position.
    Suffixes,
}

/// One step of a name, from a slot to a slot below it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Segment<'n> {
    pub(super) layer: LayerId,
    pub(super) key: &'n [u8],
}

impl<'n> Segment<'n> {
    pub(super) fn encode(self, name: &mut Vec<u8>) {
        let (tag, base) = match self.layer {
            LayerId::Members(base) => (2, base),
            LayerId::Items(base) => (4, base),
            LayerId::Sums => (6, None),
            LayerId::Suffixes => (7, None),
        };
        name.push(tag + u8::from(base.is_some()));
        name.extend(base.into_iter().flat_map(u64::to_le_bytes));
        varint::put_bytes(name, self.key);
    }

    /// Takes the first segment off a name, if it starts with one.
    pub(super) fn take(name: &mut &'n [u8]) -> Option<Segment<'n>> {
        let (&tag, mut rest) = name.split_first()?;
        let mut base = None;
        if matches!(tag, 3 | 5) {
            let (digest, after) = rest.split_first_chunk()?;
            (base, rest) = (Some(u64::from_le_bytes(*digest)), after);
        }
        let layer = match tag {
            2 | 3 => LayerId::Members(base),
            4 | 5 => LayerId::Items(base),
            6 => LayerId::Sums,
            7 => LayerId::Suffixes,
            _ => return None,
        };
        let key = take_key(&mut rest)?;
        *name = rest;
        Some(Segment { layer, key })
    }

    fn is_valid(self) -> bool {
        match self.layer {
            LayerId::Members(_) => str::from_utf8(self.key).is_ok_and(|escaped| {
                Name::new(&Name::of_escaped(escaped).plain()).escaped() == escaped
            }),
            LayerId::Items(_) => {
                let is_position = |it| position::is_valid(it, STAMP_MAX);
                self.key.len() > 4 && ItemKey::decode(self.key).position.is_none_or(is_position)
            }
            LayerId::Sums => [INTEGER_SUM, FLOAT_SUM].contains(&self.key),
            LayerId::Suffixes => position::is_valid(self.key, STAMP_MAX),
        }
    }
}

/// Rejects a padded length, which would give one element two names.
fn take_key<'n>(input: &mut &'n [u8]) -> Option<&'n [u8]> {
    let whole = *input;
    let key = varint::take_bytes(input).ok()?;
    let length = &whole[..whole.len() - input.len() - key.len()];
    (!matches!(length, [_, .., 0])).then_some(key)
}

/// The place of an item in its array.
#[derive(Clone, Copy, Debug)]
pub(super) struct ItemKey<'k> {
    /// An index in the array as it was written.
    pub(super) index: usize,
    /// `None` for the item at that index, or else the position of an item inserted before it.
    pub(super) position: Option<&'k [u8]>,
}

impl<'k> ItemKey<'k> {
    pub(super) fn encode(self) -> Vec<u8> {
        [&(self.index as u32).to_be_bytes(), self.position.unwrap_or(&[INHERITED])].concat()
    }

    pub(super) fn decode(key: &'k [u8]) -> ItemKey<'k> {
        let (index, position) = key.split_first_chunk().unwrap_or((&[0; 4], &[]));
        let position = (position != [INHERITED]).then_some(position);
        ItemKey { index: u32::from_be_bytes(*index) as usize, position }
    }
}

/// The role of an element, which its name determines.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    /// A [`Content`] within this many containers.
    Value(usize),
    /// Deletes what its slot inherits. It has a [`Content`] without text.
    Tombstone,
    /// A counter, as an [`Amount`] in decimal.
    Sum,
    /// A [`Content`] whose text is a string.
    Suffix,
}

impl Role {
    /// `None` if the name is malformed.
    pub(super) fn of(mut name: &[u8]) -> Option<Role> {
        let mut depth = 0;
        while let Some(segment) = Segment::take(&mut name) {
            match segment.layer {
                LayerId::Sums => return (name == [VALUE]).then_some(Role::Sum),
                LayerId::Suffixes => return (name == [VALUE]).then_some(Role::Suffix),
                _ if depth == DEPTH_MAX => return None,
                _ => depth += 1,
            }
        }
        match name {
            [VALUE] => Some(Role::Value(depth)),
            [TOMBSTONE] if depth > 0 => Some(Role::Tombstone),
            _ => None,
        }
    }
}

/// The value of an element.
#[derive(Clone, Copy, Debug)]
pub(super) struct Content<'v> {
    /// Orders the members that were added to an object. It is 0 for one that keeps its place.
    pub(super) rank: u64,
    /// The bytes of inherited text that it makes obsolete.
    pub(super) hides: u32,
    /// The digest by which edits name this value in the merging modes. It ignores the order of
    /// members. If a stored value has none, they use the digest of its text.
    pub(super) digest: Option<u64>,
    pub(super) text: &'v str,
}

impl<'v> Content<'v> {
    pub(super) fn tombstone(hides: u32) -> Content<'v> {
        Content { rank: 0, hides, digest: None, text: "" }
    }

    /// Whether both have the same JSON value, so that neither hides anything of the other.
    pub(super) fn is_equivalent(self, other: Content<'_>) -> bool {
        (self.digest.is_some() && self.digest == other.digest) || self.text == other.text
    }

    pub(super) fn encode(self, role: Role) -> Vec<u8> {
        let mut value = Vec::with_capacity(self.text.len() + 8 + DIGEST_BYTES);
        if role != Role::Sum {
            varint::put(&mut value, self.rank);
            varint::put(&mut value, self.hides.into());
        }
        if let Some(digest) = self.digest {
            value.push(DIGEST_TAG);
            value.extend(digest.to_le_bytes());
        }
        value.extend_from_slice(self.text.as_bytes());
        value
    }

    pub(super) fn decode(role: Role, mut value: &'v [u8]) -> Option<Content<'v>> {
        let mut number = || if role == Role::Sum { Some(0) } else { varint::take(&mut value).ok() };
        let (rank, hides) = (number()?, number()?.try_into().ok()?);
        let mut digest = None;
        if let (Role::Value(_), [DIGEST_TAG, rest @ ..]) = (role, value) {
            let (bytes, text) = rest.split_first_chunk()?;
            (digest, value) = (Some(u64::from_le_bytes(*bytes)), text);
        }
        Some(Content { rank, hides, digest, text: str::from_utf8(value).ok()? })
    }
}

pub(super) fn segments(mut name: &[u8]) -> impl Iterator<Item = Segment<'_>> {
    std::iter::from_fn(move || Segment::take(&mut name))
}

pub(super) fn is_element(name: &[u8], value: &[u8]) -> bool {
    let Some(role) = Role::of(name) else { return false };
    let Some(Content { rank, text, .. }) = Content::decode(role, value) else { return false };
    let canonical =
        |depth| Text::parse_within(text.as_bytes(), depth).ok().filter(|it| it.as_str() == text);
    segments(name).all(Segment::is_valid)
        && match role {
            Role::Value(depth) => canonical(DEPTH_MAX - depth).is_some(),
            Role::Tombstone => text.is_empty() && rank == 0,
            Role::Sum => Amount::of_text(value).is_some(),
            Role::Suffix => canonical(0).is_some_and(|it| it.value().kind() == Kind::String),
        }
}

/// The path of an element, for operators. An index counts the items that its array was written
/// with, and `[+]` stands for an item that was inserted later.
pub(super) fn label(name: &[u8]) -> String {
    let mut path = String::from("$");
    for Segment { layer, key } in segments(name) {
        let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
        path += &match (layer, String::from_utf8_lossy(key), ItemKey::decode(key)) {
            (LayerId::Members(_), name, _) if !key.is_empty() && key.iter().all(is_word) => {
                format!(".{name}")
            }
            (LayerId::Members(_), name, _) => format!("[\"{name}\"]"),
            (LayerId::Items(_), _, ItemKey { index, position: None }) => format!("[{index}]"),
            (LayerId::Items(_), ..) => "[+]".into(),
            (LayerId::Sums | LayerId::Suffixes, ..) => continue,
        };
    }
    path
}
