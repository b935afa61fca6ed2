//! Moves a WAL sender's reader back through the log until its filter finds a starting point.
//!
//! The segments are tried newest first, each only up to its first progress report. A bisection
//! could miss a starting point: an older report can fail because of a shard that was dropped since.

use trefoil_clock::Lsn;
use trefoil_log::{Disk, Rewind, TailError, TailReader, WrittenEnd};

/// The progress of one search.
pub(super) struct StartSearch {
    rewind: Rewind,
    /// The reader was last moved to the position after this record.
    start: Lsn,
    /// The records after this one have been tried already.
    end: Lsn,
}

impl StartSearch {
    /// Moves the reader to the start of the last segment.
    pub(super) fn begin<D: Disk>(
        reader: &mut TailReader<D>,
        written: &WrittenEnd,
    ) -> Result<StartSearch, TailError> {
        let mut rewind = reader.begin_rewind(written)?;
        reader.rewind(written, &mut rewind)?;
        Ok(StartSearch { rewind, start: reader.after(), end: Lsn(u64::MAX) })
    }

    /// The last record that is worth reading from the current position.
    pub(super) fn end(&self) -> Lsn {
        self.end
    }

    /// Moves the reader to the previous segment. At the log's very first record it returns false,
    /// and the reader starts from there again, because a report may be logged later.
    pub(super) fn step_back<D: Disk>(
        &mut self,
        reader: &mut TailReader<D>,
        written: &WrittenEnd,
    ) -> Result<bool, TailError> {
        if self.start == Lsn::ZERO {
            self.end = Lsn(u64::MAX);
            return reader.seek(written, Lsn::ZERO).map(|()| false);
        }
        reader.rewind(written, &mut self.rewind)?;
        self.end = std::mem::replace(&mut self.start, reader.after());
        Ok(true)
    }
}
