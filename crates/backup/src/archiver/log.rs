//! Copies a leader's committed records from its write-ahead log to a branch of the archive.
//!
//! Some stores allow only one write a second to a name, so one claim announces a batch of segments.
//! The claim is read again before each of them: an overtaken writer adds at most one more segment.

use std::sync::Arc;

use trefoil_clock::{Lsn, Position};
use trefoil_log::{FsDisk, TailError, put_run};
use trefoil_replica::Replica;
use trefoil_replica::export::fingerprint::{self, Fingerprinter};
use trefoil_replica::storage::committed_log::{self, Reach, ReadError, Reader};

use super::Context;
use super::base::LastBase;
use crate::branch::{Announced, BranchClaim, BranchMatch};
use crate::error::{Error, Result};
use crate::layout::{self, FILE_BYTES, Segment, last_of_epoch};
use crate::point::{Point, now_ms};
use crate::timeline::{Base, END_OF_TIME, Timeline};

/// The most segments that one claim announces. All but the first are read from the log twice.
const BATCH_SEGMENTS: usize = 64;

/// Archives the log for as long as the node keeps its role and its branch.
pub(super) struct Shipper {
    context: Arc<Context>,
    stream: String,
    role_generation: u64,
    /// The branch's claim, as this node last wrote or verified it.
    claim: Option<BranchClaim>,
    /// This node has announced the segments up to this record in `claim`.
    announced: Lsn,
    /// The next segment starts after this record.
    archived: Lsn,
    /// The archive has no gap after this record.
    unbroken_since: Lsn,
    previous: Option<Segment>,
    is_head_stale: bool,
    /// Kept between uploads, because seeking can be slow.
    reader: Reader<FsDisk>,
}

/// The result of a round of uploads.
#[derive(PartialEq, Eq)]
pub(super) enum Shipped {
    Done,
    /// Another writer has replaced the claim, so the branch must be compared with the log again.
    Overtaken,
}

/// None: the log has no further records.
type Read<T> = std::result::Result<Option<T>, ReadError>;

/// A segment that has been read from the log.
struct Upload {
    segment: Segment,
    digest: u64,
    content: Vec<u8>,
}

impl Upload {
    fn announced(&self) -> Announced {
        let Segment { after, last, .. } = self.segment;
        Announced {
            after: after.lsn,
            last: last.position.lsn,
            hlc: last.hlc.0,
            digest: self.digest,
        }
    }
}

impl Shipper {
    /// Starts an empty branch after the record `committed`.
    pub(super) fn new(
        context: &Arc<Context>,
        stream: String,
        generation: u64,
        committed: Lsn,
    ) -> Shipper {
        context.on_position(committed, None);
        context.replica.backup.update_archive(|status| status.newest_write_ms = None);
        Shipper {
            context: Arc::clone(context),
            stream,
            role_generation: generation,
            claim: None,
            announced: Lsn::ZERO,
            archived: committed,
            unbroken_since: committed,
            previous: None,
            is_head_stale: false,
            reader: Reader::new(context.disk.clone(), Reach::SinceTruncation),
        }
    }

    /// Continues at the end of this history in the branch. Returns the base backup that leads
    /// there.
    pub(super) fn resume(&mut self, matched: &BranchMatch) -> Option<LastBase> {
        let BranchMatch { survey, log, is_verified, .. } = matched;
        let (committed, base) = (self.archived, survey.base(log));
        // A log that was never archived starts now. A manual backup may be far too old to continue.
        let scheduled_end = base.filter(|it| it.scheduled).map(|it| it.parts[0].end.position.lsn);
        let archived = survey.shared.map(|(lsn, _)| lsn).or(scheduled_end);
        if let Some((lsn, segment)) = survey.shared {
            let is_inside = segment.after.lsn < lsn && lsn <= segment.end().lsn;
            assert!(is_inside, "the last shared record is in its segment");
        }
        self.claim.clone_from(&survey.claim);
        self.archived = archived.unwrap_or(committed);
        self.previous = survey.shared.map(|(_, segment)| segment);
        let mut bases: Vec<Base<'_>> =
            survey.backups.iter().map(|backup| Base { backup, part: &backup.parts[0] }).collect();
        bases.sort_by_key(|base| base.end());
        let source = self.context.source(&self.stream);
        let timeline =
            Timeline { source: &source, is_sharded: false, bases, segments: &survey.spans };
        let connected = timeline.walk_back(log.epochs.position(self.archived), END_OF_TIME).ok();
        self.unbroken_since = connected.map_or(self.archived, |plan| plan.base.end().lsn);
        let newest_write = self.previous.map(|it| it.last).or(base.map(|it| it.parts[0].end));
        self.context.on_position(self.archived, self.previous.as_ref());
        self.context.replica.backup.update_archive(|status| {
            status.newest_write_ms = newest_write.map(|it| it.hlc.millis());
        });
        let base = base.map(LastBase::of);
        if archived.is_none() || *is_verified {
            return base;
        }
        // Records that may belong to another history must not lead to this one's.
        (self.previous, self.unbroken_since) = (None, self.archived);
        if self.archived < committed {
            self.skip_to(committed, "the last archived record is damaged or has left the log");
            return base;
        }
        None
    }

    pub(super) fn stream(&self) -> &str {
        &self.stream
    }

    pub(super) fn is_current(&self) -> bool {
        let replication = &self.context.replica.replication;
        replication.is_leading() && replication.role_generation() == self.role_generation
    }

    pub(super) fn is_caught_up(&self) -> bool {
        committed_log::end(&self.context.replica).is_none_or(|lsn| lsn <= self.archived)
    }

    pub(super) fn unbroken_since(&self) -> Lsn {
        assert!(self.unbroken_since <= self.archived, "the last gap precedes the archived end");
        self.unbroken_since
    }

    /// The branch is known to be this log's history up to this record. None: it is not claimed yet.
    pub(super) fn claimed(&self) -> Option<Lsn> {
        let Context { replica, .. } = &*self.context;
        let is_own = |claim: &&BranchClaim| {
            replica.replication.epochs().holds(claim.position, replica.log.appended())
        };
        self.claim.as_ref().filter(is_own).map(|claim| claim.position.lsn)
    }

    /// The newest segment and all later ones start at or after this position.
    pub(super) fn log_from(&self) -> Position {
        let archived = || self.context.replica.replication.position(self.archived);
        self.previous.map_or_else(archived, |segment| segment.after)
    }

    /// Accepts a claim that another writer has made for the same history.
    pub(super) fn adopt(&mut self, claim: Option<BranchClaim>) {
        (self.claim, self.announced) = (claim, Lsn::ZERO);
    }

    /// Uploads the records that are committed now.
    pub(super) fn ship(&mut self) -> Result<Shipped> {
        let context = Arc::clone(&self.context);
        let started_ms = now_ms();
        let Some(committed) = committed_log::end(&context.replica) else {
            return Ok(Shipped::Done);
        };
        let is_idle = self.archived >= committed;
        if is_idle && !self.holds_claim()? {
            return Ok(Shipped::Overtaken);
        }
        while self.archived < committed {
            let read = self.read_next(committed);
            // After a role change, the log may hold other records under the same LSNs.
            if !self.is_current() {
                return Ok(Shipped::Done);
            }
            match read {
                Ok(Some((upload, batch))) if !self.upload(&upload, &batch)? => {
                    return Ok(Shipped::Overtaken);
                }
                Ok(Some(_)) => {}
                Ok(None) | Err(ReadError::NotOpen) => return Ok(Shipped::Done),
                Err(
                    error @ (ReadError::Log(TailError::Gone { .. } | TailError::Damaged { .. })
                    | ReadError::Malformed(_)),
                ) => {
                    self.skip_to(committed, &error.to_string());
                }
                Err(error) => return Err(Error::Source(error.to_string())),
            }
        }
        if self.claimed() < Some(self.archived) && self.is_current() {
            let position = context.replica.replication.position(self.archived);
            let hlc = fingerprint::timestamp(&context.replica, self.archived).map(|hlc| hlc.0);
            if !self.announce(position, hlc, None, Vec::new())? {
                return Ok(Shipped::Overtaken);
            }
        }
        if let Some(head) = self.previous.filter(|_| self.is_head_stale) {
            context.location.write(&layout::head(&self.stream), head.file_name().as_bytes())?;
            self.is_head_stale = false;
        }
        context.replica.backup.update_archive(|status| status.complete_ms = Some(started_ms));
        Ok(Shipped::Done)
    }

    fn holds_claim(&self) -> Result<bool> {
        Ok(BranchClaim::read(&self.context.location, &self.stream)?.value == self.claim)
    }

    /// Claims `batch` unless it is empty, and stores a segment. Returns false if another writer has
    /// replaced the claim.
    fn upload(&mut self, upload: &Upload, batch: &[Announced]) -> Result<bool> {
        let Upload { segment, content, .. } = upload;
        assert_eq!(segment.after.lsn, self.archived, "a segment continues the archive");
        assert!(self.archived < segment.end().lsn, "a segment has records");
        debug_assert!(segment.decode(&self.stream, content).is_ok(), "a segment matches its name");
        let is_claimed = match batch.split_last() {
            Some((&Announced { after, last, hlc, digest }, earlier)) => {
                let position = Position { lsn: last, ..segment.end() };
                self.announce(position, Some(hlc), Some((after, digest)), earlier.to_vec())?
            }
            None => self.holds_claim()?,
        };
        if !is_claimed {
            return Ok(false);
        }
        assert!(segment.end().lsn <= self.announced, "a segment is announced before its upload");
        self.context.location.write(&segment.path(&self.stream), content)?;
        self.archived = segment.end().lsn;
        self.previous = Some(*segment);
        self.is_head_stale = true;
        self.context.on_archived(segment);
        Ok(true)
    }

    fn announce(
        &mut self,
        position: Position,
        hlc: Option<u64>,
        segment: Option<(Lsn, u64)>,
        earlier: Vec<Announced>,
    ) -> Result<bool> {
        let Context { replica, location, .. } = &*self.context;
        let node = replica.replication.identity().node.to_string();
        let epoch = replica.replication.epochs().last().map_or(position.epoch, |it| it.epoch);
        let claim = BranchClaim { node, epoch, position, hlc, segment, earlier };
        let is_replaced = claim.replace(location, &self.stream, self.claim.as_ref())?;
        if is_replaced {
            (self.claim, self.announced) = (Some(claim), position.lsn);
        }
        Ok(is_replaced)
    }

    /// Reads the next segment, and the batch that starts with it unless it is announced already.
    fn read_next(&mut self, committed: Lsn) -> Read<(Upload, Vec<Announced>)> {
        let Context { replica, disk, .. } = &*self.context;
        let is_announced = self.archived < self.announced;
        let limit = if is_announced { committed.min(self.announced) } else { committed };
        let limit = last_of_epoch(&replica.replication.epochs(), self.archived.next(), limit);
        let first = read_segment(replica, &mut self.reader, self.archived, self.previous, limit)?;
        let Some(first) = first else { return Ok(None) };
        if is_announced {
            return Ok(Some((first, Vec::new())));
        }
        let (mut batch, mut last) = (vec![first.announced()], first.segment);
        let mut ahead = Reader::new(disk.clone(), Reach::SinceTruncation);
        // An error only ends the batch. It is handled when the uploads get there.
        while batch.len() < BATCH_SEGMENTS
            && last.end().lsn < limit
            && let Ok(Some(next)) =
                read_segment(replica, &mut ahead, last.end().lsn, Some(last), limit)
        {
            batch.push(next.announced());
            last = next.segment;
        }
        Ok(Some((first, batch)))
    }

    fn skip_to(&mut self, lsn: Lsn, cause: &str) {
        assert!(self.archived < lsn, "the archived position only advances");
        tracing::error!(
            "the log archive has a gap from record {} to {lsn}: {cause}. A new base backup will close it",
            self.archived.next()
        );
        (self.archived, self.unbroken_since) = (lsn, lsn);
        self.context.on_position(lsn, None);
        self.context.replica.backup.update_archive(|status| {
            status.gaps += 1;
            status.is_restorable = false;
        });
    }
}

/// Reads the next records of one epoch.
fn read_segment(
    replica: &Replica,
    reader: &mut Reader<FsDisk>,
    after: Lsn,
    previous: Option<Segment>,
    limit: Lsn,
) -> Read<Upload> {
    reader.seek(replica, after)?;
    let epochs = replica.replication.epochs();
    let up_to = last_of_epoch(&epochs, after.next(), limit);
    let mut content = previous.map(|it| it.file_name()).unwrap_or_default().into_bytes();
    content.push(b'\n');
    let (mut first_hlc, mut fingerprinter, mut has_more) = (None, Fingerprinter::default(), true);
    while has_more && content.len() < FILE_BYTES {
        let room = (FILE_BYTES - content.len()) as u64;
        let read = reader.read(replica, up_to, room, |run| {
            for record in run.records().flatten() {
                first_hlc.get_or_insert(record.hlc);
                fingerprinter.add(&record);
            }
            put_run(&run, &mut content);
        });
        has_more = read?.more;
    }
    let (after, position) = (epochs.position(after), epochs.position(reader.position()));
    Ok(first_hlc.zip(fingerprinter.finish()).map(|(first_hlc, fingerprint)| {
        let first = epochs.position(after.lsn.next());
        assert_eq!(first.epoch, position.epoch, "a segment has records of one epoch");
        let last = Point { position, hlc: fingerprint.hlc };
        Upload { segment: Segment { after, first_hlc, last }, digest: fingerprint.digest, content }
    }))
}
