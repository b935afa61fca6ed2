//! Reads committed records back from the write-ahead log.

use std::io;

use trefoil_clock::Lsn;
use trefoil_log::{FsDisk, TailReader};
use trefoil_replica::data_dir::stream;
use trefoil_store::record::{DecodeError, Stamp};

use crate::context::Context;

const READ_BYTES: u64 = 256 << 10;

pub(super) struct Tail<'c> {
    context: &'c Context,
    role_generation: u64,
    reader: TailReader<FsDisk>,
}

/// The last record that is both committed and in the log files.
pub(super) fn committed(context: &Context, role_generation: u64) -> io::Result<Lsn> {
    context.check_leading(role_generation)?;
    let written = context.replica.log.written_end().map(|end| end.lsn);
    Ok(context.replica.released_in(role_generation, None).min(written).unwrap_or(Lsn::ZERO))
}

impl<'c> Tail<'c> {
    /// Fails if the log no longer has the records after `after`.
    pub(super) fn open(
        context: &'c Context,
        role_generation: u64,
        after: Lsn,
    ) -> io::Result<Tail<'c>> {
        context.check_leading(role_generation)?;
        let written = context
            .replica
            .log
            .written_end()
            .ok_or_else(|| io::Error::other("the log is not open"))?;
        let mut reader =
            TailReader::new(context.disk.clone(), context.replica.replication.identity(), stream());
        reader.seek(&written, after).map_err(io::Error::other)?;
        Ok(Tail { context, role_generation, reader })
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
        let up_to = up_to.min(committed(self.context, self.role_generation)?);
        let Some(written) = self.context.replica.log.written_end() else { return Ok(0) };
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
        result?;
        Ok(read.map_err(io::Error::other)?.bytes)
    }
}
