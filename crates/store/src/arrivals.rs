//! Records the keys that may unblock a client, such as lists, sorted sets and streams that were
//! created or changed.
//!
//! Arrivals are recorded where effects are encoded, so that no command can omit them, and only
//! while some client is blocked. The node decides which client to serve, and when.

use crate::kind::Kind;
use crate::record::Effect;

/// A change after which blocked clients must be checked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Arrival {
    /// A key holds a changed value of a type that clients can block on, or has lost a value that
    /// had blocked readers.
    Key {
        /// The table, regardless of which database maps to it.
        table: u8,
        /// The key.
        key: Box<[u8]>,
    },
    /// This table was emptied, which unblocks its consumer groups.
    Flush {
        /// The table.
        table: u8,
    },
    /// Two databases were swapped.
    Swap {
        /// The first database.
        a: u8,
        /// The second database.
        b: u8,
    },
}

/// Whether an effect may unblock a client.
#[inline(always)]
pub(crate) fn may_unblock(effect: &Effect<'_>) -> bool {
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

/// Appends the arrival that an effect causes, if any.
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
