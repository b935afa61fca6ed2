//! The interface between a worker and the handlers of connection and server commands.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Lsn;
use trefoil_commands::{Command, CommandError, Group, Traits};
use trefoil_wire::Args;
use trefoil_wire::resp::{Reply, ReplyBuf};

use crate::session::{Presentation, Session};
use crate::table::{Entry, Run, TABLE, Table};
use crate::worker::Worker;

/// The handler of a connection or server command.
pub type NodeHandler = fn(&mut NodeCall<'_>) -> Result<Flow, CommandError>;

/// What the connection does after a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flow {
    /// Run the next command.
    Continue,
    /// Close the connection once its replies are sent.
    Close,
    /// The command had no effect, and runs again when the worker is woken.
    Retry,
    /// The command is blocked. It runs again on [`crate::mail::Mail::Resume`], at the deadline in
    /// [`crate::session::Session::waiting`], or when the role changes.
    Wait,
    /// The server must forward the command and relay the reply; see
    /// [`crate::session::Session::take_forwarded_request`].
    Forward,
}

/// One call of a connection or server command.
pub struct NodeCall<'c> {
    /// The worker that runs the command.
    pub worker: &'c mut Worker,
    /// The session that sent the command.
    pub session: &'c mut Session,
    /// The arguments, starting with the command's name.
    pub args: Args<'c>,
    /// The output buffer for the reply.
    pub out: &'c mut ReplyBuf,
}

impl NodeCall<'_> {
    /// Returns a writer for the reply, in the session's protocol.
    pub fn reply(&mut self) -> Reply<'_> {
        Reply::new(self.out, self.session.protocol)
    }

    /// Holds the reply until a record is committed, because it shows data or a position that
    /// depends on that record. Writes need no such call.
    pub fn depend_on(&mut self, record: Lsn) {
        self.worker.executor.depend_on(record);
    }
}

pub(super) const DEBUG_DISABLED: &str = "ERR DEBUG command not allowed; see enable-debug-command";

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
    /// Whether `enable-debug-command` refuses the command.
    pub(super) fn refuses_debug(&self, entry: &Entry, session: &Session) -> bool {
        entry.has(Traits::DEBUG_ONLY)
            && match self.replica.settings.process.enable_debug_command.load(Relaxed) {
                0 => false,
                // A forwarded client may be local only to the node that it came through.
                1 => [session.record.peer, session.record.local]
                    .iter()
                    .any(|end| !end.ip().to_canonical().is_loopback()),
                _ => true,
            }
    }

    /// The handler that [`Run::Node`] refers to, or a refusal if it is disabled.
    pub(super) fn handler(&self, entry: &Entry, session: &Session) -> NodeHandler {
        let Run::Node(index) = entry.run else {
            unreachable!("data commands run in a transaction")
        };
        if self.refuses_debug(entry, session) {
            return |_| Err(CommandError::Other(DEBUG_DISABLED));
        }
        if matches!(entry.spec.group, Group::Cluster | Group::Sentinel)
            && let Some(refusal) = refuse_discovery(entry, session.presentation(&self.node))
        {
            return refusal;
        }
        HANDLERS.wait()[index]
    }
}

/// Refuses the discovery commands that a client must not see. Libraries match on these texts.
fn refuse_discovery(entry: &Entry, presentation: Presentation) -> Option<NodeHandler> {
    const NO_CLUSTER: &str = "ERR This instance has cluster support disabled";
    const NO_SENTINEL: &str =
        "ERR unknown command 'SENTINEL'; Sentinel emulation is off, see emulate-topology";
    if entry.has(Traits::CLUSTER_EMULATION) && !presentation.emulates_cluster() {
        Some(|_| Err(CommandError::Other(NO_CLUSTER)))
    } else if entry.has(Traits::SENTINEL_EMULATION) && !presentation.emulates_sentinel {
        Some(|_| Err(CommandError::Other(NO_SENTINEL)))
    } else {
        None
    }
}
