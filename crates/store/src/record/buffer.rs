//! Buffers the records of a worker's transactions until the end of its event loop iteration.
//!
//! A record is `varint length, varint HLC delta, effects`. Records with consecutive LSNs form
//! a *run*. A new run starts when another worker has taken an LSN in between, or when the current
//! run is large. The first HLC delta of a run is relative to the run's base, which is the first
//! record's stamp, so it is 0.
//!
//! Invariant: while no record is open, `bytes` holds only complete records, including every record
//! that was assigned an LSN.

use trefoil_clock::{Hlc, Lsn};

use crate::varint;

/// Bytes reserved for a record's length: a two-byte varint, padded if necessary.
const LENGTH_SHORT: usize = 2;
const LENGTH_SHORT_MAX: usize = (1 << 14) - 1;
/// Bytes reserved for the length of a large record.
const LENGTH_LONG: usize = 5;

/// A run of this many bytes accepts no more records, because a run is written as one frame, whose
/// length is limited.
const RUN_BYTES_MAX: usize = 16 << 20;

/// A record's LSN and timestamp, assigned together while its stripes are locked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stamp {
    /// The record's position in the shard's log.
    pub lsn: Lsn,
    /// The record's hybrid logical clock timestamp.
    pub hlc: Hlc,
}

/// Records with consecutive LSNs that fit in one frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Run {
    /// The stamp of the first record.
    pub base: Stamp,
    /// The number of records, which is at least 1.
    pub count: u32,
    /// The run's offset in the bytes of its batch.
    pub start: usize,
    /// The run's length in bytes.
    pub len: usize,
}

impl Run {
    /// The LSN of the run's last record.
    #[must_use]
    pub fn last_lsn(&self) -> Lsn {
        Lsn(self.base.lsn.0 + u64::from(self.count) - 1)
    }
}

/// The records that a worker passes to the log at the end of an event loop iteration.
#[derive(Default, Debug)]
pub struct LogBatch {
    /// Runs in order of LSN.
    pub runs: Vec<Run>,
    /// The encoded records of all runs.
    pub bytes: Vec<u8>,
}

impl LogBatch {
    /// The encoded effects of each record that starts at or after byte offset `from`.
    pub fn effects_from(&self, from: usize) -> impl Iterator<Item = &[u8]> {
        self.records_from(from).map(|(_, effects)| effects)
    }

    /// Like [`LogBatch::effects_from`], with the stamp of each record.
    pub fn records_from(&self, from: usize) -> impl Iterator<Item = (Stamp, &[u8])> {
        let runs = self.runs.iter().filter(move |run| run.start + run.len > from);
        let records = runs.flat_map(|run| {
            let end = run.start + run.len;
            let mut rest = &self.bytes[run.start..end];
            let Stamp { mut lsn, mut hlc } = run.base;
            std::iter::from_fn(move || {
                let start = end - rest.len();
                let len = usize::try_from(varint::take(&mut rest).ok()?).ok()?;
                let (mut record, behind) = rest.split_at_checked(len)?;
                rest = behind;
                hlc.0 += varint::take(&mut record).ok()?;
                let stamp = Stamp { lsn, hlc };
                lsn = lsn.next();
                Some((start, (stamp, record)))
            })
        });
        records.filter(move |(start, _)| *start >= from).map(|(_, record)| record)
    }

    /// The number of records in the batch.
    #[must_use]
    pub fn records(&self) -> usize {
        self.runs.iter().map(|run| run.count as usize).sum()
    }
}

/// One worker's unpublished records.
#[derive(Default, Debug)]
pub struct LogBuffer {
    batch: LogBatch,
    last: Option<Stamp>,
    open: Option<OpenRecord>,
}

#[derive(Clone, Copy, Debug)]
struct OpenRecord {
    start: usize,
    length_bytes: usize,
}

impl OpenRecord {
    /// Replaces the reserved bytes, which are too few if the size hint was too low.
    #[cold]
    fn put_long_length(self, bytes: &mut Vec<u8>, len: usize) {
        assert_eq!(len >> (7 * LENGTH_LONG), 0, "a record is shorter than 2^35 bytes");
        let mut length: [u8; LENGTH_LONG] =
            std::array::from_fn(|at| (len >> (7 * at)) as u8 | 0x80);
        length[LENGTH_LONG - 1] &= 0x7f;
        bytes.splice(self.start..self.start + self.length_bytes, length);
    }
}

impl LogBuffer {
    /// Opens a record with this stamp. `size_hint` estimates the size of its effects in bytes.
    #[inline]
    pub(crate) fn begin(&mut self, stamp: Stamp, size_hint: usize) {
        debug_assert!(self.open.is_none(), "a record is open");
        let start = self.batch.bytes.len();
        let previous = self.last.replace(stamp);
        let delta = match (previous, self.batch.runs.last_mut()) {
            (Some(previous), Some(run))
                if previous.lsn.next() == stamp.lsn && run.len < RUN_BYTES_MAX =>
            {
                run.count += 1;
                stamp.hlc.0 - previous.hlc.0
            }
            _ => {
                self.batch.runs.push(Run { base: stamp, count: 1, start, len: 0 });
                0
            }
        };
        let length_bytes =
            if size_hint + 16 < LENGTH_SHORT_MAX { LENGTH_SHORT } else { LENGTH_LONG };
        self.reserve(size_hint);
        self.batch.bytes.extend_from_slice(&[0; LENGTH_LONG]);
        self.batch.bytes.truncate(start + length_bytes);
        varint::put(&mut self.batch.bytes, delta);
        self.open = Some(OpenRecord { start, length_bytes });
    }

    /// Makes room for effects of about this size. The margin keeps a low hint, or the next record,
    /// from copying a large buffer.
    #[inline]
    pub(crate) fn reserve(&mut self, size_hint: usize) {
        self.batch.bytes.reserve(size_hint + size_hint / 4 + 32);
    }

    /// Takes over the only record of another buffer, gives it `stamp` and leaves it open.
    pub(crate) fn adopt(&mut self, stamp: Stamp, other: LogBuffer) {
        debug_assert!(self.open.is_none(), "a record is open");
        debug_assert_eq!(other.batch.records(), 1, "one transaction writes one record");
        let (start, record) = (self.batch.bytes.len(), other.batch.bytes);
        let length_bytes = 1 + record.iter().take_while(|&byte| byte & 0x80 != 0).count();
        if start == 0 {
            self.batch.bytes = record;
        } else {
            self.batch.bytes.extend_from_slice(&record);
        }
        // The record starts a run here as it did in `other`, so its HLC delta stays 0.
        self.batch.runs.push(Run { base: stamp, count: 1, start, len: 0 });
        self.last = Some(stamp);
        self.open = Some(OpenRecord { start, length_bytes });
    }

    /// The buffer to which the open record's effects are appended.
    #[inline]
    pub(crate) fn effects(&mut self) -> &mut Vec<u8> {
        debug_assert!(self.open.is_some(), "effects belong to a record");
        &mut self.batch.bytes
    }

    /// The effects appended since the open record had `len` bytes, or all of them if `len` is 0.
    pub(crate) fn effects_since(&self, len: usize) -> &[u8] {
        let Some(OpenRecord { start, length_bytes }) = self.open else { return &[] };
        if len > 0 {
            return &self.batch.bytes[start + len..];
        }
        let mut rest = &self.batch.bytes[start + length_bytes..];
        // Skip the HLC delta. This buffer encoded it, so decoding cannot fail.
        let _delta = varint::take(&mut rest);
        rest
    }

    /// Bytes of the open record so far.
    pub(crate) fn open_len(&self) -> usize {
        self.open.map_or(0, |open| self.batch.bytes.len() - open.start)
    }

    /// Ends the open record, if there is one.
    #[inline]
    pub(crate) fn finish(&mut self) {
        if let Some(open) = self.open.take() {
            self.close(open);
        }
    }

    fn close(&mut self, open @ OpenRecord { start, length_bytes }: OpenRecord) {
        let bytes = &mut self.batch.bytes;
        let len = bytes.len() - start - length_bytes;
        if length_bytes == LENGTH_SHORT && len <= LENGTH_SHORT_MAX {
            bytes[start..][..LENGTH_SHORT].copy_from_slice(&[len as u8 | 0x80, (len >> 7) as u8]);
        } else {
            open.put_long_length(bytes, len);
        }
        let end = bytes.len();
        let run = self.batch.runs.last_mut().expect("a record is part of a run");
        run.len = end - run.start;
    }

    /// The records that wait to be published.
    #[must_use]
    pub fn batch(&self) -> &LogBatch {
        &self.batch
    }

    /// Whether there is nothing to publish.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.batch.runs.is_empty()
    }

    /// Bytes that wait to be published.
    #[must_use]
    pub fn len(&self) -> usize {
        self.batch.bytes.len()
    }

    /// Returns the buffered records, and continues in `spare`, which is cleared to reuse its
    /// memory.
    pub fn take(&mut self, mut spare: LogBatch) -> LogBatch {
        assert!(self.open.is_none(), "records are whole when they are published");
        spare.runs.clear();
        spare.bytes.clear();
        self.last = None;
        std::mem::replace(&mut self.batch, spare)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stamp(lsn: u64, hlc: u64) -> Stamp {
        Stamp { lsn: Lsn(lsn), hlc: Hlc(hlc) }
    }

    fn record(buffer: &mut LogBuffer, stamp: Stamp, hint: usize, effects: &[u8]) {
        buffer.begin(stamp, hint);
        buffer.effects().extend_from_slice(effects);
        buffer.finish();
    }

    #[test]
    fn consecutive_records_make_one_run() {
        let mut buffer = LogBuffer::default();
        record(&mut buffer, stamp(5, 100), 3, b"abc");
        record(&mut buffer, stamp(6, 103), 1, b"d");
        record(&mut buffer, stamp(9, 110), 1, b"e");
        let batch = buffer.take(LogBatch::default());
        assert_eq!(batch.bytes, b"\x84\x00\x00abc\x82\x00\x03d\x82\x00\x00e");
        assert_eq!(
            batch.runs,
            [
                Run { base: stamp(5, 100), count: 2, start: 0, len: 10 },
                Run { base: stamp(9, 110), count: 1, start: 10, len: 4 },
            ]
        );
        assert!(buffer.is_empty());
    }

    #[test]
    fn a_record_adopted_from_another_buffer_can_be_extended() {
        for length in [3, 20_000] {
            let (mut buffer, mut other) = (LogBuffer::default(), LogBuffer::default());
            record(&mut buffer, stamp(5, 100), 1, b"a");
            record(&mut other, stamp(900, 7), 0, &vec![b'x'; length]);
            buffer.adopt(stamp(6, 103), other);
            assert_eq!(buffer.effects_since(0).len(), length);
            buffer.effects().push(b'y');
            buffer.finish();
            record(&mut buffer, stamp(7, 104), 1, b"b");
            let batch = buffer.take(LogBatch::default());
            let runs: Vec<_> = batch.runs.iter().map(|run| (run.base, run.count)).collect();
            assert_eq!(runs, [(stamp(5, 100), 1), (stamp(6, 103), 2)]);
            let records: Vec<_> = batch.effects_from(0).collect();
            assert_eq!((records[0], records[2]), (&b"a"[..], &b"b"[..]));
            assert_eq!((records[1].len(), records[1].last()), (length + 1, Some(&b'y')));
        }
    }

    #[test]
    fn a_run_that_has_grown_large_ends() {
        let mut buffer = LogBuffer::default();
        let large = vec![b'x'; RUN_BYTES_MAX];
        record(&mut buffer, stamp(1, 5), large.len(), &large);
        record(&mut buffer, stamp(2, 7), 1, b"y");
        record(&mut buffer, stamp(3, 8), 1, b"z");
        let batch = buffer.take(LogBatch::default());
        let runs: Vec<_> = batch.runs.iter().map(|run| (run.base, run.count)).collect();
        assert_eq!(runs, [(stamp(1, 5), 1), (stamp(2, 7), 2)]);
        assert_eq!(&batch.bytes[batch.runs[1].start..], b"\x82\x00\x00y\x82\x00\x01z");
    }

    #[test]
    fn a_record_that_outgrows_its_hint_gets_a_longer_length() {
        let mut buffer = LogBuffer::default();
        record(&mut buffer, stamp(1, 1), 0, &[b'x'; 20_000]);
        let batch = buffer.take(LogBatch::default());
        let len = 20_001u32;
        let expected: Vec<u8> =
            (0..5).map(|i| (len >> (7 * i)) as u8 & 0x7f | if i < 4 { 0x80 } else { 0 }).collect();
        assert_eq!(batch.bytes[..5], expected);
        assert_eq!(batch.runs[0].len, 5 + 20_001);
    }
}
