//! The end of the log in memory, framed once for all links that are caught up (ADR 84).
//!
//! Invariant: a link sends the same bytes as if it had read the log.

use std::collections::VecDeque;

use trefoil_clock::{Hlc, Lsn};
use trefoil_log::Run;
use trefoil_replication::multi_leader::{FramedRecords, LogFilter};

use super::SendError;
use super::sender::READ_MAX;
use crate::storage::wal::{RecentRuns, RunCopies};

/// A link that lags by more than about this many bytes reads the log.
const KEPT_BYTES_MAX: usize = 2 << 20;

/// No larger buffer is reused.
const SPARE_BYTES_MAX: usize = 256 << 10;

/// The records that some link has yet to send.
#[derive(Default)]
pub(crate) struct RecentRecords {
    /// In log order.
    copies: VecDeque<RunCopies>,
    /// The memory of `copies`.
    bytes: usize,
    /// In log order. They don't overlap.
    framed: VecDeque<FramedRecords>,
    spare: RunCopies,
}

impl RecentRecords {
    /// Takes the log driver's new records, at the start of a round.
    pub(crate) fn collect(&mut self, recent: &RecentRuns) {
        let copies = recent.take(std::mem::take(&mut self.spare));
        if copies.follow_reset {
            *self = RecentRecords::default();
        }
        if copies.last().is_none() {
            self.spare = copies;
        } else {
            self.bytes += copies.memory();
            self.copies.push_back(copies);
        }
    }

    /// Frees the records, and has no more collected, because there is no link.
    pub(crate) fn stop(&mut self, recent: &RecentRuns) {
        if recent.stop() {
            *self = RecentRecords::default();
        }
    }

    /// Ends a round. `positions` are the last records that the streaming links have sent.
    pub(crate) fn release(&mut self, positions: impl Iterator<Item = Lsn>) {
        let first =
            self.copies.front().and_then(|it| it.runs().next()).map(|it| it.header.base_lsn);
        let mut sent =
            positions.filter(|sent| Some(sent.next()) >= first).min().unwrap_or(Lsn(u64::MAX));
        while let Some(copies) =
            self.copies.pop_front_if(|it| it.last() <= Some(sent) || self.bytes > KEPT_BYTES_MAX)
        {
            self.bytes -= copies.memory();
            sent = sent.max(copies.last().unwrap_or_default());
            if copies.memory() <= SPARE_BYTES_MAX {
                self.spare = copies;
            }
        }
        while self.framed.pop_front_if(|it| it.last() <= sent).is_some() {}
    }

    /// Filters some of the records in `after + 1..=up_to` into `out`. Returns the last of them, or
    /// `None` if the first is not in memory.
    pub(super) fn send(
        &mut self,
        filter: &mut LogFilter,
        (after, up_to): (Lsn, Lsn),
        out: &mut Vec<u8>,
    ) -> Result<Option<Lsn>, SendError> {
        let at = self.framed.partition_point(|it| it.last() <= after);
        let (start, mut end) =
            self.framed.get(at).map_or((up_to, up_to), |it| (it.after(), it.last()));
        if start > after {
            let Some(mut framed) = filter.begin_framing(after) else { return Ok(None) };
            let (end_of_piece, bytes) = self.piece((after, up_to.min(start)));
            let range = (after, end_of_piece);
            framed.reserve((end_of_piece.0 - after.0) as usize, bytes);
            self.visit(range, |at, effects| Ok(framed.add(at, effects)?))?;
            if framed.last() == after {
                return Ok(None);
            }
            end = framed.last();
            self.framed.insert(at, framed);
        }
        let framed = &self.framed[at];
        if framed.after() == after && end <= up_to && filter.accepts(framed) {
            let expected = cfg!(debug_assertions).then(|| (filter.clone(), out.clone()));
            filter.on_framed(framed, out)?;
            if let Some((mut plain, mut bytes)) = expected {
                let last = self.filter(&mut plain, (after, end), &mut bytes)?;
                assert!(
                    last != Some(end) || (&plain, &bytes) == (filter, out),
                    "framing changes nothing"
                );
            }
            return Ok(Some(end));
        }
        self.filter(filter, (after, end.min(up_to)), out)
    }

    /// The last record in `after + 1..=up_to` that is framed together with the first, and the
    /// approximate bytes up to it.
    fn piece(&self, (after, up_to): (Lsn, Lsn)) -> (Lsn, usize) {
        let (mut end, mut bytes) = (after, 0);
        for run in self.runs_after(after).filter(|run| run.header.last_lsn() > after) {
            if end >= up_to || bytes as u64 >= READ_MAX || run.header.base_lsn > end.next() {
                break;
            }
            end = run.header.last_lsn().min(up_to);
            bytes += run.payload.len();
        }
        (end, bytes)
    }

    /// The runs from the copy that has the record after `after`.
    fn runs_after(&self, after: Lsn) -> impl Iterator<Item = Run<'_>> {
        let first = self.copies.partition_point(|it| it.last() <= Some(after));
        self.copies.range(first..).flat_map(RunCopies::runs)
    }

    /// Like [`RecentRecords::send`], one record at a time.
    fn filter(
        &self,
        filter: &mut LogFilter,
        range: (Lsn, Lsn),
        out: &mut Vec<u8>,
    ) -> Result<Option<Lsn>, SendError> {
        let last = self.visit(range, |at, effects| Ok(filter.on_record(at, effects, out)?))?;
        Ok((last > range.0).then_some(last))
    }

    /// Visits consecutive records in `after + 1..=up_to`, and returns the last of them.
    fn visit(
        &self,
        (mut after, up_to): (Lsn, Lsn),
        mut visit: impl FnMut((Lsn, Hlc), &[u8]) -> Result<(), SendError>,
    ) -> Result<Lsn, SendError> {
        for run in self.runs_after(after) {
            if after >= up_to || run.header.base_lsn > after.next() {
                break;
            }
            let part = run.between(after, up_to).map_err(|error| SendError::Frame(error.into()))?;
            for record in part.iter().flat_map(Run::records) {
                let record = record.map_err(|error| SendError::Frame(error.into()))?;
                visit((record.lsn, record.hlc), record.effects)?;
                after = record.lsn;
            }
        }
        Ok(after)
    }
}
