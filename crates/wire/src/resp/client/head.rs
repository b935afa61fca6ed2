//! Parses the first line of a reply: its type, followed by a text, a length or a count.

use memchr::memchr;

use crate::resp::count::strict_i64;

/// The server sent something that is not a valid reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplyError {
    /// The first byte is not a RESP type.
    #[error("invalid reply type byte {0:#04x}")]
    UnknownType(u8),
    /// A length or count is not a number, or is out of range.
    #[error("a reply's length is not a number or out of range")]
    InvalidLength,
    /// An integer, double or boolean cannot be parsed.
    #[error("a reply's number cannot be read")]
    InvalidNumber,
    /// A line or a string is not terminated by CRLF.
    #[error("a reply's line end is missing")]
    MissingLineEnd,
    /// Aggregates are nested more deeply than the decoder allows.
    #[error("a reply is nested too deeply")]
    TooDeep,
}

/// The type of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyKind {
    /// `+`
    Simple,
    /// `-`, and RESP3's `!`
    Error,
    /// `:`
    Integer,
    /// `$`
    Bulk,
    /// `_`, and RESP2's `$-1` and `*-1`
    Null,
    /// `*`
    Array,
    /// `%`
    Map,
    /// `~`
    Set,
    /// `>`
    Push,
    /// `,`
    Double,
    /// `#`
    Boolean,
    /// `(`
    BigNumber,
    /// `=`
    Verbatim,
}

/// The parsed first line of a reply.
pub enum Head<'a> {
    /// The reply consists of this one line.
    Line(ReplyKind, &'a [u8]),
    /// A string of this many bytes follows, terminated by CRLF.
    Text(ReplyKind, usize),
    /// This many elements follow. In a map, keys and values count separately.
    Aggregate(ReplyKind, u64),
    /// This many attribute keys and values follow. They describe the reply that comes after them.
    Attribute(u64),
}

/// Parses the line at offset `at`, and returns it with the offset of the next line. Returns `None`
/// if the line is incomplete.
pub fn read_head(input: &[u8], at: usize) -> Result<Option<(Head<'_>, usize)>, ReplyError> {
    let Some(&type_byte) = input.get(at) else {
        return Ok(None);
    };
    let kind = match type_byte {
        b'+' => ReplyKind::Simple,
        b'-' | b'!' => ReplyKind::Error,
        b':' => ReplyKind::Integer,
        b'$' => ReplyKind::Bulk,
        b'_' => ReplyKind::Null,
        b'*' => ReplyKind::Array,
        b'%' | b'|' => ReplyKind::Map,
        b'~' => ReplyKind::Set,
        b'>' => ReplyKind::Push,
        b',' => ReplyKind::Double,
        b'#' => ReplyKind::Boolean,
        b'(' => ReplyKind::BigNumber,
        b'=' => ReplyKind::Verbatim,
        other => return Err(ReplyError::UnknownType(other)),
    };
    let Some(end) = memchr(b'\r', &input[at + 1..]).map(|found| at + 1 + found) else {
        return Ok(None);
    };
    match input.get(end + 1) {
        None => return Ok(None),
        Some(b'\n') => {}
        Some(_) => return Err(ReplyError::MissingLineEnd),
    }
    let line = &input[at + 1..end];
    let null = matches!(type_byte, b'$' | b'*') && line == b"-1";
    let head = match type_byte {
        _ if null => Head::Line(ReplyKind::Null, b""),
        b'$' | b'=' | b'!' => Head::Text(kind, length(line)? as usize),
        b'*' | b'~' | b'>' => Head::Aggregate(kind, length(line)?),
        b'%' => Head::Aggregate(kind, length(line)? * 2),
        b'|' => Head::Attribute(length(line)? * 2),
        _ => Head::Line(kind, line),
    };
    Ok(Some((head, end + 2)))
}

/// Returns the string of `len` bytes at offset `at`, and the offset of the next line. Returns
/// `None` if the string is incomplete.
pub(super) fn read_text(
    input: &[u8],
    at: usize,
    len: usize,
) -> Result<Option<(&[u8], usize)>, ReplyError> {
    let end = at + len;
    match input.get(end..end + 2) {
        None => Ok(None),
        Some(b"\r\n") => Ok(Some((&input[at..end], end + 2))),
        Some(_) => Err(ReplyError::MissingLineEnd),
    }
}

/// Parses a length or count. No server sends one that exceeds 32 bits.
fn length(line: &[u8]) -> Result<u64, ReplyError> {
    let len = strict_i64(line).and_then(|len| u32::try_from(len).ok());
    len.map(u64::from).ok_or(ReplyError::InvalidLength)
}
