//! The committed end of this node's log, and the reader with which backups, the changes feed and
//! Redis replicas read up to it.
//!
//! A failover can truncate the log and reuse its LSNs. A caller therefore notes the role generation
//! before it calls [`end`], and discards what it has read if the generation has changed afterwards.
//! A follower can truncate records that it has not applied without such a change.
//!
//! Invariant: a reader delivers well-formed runs with consecutive LSNs from its position.

use thiserror::Error;
use trefoil_clock::{Lsn, Shards};
use trefoil_log::{Disk, Run, RunError, TailError, TailRead, TailReader, WrittenEnd};

use crate::Replica;
use crate::single_leader::replication::Role;
use crate::storage::data_dir::stream;
use crate::storage::log_reader::Open;
pub use crate::storage::log_reader::{Reach, Reader};

/// The last record that is committed, can no longer be voided, and is in this node's log files.
/// `None`: the node has no valid data now, or it leads without a lease.
#[must_use]
pub fn end(replica: &Replica) -> Option<Lsn> {
    let replication = &replica.replication;
    let generation = replication.role_generation();
    if replica.merging.is_incomplete(replica) || replica.topology().is_witness() {
        return None;
    }
    let appended = replica.log.appended();
    let committed = match replication.role() {
        Role::Leading if replica.control_plane.lease.holds() => replica.released(),
        Role::Following => {
            // The published commit position is no substitute: a truncation does not lower it.
            let applied = replica.keyspace.sequencer().last_lsn();
            // A follower that is ready after that read has applied only committed records.
            replication.is_ready().then_some(applied)?
        }
        _ => return None,
    };
    // Read last: a record is listed as provisional before it is in the log.
    let confirmed = replica.keyspace.provisional().map_or(appended, |it| it.confirmed(Shards::ALL));
    (replication.role_generation() == generation).then_some(committed.min(appended).min(confirmed))
}

/// Why committed records cannot be read.
#[derive(Debug, Error)]
pub enum ReadError {
    /// The log thread has not published the log's extent yet.
    #[error("the log is not open")]
    NotOpen,
    /// The records are gone, or a file is damaged or unreadable. The scrubber has been notified.
    #[error(transparent)]
    Log(#[from] TailError),
    /// A frame has a valid checksum, but one of its runs cannot be decoded.
    #[error(transparent)]
    Malformed(#[from] RunError),
}

impl<D: Disk> Reader<D> {
    /// Creates a reader that is positioned before the first record.
    pub fn new(disk: D, reach: Reach) -> Reader<D> {
        Reader { disk, reach, position: Lsn::ZERO, open: None }
    }

    /// The record after which the next read starts.
    pub fn position(&self) -> Lsn {
        self.position
    }

    /// Forgets the place in the files, so that the next seek or read finds it again.
    pub fn close(&mut self) {
        self.open = None;
    }

    /// Positions the reader after a record. This costs nothing if it is already there.
    ///
    /// # Errors
    /// The log no longer has the records after `after`, or cannot be read.
    pub fn seek(&mut self, replica: &Replica, after: Lsn) -> Result<(), ReadError> {
        if self.position != after {
            (self.position, self.open) = (after, None);
        }
        let written = self.written(replica)?;
        self.open = Some(self.take_open(replica, &written)?);
        Ok(())
    }

    /// Delivers about `bytes_max` bytes of the runs after the position, up to and including record
    /// `up_to`. [`end`] must have returned `up_to` or a later record.
    ///
    /// # Errors
    /// The runs delivered before the error are valid, and the position includes them.
    pub fn read(
        &mut self,
        replica: &Replica,
        up_to: Lsn,
        bytes_max: u64,
        mut deliver: impl FnMut(Run<'_>),
    ) -> Result<TailRead, ReadError> {
        let written = self.written(replica)?;
        let mut open = self.take_open(replica, &written)?;
        let mut malformed = None;
        let read = open.tail.read(&written, up_to, bytes_max, |run| {
            malformed = malformed.or_else(|| run.records().find_map(Result::err));
            if malformed.is_none() {
                assert_eq!(run.header.base_lsn, self.position.next(), "runs are consecutive");
                self.position = run.header.last_lsn();
                assert!(self.position <= up_to, "a read stops at the committed end");
                deliver(run);
            }
        });
        let read = read.inspect_err(|error| replica.on_log_error(error))?;
        if let Some(error) = malformed {
            return Err(error.into());
        }
        self.open = Some(open);
        Ok(read)
    }

    /// The part of the log in which the record after the position is sought.
    fn written(&self, replica: &Replica) -> Result<WrittenEnd, ReadError> {
        let written = replica.log.written_end().ok_or(ReadError::NotOpen)?;
        Ok(match self.reach {
            Reach::SinceTruncation => written,
            Reach::AcrossTruncations => {
                let voids = &replica.log.changes_hold.layout().voids;
                written.branch_after(voids, stream(), self.position)
            }
        })
    }

    /// Takes the place in the files, and seeks if there is none. A caller that fails drops it.
    fn take_open(&mut self, replica: &Replica, written: &WrittenEnd) -> Result<Open<D>, TailError> {
        let truncate_frame = written.floor.truncate_frame;
        if let Some(open) = self.open.take()
            && (self.reach == Reach::SinceTruncation || open.truncate_frame == truncate_frame)
        {
            assert_eq!(open.tail.after(), self.position, "an open reader is at its position");
            return Ok(open);
        }
        let mut tail = TailReader::new(self.disk.clone(), replica.replication.identity(), stream());
        tail.seek(written, self.position).inspect_err(|error| replica.on_log_error(error))?;
        Ok(Open { tail, truncate_frame })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use trefoil_clock::{Epoch, Hlc};
    use trefoil_log::{FaultDisk, Positions, RunBuilder, Writer, WriterOptions, recover};

    use super::*;
    use crate::host::NoHost;
    use crate::storage::data_dir::SHARD;
    use crate::storage::wal::Extent;

    /// A leader whose log the test writes.
    struct Log {
        replica: Arc<Replica>,
        disk: FaultDisk,
        writer: Writer<FaultDisk>,
    }

    impl Log {
        fn new() -> Log {
            let (replica, disk) = (Replica::for_tests(NoHost), FaultDisk::new());
            let identity = replica.replication.identity();
            let start = Positions::from_iter([(stream(), Lsn::ZERO)]);
            let empty = recover(&disk, identity, &start, |_| Ok(())).expect("an empty disk");
            let writer = Writer::open(disk.clone(), identity, empty.end, WriterOptions::default());
            Log { replica, disk, writer: writer.expect("a healthy disk") }
        }

        /// Appends one record. Its run claims to have `count`.
        fn append(&mut self, effects: &[u8], count: u32) {
            let lsn = self.writer.appended(stream()).next();
            let mut builder = RunBuilder::new(stream(), Epoch(1), lsn, Hlc(lsn.0));
            builder.push(Hlc(lsn.0), effects);
            let mut run = builder.run();
            run.header.count = count;
            self.writer.append_runs(&[run]).expect("a healthy disk");
            self.writer.sync().expect("a healthy disk");
            let (log, end) = (&self.replica.log, self.writer.written_end(stream()));
            log.changes_hold.set_layout(self.writer.layout());
            log.set_extent(Extent { end, end_bytes: self.writer.log_bytes(), floor_bytes: 0 });
            log.set_progress(end.lsn, end.lsn);
        }

        /// The effects of the records that one read delivers.
        fn read(&self, reader: &mut Reader<FaultDisk>) -> Result<Vec<u8>, ReadError> {
            let (end, mut effects) = (end(&self.replica).expect("a leader"), Vec::new());
            reader.read(&self.replica, end, u64::MAX, |run| {
                effects.extend(run.records().flatten().flat_map(|record| record.effects));
            })?;
            Ok(effects)
        }
    }

    #[test]
    fn a_commit_position_from_before_a_truncation_does_not_commit_new_records() {
        let replica = Replica::for_tests(NoHost);
        replica.keyspace.sequencer().next(1);
        replica.log.set_progress(Lsn(5), Lsn(5));
        replica.replication.set_role(Role::Following);
        replica.replication.set_ready(true);
        // The position is from before a truncation, and records 2 to 5 were received after it.
        replica.replication.set_commit(Lsn(9));
        assert_eq!(end(&replica), Some(Lsn(1)));
        replica.hide();
        assert_eq!(end(&replica), None);
    }

    #[test]
    fn a_leader_has_no_end_without_its_lease() {
        let mut log = Log::new();
        log.append(b"a", 1);
        assert_eq!(end(&log.replica), Some(Lsn(1)));
        log.replica.control_plane.lease.require();
        assert_eq!(end(&log.replica), None);
    }

    #[test]
    fn a_malformed_run_is_an_error_every_time_it_is_read() {
        let mut log = Log::new();
        log.append(b"a", 1);
        log.append(b"b", 2);
        log.append(b"c", 1);
        let mut reader = Reader::new(log.disk.clone(), Reach::SinceTruncation);
        for _ in 0..2 {
            assert!(matches!(log.read(&mut reader), Err(ReadError::Malformed(_))));
            assert_eq!(reader.position(), Lsn(1));
        }
    }

    #[test]
    fn only_a_reader_across_truncations_reads_the_records_before_one() {
        let mut log = Log::new();
        log.append(b"a", 1);
        log.append(b"x", 1);
        log.writer.truncate_stream(SHARD, Lsn(1)).expect("a healthy disk");
        log.append(b"b", 1);
        let mut reader = Reader::new(log.disk.clone(), Reach::SinceTruncation);
        assert!(matches!(log.read(&mut reader), Err(ReadError::Log(TailError::Gone { .. }))));
        let mut reader = Reader::new(log.disk.clone(), Reach::AcrossTruncations);
        assert_eq!(log.read(&mut reader).expect("it survived"), b"a");
        assert_eq!(log.read(&mut reader).expect("it follows"), b"b");
    }
}
