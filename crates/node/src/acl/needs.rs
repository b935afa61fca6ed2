//! The keys and channels that a call uses, and the permission that each of them needs.

use trefoil_commands::{Access, ChannelUse, Flags, Group, key_accesses};
use trefoil_wire::Args;

use crate::table::Entry;

/// A set of the key permissions `R` and `W`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Rights(u8);

impl Rights {
    pub(super) const NONE: Rights = Rights(0);
    pub(super) const READ: Rights = Rights(1);
    pub(super) const WRITE: Rights = Rights(2);
    pub(super) const BOTH: Rights = Rights(3);

    pub(super) fn with(self, other: Rights) -> Rights {
        Rights(self.0 | other.0)
    }

    pub(super) fn includes(self, other: Rights) -> bool {
        self.with(other) == self
    }
}

/// One requirement of a call. The numbers are argument indexes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Need {
    Key(usize, Rights),
    Channel(usize),
    /// A PSUBSCRIBE pattern, which must equal an allowed pattern.
    Pattern(usize),
    /// This option of SORT can read any key.
    AllKeys(&'static str),
}

/// Passes each requirement of a call to `check`, and stops at the first error.
pub(super) fn try_each<E>(
    entry: &Entry,
    args: Args<'_>,
    mut check: impl FnMut(Need) -> Result<(), E>,
) -> Result<(), E> {
    let spec = &entry.spec;
    if spec.group == Group::Pubsub {
        return match spec.channels {
            ChannelUse::None => Ok(()),
            ChannelUse::Publishes => check(Need::Channel(1)),
            ChannelUse::Subscribes => (1..args.len()).map(Need::Channel).try_for_each(check),
            ChannelUse::SubscribesToPatterns => {
                (1..args.len()).map(Need::Pattern).try_for_each(check)
            }
        };
    }
    key_accesses(spec, args).try_for_each(|(at, access)| check(Need::Key(at, rights(access))))?;
    let option = spec.flags.has(Flags::ELEMENTS).then(|| sort_pattern(args)).flatten();
    option.map_or(Ok(()), |option| check(Need::AllKeys(option)))
}

/// The flag `access` needs `R`, and the flags `insert`, `update` and `delete` need `W`.
fn rights(access: Access) -> Rights {
    match access {
        Access::Inspect | Access::Channel => Rights::NONE,
        Access::Read | Access::ReadCaching => Rights::READ,
        Access::Variable
        | Access::ReadUpdate
        | Access::ReadDelete
        | Access::ReadDeleteListed
        | Access::ReadExtend => Rights::BOTH,
        Access::Overwrite
        | Access::OptionalOverwrite
        | Access::Insert
        | Access::Update
        | Access::Extend
        | Access::Remove
        | Access::UpdateRemove
        | Access::VariableDelete
        | Access::Delete => Rights::WRITE,
    }
}

/// The first option of SORT that can read any key.
fn sort_pattern(args: Args<'_>) -> Option<&'static str> {
    let mut at = 2;
    while at + 1 < args.len() {
        let is = |word: &str| args.get(at).eq_ignore_ascii_case(word.as_bytes());
        if is("GET") {
            return Some("GET");
        } else if is("BY") && args.get(at + 1).contains(&b'*') {
            return Some("BY");
        }
        at += if is("STORE") || is("BY") { 2 } else { 1 };
    }
    None
}
