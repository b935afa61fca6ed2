//! Finds and accepts the loss of records in a stopped node's directory.
//!
//! [`accept_loss`] deletes nothing. It first marks the log as not intact, so a crash at any later
//! step leaves a node that either refuses to start or does not claim to have all the records that
//! it acknowledged.

use std::io;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Hlc, Identity, Lsn};
use trefoil_log::{
    BootId, Disk, DiskFile, EndMark, LOG_END, LogScan, OldData, Positions, Reach, RepairReport,
    Replacement, Reseed, RunBuilder, SnapshotEnd, SnapshotError, SnapshotHeader, SnapshotReader,
    Tally, Verdict, Writer, WriterOptions, archive_log, is_media_error, keep_used_epoch,
    list_snapshots, mirror, parse_segment_name, read_log_end, recover, repair, reset_log_end,
    rewrite_file, seeded_until, skip_covered_damage, verify,
};

use super::StartError;
use super::salvage::Salvaged;
use crate::storage::data_dir::{
    BOOT, Boot, SavedRole, load_boot, load_members, load_role, load_witness, mark_shortened,
    save_boot, stream,
};
use crate::storage::identity;
use crate::storage::manifest::Manifest;

/// The end that the log must reach.
///
/// # Errors
/// The files that recorded it are lost.
pub(super) fn required_end<D: Disk>(
    disk: &D,
    identity: Identity,
    boot: BootId,
) -> Result<Reach, StartError> {
    if let Some(mark) = read_log_end(disk) {
        let applies = mark.identity == identity && !is_planted(Defect::ShortLogAccepted);
        return Ok(if applies { mark.required(boot) } else { Reach::default() });
    }
    // A witness has no records to lose.
    if load_witness(disk)? {
        return Ok(Reach::default());
    }
    let has_log = disk.list()?.iter().any(|name| parse_segment_name(name).is_some());
    let snapshot = list_snapshots(disk)?.into_iter().next();
    // A restore writes only a snapshot, which has no time.
    let header = snapshot.as_ref().and_then(|it| SnapshotReader::open(disk, &it.name).ok());
    let header = header.map(|it| it.header().clone()).filter(|it| it.start_hlc != Hlc::default());
    let has_led = header
        .as_ref()
        .and_then(|it| it.epochs.last())
        .is_some_and(|it| it.leader == identity.node);
    // In every release, a node that leads has a segment.
    let lacks_log = !has_log && has_led && is_alone(disk)?;
    if !lacks_log && !has_kept_mark(disk, has_log || header.is_some())? {
        return Ok(Reach::default());
    }
    Err(if has_log || snapshot.is_some() { StartError::NoEndMark } else { StartError::NoFiles })
}

/// Whether the directory has had an end mark. Offline tools write none.
fn has_kept_mark<D: Disk>(disk: &D, has_logged: bool) -> io::Result<bool> {
    Ok(match Manifest::read(disk).ok().flatten() {
        // Under live membership, the manifest is written before the log is first opened.
        Some(it) if it.is_live() && !has_logged && matches!(load_boot(disk), Ok(None)) => false,
        Some(manifest) => manifest.has_copies_and_end_mark(),
        // The copy of `node.id` proves nothing, since offline tools write it too.
        None => disk.list()?.iter().any(|name| name != BOOT && mirror::original(name) == BOOT),
    })
}

/// Whether the node knows no peer from which it could recover lost records.
fn is_alone<D: Disk>(disk: &D) -> io::Result<bool> {
    let manifest = Manifest::read(disk).ok().flatten();
    Ok(!manifest.is_some_and(|it| it.is_member || it.mode() != "single-leader")
        && load_role(disk)?.is_none_or(|role| role == SavedRole::Leader)
        && load_members(disk)?.nodes.is_empty())
}

/// The changes that [`accept_loss`] made.
#[derive(Debug)]
pub struct AcceptedLoss {
    /// The damage in the log, and the archives of the removed parts.
    pub log: RepairReport,
    /// Whether the node's files were damaged or incomplete.
    pub was_damaged: bool,
    /// The last record that the log is known to have had.
    pub reached: Lsn,
    /// The last record of the data that remains.
    pub kept: Lsn,
    /// The data also has some, but not all, of the changes up to this record.
    pub partial_to: Option<Lsn>,
    /// The files give no usable state, and were renamed to `aside-*`.
    pub is_emptied: bool,
    /// Whether the node is a region's or a leaderless cluster's.
    pub merges: bool,
    /// The node knows no peer from which it could recover the lost records.
    pub is_alone: bool,
}

/// The usable snapshot and the valid part of the log.
struct Remains {
    snapshot: Option<(SnapshotHeader, SnapshotEnd)>,
    /// The start of the snapshot, or 0.
    start: Lsn,
    /// The record that replay must reach.
    floor: Lsn,
    end: Reach,
    /// Records are missing between the snapshot and the log.
    has_gap: bool,
}

impl Remains {
    fn find<D: Disk>(disk: &D, identity: Identity) -> Result<Remains, StartError> {
        let snapshot = newest_sound_snapshot(disk, identity)?;
        let start = snapshot.as_ref().map_or(Lsn::ZERO, |(header, _)| header.start_lsn);
        let floor = match &snapshot {
            Some((_, end)) if seeded_until(disk)? == Some(end.lsn) => start,
            Some((_, end)) => end.lsn,
            None => list_snapshots(disk)?.first().map_or(Lsn::ZERO, |it| it.end_lsn),
        };
        let mut scan = LogScan::open(disk)?;
        while scan.next()?.is_some() {}
        let tally = scan.tally();
        let end = tally.reach(stream(), start);
        let first = tally.segments.iter().find_map(|it| it.range(stream())).map(|it| it.first);
        let has_gap = first.is_some_and(|first| first > start.next())
            || end.lsn < tally.claimed.get(stream());
        Ok(Remains { snapshot, start, floor, end, has_gap })
    }

    fn is_complete(&self, required: Reach) -> bool {
        !self.has_gap && self.floor <= self.end.lsn && !self.end.is_short_of(required)
    }
}

fn newest_sound_snapshot<D: Disk>(
    disk: &D,
    identity: Identity,
) -> io::Result<Option<(SnapshotHeader, SnapshotEnd)>> {
    for file in list_snapshots(disk)? {
        match SnapshotReader::open(disk, &file.name).and_then(|it| it.verify().map(|()| it)) {
            Ok(it) if it.header().identity == identity && it.footer().end.lsn == file.end_lsn => {
                return Ok(Some((it.header().clone(), it.footer().end)));
            }
            Err(error) if !is_damaged(&error) => return Err(io::Error::other(error)),
            _ => {}
        }
    }
    Ok(None)
}

pub(super) fn is_damaged(error: &SnapshotError) -> bool {
    match error {
        SnapshotError::Io(error) => is_media_error(error),
        SnapshotError::Version(_) => false,
        _ => true,
    }
}

/// Whether the snapshot and the valid part of the log have every record that the node had.
///
/// # Errors
/// The directory cannot be read.
pub fn has_all_records<D: Disk>(
    disk: &D,
    identity: Identity,
    boot: BootId,
) -> Result<bool, StartError> {
    let Ok(required) = required_end(disk, identity, boot) else { return Ok(false) };
    Ok(Remains::find(disk, identity)?.is_complete(required))
}

/// Makes a stopped node's directory loadable with the records that remain.
///
/// # Errors
/// The directory has no identity, or cannot be read or changed. The call can be repeated.
pub fn accept_loss<D: Disk>(disk: &D, boot: BootId) -> Result<AcceptedLoss, StartError> {
    let disk = &Salvaged(disk.clone());
    let identity = identity::read(disk)?.ok_or_else(|| io::Error::other("it has no node.id"))?;
    let mark = read_log_end(disk).filter(|mark| mark.identity == identity);
    let (required, written) = mark.map(|it| (it.required(boot), it.written)).unwrap_or_default();
    let report = verify(disk, Some(identity))?;
    let was_damaged = matches!(report.verdict, Verdict::Damaged(_))
        || may_hide_frames(disk, identity, boot, &report.tally)?
        || !has_all_records(disk, identity, boot)?;
    let manifest = Manifest::read(disk).ok().flatten();
    let merges = manifest.is_some_and(|it| it.mode() != "single-leader");
    let is_alone = is_alone(disk)?;
    let mut skipped = Vec::new();
    if was_damaged {
        if is_alone {
            mark_shortened(disk)?;
        } else {
            save_boot(disk, &Boot::Doubtful)?;
        }
        keep_used_epoch(disk, written.epoch)?;
        if let Some((header, _)) = newest_sound_snapshot(disk, identity)? {
            skipped = skip_covered_damage(disk, &header)?;
        }
    }
    let mut log = repair(disk, Some(identity))?;
    log.archives.append(&mut skipped);
    cut_unreadable_space(disk, &verify(disk, Some(identity))?.tally)?;
    // A snapshot whose bad sectors held zeros is whole, but recovery could not read it.
    for file in list_snapshots(disk)?.iter().filter(|file| !disk.is_readable(&file.name)) {
        if SnapshotReader::open(disk, &file.name).and_then(|it| it.verify()).is_ok() {
            rewrite_file(disk, &file.name)?;
        }
    }
    let remains = Remains::find(disk, identity)?;
    let mut loss = AcceptedLoss {
        log,
        was_damaged,
        reached: required.lsn.max(remains.floor).max(remains.end.lsn),
        kept: remains.end.lsn,
        partial_to: None,
        is_emptied: false,
        merges,
        is_alone,
    };
    if was_damaged {
        keep_used_epoch(disk, remains.end.epoch)?;
        make_loadable(disk, identity, &remains, &mut loss)?;
        reset_log_end(disk, identity)?;
    }
    Ok(loss)
}

fn unreadable_segments<D: Disk>(disk: &Salvaged<D>) -> io::Result<Vec<String>> {
    let mut names = disk.list()?;
    names.retain(|name| parse_segment_name(name).is_some() && !disk.is_readable(name));
    Ok(names)
}

/// Whether bad sectors may hold frames after those of `tally`.
fn may_hide_frames<D: Disk>(
    disk: &Salvaged<D>,
    identity: Identity,
    boot: BootId,
    tally: &Tally,
) -> io::Result<bool> {
    let unreadable = unreadable_segments(disk)?;
    // A segment whose header is lost may belong to a run after the clean stop.
    let is_scanned = |name: &String| tally.segments.iter().any(|it| it.name() == *name);
    let ends_cleanly = tally.clean_stop && unreadable.iter().all(is_scanned);
    let is_whole = EndMark::read(disk, LOG_END).is_some_and(|mark| {
        // After a power failure, the mark is only a lower bound.
        let is_exact = ends_cleanly || (mark.boot == boot && boot != BootId::default());
        mark.identity == identity && is_exact && tally.last_seq() >= mark.written.frame
    });
    Ok(!unreadable.is_empty() && !is_whole)
}

/// Makes the segments readable after `tally` has found their frames valid without the bad sectors.
fn cut_unreadable_space<D: Disk>(disk: &Salvaged<D>, tally: &Tally) -> io::Result<()> {
    for segment in tally.segments.iter().filter(|it| !disk.is_readable(&it.name())) {
        disk.open(&segment.name())?.truncate(segment.bytes)?;
    }
    // A remaining sector held zeros, or the header of a segment without valid frames.
    unreadable_segments(disk)?.iter().try_for_each(|name| rewrite_file(disk, name))
}

/// Removes the unreadable ends of segments, if they are known to hold no frame. A scrub does not
/// read that space. Returns whether recovery should try again.
pub(super) fn drop_unused_bad_sectors<D: Disk>(
    disk: &D,
    identity: Identity,
    boot: BootId,
) -> Result<bool, StartError> {
    let disk = &Salvaged(disk.clone());
    let report = verify(disk, Some(identity))?;
    if may_hide_frames(disk, identity, boot, &report.tally)?
        || matches!(report.verdict, Verdict::Damaged(_))
    {
        return Ok(false);
    }
    tracing::warn!(
        "unused space in the log cannot be read, and is removed; check this node's disk"
    );
    cut_unreadable_space(disk, &report.tally)?;
    Ok(true)
}

/// Resolves any mismatch between the snapshot and the log.
fn make_loadable<D: Disk>(
    disk: &D,
    identity: Identity,
    remains: &Remains,
    loss: &mut AcceptedLoss,
) -> Result<(), StartError> {
    let is_detached = remains.has_gap || remains.end.lsn < remains.start;
    if is_detached {
        loss.kept = remains.start;
    }
    let is_partial = loss.kept < remains.floor;
    let has_led =
        |it: &SnapshotHeader| it.epochs.last().is_none_or(|it| it.leader == identity.node);
    match &remains.snapshot {
        None if !is_detached => _ = trefoil_log::void_snapshots_after(disk, loss.kept)?,
        // Peers would take a partial state for the true one at that position.
        Some((header, end)) if (loss.is_alone && has_led(header)) || !is_partial => {
            if is_detached {
                loss.log.archives.extend(archive_log(disk)?);
            }
            if is_partial {
                pad_log(disk, header, *end)?;
                loss.partial_to = Some(end.lsn);
            }
        }
        _ => {
            let used_epoch = trefoil_log::highest_snapshot_epoch(disk)?;
            let nothing = Replacement { part: None, identity, used_epoch, old: OldData::Aside };
            Reseed::begin(disk, &nothing)
                .and_then(|reseed| reseed.finish(|_| Ok(())))
                .map_err(io::Error::other)?;
            (loss.kept, loss.is_emptied) = (Lsn::ZERO, true);
        }
    }
    Ok(())
}

/// Replaces the lost records up to a fuzzy snapshot's end by empty ones, so that it can be loaded.
fn pad_log<D: Disk>(disk: &D, header: &SnapshotHeader, end: SnapshotEnd) -> Result<(), StartError> {
    let from = Positions::from_iter([(stream(), header.start_lsn)]);
    let log = recover(disk, header.identity, &from, |_| Ok(()))?;
    let mut writer =
        Writer::open(disk.clone(), header.identity, log.end, WriterOptions::default())?;
    let epoch = header.epochs.last().map(|it| it.epoch).unwrap_or_default();
    let first = writer.appended(stream()).next();
    let mut run = RunBuilder::new(stream(), epoch, first, end.hlc);
    for _ in first.0..=end.lsn.0 {
        run.push(end.hlc, &[]);
    }
    writer.append_runs(&[run.run()])?;
    Ok(writer.sync()?)
}
