//! Updates and state vectors in version 1 of the Yjs encoding. All integers are varints.
//!
//! ```text
//! update   count, sections; count, deletions
//! section  count, client, first clock, blocks
//! block    u8 info (content type | has key | has right origin | has origin), [origin],
//!          [right origin], [without origins: parent, [key]], content
//! deletion client, count, (clock, length) each
//! vector   count, (client, clock) each
//! ```

mod input;
mod read;
mod value;
mod write;

use std::borrow::Cow;
use std::ops::Range;

use input::Input;
pub(crate) use read::{read, read_vector, scan, scan_vector};
pub(crate) use value::{put_json, put_quoted, strings_of};
pub(crate) use write::{Form, unwrap, write, write_vector};

const GC: u8 = 0;
const DELETED: u8 = 1;
pub(crate) const BINARY: u8 = 3;
const STRING: u8 = 4;
const EMBED: u8 = 5;
const FORMAT: u8 = 6;
const TYPE: u8 = 7;
pub(crate) const ANY: u8 = 8;
pub(crate) const SUBDOCUMENT: u8 = 9;
const SKIP: u8 = 10;

const CONTENT_MASK: u8 = 0x1f;
const HAS_KEY: u8 = 0x20;
const HAS_RIGHT_ORIGIN: u8 = 0x40;
const HAS_ORIGIN: u8 = 0x80;

/// The two shared types that have a name.
pub(crate) const XML_ELEMENT: u8 = 3;
const XML_HOOK: u8 = 5;

/// Identifies one unit of content: its author, and how many units that author had written before.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Id {
    pub(crate) client: u64,
    pub(crate) clock: u32,
}

/// The shared type that contains a block.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Parent<'a> {
    /// It follows from the origins.
    Inherited,
    Root(&'a str),
    Nested(Id),
}

#[derive(Clone, Debug)]
pub(crate) enum Content<'a> {
    /// Units whose parent was deleted. They have no position any more.
    Collected,
    Deleted,
    Binary(&'a [u8]),
    String(Cow<'a, str>),
    /// JSON.
    Embed(&'a str),
    /// An attribute's name, and its value as JSON.
    Format(&'a str, &'a str),
    /// The number of a shared type, and its name if it has one.
    Type(u8, Option<&'a str>),
    /// One encoded value per unit.
    Values(&'a [u8]),
    /// The encoded id and options.
    Subdocument(&'a [u8]),
}

/// Consecutive units of one client.
#[derive(Clone, Debug)]
pub(crate) struct Block<'a> {
    pub(crate) id: Id,
    /// At least 1. Strings count UTF-16 code units.
    pub(crate) len: u32,
    /// The units to the left and to the right when the block was written.
    pub(crate) origin: Option<Id>,
    pub(crate) right_origin: Option<Id>,
    pub(crate) parent: Parent<'a>,
    /// For an entry of a map. It is empty if the parent is inherited.
    pub(crate) key: Option<&'a str>,
    pub(crate) content: Content<'a>,
}

/// Deleted clocks of a client.
pub(crate) type Deletion = (u64, Range<u32>);

#[derive(Default, Debug)]
pub(crate) struct Update<'a> {
    pub(crate) blocks: Vec<Block<'a>>,
    /// The blocks of each client, which has one section at most. Clients descend. Clocks ascend,
    /// and may have gaps.
    pub(crate) sections: Vec<Range<usize>>,
    /// Sorted, disjoint and not empty.
    pub(crate) deletions: Vec<Deletion>,
}

impl Block<'_> {
    pub(crate) fn end(&self) -> u32 {
        self.id.clock + self.len
    }

    /// The units that must be present before this block.
    pub(crate) fn dependencies(&self) -> impl Iterator<Item = Id> + use<> {
        let parent = if let Parent::Nested(id) = self.parent { Some(id) } else { None };
        [self.origin, self.right_origin, parent].into_iter().flatten()
    }

    /// Drops the content and the position.
    pub(crate) fn collect(&mut self) {
        (self.origin, self.right_origin, self.key) = (None, None, None);
        (self.parent, self.content) = (Parent::Inherited, Content::Collected);
    }

    /// Drops the first `count` units, which must not be all.
    pub(crate) fn skip(&mut self, count: u32) {
        self.id.clock += count;
        self.len -= count;
        match &mut self.content {
            Content::Collected => return,
            Content::String(text) => *text = after_units(text, count).into(),
            Content::Values(values) => {
                let mut input = Input::new(values, usize::MAX);
                (0..count).for_each(|_| _ = input.value(0));
                *values = input.rest;
            }
            _ => {}
        }
        self.origin = Some(Id { clock: self.id.clock - 1, ..self.id });
        self.parent = Parent::Inherited;
    }

    /// Whether it was inserted between two consecutive units of one client.
    pub(crate) fn is_within_run(&self) -> bool {
        self.origin.is_some_and(|it| self.right_origin == Some(Id { clock: it.clock + 1, ..it }))
    }

    /// The bytes that yrs copies to merge it into the client's `previous` block, if it can.
    pub(crate) fn merged_bytes(&self, previous: &Block<'_>) -> Option<usize> {
        let last = Id { clock: previous.end() - 1, ..previous.id };
        match (&previous.content, &self.content) {
            _ if self.origin != Some(last) || self.right_origin != previous.right_origin => None,
            (Content::String(_), Content::String(text)) => Some(text.len()),
            (Content::Values(_), Content::Values(_)) => {
                Some(size_of::<yrs::Any>() * self.len as usize)
            }
            _ => None,
        }
    }
}

impl Update<'_> {
    /// Whether one of its blocks starts at `id`, or ends just before it.
    pub(crate) fn has_boundary(&self, id: Id) -> bool {
        let order = |it: &Range<usize>| id.client.cmp(&self.blocks[it.start].id.client);
        let Ok(section) = self.sections.binary_search_by(order) else { return false };
        let blocks = &self.blocks[self.sections[section].clone()];
        let block = blocks.get(blocks.partition_point(|block| block.end() < id.clock));
        block.is_some_and(|block| block.id == id || block.end() == id.clock)
    }
}

/// The text after `count` UTF-16 code units. Half of a surrogate pair becomes U+FFFD, as in Yjs.
fn after_units(text: &str, count: u32) -> String {
    let (mut chars, mut units) = (text.chars(), 0);
    while units < count {
        units += chars.next().map_or(count, |it| it.len_utf16() as u32);
    }
    let half = if units > count { "\u{fffd}" } else { "" };
    [half, chars.as_str()].concat()
}
