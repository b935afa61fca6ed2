//! Errors, and quoting for their messages.

use std::io;
use std::path::PathBuf;

/// The bytes of a key or reply that a message quotes.
const QUOTED_LEN_MAX: usize = 200;

/// The reason why data cannot be read or applied.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    /// A file or a connection failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The input ends inside an item or a transaction.
    #[error("the file is truncated: the item that starts here is incomplete")]
    Truncated,
    /// The input violates its format.
    #[error("the data is corrupt: {0}")]
    Corrupt(String),
    /// The input is well formed, but cannot be applied.
    #[error("{0}")]
    Rejected(String),
}

/// A [`Fault`] at a position in a file.
#[derive(Debug, thiserror::Error)]
#[error("{} at byte {offset}: {fault}", path.display())]
pub struct FileError {
    /// The file.
    pub path: PathBuf,
    /// The start of the item that failed.
    pub offset: u64,
    /// The cause.
    pub fault: Fault,
}

/// Escapes and shortens untrusted bytes for a log or a terminal.
#[must_use]
pub fn quoted(bytes: &[u8]) -> String {
    let (shown, rest) = bytes.split_at(bytes.len().min(QUOTED_LEN_MAX));
    format!("\"{}{}\"", shown.escape_ascii(), if rest.is_empty() { "" } else { "..." })
}
