//! Reads committed records for a Redis replica or an RDB file, while the node keeps its role.

use std::io;
use std::thread;
use std::time::{Duration, Instant};

use trefoil_clock::Lsn;
use trefoil_log::FsDisk;
use trefoil_replica::single_leader::replication::Role;
use trefoil_replica::storage::committed_log::{self, Reach, Reader};
use trefoil_store::record::{DecodeError, Stamp};

use crate::context::Context;

const READ_BYTES: u64 = 256 << 10;
pub(super) const COMMIT_POLL: Duration = Duration::from_millis(5);
/// How long a file waits for its last record to be committed.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The purpose for which the log is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A Redis replica, which only the leader of an unsharded cluster serves.
    Replica,
    /// An RDB file for the data directory or a client, which any node with data can write.
    File,
}

/// The log, for as long as the node keeps its role.
#[derive(Clone, Copy)]
pub(super) struct LogView<'c> {
    pub(super) context: &'c Context,
    pub(super) role_generation: u64,
    pub(super) is_follower: bool,
    purpose: Purpose,
}

impl<'c> LogView<'c> {
    pub(super) fn new(context: &'c Context, purpose: Purpose) -> LogView<'c> {
        let replication = &context.replica.replication;
        let role_generation = replication.role_generation();
        let is_follower = purpose == Purpose::File && replication.role() == Role::Following;
        LogView { context, role_generation, is_follower, purpose }
    }

    pub(super) fn check_current(self) -> io::Result<()> {
        let replication = &self.context.replica.replication;
        if self.purpose == Purpose::Replica {
            self.context.check_leading(self.role_generation)?;
            return self.context.check_unsharded();
        }
        let role = if self.is_follower { Role::Following } else { Role::Leading };
        if replication.role() != role || replication.role_generation() != self.role_generation {
            return Err(io::Error::other("this node is loading data, or changing its role"));
        }
        if self.is_follower && !replication.is_ready() {
            return Err(io::Error::other("this follower has not caught up with its leader"));
        }
        if self.context.is_stopped() {
            return Err(io::Error::other("this node is shutting down"));
        }
        Ok(())
    }

    /// The last record that is committed and in the log files. It is zero while a leader waits for
    /// its lease, so that a Redis replica stays connected meanwhile.
    pub(super) fn end(self) -> io::Result<Lsn> {
        let end = committed_log::end(&self.context.replica);
        self.check_current()?;
        Ok(end.unwrap_or(Lsn::ZERO))
    }

    /// Waits until a record is committed and in the log files.
    pub(super) fn await_commit(
        self,
        lsn: Lsn,
        keep_alive: &mut dyn FnMut() -> io::Result<()>,
    ) -> io::Result<()> {
        let begun = Instant::now();
        while self.end()? < lsn {
            if self.purpose == Purpose::File && begun.elapsed() >= COMMIT_TIMEOUT {
                let text = format!("record {lsn} is not committed; check `trefoil status`");
                return Err(io::Error::other(text));
            }
            keep_alive()?;
            thread::sleep(COMMIT_POLL);
        }
        Ok(())
    }
}

pub(super) struct Tail<'c> {
    pub(super) log: LogView<'c>,
    reader: Reader<FsDisk>,
}

impl<'c> Tail<'c> {
    /// Fails if the log no longer has the records after `after`.
    pub(super) fn open(log: LogView<'c>, after: Lsn) -> io::Result<Tail<'c>> {
        log.check_current()?;
        let mut reader = Reader::new(log.context.disk.clone(), Reach::SinceTruncation);
        reader.seek(&log.context.replica, after).map_err(io::Error::other)?;
        Ok(Tail { log, reader })
    }

    /// The last record that was read.
    pub(super) fn position(&self) -> Lsn {
        self.reader.position()
    }

    /// Visits some of the committed records up to `up_to`. Returns their size in bytes.
    pub(super) fn read(
        &mut self,
        up_to: Lsn,
        mut visit: impl FnMut(Stamp, &[u8]) -> Result<(), DecodeError>,
    ) -> io::Result<u64> {
        let up_to = up_to.min(self.log.end()?);
        let mut result = Ok(());
        let read = self.reader.read(&self.log.context.replica, up_to, READ_BYTES, |run| {
            if result.is_ok() {
                result = run.records().flatten().try_for_each(|record| {
                    visit(Stamp { lsn: record.lsn, hlc: record.hlc }, record.effects)
                });
            }
        });
        // After a role change, the log may hold other records under the same LSNs.
        self.log.check_current()?;
        result.map_err(io::Error::other)?;
        Ok(read.map_err(io::Error::other)?.bytes)
    }
}
