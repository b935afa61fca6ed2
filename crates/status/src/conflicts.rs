//! Merges the pages of the nodes' conflict logs, for `/api/conflicts`. The caller does the I/O.

use std::cmp::Reverse;
use std::fmt;

use serde::Serialize;
use trefoil_wire::resp::client::Value;

use crate::decode::decode;
use crate::record::Record;
use crate::report::Conflict;

/// The conflicts on one page.
pub const PAGE_ROWS: usize = 100;

/// A conflict's place in the list, which is the same on each node that has logged it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Position {
    /// The time of the write that was kept. The newest comes first.
    pub at_ms: Reverse<u64>,
    /// A hash of the key and the two writes.
    pub pair: u64,
    /// Counts the fields or elements in which those writes conflict.
    pub rank: u64,
}

impl Position {
    /// Reads the displayed form, or `0` for the start of the list.
    #[must_use]
    pub fn parse(text: &str) -> Option<Position> {
        let numbers: Option<Vec<u64>> = text.split('-').map(|it| it.parse().ok()).collect();
        match numbers?[..] {
            [0] => Some(Position { at_ms: Reverse(u64::MAX), pair: 0, rank: 0 }),
            [at_ms, pair, rank] => Some(Position { at_ms: Reverse(at_ms), pair, rank }),
            _ => None,
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.at_ms.0, self.pair, self.rank)
    }
}

/// The answer of `/api/conflicts`.
#[derive(Debug, Serialize)]
pub struct ConflictPage {
    conflicts: Vec<Conflict>,
    /// Where the next page starts, or `None` after the last one.
    cursor: Option<String>,
    /// The nodes whose logs are left out, each with the reason.
    missing: Vec<String>,
}

impl ConflictPage {
    /// Combines the replies to INSPECT CONFLICTS, each of which has up to one row more than a page.
    #[must_use]
    pub fn merge(replies: &[Value], missing: Vec<String>) -> ConflictPage {
        let row = |row: &Value| {
            Some((Position::parse(&Record::new(row).text("position"))?, decode::<Conflict>(row)))
        };
        let rows = replies.iter().flat_map(|reply| reply.as_elements().unwrap_or_default());
        let mut rows = Vec::from_iter(rows.filter_map(row));
        rows.sort_by_key(|(position, _)| *position);
        rows.dedup_by(|next, kept| (next.0 == kept.0).then(|| kept.1.absorb(&next.1)).is_some());
        let cursor = rows.get(PAGE_ROWS).map(|(position, _)| position.to_string());
        let conflicts = rows.into_iter().take(PAGE_ROWS).map(|(_, conflict)| conflict).collect();
        ConflictPage { conflicts, cursor, missing }
    }
}
