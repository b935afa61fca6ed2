//! Copies a leader's committed records from its write-ahead log to the location.

use std::sync::Arc;

use trefoil_clock::{EpochTable, Lsn};
use trefoil_log::{FsDisk, TailError, TailReader, put_run};
use trefoil_replica::data_dir::stream;
use trefoil_replica::export;

use super::Context;
use super::base::LastBase;
use crate::error::{Error, Result};
use crate::inventory::Inventory;
use crate::layout::{self, FILE_BYTES, Segment};
use crate::point::{Point, now_ms};
use crate::timeline::END_OF_TIME;

/// Archives the log for as long as the node keeps its role.
pub(super) struct Shipper {
    context: Arc<Context>,
    stream: String,
    role_generation: u64,
    /// The next segment starts after this record.
    archived: Lsn,
    /// The archive has no gap after this record.
    unbroken_since: Lsn,
    previous: Option<Segment>,
    is_head_stale: bool,
    /// Kept between uploads, because seeking can be slow.
    reader: Option<TailReader<FsDisk>>,
}

impl Shipper {
    /// Finds the end of this history in the location, and the base backup that leads to it.
    pub(super) fn resume(context: &Arc<Context>) -> Result<(Shipper, Option<LastBase>)> {
        let Context { replica, location, .. } = &**context;
        let (role_generation, source) = (replica.replication.role_generation(), context.source());
        let inventory = Inventory::read(location)?;
        inventory.check_owner(location, &source)?;
        let timeline = inventory.timeline(&source);
        let (epochs, end) = (replica.replication.epochs(), replica.log.appended());
        let shared =
            timeline.segments.iter().filter_map(|it| Some((shared_end(it, &epochs, end)?, *it)));
        let newest = shared.max_by_key(|(lsn, _)| *lsn);
        let base = timeline.bases.iter().rfind(|base| epochs.holds(base.end(), end));
        // A log that was never archived starts now. A manual backup may be far too old to continue.
        let scheduled_end = base.filter(|base| base.backup.scheduled).map(|base| base.end().lsn);
        let archived = newest.map(|(lsn, _)| lsn).or(scheduled_end).unwrap_or(end);
        let connected = timeline.walk_back(epochs.position(archived), END_OF_TIME).ok();
        replica.log.backup_hold.set_archived(archived);
        let newest_write = newest.map(|(_, segment)| segment.last).or(base.map(|it| it.part.end));
        replica.backup.update_archive(|status| {
            status.lsn = archived;
            status.newest_write_ms = newest_write.map(|it| it.hlc.millis());
        });
        let shipper = Shipper {
            context: Arc::clone(context),
            stream: source.stream.clone(),
            role_generation,
            archived,
            unbroken_since: connected.map_or(archived, |plan| plan.base.end().lsn),
            previous: newest.map(|(_, segment)| segment),
            is_head_stale: false,
            reader: None,
        };
        let base = base.map(|it| LastBase {
            id: it.backup.id.clone(),
            started_ms: it.backup.started_ms,
            end: it.end().lsn,
        });
        Ok((shipper, base))
    }

    pub(super) fn is_current(&self) -> bool {
        let replication = &self.context.replica.replication;
        replication.is_leading() && replication.role_generation() == self.role_generation
    }

    pub(super) fn is_caught_up(&self) -> bool {
        export::committed(&self.context.replica).is_none_or(|lsn| lsn <= self.archived)
    }

    pub(super) fn unbroken_since(&self) -> Lsn {
        self.unbroken_since
    }

    /// Uploads the records that are committed now.
    pub(super) fn ship(&mut self) -> Result<()> {
        let context = Arc::clone(&self.context);
        let started_ms = now_ms();
        let Some(committed) = export::committed(&context.replica) else { return Ok(()) };
        while self.archived < committed {
            let read = self.read_segment(committed);
            // After a role change, the log may hold other records under the same LSNs.
            if !self.is_current() {
                return Ok(());
            }
            match read {
                Ok(Some((segment, content))) => {
                    context.location.write(&segment.path(&self.stream), &content)?;
                    self.archived = segment.end().lsn;
                    self.previous = Some(segment);
                    self.is_head_stale = true;
                    context.on_archived(&segment);
                }
                Ok(None) => return Ok(()),
                Err(error @ (TailError::Gone { .. } | TailError::Damaged { .. })) => {
                    self.skip_to(committed, &error);
                }
                Err(error) => return Err(Error::Source(error.to_string())),
            }
        }
        if let Some(head) = self.previous.filter(|_| self.is_head_stale) {
            context.location.write(&layout::head(&self.stream), head.file_name().as_bytes())?;
            self.is_head_stale = false;
        }
        context.replica.backup.update_archive(|status| status.complete_ms = Some(started_ms));
        Ok(())
    }

    /// Reads the next records of one epoch.
    fn read_segment(
        &mut self,
        committed: Lsn,
    ) -> std::result::Result<Option<(Segment, Vec<u8>)>, TailError> {
        let Context { replica, disk, .. } = &*self.context;
        let Some(written) = replica.log.written_end() else { return Ok(None) };
        let mut reader = match self.reader.take() {
            Some(reader) if reader.after() == self.archived => reader,
            _ => {
                let mut reader =
                    TailReader::new(disk.clone(), replica.replication.identity(), stream());
                reader.seek(&written, self.archived)?;
                reader
            }
        };
        let epochs = replica.replication.epochs();
        let up_to = last_of_epoch(&epochs, self.archived.next(), committed);
        let mut content = self.previous.map(|it| it.file_name()).unwrap_or_default().into_bytes();
        content.push(b'\n');
        let (mut times, mut has_more) = (None, true);
        while has_more && content.len() < FILE_BYTES {
            let room = (FILE_BYTES - content.len()) as u64;
            let read = reader.read(&written, up_to, room, |run| {
                for record in run.records().flatten() {
                    times.get_or_insert((record.hlc, record.hlc)).1 = record.hlc;
                }
                put_run(&run, &mut content);
            });
            has_more = read?.more;
        }
        let (after, position) = (epochs.position(self.archived), epochs.position(reader.after()));
        self.reader = Some(reader);
        Ok(times.map(|(first_hlc, hlc)| {
            (Segment { after, first_hlc, last: Point { position, hlc } }, content)
        }))
    }

    fn skip_to(&mut self, lsn: Lsn, cause: &TailError) {
        tracing::error!(
            "the log archive has a gap from record {} to {lsn}: {cause}. A new base backup will close it",
            self.archived.next()
        );
        (self.archived, self.unbroken_since) = (lsn, lsn);
        let replica = &self.context.replica;
        replica.log.backup_hold.set_archived(lsn);
        replica.backup.update_archive(|status| {
            status.gaps += 1;
            status.lsn = lsn;
            status.is_restorable = false;
        });
    }
}

/// The last record of a segment that belongs to this history, which ends at `end`.
fn shared_end(segment: &Segment, epochs: &EpochTable, end: Lsn) -> Option<Lsn> {
    let first = segment.after.lsn.next();
    (first <= end && segment.contains(epochs.position(first)))
        .then(|| last_of_epoch(epochs, first, end.min(segment.end().lsn)))
}

/// The last record up to `limit` that has the same epoch as `lsn`.
fn last_of_epoch(epochs: &EpochTable, lsn: Lsn, limit: Lsn) -> Lsn {
    let next = epochs.entries().iter().find(|entry| entry.first_lsn > lsn);
    next.map_or(limit, |next| limit.min(Lsn(next.first_lsn.0 - 1)))
}
