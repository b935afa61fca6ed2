//! The state and the operations that the three request parsers share.

use crate::format::{Format, Operation};
use crate::queue::{Command, Queue};

/// The bytes that memcached counts against the item size limit besides the key and the value.
const ITEM_OVERHEAD: usize = 59;
/// The longest line or value that is buffered for a client that has not logged in.
pub(crate) const UNAUTHENTICATED_LEN_MAX: usize = 8 << 10;

/// Whether a connection still has to log in. This only guides parsing; the server enforces it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Login {
    /// The next text `set` carries a user name and a password.
    Required,
    /// Credentials were sent, and requests pipelined after them are parsed as usual.
    Pending,
    /// The client has logged in, or does not need to.
    Done,
}

/// The result of parsing the front of the input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    /// A request of this length was queued. Bytes of it that have not arrived are discarded later.
    Consumed(usize),
    /// The request has at least this length.
    NeedsBytes(usize),
    /// The line has not ended. It may reach this length.
    NeedsNewline(usize),
    /// QUIT was queued, and further input is ignored.
    Closed,
}

/// The kind of a storage request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mode {
    Set,
    Add,
    Replace,
    Append,
    Prepend,
}

/// A storage request of any protocol.
pub(crate) struct Store<'a> {
    pub(crate) mode: Mode,
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
    pub(crate) flags: u32,
    pub(crate) expiry: i64,
    pub(crate) cas: Option<u64>,
}

/// The request side of a connection.
pub(crate) struct Requests {
    pub(crate) queue: Queue,
    pub(crate) login: Login,
    pub(crate) item_size_max: usize,
}

impl Requests {
    /// The longest value that is accepted under a key.
    pub(crate) fn value_len_max(&self, key: &[u8]) -> usize {
        match self.login {
            Login::Required => UNAUTHENTICATED_LEN_MAX,
            _ => self.item_size_max.saturating_sub(ITEM_OVERHEAD + key.len()),
        }
    }

    /// Starts the command for a storage request. The caller may add options.
    #[inline]
    pub(crate) fn store(
        &mut self,
        store: &Store<'_>,
        format: Format,
        context: &[u8],
    ) -> Command<'_> {
        let (name, mode): (_, Option<&[u8]>) = match store.mode {
            Mode::Set if store.cas.is_none() => ("mc.set", None),
            Mode::Set => ("mc.cas", None),
            Mode::Add => ("mc.cas", Some(b"ME")),
            Mode::Replace => ("mc.cas", Some(b"MR")),
            Mode::Append => ("mc.append", None),
            Mode::Prepend => ("mc.append", Some(b"MP")),
        };
        let operation = if store.cas.is_some() { Operation::Cas } else { Operation::Store };
        let len_max = self.value_len_max(store.key);
        let mut command = self.queue.command(name, operation, format, context);
        command.arg(store.key).arg(store.value);
        if matches!(store.mode, Mode::Append | Mode::Prepend) {
            command.number(len_max);
        }
        command.args(mode).nonzero(b'F', store.flags).nonzero(b'T', store.expiry);
        if let Some(cas) = store.cas {
            command.option(b'C', cas);
        }
        command
    }

    pub(crate) fn log_in(&mut self, user: &[u8], password: &[u8], format: Format) {
        if self.login == Login::Required {
            self.login = Login::Pending;
        }
        self.queue.command("auth", Operation::Login, format, b"").arg(user).arg(password);
    }

    pub(crate) fn reset_stats(&mut self, format: Format) {
        self.queue.command("config", Operation::ResetStats, format, b"reset").arg(b"resetstat");
    }
}
