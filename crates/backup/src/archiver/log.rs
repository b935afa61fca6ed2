//! Copies a leader's committed records from its write-ahead log to a branch of the archive.

use std::sync::Arc;

use trefoil_clock::{Lsn, Position};
use trefoil_log::{FsDisk, TailError, put_run};
use trefoil_replica::committed_log::{self, Reach, ReadError, Reader};
use trefoil_replica::fingerprint::{self, Fingerprinter};

use super::Context;
use super::base::LastBase;
use crate::branch::{Claim, Placement};
use crate::error::{Error, Result};
use crate::layout::{self, FILE_BYTES, Segment, last_of_epoch};
use crate::point::{Point, now_ms};
use crate::timeline::{Base, END_OF_TIME, Timeline};

/// Archives the log for as long as the node keeps its role and its branch.
pub(super) struct Shipper {
    context: Arc<Context>,
    stream: String,
    role_generation: u64,
    /// The branch's claim, as this node last wrote or verified it.
    claim: Option<Claim>,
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

/// A segment that has been read from the log.
struct Upload {
    segment: Segment,
    digest: u64,
    content: Vec<u8>,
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
            archived: committed,
            unbroken_since: committed,
            previous: None,
            is_head_stale: false,
            reader: Reader::new(context.disk.clone(), Reach::SinceTruncation),
        }
    }

    /// Continues at the end of this history in the branch. Returns the base backup that leads
    /// there.
    pub(super) fn resume(&mut self, placement: &Placement) -> Option<LastBase> {
        let Placement { survey, log, is_verified, .. } = placement;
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
        let is_own = |claim: &&Claim| {
            replica.replication.epochs().holds(claim.position, replica.log.appended())
        };
        self.claim.as_ref().filter(is_own).map(|claim| claim.position.lsn)
    }

    /// The newest segment and all later ones start at or after this position.
    pub(super) fn log_from(&self) -> Position {
        let archived = || self.context.replica.replication.epochs().position(self.archived);
        self.previous.map_or_else(archived, |segment| segment.after)
    }

    /// Accepts a claim that another writer has made for the same history.
    pub(super) fn adopt(&mut self, claim: Option<Claim>) {
        self.claim = claim;
    }

    /// Uploads the records that are committed now.
    pub(super) fn ship(&mut self) -> Result<Shipped> {
        let context = Arc::clone(&self.context);
        let started_ms = now_ms();
        let Some(committed) = committed_log::end(&context.replica) else {
            return Ok(Shipped::Done);
        };
        let is_idle = self.archived >= committed;
        if is_idle && Claim::read(&context.location, &self.stream)?.value != self.claim {
            return Ok(Shipped::Overtaken);
        }
        while self.archived < committed {
            let read = self.read_segment(committed);
            // After a role change, the log may hold other records under the same LSNs.
            if !self.is_current() {
                return Ok(Shipped::Done);
            }
            match read {
                Ok(Some(upload)) if !self.upload(&upload)? => return Ok(Shipped::Overtaken),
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
            let position = context.replica.replication.epochs().position(self.archived);
            let hlc = fingerprint::timestamp(&context.replica, self.archived).map(|hlc| hlc.0);
            if !self.announce(position, hlc, None)? {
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

    /// Claims and stores a segment. Returns false if another writer has replaced the claim.
    fn upload(&mut self, Upload { segment, digest, content }: &Upload) -> Result<bool> {
        assert_eq!(segment.after.lsn, self.archived, "a segment continues the archive");
        assert!(self.archived < segment.end().lsn, "a segment has records");
        debug_assert!(segment.decode(&self.stream, content).is_ok(), "a segment matches its name");
        let range = (segment.after.lsn, *digest);
        if !self.announce(segment.end(), Some(segment.last.hlc.0), Some(range))? {
            return Ok(false);
        }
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
    ) -> Result<bool> {
        let Context { replica, location, .. } = &*self.context;
        let node = replica.replication.identity().node.to_string();
        let epoch = replica.replication.epochs().last().map_or(position.epoch, |it| it.epoch);
        let claim = Claim { node, epoch, position, hlc, segment };
        let is_replaced = claim.replace(location, &self.stream, self.claim.as_ref())?;
        if is_replaced {
            self.claim = Some(claim);
        }
        Ok(is_replaced)
    }

    /// Reads the next records of one epoch.
    fn read_segment(&mut self, committed: Lsn) -> std::result::Result<Option<Upload>, ReadError> {
        let (replica, reader) = (&self.context.replica, &mut self.reader);
        reader.seek(replica, self.archived)?;
        let epochs = replica.replication.epochs();
        let up_to = last_of_epoch(&epochs, self.archived.next(), committed);
        let mut content = self.previous.map(|it| it.file_name()).unwrap_or_default().into_bytes();
        content.push(b'\n');
        let (mut first_hlc, mut fingerprinter, mut has_more) =
            (None, Fingerprinter::default(), true);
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
        let (after, position) =
            (epochs.position(self.archived), epochs.position(reader.position()));
        Ok(first_hlc.zip(fingerprinter.finish()).map(|(first_hlc, fingerprint)| {
            let first = epochs.position(after.lsn.next());
            assert_eq!(first.epoch, position.epoch, "a segment has records of one epoch");
            let last = Point { position, hlc: fingerprint.hlc };
            Upload {
                segment: Segment { after, first_hlc, last },
                digest: fingerprint.digest,
                content,
            }
        }))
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
