//! Encodes updates and state vectors.
//!
//! yrs changes some values when it encodes them again: it reorders the members of objects, turns
//! bigints into numbers, and drops subdocument options and the names of XML hooks. It therefore
//! gets each value wrapped in a string or in bytes, which it keeps as they are.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use super::input::{BYTES, Input};
use super::{
    ANY, BINARY, Block, Content, DELETED, Deletion, EMBED, FORMAT, GC, HAS_KEY, HAS_ORIGIN,
    HAS_RIGHT_ORIGIN, Id, Parent, STRING, SUBDOCUMENT, TYPE, XML_ELEMENT, scan,
};
use crate::Error;
use crate::lib0::{put_bytes, put_number};

/// What happens to the values of an update.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    Unchanged,
    /// They are wrapped for yrs.
    Wrapped,
    /// They come from yrs, and are unwrapped.
    Unwrapped,
}

/// Encodes an update. No section is empty or has a gap, and deletions are grouped by client.
pub(crate) fn write(
    sections: &[&[Block<'_>]],
    deletions: &[Deletion],
    form: Form,
) -> Result<Vec<u8>, Error> {
    let mut out = Vec::with_capacity(64);
    put_number(&mut out, sections.len() as u64);
    for blocks in sections {
        put_number(&mut out, blocks.len() as u64);
        put_id(&mut out, blocks[0].id);
        blocks.iter().try_for_each(|block| put_block(&mut out, block, form))?;
    }
    put_deletions(&mut out, deletions);
    Ok(out)
}

/// Unwraps an update that yrs has encoded, and visits its blocks. It parses one block at a time,
/// because a parsed block can be thirty times as large as its encoding.
pub(crate) fn unwrap<'a>(
    encoded: &'a [u8],
    mut visit: impl FnMut(&Block<'a>),
) -> Result<Vec<u8>, Error> {
    // The first id of each section, its number of blocks, and their bytes.
    let mut sections = Vec::<(Id, u64, Range<usize>)>::new();
    let (mut blocks, mut written) = (Vec::with_capacity(encoded.len()), Ok(()));
    let deletions = scan(encoded, usize::MAX, |block| {
        visit(&block);
        let start = blocks.len();
        written = written.and(put_block(&mut blocks, &block, Form::Unwrapped));
        match sections.last_mut().filter(|(first, ..)| first.client == block.id.client) {
            Some((_, count, bytes)) => (*count, bytes.end) = (*count + 1, blocks.len()),
            None => sections.push((block.id, 1, start..blocks.len())),
        }
    });
    let deletions = written.and(deletions.map_err(|_| Error::Inconsistent))?;
    sections.sort_unstable_by_key(|(first, ..)| Reverse(first.client));
    let mut out = Vec::with_capacity(encoded.len());
    put_number(&mut out, sections.len() as u64);
    for (first, count, bytes) in sections {
        put_number(&mut out, count);
        put_id(&mut out, first);
        out.extend_from_slice(&blocks[bytes]);
    }
    put_deletions(&mut out, &deletions);
    Ok(out)
}

fn put_deletions(out: &mut Vec<u8>, deletions: &[Deletion]) {
    let by_client = deletions.chunk_by(|one, next| one.0 == next.0);
    put_number(out, by_client.clone().count() as u64);
    for of_client in by_client.rev() {
        put_number(out, of_client[0].0);
        put_number(out, of_client.len() as u64);
        for (_, clocks) in of_client {
            put_number(out, clocks.start.into());
            put_number(out, clocks.len() as u64);
        }
    }
}

pub(crate) fn write_vector(vector: &BTreeMap<u64, u32>) -> Vec<u8> {
    let mut out = Vec::new();
    put_number(&mut out, vector.len() as u64);
    vector.iter().rev().for_each(|(&client, &clock)| put_id(&mut out, Id { client, clock }));
    out
}

fn put_block(out: &mut Vec<u8>, block: &Block<'_>, form: Form) -> Result<(), Error> {
    let info_at = out.len();
    let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
    out.push(
        flag(block.origin.is_some(), HAS_ORIGIN)
            | flag(block.right_origin.is_some(), HAS_RIGHT_ORIGIN)
            | flag(block.key.is_some(), HAS_KEY),
    );
    block.origin.into_iter().chain(block.right_origin).for_each(|id| put_id(out, id));
    match block.parent {
        Parent::Inherited => {}
        Parent::Root(name) => {
            out.push(1);
            put_bytes(out, name.as_bytes());
        }
        Parent::Nested(id) => {
            out.push(0);
            put_id(out, id);
        }
    }
    if let Some(key) = block.key.filter(|_| !matches!(block.parent, Parent::Inherited)) {
        put_bytes(out, key.as_bytes());
    }
    let tag = match form {
        Form::Unchanged => put_content(out, &block.content, block.len),
        Form::Wrapped => put_wrapped(out, &block.content, block.len)?,
        Form::Unwrapped => put_unwrapped(out, &block.content, block.len)?,
    };
    out[info_at] |= tag;
    Ok(())
}

/// Appends content and returns its tag.
fn put_content(out: &mut Vec<u8>, content: &Content<'_>, len: u32) -> u8 {
    match content {
        Content::Collected | Content::Deleted => put_number(out, len.into()),
        Content::Binary(bytes) => put_bytes(out, bytes),
        Content::String(text) => put_bytes(out, text.as_bytes()),
        Content::Embed(json) => put_bytes(out, json.as_bytes()),
        Content::Format(name, json) => {
            put_bytes(out, name.as_bytes());
            put_bytes(out, json.as_bytes());
        }
        Content::Type(number, name) => {
            out.push(*number);
            name.iter().for_each(|name| put_bytes(out, name.as_bytes()));
        }
        Content::Values(values) => {
            put_number(out, len.into());
            out.extend_from_slice(values);
        }
        Content::Subdocument(encoded) => out.extend_from_slice(encoded),
    }
    match content {
        Content::Collected => GC,
        Content::Deleted => DELETED,
        Content::Binary(_) => BINARY,
        Content::String(_) => STRING,
        Content::Embed(_) => EMBED,
        Content::Format(..) => FORMAT,
        Content::Type(..) => TYPE,
        Content::Values(_) => ANY,
        Content::Subdocument(_) => SUBDOCUMENT,
    }
}

fn put_wrapped(out: &mut Vec<u8>, content: &Content<'_>, len: u32) -> Result<u8, Error> {
    let mut put = |content: Content<'_>| put_content(out, &content, len);
    let quoted = |json: &str| serde_json::to_string(json).map_err(|_| Error::Inconsistent);
    Ok(match *content {
        Content::Binary(bytes) => put(Content::Binary(&[&[BINARY], bytes].concat())),
        Content::Subdocument(bytes) => put(Content::Binary(&[&[SUBDOCUMENT], bytes].concat())),
        // In an array, so that it differs from text.
        Content::Embed(json) => put(Content::Embed(&format!("[{}]", quoted(json)?))),
        // yrs must see a null, which ends the attribute.
        Content::Format(name, json) if json != "null" => put(Content::Format(name, &quoted(json)?)),
        Content::Type(number, Some(name)) => {
            put(Content::Type(XML_ELEMENT, Some(&format!("{}{name}", char::from(number)))))
        }
        Content::Values(values) => {
            let (mut input, mut wrapped) = (Input::new(values, usize::MAX), Vec::new());
            while !input.rest.is_empty() {
                wrapped.push(BYTES);
                put_bytes(&mut wrapped, input.span(|input| input.value(0))?);
            }
            put(Content::Values(&wrapped))
        }
        _ => put_content(out, content, len),
    })
}

fn put_unwrapped(out: &mut Vec<u8>, content: &Content<'_>, len: u32) -> Result<u8, Error> {
    let mut put = |content: Content<'_>| put_content(out, &content, len);
    let failed = |_| Error::Inconsistent;
    Ok(match *content {
        Content::Binary([BINARY, bytes @ ..]) => put(Content::Binary(bytes)),
        Content::Binary([ANY, value @ ..]) => put(Content::Values(value)),
        Content::Binary([SUBDOCUMENT, bytes @ ..]) => put(Content::Subdocument(bytes)),
        Content::Embed(json) => {
            let [json]: [String; 1] = serde_json::from_str(json).map_err(failed)?;
            put(Content::Embed(&json))
        }
        Content::Format(name, json) if json != "null" => {
            put(Content::Format(name, &serde_json::from_str::<String>(json).map_err(failed)?))
        }
        Content::Type(_, Some(name)) => {
            let (number, name) = name.split_at_checked(1).ok_or(Error::Inconsistent)?;
            put(Content::Type(number.as_bytes()[0], Some(name)))
        }
        Content::Values(wrapped) => {
            let (mut input, mut values) = (Input::new(wrapped, usize::MAX), Vec::new());
            while input.byte().is_ok() {
                values.extend_from_slice(input.bytes()?);
            }
            put(Content::Values(&values))
        }
        _ => put_content(out, content, len),
    })
}

fn put_id(out: &mut Vec<u8>, id: Id) {
    put_number(out, id.client);
    put_number(out, id.clock.into());
}
