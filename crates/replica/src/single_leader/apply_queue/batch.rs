//! Iterates over the committed records of a received message.

use std::sync::Arc;

use trefoil_clock::{Hlc, Lsn, Origin};
use trefoil_log::{Run, RunError, RunHeader};
use trefoil_store::apply::Record;
use trefoil_store::record::{DecodeError, Stamp};

use crate::storage::data_dir::SHARD;
use crate::storage::wal::Received;

/// Limits of a slice, the records applied per entry into the gate. One takes about 0.1 ms.
const SLICE_RECORDS: usize = 256;
const SLICE_BYTES: usize = 32 << 10;

/// The position of the next record in a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Cursor {
    run: usize,
    /// The record's byte offset in the run.
    at: usize,
    /// The record's LSN. At the end of a run, the next LSN.
    pub(super) lsn: Lsn,
    /// The timestamp that the record's own is encoded relative to.
    hlc: Hlc,
}

impl Cursor {
    /// The cursor at a message's first record, if it has one.
    pub(super) fn first_of(received: &Received) -> Option<Cursor> {
        Cursor::at_run(received, 0)
    }

    fn at_run(received: &Received, run: usize) -> Option<Cursor> {
        let base = received.runs.get(run)?.base;
        Some(Cursor { run, at: 0, lsn: base.lsn, hlc: base.hlc })
    }
}

/// Records of one message that may be applied.
pub(crate) struct ApplyBatch {
    pub(super) received: Arc<Received>,
    pub(crate) cursor: Cursor,
    /// The last record that may be applied.
    pub(super) until: Lsn,
    /// The last record that is applied.
    pub(crate) applied: Lsn,
}

impl ApplyBatch {
    /// Decodes up to `count` unapplied records, at most one slice, and returns the next cursor.
    pub(crate) fn gather(&self, count: usize) -> Result<(Vec<Record<'_>>, Cursor), ApplyFailure> {
        let mut records = Vec::with_capacity(count.min(SLICE_RECORDS));
        let (mut cursor, mut bytes, mut expected) = (self.cursor, 0, self.applied.next());
        while let Some(run) = self.rest_of_run(cursor)? {
            let mut reader = run.records();
            loop {
                let enough = records.len() >= count.min(SLICE_RECORDS) || bytes >= SLICE_BYTES;
                if enough || cursor.lsn > self.until {
                    return Ok((records, cursor));
                }
                let Some(record) = reader.next() else { break };
                let record = record.map_err(ApplyFailure::Damaged)?;
                cursor.at = self.received.runs[cursor.run].range.len() - reader.rest().len();
                (cursor.lsn, cursor.hlc) = (record.lsn.next(), record.hlc);
                if record.lsn > expected {
                    return Err(ApplyFailure::Gap { expected, found: record.lsn });
                }
                if record.lsn == expected {
                    let stamp = Stamp { lsn: record.lsn, hlc: record.hlc };
                    records.push(Record { stamp, effects: record.effects });
                    bytes += record.effects.len();
                    expected = expected.next();
                }
            }
            match Cursor::at_run(&self.received, cursor.run + 1) {
                Some(next) => cursor = next,
                None => break,
            }
        }
        Ok((records, cursor))
    }

    /// The rest of the cursor's run.
    fn rest_of_run(&self, cursor: Cursor) -> Result<Option<Run<'_>>, ApplyFailure> {
        let Some(run) = self.received.runs.get(cursor.run) else { return Ok(None) };
        let header = RunHeader {
            shard: SHARD,
            origin: Origin::LEADER,
            epoch: run.epoch,
            base_lsn: cursor.lsn,
            base_hlc: cursor.hlc,
            count: (run.base.lsn.0 + u64::from(run.count)).saturating_sub(cursor.lsn.0) as u32,
        };
        let payload = self.received.bytes.get(run.range.clone());
        let payload = payload.and_then(|payload| payload.get(cursor.at..));
        let damaged = ApplyFailure::Damaged(RunError::Malformed { lsn: cursor.lsn });
        Ok(Some(Run { header, payload: payload.ok_or(damaged)? }))
    }
}

/// Why applying has to stop. Earlier records stay applied, and the next one is untouched.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ApplyFailure {
    /// A message does not match its header.
    #[error("the leader's records can't be applied: {0}")]
    Damaged(RunError),
    /// A record can't be decoded.
    #[error("record {lsn} of the leader can't be applied: {error}")]
    Malformed {
        /// The record.
        lsn: Lsn,
        /// The cause.
        error: DecodeError,
    },
    /// A record is missing.
    #[error("record {expected} is missing before record {found}, nothing more can be applied")]
    Gap {
        /// The missing record.
        expected: Lsn,
        /// The record received instead.
        found: Lsn,
    },
}
