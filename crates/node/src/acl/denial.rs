//! Why a call is denied, and the error texts that Redis uses for it.

use std::borrow::Cow;

use trefoil_wire::Args;

use crate::table::{Entry, TABLE, WRAPPED_AT};

/// The first requirement of a call that a selector does not meet. If every selector of a user
/// denies the call, the greatest denial is reported: that selector came closest to allowing it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Denial {
    Command,
    /// The command with this id, within ONCE.
    WrappedCommand(u16),
    /// The key at this argument index.
    Key(usize),
    /// The channel at this argument index.
    Channel(usize),
    /// This option of SORT needs read access to all keys.
    SortOption(&'static str),
}

impl Denial {
    /// Restates the denial of a command within ONCE for the whole call.
    pub(super) fn of_wrapped(self, wrapped: &Entry) -> Denial {
        match self {
            Denial::Command => Denial::WrappedCommand(wrapped.id),
            Denial::Key(at) => Denial::Key(at + WRAPPED_AT),
            Denial::Channel(at) => Denial::Channel(at + WRAPPED_AT),
            Denial::WrappedCommand(_) | Denial::SortOption(_) => self,
        }
    }

    fn command_name(self, entry: &Entry) -> &str {
        match self {
            Denial::WrappedCommand(id) => &TABLE.by_id(id).unwrap_or(entry).full_name,
            _ => &entry.full_name,
        }
    }

    /// The command, key or channel that was denied.
    pub(crate) fn object<'a>(self, entry: &'a Entry, args: Args<'a>) -> &'a [u8] {
        match self {
            Denial::Key(at) | Denial::Channel(at) => args.get(at),
            _ => self.command_name(entry).as_bytes(),
        }
    }

    /// The message without an error code. It names no key or channel.
    pub(crate) fn message(self, user: &[u8], entry: &Entry) -> Cow<'static, str> {
        match self {
            Denial::Command | Denial::WrappedCommand(_) => {
                let (user, name) = (crate::clients::printable(user), self.command_name(entry));
                format!("User {user} has no permissions to run the '{name}' command").into()
            }
            Denial::Key(_) => "No permissions to access a key".into(),
            Denial::Channel(_) => "No permissions to access a channel".into(),
            Denial::SortOption(name) => {
                format!("{name} option of SORT denied due to insufficient ACL permissions.").into()
            }
        }
    }

    /// The error reply to a command.
    pub(crate) fn error(self, user: &[u8], entry: &Entry) -> String {
        let code = if matches!(self, Denial::SortOption(_)) { "ERR" } else { "NOPERM" };
        format!("{code} {}", self.message(user, entry))
    }

    /// The reply of ACL DRYRUN.
    pub fn explain(self, user: &[u8], entry: &Entry, args: Args<'_>) -> Vec<u8> {
        let kind: &[u8] = match self {
            Denial::Key(_) => b"' key",
            Denial::Channel(_) => b"' channel",
            _ => return self.message(user, entry).into_owned().into_bytes(),
        };
        let object = self.object(entry, args);
        [b"User ", user, b" has no permissions to access the '", object, kind].concat()
    }

    /// The error for a command that was allowed when it was queued, but is not at EXEC.
    pub(crate) fn error_at_exec(self) -> String {
        let reason = match self {
            Denial::Command | Denial::WrappedCommand(_) => "execute the command or subcommand",
            Denial::Key(_) | Denial::SortOption(_) => "touch the specified keys",
            Denial::Channel(_) => "access one of the channels used as arguments",
        };
        format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the \
             EXEC call. This command is no longer allowed for the following reason: no permission \
             to {reason}"
        )
    }
}
