//! The commands of one connection, and how to answer each of them.
//!
//! Invariant: every command has exactly one [`Pending`] entry, in the same order. A request that
//! the gateway could answer alone still sends `MC.NOOP`, so that its response keeps its place and
//! counts against the connection's output limits.

use std::collections::VecDeque;

use crate::format::{Format, Operation};
use crate::numbers;

/// A first-in, first-out byte buffer.
#[derive(Default)]
pub(crate) struct Fifo {
    pub(crate) tail: Vec<u8>,
    consumed: usize,
}

impl Fifo {
    #[inline]
    pub(crate) fn unread(&self) -> &[u8] {
        &self.tail[self.consumed..]
    }

    #[inline]
    pub(crate) fn consume(&mut self, len: usize) {
        self.consumed += len;
        if self.consumed == self.tail.len() {
            self.tail.clear();
            self.consumed = 0;
        } else if self.consumed > (64 << 10).max(self.tail.len() / 2) {
            self.tail.drain(..std::mem::take(&mut self.consumed));
        }
    }
}

/// A command whose reply has not arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pending {
    pub(crate) operation: Operation,
    pub(crate) format: Format,
    /// The length of its part of [`Queue::contexts`].
    pub(crate) context_len: u32,
}

/// Encoded commands and the requests that wait for their replies.
#[derive(Default)]
pub(crate) struct Queue {
    pub(crate) commands: Fifo,
    pub(crate) pending: VecDeque<Pending>,
    /// The parts of requests that their responses repeat.
    pub(crate) contexts: Fifo,
}

/// The end of a [`Queue`] at some moment while one request is parsed.
#[derive(Clone, Copy)]
pub(crate) struct Mark {
    commands: usize,
    pending: usize,
    contexts: usize,
}

impl Queue {
    #[inline]
    pub(crate) fn mark(&self) -> Mark {
        Mark {
            commands: self.commands.tail.len(),
            pending: self.pending.len(),
            contexts: self.contexts.tail.len(),
        }
    }

    /// Drops the commands that were queued after `mark`.
    pub(crate) fn roll_back(&mut self, mark: Mark) {
        self.commands.tail.truncate(mark.commands);
        self.pending.truncate(mark.pending);
        self.contexts.tail.truncate(mark.contexts);
    }

    /// Starts a command. `context` is handed to the encoder of its response.
    #[inline(always)]
    pub(crate) fn command(
        &mut self,
        name: &str,
        operation: Operation,
        format: Format,
        context: &[u8],
    ) -> Command<'_> {
        self.pending.push_back(Pending { operation, format, context_len: context.len() as u32 });
        self.contexts.tail.extend_from_slice(context);
        let out = &mut self.commands.tail;
        let count_at = out.len() + 1;
        out.extend_from_slice(b"*0\r\n");
        let mut command = Command { out, count_at, count: 0 };
        command.arg(name.as_bytes());
        command
    }

    /// Queues a response that needs no data.
    pub(crate) fn respond(&mut self, format: Format, context: &[u8]) {
        self.command("mc.noop", Operation::Other, format, context);
    }

    /// Queues a last response, after which the server closes the connection.
    pub(crate) fn quit(&mut self, format: Format, context: &[u8]) {
        self.command("quit", Operation::Other, format, context);
    }

    /// Refuses an oversized item. A failed `set` deletes `outdated`, as in memcached, so that
    /// clients do not keep reading the previous value.
    pub(crate) fn too_large(&mut self, outdated: Option<&[u8]>, format: Format) {
        let name = if outdated.is_some() { "del" } else { "mc.noop" };
        let line = b"SERVER_ERROR object too large for cache";
        self.command(name, Operation::TooLarge, format, line).args(outdated);
    }

    /// Queues `flush_all`. An immediate flush cancels a scheduled one.
    pub(crate) fn flush(&mut self, expiry: i64, format: Format) {
        self.command("mc.flushat", Operation::Other, Format::Prelude, b"").number(expiry.max(0));
        if expiry > 0 {
            self.command("mc.expireall", Operation::Flush, format, b"").number(expiry);
        } else {
            self.command("flushdb", Operation::Flush, format, b"");
        }
    }
}

/// A RESP command under construction. Dropping it writes the number of arguments.
pub(crate) struct Command<'a> {
    out: &'a mut Vec<u8>,
    count_at: usize,
    /// Below 100, because no flag may be repeated.
    count: u8,
}

impl Command<'_> {
    #[inline(always)]
    pub(crate) fn arg(&mut self, bytes: &[u8]) -> &mut Self {
        self.joined(b"", bytes)
    }

    #[inline]
    pub(crate) fn args<'w>(&mut self, words: impl IntoIterator<Item = &'w [u8]>) -> &mut Self {
        words.into_iter().fold(self, |command, word| command.arg(word))
    }

    pub(crate) fn number(&mut self, number: impl itoa::Integer) -> &mut Self {
        self.arg(itoa::Buffer::new().format(number).as_bytes())
    }

    /// Adds an option such as `T30`.
    pub(crate) fn option(&mut self, letter: u8, number: impl itoa::Integer) -> &mut Self {
        self.joined(&[letter], itoa::Buffer::new().format(number).as_bytes())
    }

    /// Adds an option unless it is zero, which is its default.
    #[inline]
    pub(crate) fn nonzero<N>(&mut self, letter: u8, number: N) -> &mut Self
    where
        N: itoa::Integer + Default + PartialEq,
    {
        if number == N::default() { self } else { self.option(letter, number) }
    }

    #[inline(always)]
    fn joined(&mut self, prefix: &[u8], bytes: &[u8]) -> &mut Self {
        self.count += 1;
        numbers::put_line(self.out, b'$', (prefix.len() + bytes.len()) as u64);
        self.out.extend_from_slice(prefix);
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
        self
    }
}

impl Drop for Command<'_> {
    #[inline]
    fn drop(&mut self) {
        self.out[self.count_at] = b'0' + self.count % 10;
        if self.count >= 10 {
            self.out.insert(self.count_at, b'0' + self.count / 10);
        }
    }
}
