//! Joins consecutive runs into one.
//!
//! Workers that write at the same time take turns at the sequencer, so most of their runs have one
//! or two records. Each run costs a frame in the log, and a header on the way to each follower.

use trefoil_clock::Hlc;

use super::Run;
use crate::varint;

/// A run that is assembled from several.
#[derive(Default, Debug)]
pub struct JoinedRun {
    run: Option<Run>,
    bytes: Vec<u8>,
    /// The timestamp of the last record.
    last: Hlc,
}

impl JoinedRun {
    /// The run and its records, unless it is empty.
    #[must_use]
    pub fn get(&self) -> Option<(Run, &[u8])> {
        self.run.map(|run| (run, &self.bytes[..]))
    }

    /// The length of its records in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Empties it, and keeps its memory.
    pub fn clear(&mut self) {
        self.run = None;
        self.bytes.clear();
    }

    /// Appends the run that follows in LSN order, whose records are `payload`. Returns `None` and
    /// changes nothing if it cannot continue this one, because its timestamps are older.
    pub fn push(&mut self, run: Run, payload: &[u8]) -> Option<()> {
        let mut rest = payload;
        let (delta, effects) = take_record(&mut rest)?;
        let (first, others) = (run.base.hlc.0 + delta, rest);
        let mut last = first;
        while !rest.is_empty() {
            last += take_record(&mut rest)?.0;
        }
        // Only the first record's delta changes, because the others are relative to it.
        let delta = first.checked_sub(self.run.map_or(run.base.hlc, |_| self.last).0)?;
        let delta_len = (delta | 1).ilog2() as usize / 7 + 1;
        let joined = self.run.get_or_insert(Run { count: 0, start: 0, ..run });
        assert_eq!(joined.base.lsn.0 + u64::from(joined.count), run.base.lsn.0, "LSNs are dense");
        varint::put(&mut self.bytes, (delta_len + effects.len()) as u64);
        varint::put(&mut self.bytes, delta);
        self.bytes.extend_from_slice(effects);
        self.bytes.extend_from_slice(others);
        (joined.count, joined.len) = (joined.count + run.count, self.bytes.len());
        self.last = Hlc(last);
        Some(())
    }
}

/// Returns the next record's HLC delta and effects.
fn take_record<'r>(records: &mut &'r [u8]) -> Option<(u64, &'r [u8])> {
    let mut record = varint::take_bytes(records).ok()?;
    Some((varint::take(&mut record).ok()?, record))
}
