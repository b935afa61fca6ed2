//! Produces the effects that bring a migration's target up to date.
//!
//! Groups are copied one at a time, as a fuzzy snapshot is, and the log is read between them. An
//! effect is sent if its group has been copied and the copy of its key does not include it.

use std::collections::BTreeMap;
use std::ops::Range;

use trefoil_clock::Lsn;
use trefoil_cluster::state::GROUP_SLOTS;
use trefoil_log::{Disk, TailReader, WrittenEnd};
use trefoil_store::record::codec::{TABLES, Table, decode_version};
use trefoil_store::record::{DecodeError, Effect};
use trefoil_store::slot::slot_of;
use trefoil_store::walk::{self, LargeEntry};

use super::context::{Gate, SlotContext};
use super::wait::{Halt, failed};
use crate::peers::link::Now;
use crate::replica::Replica;
use crate::storage::data_dir::stream;
use crate::storage::wal::LogPin;

const LOG_READ_BYTES: u64 = 256 << 10;
/// The capacity that an empty buffer keeps.
pub(super) const KEPT_BYTES: usize = 256 << 10;

/// The source's position in the moving groups and in its log.
pub(super) struct Transfer<D: Disk> {
    /// Effects that have not been sent yet.
    pub(super) batch: Vec<u8>,
    log: TailReader<D>,
    pin: LogPin,
    filter: Filter,
    /// The table and the index position at which the copy of the next group continues.
    cursor: (Table, u64),
    /// The last piece's large values that are not fully copied. The next one is last.
    large: Vec<LargeEntry>,
    /// Scratch space for a piece.
    encoded: Vec<u8>,
}

/// Selects the logged effects that the target lacks.
struct Filter {
    /// The groups that have been copied.
    copied: Range<u16>,
    /// The copied keys that were ahead of the log reader, and their versions.
    ahead: BTreeMap<(Table, Box<[u8]>), u64>,
}

impl<D: Disk> Transfer<D> {
    /// Retains the log from its current end.
    pub(super) fn new(replica: &Replica, disk: D, first_group: u16) -> Transfer<D> {
        Transfer {
            batch: Vec::new(),
            log: TailReader::new(disk, replica.replication.identity(), stream()),
            pin: replica.log.pin(replica.log.appended()),
            filter: Filter { copied: first_group..first_group, ahead: BTreeMap::new() },
            cursor: (0, 0),
            large: Vec::new(),
            encoded: Vec::new(),
        }
    }

    /// Starts reading the log after `start`, which precedes the copy.
    pub(super) fn seek(
        &mut self,
        replica: &Replica,
        written: &WrittenEnd,
        start: Lsn,
    ) -> Result<(), Halt> {
        self.log.seek(written, start).inspect_err(|it| replica.on_log_error(it)).map_err(failed)
    }

    /// The first group that is not fully copied.
    pub(super) fn next_group(&self) -> u16 {
        self.filter.copied.end
    }

    /// Copies the next piece of the next group and returns its size, or `None` at the group's end.
    pub(super) fn copy(&mut self, context: &SlotContext, now: Now) -> Result<Option<usize>, Halt> {
        let (keyspace, group) = (&context.replica.keyspace, self.next_group());
        if let Some(large) = self.large.last_mut() {
            if !large.encode_part(&mut self.encoded) {
                self.large.pop();
            }
        } else if let Some(table) = (self.cursor.0..TABLES).find(|it| keyspace.has_table(*it)) {
            let place = if table == self.cursor.0 { self.cursor.1 } else { 0 };
            let piece = context.in_gate(now, Gate::Read, |_, _| {
                Ok(walk::piece(keyspace, table, group, place, Lsn::ZERO, &mut self.encoded))
            })?;
            self.cursor = piece.next_place.map_or((table + 1, 0), |place| (table, place));
            self.large = piece.large;
            self.large.reverse();
        } else {
            self.cursor = (0, 0);
            self.filter.copied.end = group + 1;
            return Ok(None);
        }
        self.filter.on_copied(&self.encoded, self.log.after(), &mut self.batch).map_err(failed)?;
        let bytes = self.encoded.len();
        self.encoded.clear();
        self.encoded.shrink_to(KEPT_BYTES);
        Ok(Some(bytes))
    }

    /// The last record that has been read from the log.
    pub(super) fn read_lsn(&self) -> Lsn {
        self.log.after()
    }

    /// Takes the effects of some of the records up to `end`.
    pub(super) fn read_log(
        &mut self,
        replica: &Replica,
        written: &WrittenEnd,
        end: Lsn,
    ) -> Result<(), Halt> {
        let mut result = Ok(());
        let read = self.log.read(written, end, LOG_READ_BYTES, |run| {
            if result.is_ok() {
                result = run.records().try_for_each(|record| {
                    let record = record.map_err(failed)?;
                    self.filter.on_logged(record.lsn, record.effects, &mut self.batch)
                });
            }
        });
        read.inspect_err(|it| replica.on_log_error(it)).map_err(failed)?;
        result
    }

    /// Releases the log that has been read, and forgets the keys that are no longer ahead of it.
    pub(super) fn release_log(&mut self) {
        let after = self.log.after();
        self.pin.advance(after);
        self.filter.ahead.retain(|_, version| *version > after.0);
    }
}

impl Filter {
    /// Appends the effects of a piece to `out`, while the log has been read up to `read`.
    fn on_copied(
        &mut self,
        mut piece: &[u8],
        read: Lsn,
        out: &mut Vec<u8>,
    ) -> Result<(), DecodeError> {
        while !piece.is_empty() {
            let version = decode_version(&mut piece)?;
            let before = piece;
            let effect = Effect::decode(&mut piece)?;
            out.extend_from_slice(&before[..before.len() - piece.len()]);
            if let Some((table, key)) = effect.key().filter(|_| version > read.0) {
                self.ahead.insert((table, key.into()), version);
            }
        }
        Ok(())
    }

    /// Appends the effects of a record that the target lacks to `out`.
    fn on_logged(&self, lsn: Lsn, mut effects: &[u8], out: &mut Vec<u8>) -> Result<(), Halt> {
        while !effects.is_empty() {
            let before = effects;
            let effect = Effect::decode(&mut effects).map_err(failed)?;
            if matches!(effect, Effect::Flush { .. } | Effect::Swap { .. }) {
                return Err(failed("a database of the source was flushed"));
            }
            let Some((table, key)) = effect.key() else { continue };
            let is_included = || {
                let ahead = (!self.ahead.is_empty()).then(|| self.ahead.get(&(table, key.into())));
                ahead.flatten().is_some_and(|version| *version >= lsn.0)
            };
            if self.copied.contains(&(slot_of(key) / GROUP_SLOTS)) && !is_included() {
                out.extend_from_slice(&before[..before.len() - effects.len()]);
            }
        }
        Ok(())
    }
}
