//! A resumable, zero-copy request parser. Each connection has its own.
//!
//! The caller owns the buffer. It passes in the bytes that have not been consumed yet, and gets
//! back spans within them. Nearly all commands arrive complete, and are parsed in one stateless
//! pass. The parser keeps state only to record its progress in an incomplete frame.
//!
//! Line terminators are checked, as in Valkey 9 (Redis 7 skips them unchecked). A client that sends
//! a wrong length is thus stopped before its data is interpreted as commands. A frame may not
//! exceed 4 GiB, which Redis's query buffer limit also forbids.
//!
//! Invariants:
//! * While a frame is incomplete, the input only grows at its end between calls.
//! * The total work is linear in the number of bytes, however small the reads are.
//! * Memory use depends on the bytes received, never on declared counts.

use memchr::{memchr, memchr2};

use super::count::strict_i64;
use super::inline;
use super::{Limits, ProtocolError, Trust};
use crate::Span;

/// The longest frame that 32-bit spans can address.
const FRAME_LEN_MAX: usize = u32::MAX as usize;
/// The value of `bulk_len` while the parser expects a length line.
const NO_BULK: u32 = u32::MAX;

/// The frame that [`Parser::parse`] found at the start of its input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Parsed {
    /// A command. Its spans were appended, and are relative to the start of the input.
    Command {
        /// The number of input bytes consumed.
        consumed: usize,
    },
    /// An inline command with quotes. Its spans were appended, and are relative to `line`.
    Inline {
        /// The number of input bytes consumed.
        consumed: usize,
        /// The words with their quotes and escapes resolved.
        line: Vec<u8>,
    },
    /// An empty line or a command without arguments. It gets no reply.
    Empty {
        /// The number of input bytes consumed.
        consumed: usize,
    },
    /// The frame is incomplete. Nothing was consumed or appended.
    Incomplete {
        /// The input length at which another call can make progress. Inside an argument, this is
        /// the argument's end, so it can be used to size buffers. It depends on the length that the
        /// client declared, within the limits, and the client may never send that much.
        want: usize,
    },
}

/// Parses the requests of one connection.
#[derive(Debug)]
pub struct Parser {
    /// The arguments parsed so far in the incomplete frame. Holds no memory between frames.
    spans: Vec<Span>,
    /// The offset of the first unparsed byte in the incomplete frame.
    at: u32,
    /// The line that starts at `at` does not end before this offset; 0 if it has not been scanned.
    scanned: u32,
    /// The number of remaining arguments; 0 until the frame's first line is parsed.
    args_left: u32,
    /// Length of the argument at `at`, or [`NO_BULK`].
    bulk_len: u32,
}

const _: () = assert!(size_of::<Parser>() <= 64, "an idle connection must be cheap");

impl Default for Parser {
    fn default() -> Self {
        Self::new()
    }
}

impl Parser {
    /// A parser at the start of a frame.
    pub const fn new() -> Self {
        Self { spans: Vec::new(), at: 0, scanned: 0, args_left: 0, bulk_len: NO_BULK }
    }

    /// Parses the frame at the start of `input`. After [`Parsed::Incomplete`], the next call must
    /// pass the same bytes followed by more. After an error, the connection must be closed.
    #[inline]
    pub fn parse(
        &mut self,
        input: &[u8],
        limits: &Limits,
        spans: &mut Vec<Span>,
    ) -> Result<Parsed, ProtocolError> {
        if self.args_left == 0 {
            let consumed = parse_whole(input, limits, spans);
            if consumed > 0 {
                self.scanned = 0;
                return Ok(Parsed::Command { consumed });
            }
        }
        self.parse_rest(input, limits, spans)
    }

    /// Whether a frame is partly parsed.
    pub fn is_midway(&self) -> bool {
        self.args_left > 0 || self.scanned > 0
    }

    /// Heap memory held, in bytes.
    pub fn memory(&self) -> usize {
        self.spans.capacity() * size_of::<Span>()
    }

    /// The slow path, for all input that [`parse_whole`] does not handle.
    #[cold]
    #[inline(never)]
    fn parse_rest(
        &mut self,
        input: &[u8],
        limits: &Limits,
        spans: &mut Vec<Span>,
    ) -> Result<Parsed, ProtocolError> {
        let input = &input[..input.len().min(FRAME_LEN_MAX)];
        let parsed = match input.first() {
            None => return Ok(Parsed::Incomplete { want: 1 }),
            Some(b'*') => self.multibulk(input, limits, spans),
            Some(_) => self.inline(input, limits, spans),
        };
        match parsed {
            Ok(Parsed::Incomplete { want }) if want <= FRAME_LEN_MAX => {}
            Ok(Parsed::Incomplete { .. }) => {
                *self = Self::new();
                return Err(ProtocolError::InvalidBulkLength);
            }
            _ => *self = Self::new(),
        }
        parsed
    }

    /// Parses an array of arguments, resuming where the last call stopped.
    fn multibulk(
        &mut self,
        input: &[u8],
        limits: &Limits,
        spans: &mut Vec<Span>,
    ) -> Result<Parsed, ProtocolError> {
        if self.args_left == 0 {
            let Some((text, next)) =
                self.count_line(input, limits, ProtocolError::TooBigMultibulkCount)?
            else {
                return Ok(Parsed::Incomplete { want: input.len() + 1 });
            };
            self.args_left = multibulk_len(text, limits)?;
            self.at = next;
            if self.args_left == 0 {
                return Ok(Parsed::Empty { consumed: next as usize });
            }
        }
        while self.args_left > 0 {
            if let Some(want) = self.argument(input, limits)? {
                return Ok(Parsed::Incomplete { want });
            }
        }
        spans.append(&mut self.spans);
        Ok(Parsed::Command { consumed: self.at as usize })
    }

    /// Parses one argument. If it is incomplete, returns the input length that is needed.
    fn argument(&mut self, input: &[u8], limits: &Limits) -> Result<Option<usize>, ProtocolError> {
        if self.bulk_len == NO_BULK {
            match input.get(self.at as usize) {
                Some(b'$') => {}
                Some(&other) => return Err(ProtocolError::ExpectedBulk(other)),
                None => return Ok(Some(input.len() + 1)),
            }
            let Some((text, next)) =
                self.count_line(input, limits, ProtocolError::TooBigBulkCount)?
            else {
                return Ok(Some(input.len() + 1));
            };
            self.bulk_len = bulk_len(text, limits)?;
            self.at = next;
        }
        let end = self.at as usize + self.bulk_len as usize + 2;
        if end > input.len() {
            return Ok(Some(end));
        }
        if input[end - 2..end] != *b"\r\n" {
            return Err(ProtocolError::InvalidLineEnd);
        }
        self.spans.push(Span { start: self.at, len: self.bulk_len });
        // The input was truncated to a length that fits in a u32.
        self.at = end as u32;
        self.bulk_len = NO_BULK;
        self.args_left -= 1;
        Ok(None)
    }

    /// Returns the text between the type byte at `at` and the end of that line, and the offset of
    /// the next line. Returns `None` if the line is incomplete.
    fn count_line<'a>(
        &mut self,
        input: &'a [u8],
        limits: &Limits,
        too_big: ProtocolError,
    ) -> Result<Option<(&'a [u8], u32)>, ProtocolError> {
        let at = self.at as usize;
        let from = at.max(self.scanned as usize);
        let end = memchr(b'\r', &input[from..]).map_or(input.len(), |found| from + found);
        if end - at > limits.inline_len_max as usize {
            return Err(too_big);
        }
        if end + 2 > input.len() {
            self.scanned = end as u32;
            return Ok(None);
        }
        if input[end + 1] != b'\n' {
            return Err(ProtocolError::InvalidLineEnd);
        }
        self.scanned = 0;
        Ok(Some((&input[at + 1..end], end as u32 + 2)))
    }

    /// Parses an inline command.
    fn inline(
        &mut self,
        input: &[u8],
        limits: &Limits,
        spans: &mut Vec<Span>,
    ) -> Result<Parsed, ProtocolError> {
        let from = self.scanned as usize;
        let end = memchr(b'\n', &input[from..]).map_or(input.len(), |found| from + found);
        if end > limits.inline_len_max as usize {
            return Err(ProtocolError::TooBigInline);
        }
        if end == input.len() {
            self.scanned = end as u32;
            return Ok(Parsed::Incomplete { want: end + 1 });
        }
        let consumed = end + 1;
        let line = input[..end].strip_suffix(b"\r").unwrap_or(&input[..end]);
        let first = spans.len();
        if memchr2(b'"', b'\'', line).is_some() {
            return match inline::split_quoted(line, spans) {
                Ok(line) => Ok(Parsed::Inline { consumed, line }),
                Err(inline::Unbalanced) => {
                    spans.truncate(first);
                    Err(ProtocolError::UnbalancedQuotes)
                }
            };
        }
        inline::split_bare(line, spans);
        if spans.len() == first {
            return Ok(Parsed::Empty { consumed });
        }
        Ok(Parsed::Command { consumed })
    }
}

/// The fast path: parses a complete command whose lengths have at most five digits, and returns the
/// number of bytes consumed. For any other input, it returns 0 and leaves `spans` unchanged.
#[inline]
fn parse_whole(input: &[u8], limits: &Limits, spans: &mut Vec<Span>) -> usize {
    let input = &input[..input.len().min(FRAME_LEN_MAX)];
    let Some((args, mut rest)) = short_count(b'*', input) else {
        return 0;
    };
    if args > limits.multibulk_len_max {
        return 0;
    }
    let first = spans.len();
    for _ in 0..args {
        let Some((len, tail)) = short_count(b'$', rest) else {
            spans.truncate(first);
            return 0;
        };
        let Some((payload, [b'\r', b'\n', next @ ..])) = tail.split_at_checked(len as usize) else {
            spans.truncate(first);
            return 0;
        };
        if payload.len() > limits.bulk_len_max as usize {
            spans.truncate(first);
            return 0;
        }
        spans.push(Span { start: (input.len() - tail.len()) as u32, len });
        rest = next;
    }
    if args == 0 { 0 } else { input.len() - rest.len() }
}

/// Parses the type byte `kind`, one to five digits and CRLF. Returns the number and the remaining
/// input.
#[inline(always)]
fn short_count(kind: u8, line: &[u8]) -> Option<(u32, &[u8])> {
    let (&first, line) = line.split_first()?;
    if first != kind {
        return None;
    }
    let (&lead, mut rest) = line.split_first()?;
    let mut value = digit(lead)?;
    if let [b'\r', b'\n', tail @ ..] = rest {
        return Some((value, tail));
    }
    if value == 0 {
        return None;
    }
    for _ in 0..4 {
        let (&next, tail) = rest.split_first()?;
        value = value * 10 + digit(next)?;
        if let [b'\r', b'\n', tail @ ..] = tail {
            return Some((value, tail));
        }
        rest = tail;
    }
    None
}

/// The value of a decimal digit.
#[inline(always)]
fn digit(byte: u8) -> Option<u32> {
    let value = byte.wrapping_sub(b'0');
    (value <= 9).then_some(u32::from(value))
}

/// Parses a declared argument count. A negative count means no arguments, as in Redis.
fn multibulk_len(text: &[u8], limits: &Limits) -> Result<u32, ProtocolError> {
    let announced = strict_i64(text)
        .filter(|&len| len <= i64::from(Limits::MULTIBULK_LEN_MAX))
        .ok_or(ProtocolError::InvalidMultibulkLength)?;
    let len = u32::try_from(announced.max(0)).unwrap_or(u32::MAX);
    if len <= limits.multibulk_len_max {
        return Ok(len);
    }
    match limits.trust {
        Trust::Authenticated => Err(ProtocolError::InvalidMultibulkLength),
        Trust::Unauthenticated => Err(ProtocolError::UnauthenticatedMultibulkLength),
    }
}

/// Parses the declared length of an argument.
fn bulk_len(text: &[u8], limits: &Limits) -> Result<u32, ProtocolError> {
    let len = strict_i64(text)
        .and_then(|len| u32::try_from(len).ok())
        .filter(|&len| len < NO_BULK)
        .ok_or(ProtocolError::InvalidBulkLength)?;
    if len <= limits.bulk_len_max {
        return Ok(len);
    }
    match limits.trust {
        Trust::Unauthenticated if len <= Limits::BULK_LEN_MAX => {
            Err(ProtocolError::UnauthenticatedBulkLength)
        }
        _ => Err(ProtocolError::InvalidBulkLength),
    }
}
