//! Deletes the backups and segments that no retained restore point needs.
//!
//! Invariants: every point since the cutoff that was restorable stays restorable; each stream keeps
//! at least one base backup; the backup that replaces older ones is read and checked before they
//! go. File names are never collected, because this also runs inside the server.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_clock::{Epoch, Hlc, Lsn, Position};

use crate::error::{Error, KeyProblem, Result};
use crate::inventory::{Inventory, read_manifest};
use crate::layout::{self, Segment, TEMPORARY};
use crate::location::{File, Location};
use crate::manifest::Manifest;
use crate::point::Target;
use crate::timeline::{Base, END_OF_TIME, Timeline};

/// An incomplete backup is considered abandoned when it has not grown for this long.
const ABANDONED_AFTER_MS: u64 = 24 * 3_600_000;
const END_OF_LOG: Position = Position { epoch: Epoch(u64::MAX), lsn: Lsn(u64::MAX) };

/// Qualifies the result of a pruning if [`Location::keeps_versions`].
pub const VERSIONS_REMAIN: &str = "the bucket has versioning, so pruned files keep their space as \
    old versions until a lifecycle rule expires those and any Object Lock retention has ended";

/// Which base backups may be deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// Manual ones too.
    Everything,
    /// Only those that a server took.
    Scheduled,
}

/// What to delete.
#[derive(Default, Debug)]
pub struct Pruning {
    /// The base backups to delete, including abandoned ones.
    pub backups: BTreeSet<String>,
    cutoff_ms: u64,
    abandoned_ms: u64,
    /// By stream: the segments up to this position go, if they are older than the cutoff.
    limits: BTreeMap<String, Position>,
    /// By stream: the oldest retained backup.
    relied_on: BTreeMap<String, String>,
    /// A locked backup may be the one that the retained restore points start from.
    locked: Option<(String, KeyProblem)>,
}

/// The amount that a pruning deletes.
#[derive(Clone, Default, Debug)]
pub struct Amount {
    /// The number of files.
    pub files: u64,
    /// Their stored size.
    pub bytes: u64,
    /// The highest LSN in a deleted segment, by stream.
    floors: BTreeMap<String, Lsn>,
}

impl Pruning {
    /// Chooses what to delete so that all points since `cutoff_ms` remain. An outline is enough.
    #[must_use]
    pub fn plan(inventory: &Inventory, scope: Scope, cutoff_ms: u64, now_ms: u64) -> Pruning {
        let abandoned_ms = now_ms.saturating_sub(ABANDONED_AFTER_MS);
        let locked = locked_start(inventory, cutoff_ms);
        let mut pruning = Pruning { cutoff_ms, abandoned_ms, locked, ..Pruning::default() };
        let mut retained = BTreeSet::new();
        pruning.add_dismissed_branches(inventory);
        for timeline in inventory.timelines() {
            let stream = &timeline.source.stream;
            if pruning.limits.contains_key(stream) {
                continue;
            }
            let bases = retained_bases(&timeline, cutoff_ms);
            assert!(!bases.is_empty(), "each stream keeps a base backup");
            retained.extend(bases.iter().map(|base| &base.backup.id));
            if let Some(oldest) = bases.iter().min_by_key(|base| base.end().lsn) {
                pruning.limits.insert(stream.clone(), oldest.end());
                pruning.relied_on.insert(stream.clone(), oldest.backup.id.clone());
            }
        }
        let is_expired = |backup: &&Manifest| {
            !retained.contains(&backup.id) && (backup.scheduled || scope == Scope::Everything)
        };
        let expired = inventory.backups.iter().filter(is_expired).map(|backup| &backup.id);
        let abandoned = inventory.incomplete.iter().filter(|(_, at_ms)| **at_ms < abandoned_ms);
        pruning.backups = expired.chain(abandoned.map(|(id, _)| id)).cloned().collect();
        debug_assert!(
            retained.iter().all(|id| !pruning.backups.contains(*id)),
            "no retained backup is deleted"
        );
        pruning
    }

    /// A branch that an operator has decided against goes completely once all of it has expired.
    ///
    /// It has the points before the fork, so it stays until the chosen branch reaches back to the
    /// cutoff.
    fn add_dismissed_branches(&mut self, inventory: &Inventory) {
        let timelines = inventory.timelines();
        let bases_of = |stream: String| {
            timelines.iter().filter(move |it| it.source.stream == stream).flat_map(|it| &it.bases)
        };
        for (stream, segments) in &inventory.segments {
            let (trunk, name) = layout::split_stream(stream);
            let branches = inventory.branches_of(trunk);
            let chosen = layout::stream_of(trunk, branches.chosen.as_deref().unwrap_or(name));
            let is_expired = segments.iter().all(|it| it.last.hlc.millis() < self.cutoff_ms)
                && !bases_of(stream.clone()).any(|base| is_recent(base, self.cutoff_ms));
            let is_replaced = bases_of(chosen).any(|base| !is_recent(base, self.cutoff_ms));
            if branches.is_dismissed(name) && is_expired && is_replaced {
                self.limits.insert(stream.clone(), END_OF_LOG);
            }
        }
    }

    pub(crate) fn covers(&self, stream: &str, segment: &Segment) -> bool {
        let (end, is_old) = (segment.end(), segment.last.hlc.millis() < self.cutoff_ms);
        is_old && self.limits.get(stream).is_some_and(|limit| end.lsn <= limit.lsn && end <= *limit)
    }

    /// Counts the files that [`Pruning::execute`] would delete.
    ///
    /// # Errors
    /// The location cannot be read, or a backup that may be needed is locked.
    pub fn measure(&self, location: &Location) -> Result<Amount> {
        let mut amount = Amount::default();
        self.each_file(location, &mut |file| {
            amount.files += 1;
            amount.bytes += file.bytes;
            let segment = Segment::parse(file.file_name());
            if let Some((segment, (stream, _))) = segment.zip(layout::split(&file.name)) {
                let floor = amount.floors.entry(stream.into()).or_default();
                *floor = segment.end().lsn.max(*floor);
            }
            Ok(())
        })?;
        match self.locked.clone().filter(|_| amount.files > 0) {
            Some((name, problem)) => Err(Error::Key(name, problem)),
            None => Ok(amount),
        }
    }

    /// Deletes the files. An interrupted run is completed by a later one.
    ///
    /// # Errors
    /// The location failed, or the oldest retained backup is damaged; then nothing was deleted.
    pub fn execute(&self, location: &Location) -> Result<Amount> {
        let amount = self.measure(location)?;
        if amount.files == 0 {
            return Ok(amount);
        }
        for (stream, id) in &self.relied_on {
            assert!(!self.backups.contains(id), "the backup that replaces older ones stays");
            let backup = read_manifest(location, id)?;
            let parts = backup.parts.iter().filter(|part| part.source.stream == *stream);
            for chunk in parts.flat_map(|part| part.snapshot.iter().chain(&part.log)) {
                location.read(&backup.path(&chunk.file))?;
            }
        }
        for (stream, floor) in &amount.floors {
            let name = layout::pruned(stream);
            let stored = match location.read_marker(&name, |lsn| lsn.parse::<u64>().ok()) {
                Err(error @ Error::Access { .. }) => return Err(error),
                other => other.ok().flatten().unwrap_or(0),
            };
            location.write(&name, floor.0.max(stored).to_string().as_bytes())?;
        }
        self.backups.iter().try_for_each(|id| location.delete(&layout::manifest(id)))?;
        self.each_file(location, &mut |file| location.delete(&file.name))?;
        Ok(amount)
    }

    /// Visits the files of the expired backups, the expired segments, and abandoned temporary
    /// files.
    fn each_file(
        &self,
        location: &Location,
        visit: &mut dyn FnMut(File) -> Result<()>,
    ) -> Result<()> {
        for id in &self.backups {
            location.each_file(&layout::base(id), visit)?;
        }
        for stream in self.limits.keys() {
            location.each_file(&layout::log(stream), &mut |file| {
                let is_expired = match Segment::parse(file.file_name()) {
                    Some(segment) => self.covers(stream, &segment),
                    None => {
                        file.file_name().starts_with(TEMPORARY)
                            && file.modified_ms < self.abandoned_ms
                    }
                };
                if is_expired { visit(file) } else { Ok(()) }
            })?;
        }
        Ok(())
    }
}

fn is_recent(base: &Base<'_>, cutoff_ms: u64) -> bool {
    base.backup.started_ms.max(base.part.end.hlc.millis()) >= cutoff_ms
}

/// Finds a locked backup, unless every stream has a later readable one from before the cutoff.
fn locked_start(inventory: &Inventory, cutoff_ms: u64) -> Option<(String, KeyProblem)> {
    let (id, Error::Key(name, problem)) = inventory.locked().last()? else { return None };
    let replaces = |base: &Base<'_>| *base.backup.id > *id && base.backup.started_ms < cutoff_ms;
    let is_replaced = inventory.timelines().iter().all(|it| it.bases.iter().any(replaces));
    (!is_replaced).then_some((name, problem))
}

/// The backups since the cutoff, and the older ones from which later points are rebuilt.
fn retained_bases<'i>(timeline: &Timeline<'i>, cutoff_ms: u64) -> Vec<Base<'i>> {
    let (mut bases, older): (Vec<_>, Vec<_>) =
        timeline.bases.iter().copied().partition(|base| is_recent(base, cutoff_ms));
    bases.extend(older.last());
    let cutoff = Hlc::from_millis(cutoff_ms);
    bases.extend(timeline.plan(Target::Time(cutoff)).map(|plan| plan.base));
    // A new epoch may fork from a point before the newest of the older backups.
    for segment in timeline.segments.iter().filter(|segment| segment.last.hlc >= cutoff) {
        if segment.after.epoch != segment.end().epoch {
            bases.extend(timeline.walk_back(segment.after, END_OF_TIME).map(|plan| plan.base));
        }
    }
    bases
}
