//! Framing errors in requests, with the same messages as Redis.

use std::fmt;

/// The request stream cannot be parsed any further. The caller sends the message after `ERR ` and
/// closes the connection, because the next frame boundary is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The count after `*` is not a number, or exceeds the limit.
    #[error("Protocol error: invalid multibulk length")]
    InvalidMultibulkLength,
    /// More arguments than a client may send before it has authenticated.
    #[error("Protocol error: unauthenticated multibulk length")]
    UnauthenticatedMultibulkLength,
    /// The length after `$` is not a number, is negative or exceeds the limit.
    #[error("Protocol error: invalid bulk length")]
    InvalidBulkLength,
    /// A longer argument than a client may send before it has authenticated.
    #[error("Protocol error: unauthenticated bulk length")]
    UnauthenticatedBulkLength,
    /// An argument starts with this byte instead of `$`.
    #[error("Protocol error: expected '$', got '{}'", Shown(*.0))]
    ExpectedBulk(u8),
    /// A length or an argument is not followed by CRLF.
    #[error("Protocol error: invalid CRLF in request")]
    InvalidLineEnd,
    /// The line that starts with `*` exceeds the line length limit.
    #[error("Protocol error: too big mbulk count string")]
    TooBigMultibulkCount,
    /// A line that starts with `$` exceeds the line length limit.
    #[error("Protocol error: too big bulk count string")]
    TooBigBulkCount,
    /// An inline command exceeds the line length limit.
    #[error("Protocol error: too big inline request")]
    TooBigInline,
    /// An inline command has an unclosed quote, or text directly after a closing quote.
    #[error("Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
}

/// Displays a byte in an error message. CR and LF become a space, as in Redis, and other
/// unprintable bytes are escaped.
struct Shown(u8);

impl fmt::Display for Shown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            b'\r' | b'\n' => f.write_str(" "),
            byte @ b' '..=b'~' => write!(f, "{}", char::from(byte)),
            byte => write!(f, "{}", byte.escape_ascii()),
        }
    }
}
