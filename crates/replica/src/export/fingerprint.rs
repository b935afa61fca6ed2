//! Identifies log records by their content. A rolled-back or copied node reuses their positions.

use crc_fast::{CrcAlgorithm, Digest};
use trefoil_clock::{Hlc, Lsn};
use trefoil_log::{RecordView, SnapshotReader, TailReader, list_snapshots};

use crate::Replica;
use crate::storage::data_dir::stream;

/// A summary of consecutive records. It detects accidents, not forgeries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fingerprint {
    /// The timestamp of the last record.
    pub hlc: Hlc,
    /// The CRC-64 of the records, as docs/formats/backup.md defines it.
    pub digest: u64,
}

/// Computes a [`Fingerprint`]. The result does not depend on how the records are grouped into runs.
pub struct Fingerprinter {
    digest: Digest,
    last: Option<Hlc>,
}

impl Default for Fingerprinter {
    fn default() -> Fingerprinter {
        Fingerprinter { digest: Digest::new(CrcAlgorithm::Crc64Nvme), last: None }
    }
}

impl Fingerprinter {
    /// Adds the next record.
    pub fn add(&mut self, record: &RecordView<'_>) {
        let header = [record.hlc.0, record.effects.len() as u64].map(u64::to_le_bytes);
        self.digest.update(header.as_flattened());
        self.digest.update(record.effects);
        self.last = Some(record.hlc);
    }

    /// None: no record was added.
    #[must_use]
    pub fn finish(self) -> Option<Fingerprint> {
        Some(Fingerprint { hlc: self.last?, digest: self.digest.finalize() })
    }
}

/// The fingerprint of the records after `after` and up to `last`. None: the log lacks some of them.
#[must_use]
pub fn of_log(replica: &Replica, after: Lsn, last: Lsn) -> Option<Fingerprint> {
    let disk = crate::single_leader::diverged::disk(&replica.settings).ok()?;
    let written = replica.log.written_end()?;
    let mut reader = TailReader::new(disk, replica.replication.identity(), stream());
    reader.seek(&written, after).inspect_err(|it| replica.on_log_error(it)).ok()?;
    let (mut fingerprinter, mut has_more) = (Fingerprinter::default(), true);
    while has_more {
        let read = reader.read(&written, last, u64::MAX, |run| {
            run.records().flatten().for_each(|record| fingerprinter.add(&record));
        });
        has_more = read.inspect_err(|it| replica.on_log_error(it)).ok()?.more;
    }
    fingerprinter.finish().filter(|_| reader.after() == last)
}

/// The timestamp of a record. None: it is not in the log.
#[must_use]
pub fn timestamp(replica: &Replica, lsn: Lsn) -> Option<Hlc> {
    of_log(replica, Lsn(lsn.0.checked_sub(1)?), lsn).map(|fingerprint| fingerprint.hlc)
}

/// Whether the data or a snapshot ends at this record, which need not be in the log any more.
#[must_use]
pub fn is_end_of_data(replica: &Replica, lsn: Lsn, hlc: Hlc) -> bool {
    let last = replica.keyspace.sequencer().last();
    let ends_snapshot = || {
        let disk = crate::single_leader::diverged::disk(&replica.settings).ok()?;
        let snapshots = list_snapshots(&disk).ok()?;
        let readers = snapshots.iter().filter_map(|it| SnapshotReader::open(&disk, &it.name).ok());
        Some(readers.map(|it| it.footer().end).any(|end| (end.lsn, end.hlc) == (lsn, hlc)))
    };
    (last.lsn, last.hlc) == (lsn, hlc) || ends_snapshot().unwrap_or(false)
}
