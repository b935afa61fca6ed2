//! Decides from a script's text whether it can run alongside other commands (ADR 32).

use trefoil_commands::{Access, Flags, Group, KeySpec};
use trefoil_script::{Analysis, Argument};

use crate::table::{Entry, Locking, Run, TABLE};

/// The locks under which a script starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Plan {
    /// The stripes of its declared keys. The script either needs no others, or never writes and
    /// can therefore be restarted.
    DeclaredKeys,
    /// The exclusive gate.
    Exclusive,
}

impl Plan {
    pub(crate) fn of(analysis: &Analysis) -> Plan {
        let Some(calls) = &analysis.calls else { return Plan::Exclusive };
        let mut writes = false;
        let mut is_confined = !analysis.has_open_loop;
        for arguments in calls {
            let Some(entry) = command(arguments).filter(|entry| !needs_gate(entry)) else {
                return Plan::Exclusive;
            };
            writes |= entry.spec.flags.has(Flags::WRITE);
            is_confined &= entry.spec.name != "select"
                && !entry.spec.flags.has(Flags::MOVABLE_KEYS)
                && entry.spec.keys.iter().all(|keys| are_declared(keys, arguments));
        }
        if is_confined || !writes { Plan::DeclaredKeys } else { Plan::Exclusive }
    }
}

/// Whether a command may touch keys that its arguments do not name.
pub(crate) fn needs_gate(entry: &Entry) -> bool {
    match entry.run {
        Run::Data(_, locking) => matches!(locking, Locking::Walks | Locking::Exclusive),
        Run::Node(_) => {
            !matches!(entry.spec.group, Group::Pubsub | Group::Connection)
                && entry.spec.name != "time"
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
