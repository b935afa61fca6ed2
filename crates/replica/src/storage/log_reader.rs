//! The state of a reader of the committed log, which a replica keeps for its open exports. The
//! reader's methods need the replica, so they are in `committed_log`.

use trefoil_clock::Lsn;
use trefoil_log::{Disk, FrameSeq, TailReader};

/// Whether a reader can read the records that precede a truncation of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reach {
    /// It cannot, and the next truncation fails its reads with [`trefoil_log::TailError::Gone`].
    SinceTruncation,
    /// It reads all records that survived, because a cursor of the changes feed outlives failovers.
    AcrossTruncations,
}

/// Reads committed records from the log files. It does not keep them from being trimmed.
pub struct Reader<D: Disk> {
    pub(crate) disk: D,
    pub(crate) reach: Reach,
    /// The last record that was delivered, or the position of the last seek.
    pub(crate) position: Lsn,
    /// `None` before the first seek and after an error. Otherwise it is at `position`.
    pub(crate) open: Option<Open<D>>,
}

pub(crate) struct Open<D: Disk> {
    pub(crate) tail: TailReader<D>,
    /// The truncation that preceded the position at the time of the seek.
    pub(crate) truncate_frame: FrameSeq,
}
