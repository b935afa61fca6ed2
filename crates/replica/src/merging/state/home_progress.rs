//! What a region's leader keeps between two looks at the rules of homed keys.

use std::collections::BTreeMap;

use trefoil_clock::{Dot, Lsn};
use trefoil_replication::multi_leader::homes::Ballot;

use crate::merging::homes::Stored;

/// It starts afresh in each epoch.
#[derive(Default)]
pub(crate) struct HomeProgress {
    /// The catalog's entries, and the version at which they were read.
    pub(crate) stored: Stored,
    pub(crate) version: u64,
    /// For each version of a rule that is not yet accepted and active here, a record at or after
    /// the one that brought it.
    pub(crate) logged_by: BTreeMap<Dot, Lsn>,
    pub(crate) ballot: Ballot,
    /// The time of the last look, in Unix milliseconds.
    pub(crate) looked_ms: u64,
}
