//! Reads the end of one branch. Time and memory do not depend on the other streams or on older
//! files.

use trefoil_clock::{EpochTable, Hlc, Lsn, Position};

use super::{BranchClaim, LogState};
use crate::error::{Error, Result};
use crate::inventory::{backup_ids, is_whole, read_manifest};
use crate::layout::{self, Segment};
use crate::location::Location;
use crate::manifest::Manifest;
use crate::point::Point;
use crate::spans::Spans;

/// The end of a branch, as it relates to one log.
pub(crate) struct Survey {
    pub(crate) claim: Option<BranchClaim>,
    /// The newest backups, each with only this branch's part and without chunks; oldest first.
    /// They reach back to a scheduled one that ends at a position of the log, if there is one.
    pub(crate) backups: Vec<Manifest>,
    /// The log since the first of them, with adjacent segments merged.
    pub(crate) spans: Vec<Segment>,
    /// The last archived position that is also in the log, and a segment that has it.
    pub(crate) shared: Option<(Lsn, Segment)>,
}

impl Survey {
    pub(super) fn read(location: &Location, stream: &str, log: &LogState) -> Result<Survey> {
        // Whatever is uploaded after this read is announced in this claim, or has replaced it,
        // which the next write notices.
        let claim = BranchClaim::read(location, stream)?.value;
        let (backups, from) = newest_backups(location, stream, log)?;
        let (mut spans, mut shared) = (Spans::default(), None::<(Lsn, Segment)>);
        location.each_segment(stream, from, &mut |segment, _| {
            spans.add(segment);
            let end = shared_end(&segment, &log.epochs, log.end);
            if let Some(end) = end.filter(|end| shared.is_none_or(|(best, _)| best < *end)) {
                shared = Some((end, segment));
            }
            Ok(())
        })?;
        Ok(Survey { claim, backups, spans: spans.into_sorted(), shared })
    }

    /// The record with the greatest position that the branch has or announces. None: it is empty.
    pub(crate) fn tail(&self) -> Option<Point> {
        let claimed =
            |it: &BranchClaim| Point { position: it.position, hlc: Hlc(it.hlc.unwrap_or(0)) };
        let ends = self.stored_tail().into_iter().chain(self.claim.as_ref().map(claimed));
        ends.max_by_key(|end| (end.position, end.hlc))
    }

    /// Like [`Survey::tail`], but without the records that are only announced.
    pub(crate) fn stored_tail(&self) -> Option<Point> {
        let bases = self.backups.iter().map(|backup| backup.parts[0].end);
        let ends = bases.chain(self.spans.last().map(|span| span.last));
        ends.max_by_key(|end| (end.position, end.hlc))
    }

    /// The newest backup that ends at a position of the log.
    pub(crate) fn base(&self, log: &LogState) -> Option<&Manifest> {
        let held = self.backups.iter().filter(|backup| log.holds(backup.parts[0].end.position));
        held.max_by_key(|backup| backup.parts[0].end.position)
    }
}

/// Returns [`Survey::backups`], and the position from which their segments are named.
fn newest_backups(
    location: &Location,
    stream: &str,
    log: &LogState,
) -> Result<(Vec<Manifest>, Option<Position>)> {
    let (mut backups, mut is_newest) = (Vec::new(), true);
    let mut oldest = None::<(Option<u64>, Option<Position>)>;
    for id in backup_ids(location)?.iter().rev() {
        // Ids that start in the same second are in no particular order.
        if oldest.is_some_and(|(started_s, _)| layout::started_s(id) < started_s) {
            break;
        }
        let mut backup = match read_manifest(location, id) {
            Ok(backup) => backup,
            Err(error @ Error::Access { .. }) => return Err(error),
            Err(error @ Error::Key(..)) if is_newest => return Err(error),
            Err(_) => continue,
        };
        is_newest = false;
        let is_own = backup.parts.iter().any(|part| part.source.stream == stream);
        if !is_own || !is_whole(location, &backup)? {
            continue;
        }
        backup.parts.retain(|part| part.source.stream == stream);
        backup.forget_chunks();
        if backup.scheduled && log.holds(backup.parts[0].end.position) {
            let from = oldest.map_or(backup.log_from, |(_, from)| from.min(backup.log_from));
            oldest = Some((layout::started_s(id), from));
        }
        backups.push(backup);
    }
    backups.sort_by_key(|backup| backup.started_ms);
    Ok((backups, oldest.and_then(|(_, from)| from)))
}

/// The last position of a segment that is also in a log that ends at `end`.
fn shared_end(segment: &Segment, epochs: &EpochTable, end: Lsn) -> Option<Lsn> {
    let first = segment.after.lsn.next();
    (first <= end && segment.contains(epochs.position(first)))
        .then(|| layout::last_of_epoch(epochs, first, end.min(segment.end().lsn)))
}
