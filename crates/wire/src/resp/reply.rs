//! Writes replies in the protocol version that the client has chosen.
//!
//! A command describes its reply, such as "a map of three pairs", and this module encodes it in
//! RESP2 or RESP3. Writing cannot fail. The caller must write exactly as many elements as it has
//! declared for an aggregate.

use super::double::format_double;
use super::piece::SharedBytes;
use super::reply_buf::ReplyBuf;

/// Shorter shared values are copied, which is cheaper than another slice in a vectored write.
const SHARED_LEN_MIN: usize = 4096;
/// The longest line that consists of a type byte and a number: `:-9223372036854775808\r\n`.
const NUMBER_LINE_LEN_MAX: usize = 23;
/// The `$N\r\n` line is precomputed for lengths below this.
const PRECOMPUTED_LINES: usize = 256;

/// The precomputed `$N\r\n` lines. The last byte of each entry is the line's length.
static BULK_LINES: [[u8; 8]; PRECOMPUTED_LINES] = bulk_lines();

const fn bulk_lines() -> [[u8; 8]; PRECOMPUTED_LINES] {
    let mut lines = [[0; 8]; PRECOMPUTED_LINES];
    let mut n = 0;
    while n < PRECOMPUTED_LINES {
        let (hundreds, tens, ones) = (n / 100, n / 10 % 10, n % 10);
        let mut line = [b'$', 0, 0, 0, 0, 0, 0, 0];
        let mut at = 1;
        if hundreds > 0 {
            line[at] = b'0' + hundreds as u8;
            at += 1;
        }
        if n >= 10 {
            line[at] = b'0' + tens as u8;
            at += 1;
        }
        line[at] = b'0' + ones as u8;
        line[at + 1] = b'\r';
        line[at + 2] = b'\n';
        line[7] = at as u8 + 3;
        lines[n] = line;
        n += 1;
    }
    lines
}

/// The version of RESP that a connection speaks, chosen by HELLO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// RESP2, the default for a new connection.
    #[default]
    Resp2,
    /// RESP3: null, doubles, booleans, maps, sets and pushes have types of their own.
    Resp3,
}

/// An aggregate whose length is not known yet. Pass it to one of `Reply::end_*`.
#[derive(Debug)]
#[must_use = "an aggregate that was begun must be ended"]
pub struct Aggregate {
    /// The header's offset among the buffer's own (copied) bytes.
    own: u64,
}

/// A placeholder for a header that is written later. It fits a one-digit count.
const PLACEHOLDER: &[u8] = b"*0\r\n";

/// The writer through which a command sends its reply.
#[derive(Debug)]
pub struct Reply<'a> {
    /// The connection's output.
    pub buf: &'a mut ReplyBuf,
    /// The protocol version to encode in.
    pub protocol: Protocol,
}

impl<'a> Reply<'a> {
    /// Creates a writer that appends to `buf`.
    #[inline]
    pub fn new(buf: &'a mut ReplyBuf, protocol: Protocol) -> Self {
        Self { buf, protocol }
    }

    /// `+OK`.
    #[inline]
    pub fn ok(&mut self) {
        self.buf.extend(b"+OK\r\n");
    }

    /// A status such as `QUEUED`. CR and LF are replaced by spaces.
    #[inline]
    pub fn simple(&mut self, text: &str) {
        self.line(b'+', text.as_bytes());
    }

    /// An error. `text` starts with its code, as in `WRONGTYPE ...`. Trailing CR and LF are
    /// dropped, and others are replaced by spaces.
    pub fn error(&mut self, text: &str) {
        self.line(b'-', text.trim_end_matches(['\r', '\n']).as_bytes());
    }

    /// An integer.
    #[inline]
    pub fn integer(&mut self, value: i64) {
        if let digit @ 0..=9 = value {
            self.buf.extend(&[b':', b'0' + digit as u8, b'\r', b'\n']);
        } else {
            self.number_line(b':', value);
        }
    }

    /// A bulk string.
    #[inline]
    pub fn bulk(&mut self, value: &[u8]) {
        if !self.buf.try_reserve(value.len() + NUMBER_LINE_LEN_MAX + 2) {
            return;
        }
        self.bulk_line(value.len());
        self.buf.bytes.extend_from_slice(value);
        self.buf.bytes.extend_from_slice(b"\r\n");
    }

    /// A bulk string that is shared with the store. A long one is referenced instead of copied.
    pub fn bulk_shared(&mut self, value: &SharedBytes) {
        if value.len() < SHARED_LEN_MIN {
            return self.bulk(value);
        }
        self.bulk_line(value.len());
        self.buf.extend_shared(value);
        self.buf.extend(b"\r\n");
    }

    /// An integer as a bulk string, as GET returns for a counter.
    #[inline]
    pub fn bulk_integer(&mut self, value: i64) {
        let mut digits = itoa::Buffer::new();
        self.bulk(digits.format(value).as_bytes());
    }

    /// A null in place of a bulk string.
    #[inline]
    pub fn null(&mut self) {
        self.buf.extend(match self.protocol {
            Protocol::Resp2 => b"$-1\r\n",
            Protocol::Resp3 => b"_\r\n",
        });
    }

    /// A null in place of an array.
    #[inline]
    pub fn null_array(&mut self) {
        self.buf.extend(match self.protocol {
            Protocol::Resp2 => b"*-1\r\n",
            Protocol::Resp3 => b"_\r\n",
        });
    }

    /// The header of an array, which `count` elements must follow.
    #[inline]
    pub fn array(&mut self, count: usize) {
        self.count_line(b'*', count);
    }

    /// An empty array.
    #[inline]
    pub fn empty_array(&mut self) {
        self.buf.extend(b"*0\r\n");
    }

    /// The header of a map, which `pairs` keys and values must follow, alternating. RESP2: a flat
    /// array.
    #[inline]
    pub fn map(&mut self, pairs: usize) {
        match self.protocol {
            Protocol::Resp2 => self.count_line(b'*', pairs * 2),
            Protocol::Resp3 => self.count_line(b'%', pairs),
        }
    }

    /// The header of a set, which `count` elements must follow. RESP2: an array.
    #[inline]
    pub fn set(&mut self, count: usize) {
        self.count_line(self.kind(b'~'), count);
    }

    /// The header of an out-of-band message, which `count` elements must follow. RESP2: an array.
    #[inline]
    pub fn push(&mut self, count: usize) {
        self.count_line(self.kind(b'>'), count);
    }

    /// A floating point number, formatted by [`format_double`]. RESP2: a string.
    pub fn double(&mut self, value: f64) {
        if self.protocol == Protocol::Resp3 {
            self.buf.extend(b",");
            format_double(value, &mut self.buf.bytes);
        } else {
            let own = self.buf.own_end();
            self.buf.extend(PLACEHOLDER);
            let start = self.buf.bytes.len();
            format_double(value, &mut self.buf.bytes);
            // The text has at most 25 bytes, so its length line is precomputed.
            let line = &BULK_LINES[self.buf.bytes.len() - start];
            self.buf.replace_header(own, PLACEHOLDER.len(), &line[..usize::from(line[7])]);
        }
        self.buf.extend(b"\r\n");
    }

    /// A floating point number that the caller has formatted. RESP2: a string.
    pub fn formatted_double(&mut self, digits: &str) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(digits.as_bytes()),
            Protocol::Resp3 => self.line(b',', digits.as_bytes()),
        }
    }

    /// True or false. RESP2: 1 or 0.
    #[inline]
    pub fn boolean(&mut self, value: bool) {
        self.buf.extend(match (self.protocol, value) {
            (Protocol::Resp2, true) => b":1\r\n",
            (Protocol::Resp2, false) => b":0\r\n",
            (Protocol::Resp3, true) => b"#t\r\n",
            (Protocol::Resp3, false) => b"#f\r\n",
        });
    }

    /// The header of `pairs` attributes that describe the next reply. RESP3 only.
    pub fn attributes(&mut self, pairs: usize) {
        debug_assert_eq!(self.protocol, Protocol::Resp3, "RESP2 has no attributes");
        self.number_line(b'|', pairs as i64);
    }

    /// An integer of any size, in decimal digits. RESP2: a string.
    pub fn big_number(&mut self, digits: &str) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(digits.as_bytes()),
            Protocol::Resp3 => self.line(b'(', digits.as_bytes()),
        }
    }

    /// A text and its format, such as `txt` or `mkd`. RESP2: a string.
    pub fn verbatim(&mut self, format: [u8; 3], text: &[u8]) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(text),
            Protocol::Resp3 => {
                self.number_line(b'=', text.len() as i64 + 4);
                self.buf.extend(&format);
                self.buf.extend(b":");
                self.buf.extend(text);
                self.buf.extend(b"\r\n");
            }
        }
    }

    /// Begins an aggregate whose length is known only after its elements are written. With fewer
    /// than ten elements this costs nothing extra. Otherwise the elements are moved once.
    #[inline]
    pub fn begin_aggregate(&mut self) -> Aggregate {
        let own = self.buf.own_end();
        self.buf.extend(PLACEHOLDER);
        Aggregate { own }
    }

    /// Completes `at` as an array of the `count` elements written since it began.
    pub fn end_array(&mut self, at: Aggregate, count: usize) {
        self.end(at, b'*', count);
    }

    /// Completes `at` as a map of the `pairs` keys and values written since it began. RESP2: a flat
    /// array.
    pub fn end_map(&mut self, at: Aggregate, pairs: usize) {
        match self.protocol {
            Protocol::Resp2 => self.end(at, b'*', pairs * 2),
            Protocol::Resp3 => self.end(at, b'%', pairs),
        }
    }

    /// Completes `at` as a set of the `count` elements written since it began. RESP2: an array.
    pub fn end_set(&mut self, at: Aggregate, count: usize) {
        self.end(at, self.kind(b'~'), count);
    }

    fn end(&mut self, at: Aggregate, kind: u8, count: usize) {
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(count).as_bytes();
        let mut header = [0; NUMBER_LINE_LEN_MAX];
        let len = digits.len() + 3;
        header[0] = kind;
        header[1..=digits.len()].copy_from_slice(digits);
        header[len - 2..len].copy_from_slice(b"\r\n");
        self.buf.replace_header(at.own, PLACEHOLDER.len(), &header[..len]);
    }

    /// The type byte of a RESP3 aggregate, or an array's in RESP2.
    #[inline]
    fn kind(&self, resp3: u8) -> u8 {
        match self.protocol {
            Protocol::Resp2 => b'*',
            Protocol::Resp3 => resp3,
        }
    }

    /// Writes a line of text, replacing CR and LF by spaces.
    #[inline]
    fn line(&mut self, kind: u8, text: &[u8]) {
        let out = &mut self.buf.bytes;
        out.reserve(text.len() + 3);
        out.push(kind);
        let start = out.len();
        out.extend_from_slice(text);
        if memchr::memchr2(b'\r', b'\n', text).is_some() {
            for byte in &mut out[start..] {
                if matches!(byte, b'\r' | b'\n') {
                    *byte = b' ';
                }
            }
        }
        out.extend_from_slice(b"\r\n");
    }

    /// Writes the header of a bulk string of `len` bytes.
    #[inline]
    fn bulk_line(&mut self, len: usize) {
        if let Some(line) = BULK_LINES.get(len) {
            // Copying a fixed eight bytes is cheaper than a variable-length copy.
            let end = self.buf.bytes.len() + usize::from(line[7]);
            self.buf.bytes.extend_from_slice(line);
            self.buf.bytes.truncate(end);
        } else {
            self.number_line(b'$', len as i64);
        }
    }

    /// Writes the header of an aggregate.
    #[inline]
    fn count_line(&mut self, kind: u8, count: usize) {
        if count < 10 {
            self.buf.extend(&[kind, b'0' + count as u8, b'\r', b'\n']);
        } else {
            self.number_line(kind, count as i64);
        }
    }

    /// Writes a line with a type byte and a number.
    fn number_line(&mut self, kind: u8, value: i64) {
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(value).as_bytes();
        let out = &mut self.buf.bytes;
        out.reserve(NUMBER_LINE_LEN_MAX);
        out.push(kind);
        out.extend_from_slice(digits);
        out.extend_from_slice(b"\r\n");
    }
}
