//! The items of an RDB file. The caller does the I/O and checks the checksum.
//!
//! ```text
//! file  "REDIS0011" or "VALKEY080"; items; END; u64 CRC-64 of all before it (since version 5)
//! item  an opcode and its operands, or a form, a key and a value
//! ```

use std::borrow::Cow;

use super::libraries::LIBRARY_OPCODE;
use super::write::put_portable;
use super::{Flavor, Value, footer, form, read, skip, unsupported};
use crate::rdb_format::input::Input;
use crate::rdb_format::string::{put_count, put_string};

/// The length of the magic string and the version.
pub const HEADER_LEN: usize = 9;
/// The opcode of [`Item::End`].
pub const END: u8 = 255;

const SLOT_INFO: u8 = 244;
const MODULE_AUX: u8 = 247;
const IDLE: u8 = 248;
const FREQUENCY: u8 = 249;
const AUX: u8 = 250;
const RESIZE: u8 = 251;
const DEADLINE_MS: u8 = 252;
const DEADLINE_SECONDS: u8 = 253;
const SELECT: u8 = 254;
/// Forms count up from 0 and opcodes down from 255.
const OPCODE_MIN: u8 = 200;

/// One item of a file.
#[derive(Debug)]
pub enum Item<'p> {
    /// A key and its value.
    Key(Cow<'p, [u8]>, Value<'p>),
    /// The next key expires at this Unix time in milliseconds.
    Deadline(u64),
    /// The following keys belong to this database.
    Select(u64),
    /// The source of a function library.
    Library(Cow<'p, [u8]>),
    /// A name and a value that describe the file.
    Aux(Cow<'p, [u8]>, Cow<'p, [u8]>),
    /// Well-formed data that Trefoil cannot store: its key, if it has one, and a description.
    Unsupported(Option<Cow<'p, [u8]>>, String),
    /// The key of a value whose length is known, but whose contents are invalid.
    Unreadable(Cow<'p, [u8]>),
    /// A collection without elements. Some releases wrote them, and Redis ignores them.
    EmptyKey,
    /// A sizing or eviction hint.
    Hint,
    /// The size of a hash slot, which only a node of a Redis Cluster writes.
    SlotInfo,
    /// The last item.
    End,
}

/// The reason why bytes do not start with an item.
#[derive(Debug, PartialEq, Eq)]
pub enum ItemError {
    /// The item has at least this many more bytes.
    Incomplete(usize),
    /// The item is invalid. Holds its key, if that was readable.
    Malformed(Option<Vec<u8>>),
    /// The opcode or form is not known, so neither is the item's length. Holds the key of a form.
    Unknown(u8, Option<Vec<u8>>),
}

/// Returns the version of the file that starts with `bytes`, or `None` if it is not an RDB file.
#[must_use]
pub fn parse_header(bytes: &[u8]) -> Option<u16> {
    let header = bytes.get(..HEADER_LEN)?;
    let digits = header.strip_prefix(b"REDIS").or_else(|| header.strip_prefix(b"VALKEY"))?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Returns the header of a file whose items need `version`.
#[must_use]
pub fn header(version: u16) -> String {
    match version.max(footer::REDIS_7_0) {
        footer::VALKEY_9 => format!("VALKEY{version:03}"),
        version => format!("REDIS{version:04}"),
    }
}

/// Returns the item at the start of `bytes` and its length.
pub fn parse_item(bytes: &[u8]) -> Result<(Item<'_>, usize), ItemError> {
    let (&code, rest) = bytes.split_first().ok_or(ItemError::Incomplete(1))?;
    let mut input = Input::new(rest);
    let item = if code < OPCODE_MIN { key(code, &mut input) } else { operands(code, &mut input) };
    if let Some(item) = item {
        return Ok((item, bytes.len() - input.len()));
    }
    if input.missing > 0 {
        return Err(ItemError::Incomplete(input.missing));
    }
    let key = (code < OPCODE_MIN).then(|| Input::new(rest).string()).flatten().map(Cow::into_owned);
    Err(match code {
        0..=form::ARRAY | SLOT_INFO | LIBRARY_OPCODE | MODULE_AUX.. => ItemError::Malformed(key),
        _ => ItemError::Unknown(code, key),
    })
}

fn key<'p>(form: u8, input: &mut Input<'p>) -> Option<Item<'p>> {
    let key = input.string()?;
    match form {
        form::MODULE if crate::types::claimant(form, input).is_none() => {
            Some(Item::Unsupported(Some(key), unsupported::module(input)?))
        }
        form::ARRAY => Some(Item::Unsupported(Some(key), unsupported::array(input)?)),
        _ => {
            let mut start = input.clone();
            match read::of_form(form, input) {
                Some(value) if read::is_sound(&value) => {
                    debug_assert!(
                        skip::value(form, &mut start).is_some() && start.len() == input.len(),
                        "skipping form {form} ends where reading it does"
                    );
                    Some(Item::Key(key, value))
                }
                Some(value) if value.lens().next().is_none() => Some(Item::EmptyKey),
                None if input.missing > 0 => None,
                _ => {
                    *input = start;
                    skip::value(form, input).map(|()| Item::Unreadable(key))
                }
            }
        }
    }
}

fn operands<'p>(opcode: u8, input: &mut Input<'p>) -> Option<Item<'p>> {
    // RESTORE reads a deadline of 0 as "never".
    let deadline = |ms: i64| Item::Deadline(ms.max(1).unsigned_abs());
    match opcode {
        END => Some(Item::End),
        SELECT => Some(Item::Select(input.count()? as u64)),
        DEADLINE_MS => Some(deadline(input.integer(8)?)),
        DEADLINE_SECONDS => Some(deadline(input.integer(4)? * 1_000)),
        LIBRARY_OPCODE => Some(Item::Library(input.string()?)),
        AUX => Some(Item::Aux(input.string()?, input.string()?)),
        MODULE_AUX => Some(Item::Unsupported(None, unsupported::module(input)?)),
        FREQUENCY => input.byte().map(|_| Item::Hint),
        IDLE => input.skip_counts(1).map(|()| Item::Hint),
        RESIZE => input.skip_counts(2).map(|()| Item::Hint),
        SLOT_INFO => input.skip_counts(3).map(|()| Item::SlotInfo),
        _ => None,
    }
}

/// Appends an [`Item::Select`].
pub fn put_select(out: &mut Vec<u8>, db: u8) {
    out.push(SELECT);
    put_count(out, db.into());
}

/// Appends an [`Item::Aux`].
pub fn put_aux(out: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    out.push(AUX);
    put_string(out, name);
    put_string(out, value);
}

/// Appends an [`Item::Library`].
pub fn put_library(out: &mut Vec<u8>, source: &[u8]) {
    out.push(LIBRARY_OPCODE);
    put_string(out, source);
}

/// Appends an [`Item::Deadline`].
pub fn put_deadline(out: &mut Vec<u8>, deadline_ms: u64) {
    out.push(DEADLINE_MS);
    out.extend_from_slice(&deadline_ms.to_le_bytes());
}

/// Appends an [`Item::Key`] and returns the file version that it needs.
pub fn put_key(out: &mut Vec<u8>, key: &[u8], value: &Value<'_>, flavor: Flavor) -> u16 {
    let start = out.len();
    put_string(out, key);
    let form_at = out.len();
    let version = put_portable(out, value, flavor);
    // In a file the form precedes the key.
    out[start..=form_at].rotate_right(1);
    version
}
