//! List commands.

mod blocking;
mod edit;
mod ends;
mod lmove;
mod read;
mod search;

use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::spec::{Access, Arg, ArgKind, Command, Events, Group, KeySpec, Spec};

/// The family's commands.
pub(super) const COMMANDS: &[&Command<DataHandler>] = &[
    &ends::LPUSH,
    &ends::RPUSH,
    &ends::LPUSHX,
    &ends::RPUSHX,
    &ends::LPOP,
    &ends::RPOP,
    &ends::LMPOP,
    &lmove::LMOVE,
    &lmove::RPOPLPUSH,
    &blocking::BLPOP,
    &blocking::BRPOP,
    &blocking::BLMPOP,
    &blocking::BLMOVE,
    &blocking::BRPOPLPUSH,
    &read::LLEN,
    &read::LRANGE,
    &read::LINDEX,
    &search::LPOS,
    &search::LREM,
    &edit::LSET,
    &edit::LINSERT,
    &edit::LTRIM,
];

const KEY: Arg = Arg::required("key", ArgKind::Key(0));
const ELEMENT: Arg = Arg::required("element", ArgKind::String);
const INDEX: Arg = Arg::required("index", ArgKind::Integer);

/// Returns the base declaration of a list command.
const fn about(access: &'static [KeySpec; 1]) -> Spec {
    Spec { keys: access, group: Group::List, ..Spec::BASE }
}

const READ: Spec = about(&[KeySpec::one(1, Access::Read)]);
const UPDATE: Spec = about(&[KeySpec::one(1, Access::Update)]);

/// An end of a list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum End {
    /// The head, at index 0.
    Left,
    /// The tail, at index -1.
    Right,
}

impl End {
    /// Returns the index of the element at this end of a list of `len` elements.
    fn index(self, len: u64) -> u64 {
        match self {
            End::Left => 0,
            End::Right => len.saturating_sub(1),
        }
    }

    /// Returns the index at which to insert an element at this end.
    fn push_index(self) -> u64 {
        match self {
            End::Left => 0,
            End::Right => u64::MAX,
        }
    }

    /// Returns the keyspace events for a pop from the end that `word` names (LEFT or RIGHT).
    fn popped(word: &[u8]) -> Events {
        Events::removing(if word.eq_ignore_ascii_case(b"LEFT") { "lpop" } else { "rpop" })
    }

    /// Parses LEFT or RIGHT.
    fn parse(call: &Call<'_, '_>, at: usize) -> Result<End, CommandError> {
        match () {
            () if call.is(at, "LEFT") => Ok(End::Left),
            () if call.is(at, "RIGHT") => Ok(End::Right),
            () => Err(CommandError::Syntax),
        }
    }
}
