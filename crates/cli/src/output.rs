//! Writes to standard output, which may be a pipe that its reader has closed.

use std::io::{self, ErrorKind, Write as _};

/// Whether the output is still being read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reader {
    Reads,
    /// The reader, such as a pager or `head`, has closed the pipe.
    Gone,
}

/// Writes to standard output.
pub(crate) fn print(text: &str) -> io::Result<Reader> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => Ok(Reader::Reads),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(Reader::Gone),
        Err(error) => Err(error),
    }
}
