//! Reads log records one at a time, and keeps those that were read ahead for the next request.

use std::collections::VecDeque;
use std::ops::Range;

use trefoil_clock::{EpochTable, Hlc, Lsn};
use trefoil_log::{Disk, TailError};
use trefoil_store::record::Stamp;

use super::FeedError;
use crate::Replica;
use crate::storage::committed_log::{Reach, ReadError, Reader};

const READ_BYTES: usize = 256 << 10;
/// A larger record is not loaded only for its timestamp.
const REREAD_BYTES_MAX: u64 = 2 << 20;

pub(super) struct Records<D: Disk> {
    reader: Reader<D>,
    /// The history that the reader and the buffer belong to.
    pub(super) epochs: EpochTable,
    bytes: Vec<u8>,
    /// The unread records, and their effects in `bytes`.
    unread: VecDeque<(Stamp, Range<usize>)>,
    /// The record that was returned last.
    last: Option<Stamp>,
}

impl<D: Disk> Records<D> {
    pub(super) fn new(disk: D) -> Records<D> {
        Records {
            reader: Reader::new(disk, Reach::AcrossTruncations),
            epochs: EpochTable::default(),
            bytes: Vec::new(),
            unread: VecDeque::new(),
            last: None,
        }
    }

    /// Starts a request, and forgets what was read from another history.
    pub(super) fn begin(&mut self, epochs: EpochTable) {
        if self.epochs != epochs {
            (self.epochs, self.last) = (epochs, None);
            self.reader.close();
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
            self.fill(replica, after, end).map_err(|error| {
                self.unread.clear();
                feed_error(replica, after, error)
            })?;
        }
        let (stamp, range) = self.unread.pop_front().ok_or_else(unreadable)?;
        debug_assert_eq!(stamp.lsn, after.next(), "the feed skips no record");
        self.last = Some(stamp);
        Ok((stamp, &self.bytes[range]))
    }

    /// The timestamp of a committed record, if the log still has it.
    pub(super) fn timestamp(&mut self, replica: &Replica, lsn: Lsn) -> Option<Hlc> {
        if let Some(last) = self.last.filter(|last| last.lsn == lsn) {
            return Some(last.hlc);
        }
        let before = (lsn > replica.changes_floor()).then(|| Lsn(lsn.0 - 1))?;
        let bytes = replica.log.bytes_after(before).saturating_sub(replica.log.bytes_after(lsn));
        if bytes > REREAD_BYTES_MAX {
            return None;
        }
        self.next(replica, before, lsn).ok().map(|(stamp, _)| stamp.hlc)
    }

    fn fill(&mut self, replica: &Replica, after: Lsn, end: Lsn) -> Result<(), ReadError> {
        let Records { reader, bytes, unread, .. } = self;
        unread.clear();
        bytes.clear();
        bytes.shrink_to(2 * READ_BYTES);
        reader.seek(replica, after)?;
        loop {
            let read = reader.read(replica, end, READ_BYTES as u64, |run| {
                for record in run.records().flatten() {
                    let start = bytes.len();
                    bytes.extend_from_slice(record.effects);
                    let stamp = Stamp { lsn: record.lsn, hlc: record.hlc };
                    unread.push_back((stamp, start..bytes.len()));
                }
            })?;
            if !read.more || !unread.is_empty() {
                return Ok(());
            }
        }
    }
}

fn feed_error(replica: &Replica, after: Lsn, error: ReadError) -> FeedError {
    match error {
        ReadError::Log(TailError::Gone { .. }) => FeedError::Gap(format!(
            "the log of node {} no longer has the records after {after}",
            replica.replication.identity().node
        )),
        ReadError::Log(error) => FeedError::Unavailable(format!("cannot read the log: {error}")),
        ReadError::NotOpen | ReadError::Malformed(_) => unreadable(),
    }
}

fn unreadable() -> FeedError {
    FeedError::Unavailable("this node cannot read its log now".into())
}
