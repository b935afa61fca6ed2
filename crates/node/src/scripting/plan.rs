//! Decides from a script's text whether its writes need an undo log (ADR 32).

use trefoil_commands::{Access, Flags, Group, KeySpec, Traits};
use trefoil_script::{Analysis, Argument};

use crate::table::{Entry, Locking, Run, TABLE};

/// How a script runs under stripe locks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Plan {
    /// It uses only its declared keys and has no open-ended loop, so its writes are final at once.
    DeclaredKeys,
    /// It may have to be restarted at any time, so its writes are tentative.
    Tentative,
}

impl Plan {
    pub(crate) fn of(analysis: &Analysis) -> Plan {
        let calls = analysis.calls.as_ref().filter(|_| !analysis.has_open_loop);
        match calls.is_some_and(|calls| calls.iter().all(|call| uses_only_declared_keys(call))) {
            true => Plan::DeclaredKeys,
            false => Plan::Tentative,
        }
    }
}

fn uses_only_declared_keys(arguments: &[Argument]) -> bool {
    command(arguments).is_some_and(|entry| {
        !needs_gate(entry)
            && !entry.has(Traits::SELECTS_DB)
            && !entry.spec.flags.has(Flags::MOVABLE_KEYS)
            && entry.spec.keys.iter().all(|keys| are_declared(keys, arguments))
    })
}

/// Whether a command may touch keys that its arguments do not name.
pub(crate) fn needs_gate(entry: &Entry) -> bool {
    match entry.run {
        Run::Data(_, locking) => matches!(locking, Locking::Walks | Locking::Exclusive),
        Run::Node(_) => {
            !matches!(entry.spec.group, Group::Pubsub | Group::Connection)
                && !entry.has(Traits::NO_KEYSPACE)
        }
    }
}

fn command(arguments: &[Argument]) -> Option<&'static Entry> {
    let [Argument::Literal(name), rest @ ..] = arguments else { return None };
    let entry = TABLE.find(name)?;
    match rest {
        _ if entry.subcommands.is_empty() => Some(entry),
        [Argument::Literal(subcommand), ..] => entry.subcommand(subcommand),
        _ => None,
    }
}

/// Whether every argument that `keys` can select is a declared key.
fn are_declared(keys: &KeySpec, arguments: &[Argument]) -> bool {
    let last = usize::try_from(keys.last).unwrap_or(usize::MAX);
    let is_key_position = |at: usize| {
        at.checked_sub(keys.first.into())
            .is_some_and(|offset| offset.is_multiple_of(keys.step.into()))
    };
    let is_declared = |(at, argument): (usize, &Argument)| match argument {
        _ if at > last => true,
        Argument::Key | Argument::AllKeys => true,
        Argument::Variadic => false,
        Argument::Literal(_) | Argument::Unknown => !is_key_position(at),
    };
    keys.access == Access::Channel
        || (!keys.counted && keys.locate.is_none() && arguments.iter().enumerate().all(is_declared))
}
