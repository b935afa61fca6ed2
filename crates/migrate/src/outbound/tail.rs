//! Reads committed records back from the write-ahead log.

use std::io;

use trefoil_clock::Lsn;
use trefoil_log::{FsDisk, TailReader};
use trefoil_replica::data_dir::stream;
use trefoil_replica::replication::Role;
use trefoil_store::record::{DecodeError, Stamp};

use crate::context::Context;

const READ_BYTES: u64 = 256 << 10;

/// The purpose for which the log is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reader {
    /// A Redis replica, which only the leader of an unsharded cluster serves.
    Replica,
    /// The RDB file in the data directory, which a follower can write too.
    Save,
}

/// The log, for as long as the node keeps its role.
#[derive(Clone, Copy)]
pub(super) struct LogView<'c> {
    pub(super) context: &'c Context,
    pub(super) role_generation: u64,
    pub(super) is_follower: bool,
    reader: Reader,
}

impl<'c> LogView<'c> {
    pub(super) fn new(context: &'c Context, reader: Reader) -> LogView<'c> {
        let replication = &context.replica.replication;
        let role_generation = replication.role_generation();
        let is_follower = reader == Reader::Save && replication.role() == Role::Following;
        LogView { context, role_generation, is_follower, reader }
    }

    pub(super) fn check_current(self) -> io::Result<()> {
        let replication = &self.context.replica.replication;
        if self.reader == Reader::Replica {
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

    /// The last record that is committed and in the log files.
    pub(super) fn end(self) -> io::Result<Lsn> {
        let replica = &self.context.replica;
        let committed = match self.is_follower {
            // If the follower is ready after this, it has applied only committed records.
            true => Some(replica.keyspace.sequencer().last_lsn()),
            false => replica.released_in(self.role_generation, None),
        };
        self.check_current()?;
        Ok(committed.min(replica.log.written_end().map(|end| end.lsn)).unwrap_or(Lsn::ZERO))
    }
}

pub(super) struct Tail<'c> {
    pub(super) log: LogView<'c>,
    reader: TailReader<FsDisk>,
}

impl<'c> Tail<'c> {
    /// Fails if the log no longer has the records after `after`.
    pub(super) fn open(log: LogView<'c>, after: Lsn) -> io::Result<Tail<'c>> {
        log.check_current()?;
        let context = log.context;
        let written = context
            .replica
            .log
            .written_end()
            .ok_or_else(|| io::Error::other("the log is not open"))?;
        let mut reader =
            TailReader::new(context.disk.clone(), context.replica.replication.identity(), stream());
        reader
            .seek(&written, after)
            .inspect_err(|it| context.replica.on_log_error(it))
            .map_err(io::Error::other)?;
        Ok(Tail { log, reader })
    }

    /// The last record that was read.
    pub(super) fn position(&self) -> Lsn {
        self.reader.after()
    }

    /// Visits some of the committed records up to `up_to`. Returns their size in bytes.
    pub(super) fn read(
        &mut self,
        up_to: Lsn,
        mut visit: impl FnMut(Stamp, &[u8]) -> Result<(), DecodeError>,
    ) -> io::Result<u64> {
        let up_to = up_to.min(self.log.end()?);
        let Some(written) = self.log.context.replica.log.written_end() else { return Ok(0) };
        let mut result = Ok(());
        let read = self.reader.read(&written, up_to, READ_BYTES, |run| {
            if result.is_ok() {
                result = run.records().try_for_each(|record| {
                    let record = record.map_err(io::Error::other)?;
                    visit(Stamp { lsn: record.lsn, hlc: record.hlc }, record.effects)
                        .map_err(io::Error::other)
                });
            }
        });
        let read = read.inspect_err(|it| self.log.context.replica.on_log_error(it));
        result?;
        Ok(read.map_err(io::Error::other)?.bytes)
    }
}
