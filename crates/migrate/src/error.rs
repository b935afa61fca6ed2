//! Errors, and the policy for data that Trefoil cannot store.

use std::io;
use std::path::PathBuf;

/// The bytes of a key or reply that a message quotes.
const QUOTED_LEN_MAX: usize = 200;
/// The number of skipped items that are reported by name.
const NAMED_SKIPS_MAX: u64 = 100;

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

/// Decides whether unsupported data is an error, and counts the items that were left out.
pub struct Skips {
    /// Whether to continue after unsupported data.
    pub allowed: bool,
    /// The option that allows it, for error messages.
    pub option: &'static str,
    /// Receives the descriptions of the first 100 items.
    pub report: fn(&str),
    /// The number of items skipped so far.
    pub count: u64,
}

impl Skips {
    /// The policy of a server, which logs the items.
    pub(crate) fn logged(allowed: bool) -> Skips {
        let report = |what: &str| tracing::warn!("skipped: {what}");
        Skips { allowed, option: "import-skip-unsupported yes", report, count: 0 }
    }

    pub(crate) fn skip(&mut self, what: &str) -> Result<(), Fault> {
        if !self.allowed {
            return Err(Fault::Rejected(format!("{what}; use {} to leave it out", self.option)));
        }
        self.count += 1;
        if self.count <= NAMED_SKIPS_MAX {
            (self.report)(what);
        }
        Ok(())
    }
}

/// Escapes and shortens untrusted bytes for a log or a terminal.
#[must_use]
pub fn quoted(bytes: &[u8]) -> String {
    let (shown, rest) = bytes.split_at(bytes.len().min(QUOTED_LEN_MAX));
    format!("\"{}{}\"", shown.escape_ascii(), if rest.is_empty() { "" } else { "..." })
}
