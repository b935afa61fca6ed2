//! Framing and error lines that the text and meta protocols share.

use crate::numbers::unsigned;

pub(crate) const UNKNOWN_COMMAND: &str = "ERROR";
pub(crate) const BAD_FORMAT: &str = "CLIENT_ERROR bad command line format";
pub(crate) const BAD_CHUNK: &str = "CLIENT_ERROR bad data chunk";
pub(crate) const NOT_NUMERIC: &str = "CLIENT_ERROR cannot increment or decrement non-numeric value";

/// Iterates over the words of a line, which are separated by any number of spaces.
#[derive(Clone)]
pub(crate) struct Words<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for Words<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let rest = &self.0[self.0.iter().position(|&byte| byte != b' ')?..];
        let (word, rest) = rest.split_at(memchr::memchr(b' ', rest).unwrap_or(rest.len()));
        self.0 = rest;
        Some(word)
    }
}

/// A complete request line and the input after it.
pub(crate) struct Line<'a> {
    /// Without the line ending.
    pub(crate) text: &'a [u8],
    /// With the line ending.
    pub(crate) len: usize,
    pub(crate) rest: &'a [u8],
}

impl<'a> Line<'a> {
    /// The length of the request if a data block with a value of `value_len` bytes follows.
    pub(crate) fn len_with_block(&self, value_len: usize) -> usize {
        self.len + value_len + 2
    }

    /// Returns the value in the data block, or `None` if the block is incomplete.
    pub(crate) fn block(&self, value_len: usize) -> Option<Result<&'a [u8], &'static str>> {
        Some(self.rest.get(..value_len + 2)?.strip_suffix(b"\r\n").ok_or(BAD_CHUNK))
    }
}

/// Parses the announced length of a value.
pub(crate) fn value_len(word: &[u8]) -> Result<usize, &'static str> {
    let len = unsigned(word).filter(|&len| len <= i32::MAX as u64 - 2);
    len.map(|len| len as usize).ok_or(BAD_FORMAT)
}

#[inline]
pub(crate) fn put_line(out: &mut Vec<u8>, line: &[u8]) {
    out.extend_from_slice(line);
    out.extend_from_slice(b"\r\n");
}

/// Appends the error line for a RESP error.
#[cold]
pub(crate) fn put_error(out: &mut Vec<u8>, error: &[u8]) {
    let (prefix, detail): (&str, &[u8]) = match Words(error).next().unwrap_or_default() {
        b"NOAUTH" => ("CLIENT_ERROR unauthenticated", b""),
        b"WRONGPASS" => ("CLIENT_ERROR authentication failure", b""),
        b"OOM" => ("SERVER_ERROR out of memory storing object", b""),
        b"NOPERM" | b"WRONGTYPE" => ("CLIENT_ERROR ", error),
        _ => ("SERVER_ERROR ", error),
    };
    out.extend_from_slice(prefix.as_bytes());
    put_line(out, detail);
}
