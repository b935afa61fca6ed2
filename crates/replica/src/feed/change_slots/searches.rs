//! Unfinished searches for the place in this node's log at which another replica's cursor
//! continues. The node keeps them, so that a consumer can repeat its request on any connection.

use std::collections::VecDeque;
use std::sync::Mutex;

use trefoil_clock::{EpochTable, Lsn, Origin, Shards, VersionVector};

use crate::sync::lock;

/// One for each connection that may read the feed. The oldest is dropped first.
const SEARCHES_MAX: usize = 128;

/// What a search looks for, and in which history.
#[derive(PartialEq)]
pub(crate) struct Goal {
    /// The writes that the consumer has.
    pub(crate) known: VersionVector,
    pub(crate) shards: Shards,
    pub(crate) epochs: EpochTable,
}

/// How far a search has come.
pub(crate) struct Search {
    /// The last record that was read.
    pub(crate) after: Lsn,
    /// The best progress report so far: its record, origin and version vector.
    pub(crate) found: Option<(Lsn, Origin, VersionVector)>,
}

#[derive(Default)]
pub(crate) struct Searches(Mutex<VecDeque<(Goal, Search)>>);

impl Searches {
    pub(crate) fn take(&self, goal: &Goal) -> Option<Search> {
        let mut searches = lock(&self.0);
        let at = searches.iter().position(|(other, _)| other == goal)?;
        searches.remove(at).map(|(_, search)| search)
    }

    pub(crate) fn suspend(&self, goal: Goal, search: Search) {
        let mut searches = lock(&self.0);
        if searches.len() == SEARCHES_MAX {
            searches.pop_front();
        }
        searches.push_back((goal, search));
    }
}
