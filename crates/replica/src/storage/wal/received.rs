//! Records received from the leader, in one buffer that the log thread and the applier share.

use std::ops::Range;

use trefoil_clock::{Epoch, Lsn};
use trefoil_store::record::Stamp;

/// The contiguous runs of one message, in order.
#[derive(Debug)]
pub struct Received {
    /// The runs. There is at least one.
    pub runs: Vec<ReceivedRun>,
    /// The buffer that the runs index into.
    pub bytes: Vec<u8>,
}

/// Records with consecutive LSNs of one epoch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReceivedRun {
    /// The epoch in which they were written.
    pub epoch: Epoch,
    /// The stamp of the first record.
    pub base: Stamp,
    /// The number of records, at least 1.
    pub count: u32,
    /// The range of their bytes in the buffer, encoded as in the log.
    pub range: Range<usize>,
}

impl Received {
    /// The LSN of the last record.
    #[must_use]
    pub fn last(&self) -> Lsn {
        self.runs.last().map_or(Lsn::ZERO, |run| Lsn(run.base.lsn.0 + u64::from(run.count) - 1))
    }
}
