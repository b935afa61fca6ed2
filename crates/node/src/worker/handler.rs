//! What a command about the connection or the node sees of a call.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Lsn;
use trefoil_commands::{Command, CommandError};
use trefoil_wire::Args;
use trefoil_wire::resp::{Reply, ReplyBuf};

use crate::session::Session;
use crate::table::{Entry, TABLE, Table};
use crate::worker::Worker;

/// The code of a command about the connection or the node.
pub type NodeHandler = fn(&mut NodeCall<'_>) -> Result<Flow, CommandError>;

/// What the connection does after a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flow {
    /// The next command.
    Continue,
    /// It is closed once the replies are sent.
    Close,
    /// Nothing was done; the command is run again when the worker is woken.
    Retry,
    /// Nothing was done; the command is run again when [`crate::mail::Mail::Resume`] comes, when the time
    /// is up that [`crate::session::Session::waiting`] has, or when the role changes.
    Wait,
    /// The leader is to do it: the shell sends it there, see
    /// [`crate::session::Session::take_forwarded_request`], and passes the reply on.
    Forward,
}

/// One call.
pub struct NodeCall<'c> {
    /// The worker that runs it.
    pub worker: &'c mut Worker,
    /// The session that it came from.
    pub session: &'c mut Session,
    /// The arguments, the command's name first.
    pub args: Args<'c>,
    /// Where the reply goes.
    pub out: &'c mut ReplyBuf,
    /// The reply may leave once this is durable; zero at first.
    pub depends_on: Lsn,
}

impl NodeCall<'_> {
    /// The reply, in the session's protocol.
    pub fn reply(&mut self) -> Reply<'_> {
        Reply::new(self.out, self.session.protocol)
    }
}

static HANDLERS: OnceLock<Vec<NodeHandler>> = OnceLock::new();

/// Builds the command table. `data_subcommands` are added to the data commands that they name.
/// Only the first call has an effect.
pub fn install_commands(
    commands: impl Iterator<Item = &'static Command<NodeHandler>>,
    data_subcommands: &'static [(&str, Command<NodeHandler>)],
) {
    HANDLERS.get_or_init(|| {
        let (table, handlers) = Table::build(commands, data_subcommands);
        TABLE.0.get_or_init(|| table);
        handlers
    });
}

impl Worker {
    /// The handler that [`crate::table::Run::Node`] refers to, or a refusal if it is disabled.
    pub(super) fn handler(&self, index: usize, entry: &Entry, session: &Session) -> NodeHandler {
        const DISABLED: &str = "ERR DEBUG command not allowed; see enable-debug-command";
        let allows_debug = match self.node.settings.process.enable_debug_command.load(Relaxed) {
            0 => true,
            1 => session.record.peer.ip().to_canonical().is_loopback(),
            _ => false,
        };
        if !allows_debug && entry.full_name.starts_with("debug|") {
            return |_| Err(CommandError::Other(DISABLED));
        }
        HANDLERS.wait()[index]
    }
}
