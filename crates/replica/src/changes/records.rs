//! Reads log records one at a time, and keeps those that were read ahead for the next request.

use std::collections::VecDeque;
use std::ops::Range;

use trefoil_clock::{EpochTable, Lsn};
use trefoil_log::{Disk, FrameSeq, TailError, TailReader};
use trefoil_store::record::Stamp;

use super::FeedError;
use crate::Replica;
use crate::data_dir::stream;

const READ_BYTES: usize = 256 << 10;

pub(super) struct Records<D: Disk> {
    disk: D,
    reader: Option<TailReader<D>>,
    /// The truncation of the log after which the reader is.
    truncate_frame: FrameSeq,
    /// The history that the reader and the buffer belong to.
    pub(super) epochs: EpochTable,
    bytes: Vec<u8>,
    /// The unread records, and their effects in `bytes`.
    unread: VecDeque<(Stamp, Range<usize>)>,
}

impl<D: Disk> Records<D> {
    pub(super) fn new(disk: D) -> Records<D> {
        let (truncate_frame, epochs, bytes, unread) = Default::default();
        Records { disk, reader: None, truncate_frame, epochs, bytes, unread }
    }

    /// Starts a request, and forgets what was read from another history.
    pub(super) fn begin(&mut self, epochs: EpochTable) {
        if self.epochs != epochs {
            (self.epochs, self.reader) = (epochs, None);
            self.unread.clear();
        }
    }

    /// Returns the record that follows `after`. The log has committed records up to `end`, a later
    /// one.
    pub(super) fn next(
        &mut self,
        replica: &Replica,
        after: Lsn,
        end: Lsn,
    ) -> Result<(Stamp, &[u8]), FeedError> {
        if self.unread.front().is_none_or(|(stamp, _)| stamp.lsn != after.next()) {
            self.fill(replica, after, end).inspect_err(|_| self.reader = None)?;
        }
        let (stamp, range) = self.unread.pop_front().ok_or_else(unreadable)?;
        Ok((stamp, &self.bytes[range]))
    }

    fn fill(&mut self, replica: &Replica, after: Lsn, end: Lsn) -> Result<(), FeedError> {
        let Records { disk, reader, truncate_frame, bytes, unread, .. } = self;
        let written = replica.log.written_end().ok_or_else(unreadable)?;
        let written =
            written.branch_after(&replica.log.changes_hold.layout().voids, stream(), after);
        let is_same_branch = std::mem::replace(truncate_frame, written.floor.truncate_frame)
            == written.floor.truncate_frame;
        let failed = |error| {
            replica.on_log_error(&error);
            match error {
                TailError::Gone { .. } => FeedError::Gap(format!(
                    "the log of node {} no longer has the records after {after}",
                    replica.replication.identity().node
                )),
                error => FeedError::Unavailable(format!("cannot read the log: {error}")),
            }
        };
        unread.clear();
        bytes.clear();
        bytes.shrink_to(2 * READ_BYTES);
        let reader = match reader {
            Some(reader) if is_same_branch && reader.after() == after => reader,
            _ => {
                let mut new =
                    TailReader::new(disk.clone(), replica.replication.identity(), stream());
                new.seek(&written, after).map_err(failed)?;
                reader.insert(new)
            }
        };
        let mut is_intact = true;
        loop {
            let read = reader.read(&written, end, READ_BYTES as u64, |run| {
                for record in run.records() {
                    let Ok(record) = record else { return is_intact = false };
                    let start = bytes.len();
                    bytes.extend_from_slice(record.effects);
                    unread.push_back((
                        Stamp { lsn: record.lsn, hlc: record.hlc },
                        start..bytes.len(),
                    ));
                }
            });
            let has_more = read.map_err(failed).inspect_err(|_| unread.clear())?.more;
            if !is_intact {
                unread.clear();
                return Err(unreadable());
            }
            if !has_more || !unread.is_empty() {
                return Ok(());
            }
        }
    }
}

fn unreadable() -> FeedError {
    FeedError::Unavailable("this node cannot read its log now".into())
}
