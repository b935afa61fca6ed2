//! Parses updates and state vectors. No length is believed before its bytes are there.

use std::collections::BTreeMap;

use super::input::{Input, OBJECT, clock_after};
use super::{
    ANY, BINARY, Block, CONTENT_MASK, Content, DELETED, Deletion, EMBED, FORMAT, GC, HAS_KEY,
    HAS_ORIGIN, HAS_RIGHT_ORIGIN, Id, Parent, SKIP, STRING, SUBDOCUMENT, TYPE, Update, XML_ELEMENT,
    XML_HOOK,
};
use crate::Error;

/// The number of the last shared type, Y.XmlText.
const TYPE_MAX: u8 = 6;
/// The most clients in a state vector.
const CLIENTS_MAX: usize = 500_000;
/// A decoded block takes about as much memory as this many values.
const PARTS_PER_BLOCK: usize = 4;

pub(crate) fn read(bytes: &[u8], parts_max: usize) -> Result<Update<'_>, Error> {
    let (mut input, mut update) = (Input::new(bytes, parts_max), Update::default());
    for _ in 0..input.number()? {
        let start = update.blocks.len();
        read_section(&mut input, |block| match update.blocks[start..].last_mut() {
            Some(last)
                if matches!(
                    (&last.content, &block.content),
                    (Content::Collected, Content::Collected)
                ) && last.end() == block.id.clock =>
            {
                last.len += block.len;
            }
            _ => update.blocks.push(block),
        })?;
        if start < update.blocks.len() {
            update.sections.push(start..update.blocks.len());
        }
    }
    let client_of = |section: &std::ops::Range<usize>| update.blocks[section.start].id.client;
    update.sections.sort_unstable_by_key(|section| std::cmp::Reverse(client_of(section)));
    if update.sections.windows(2).any(|pair| client_of(&pair[0]) == client_of(&pair[1])) {
        return Err(Error::Malformed("a client has two sections"));
    }
    update.deletions = read_deletions(&mut input)?;
    input.finish().map(|()| update)
}

/// Visits the blocks of an update without keeping them, and returns its deletions.
pub(crate) fn scan<'a>(
    bytes: &'a [u8],
    parts_max: usize,
    mut visit: impl FnMut(Block<'a>),
) -> Result<Vec<Deletion>, Error> {
    let mut input = Input::new(bytes, parts_max);
    for _ in 0..input.number()? {
        read_section(&mut input, &mut visit)?;
    }
    read_deletions(&mut input)
}

pub(crate) fn read_vector(bytes: &[u8]) -> Result<BTreeMap<u64, u32>, Error> {
    let mut vector = BTreeMap::new();
    scan_vector(bytes, |id| _ = vector.insert(id.client, id.clock))?;
    Ok(vector)
}

/// Visits the clients of a state vector without keeping them.
pub(crate) fn scan_vector(bytes: &[u8], mut visit: impl FnMut(Id)) -> Result<(), Error> {
    let mut input = Input::new(bytes, CLIENTS_MAX);
    for _ in 0..input.number()? {
        input.count_part()?;
        visit(input.id()?);
    }
    input.finish()
}

fn read_section<'a>(input: &mut Input<'a>, mut visit: impl FnMut(Block<'a>)) -> Result<(), Error> {
    let (count, mut id) = (input.number()?, input.id()?);
    for _ in 0..count {
        (0..PARTS_PER_BLOCK).try_for_each(|_| input.count_part())?;
        let len = match input.byte()? {
            SKIP => input.clock()?,
            info => {
                let block = read_block(input, id, info)?;
                let len = block.len;
                visit(block);
                len
            }
        };
        if len == 0 {
            return Err(Error::Malformed("an item is empty"));
        }
        id.clock = clock_after(id.clock, len.into())?;
    }
    Ok(())
}

fn read_block<'a>(input: &mut Input<'a>, id: Id, info: u8) -> Result<Block<'a>, Error> {
    let origin = (info & HAS_ORIGIN != 0).then(|| input.id()).transpose()?;
    let right_origin = (info & HAS_RIGHT_ORIGIN != 0).then(|| input.id()).transpose()?;
    let (mut parent, mut key) = (Parent::Inherited, (info & HAS_KEY != 0).then_some(""));
    if info != GC && origin.is_none() && right_origin.is_none() {
        parent = match input.byte()? {
            0 => Parent::Nested(input.id()?),
            1 => Parent::Root(input.string()?),
            _ => return Err(Error::Malformed("an item has an invalid parent")),
        };
        key = key.map(|_| input.string()).transpose()?;
    }
    let (content, len) = match info {
        GC => (Content::Collected, input.clock()?),
        _ => read_content(input, info & CONTENT_MASK)?,
    };
    Ok(Block { id, len, origin, right_origin, parent, key, content })
}

fn read_content<'a>(input: &mut Input<'a>, tag: u8) -> Result<(Content<'a>, u32), Error> {
    Ok(match tag {
        DELETED => (Content::Deleted, input.clock()?),
        BINARY => (Content::Binary(input.bytes()?), 1),
        STRING => {
            let text = input.string()?;
            let units = if text.is_ascii() { text.len() } else { text.encode_utf16().count() };
            (Content::String(text.into()), clock_after(0, units as u64)?)
        }
        EMBED => (Content::Embed(input.json()?), 1),
        FORMAT => (Content::Format(input.string()?, input.json()?), 1),
        TYPE => match input.byte()? {
            named @ (XML_ELEMENT | XML_HOOK) => (Content::Type(named, Some(input.string()?)), 1),
            number @ ..=TYPE_MAX => (Content::Type(number, None), 1),
            _ => return Err(Error::Malformed("an item has an unknown shared type")),
        },
        ANY => {
            let len = input.clock()?;
            let values = input.span(|input| {
                (0..len).try_for_each(|_| input.count_part().and_then(|()| input.value(0)))
            });
            (Content::Values(values?), len)
        }
        SUBDOCUMENT => {
            let encoded = input.span(|input| match (input.string()?, input.rest.first()) {
                (_, Some(&OBJECT)) => input.value(0),
                _ => Err(Error::Malformed("the options of a subdocument are not an object")),
            });
            (Content::Subdocument(encoded?), 1)
        }
        _ => return Err(Error::Malformed("an item has an unknown content type")),
    })
}

fn read_deletions(input: &mut Input<'_>) -> Result<Vec<Deletion>, Error> {
    let mut deletions = Vec::new();
    for _ in 0..input.number()? {
        let client = input.number()?;
        for _ in 0..input.number()? {
            input.count_part()?;
            let start = input.clock()?;
            let clocks = start..clock_after(start, input.number()?)?;
            deletions.extend((!clocks.is_empty()).then_some((client, clocks)));
        }
    }
    deletions.sort_unstable_by_key(|(client, clocks)| (*client, clocks.start));
    deletions.dedup_by(|next, kept| {
        let touches = next.0 == kept.0 && next.1.start <= kept.1.end;
        if touches {
            kept.1.end = kept.1.end.max(next.1.end);
        }
        touches
    });
    Ok(deletions)
}
