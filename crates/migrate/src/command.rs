//! Splits an AOF or a replication stream into transactions.

use std::io::Read;

use trefoil_commands::parse_u64;
use trefoil_wire::resp::{Limits, Parsed, Parser};
use trefoil_wire::{Args, Span};

use crate::error::Fault;
use crate::window::Window;

const ANNOTATION_LEN_MAX: usize = 4_096;

/// A command and the database in which it runs.
#[derive(Debug)]
pub struct Command {
    pub(crate) db: u64,
    pub(crate) bytes: Vec<u8>,
    pub(crate) spans: Vec<Span>,
}

impl Command {
    pub(crate) fn args(&self) -> Args<'_> {
        Args::new(&self.bytes, &self.spans)
    }

    pub(crate) fn arg(&self, at: usize) -> Option<&[u8]> {
        self.spans.get(at).map(|span| span.of(&self.bytes))
    }

    /// Whether argument `at` is `word`, in any case.
    pub(crate) fn is(&self, at: usize, word: &str) -> bool {
        self.arg(at).is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
    }
}

/// Interprets SELECT, MULTI and EXEC, and passes the other commands on.
#[derive(Default)]
pub(crate) struct CommandParser {
    /// The selected database.
    pub(crate) db: u64,
    parser: Parser,
    /// The commands since MULTI.
    queued: Option<Vec<Command>>,
}

impl CommandParser {
    pub(crate) fn is_in_transaction(&self) -> bool {
        self.queued.is_some()
    }

    /// Returns the next transaction, which may be empty, or `None` if the window needs more bytes.
    pub(crate) fn next(
        &mut self,
        window: &mut Window<impl Read>,
    ) -> Result<Option<Vec<Command>>, Fault> {
        while let Some(command) = self.command(window)? {
            if command.is(0, "select") {
                let db = command.arg(1).and_then(parse_u64);
                self.db = db.ok_or_else(|| Fault::Corrupt("SELECT without a number".into()))?;
            } else if command.is(0, "multi") {
                self.queued.get_or_insert_default();
            } else if command.is(0, "exec") {
                return Ok(Some(self.queued.take().unwrap_or_default()));
            } else if let Some(queued) = &mut self.queued {
                queued.push(command);
            } else {
                return Ok(Some(vec![command]));
            }
            if self.queued.is_none() {
                return Ok(Some(Vec::new()));
            }
        }
        Ok(None)
    }

    fn command(&mut self, window: &mut Window<impl Read>) -> Result<Option<Command>, Fault> {
        let expected = || Fault::Corrupt("expected a command".into());
        // An AOF may have annotations such as `#TS:...`, and a link may have keepalive newlines.
        while let Some(b'#' | b'\n') = window.unread().first() {
            match window.unread().iter().position(|&byte| byte == b'\n') {
                Some(end) => window.consume(end + 1),
                None if window.unread().len() > ANNOTATION_LEN_MAX => return Err(expected()),
                None => return Ok(None),
            }
        }
        match window.unread().first() {
            None => return Ok(None),
            Some(b'*') => {}
            Some(_) => return Err(expected()),
        }
        let limits = Limits { bulk_len_max: i32::MAX as u32, ..Limits::default() };
        let mut spans = Vec::new();
        match self.parser.parse(window.unread(), &limits, &mut spans) {
            Ok(Parsed::Command { consumed }) => {
                let bytes = window.unread()[..consumed].to_vec();
                window.consume(consumed);
                Ok(Some(Command { db: self.db, bytes, spans }))
            }
            Ok(Parsed::Incomplete { .. }) => Ok(None),
            Ok(Parsed::Empty { .. } | Parsed::Inline { .. }) => Err(expected()),
            Err(error) => Err(Fault::Corrupt(error.to_string().escape_debug().to_string())),
        }
    }
}
