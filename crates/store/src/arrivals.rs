//! Where something has come that somebody may wait for: lists, sorted sets and streams that are new, or were changed.
//!
//! Noted where effects are encoded, so that no command can forget it, and only while anybody waits. Who is
//! served, and when, is the node's.

use crate::kind::Kind;
use crate::record::Effect;

/// A place to look at.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Arrival {
    /// This key of a table holds a changed value of a type that clients can wait for, or has lost one with blocked readers.
    Key {
        /// The table, whatever database it is.
        table: u8,
        /// The key.
        key: Box<[u8]>,
    },
    /// This table was emptied, which unblocks its consumer groups.
    Flush {
        /// The table.
        table: u8,
    },
    /// These databases have exchanged all that they hold.
    Swap {
        /// One of them.
        a: u8,
        /// The other one.
        b: u8,
    },
}

/// Whether an effect may bring what somebody waits for.
#[inline(always)]
pub(crate) fn may_bring(effect: &Effect<'_>) -> bool {
    match effect {
        Effect::PutCollection { content, .. } => is_awaited(content.kind()),
        Effect::Edit { edits, .. } => is_awaited(edits.kind()),
        Effect::Swap { .. } | Effect::Flush { .. } => true,
        _ => false,
    }
}

fn is_awaited(kind: Kind) -> bool {
    match kind {
        Kind::Other(other) => other.is_awaited(),
        _ => matches!(kind, Kind::List | Kind::SortedSet),
    }
}

/// Notes where an effect has brought something.
#[cold]
pub(crate) fn note(arrivals: &mut Vec<Arrival>, effect: &Effect<'_>) {
    let arrival = match (effect, effect.key()) {
        (_, Some((table, key))) => Arrival::Key { table, key: key.into() },
        (&Effect::Swap { a, b }, None) => Arrival::Swap { a, b },
        (&Effect::Flush { table }, None) => Arrival::Flush { table },
        (_, None) => return,
    };
    // A transaction often changes one key many times.
    if arrivals.last() != Some(&arrival) {
        arrivals.push(arrival);
    }
}
