//! Deletes the backups and segments that no retained restore point needs.
//!
//! Invariants: every point since the cutoff that was restorable stays restorable; each stream keeps
//! at least one base backup; the backup that replaces older ones is read and checked before they go.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_clock::{Hlc, Lsn};

use crate::error::{Error, KeyProblem, Result};
use crate::inventory::Inventory;
use crate::layout::{self, TEMPORARY};
use crate::location::{File, Location};
use crate::manifest::Manifest;
use crate::point::Target;
use crate::timeline::{Base, END_OF_TIME, Timeline};

/// An incomplete backup is considered abandoned when it has not grown for this long.
const ABANDONED_AFTER_MS: u64 = 24 * 3_600_000;

/// Which files may be deleted.
#[derive(Clone, Copy, Debug)]
pub enum Scope<'a> {
    /// Those of all streams.
    Everything,
    /// The segments and the scheduled backups of one stream.
    ScheduledOf(&'a str),
}

/// The files to delete.
#[derive(Default, Debug)]
pub struct Pruning {
    /// The base backups to delete, including abandoned ones.
    pub backups: BTreeSet<String>,
    /// All files to delete, manifests first.
    pub files: Vec<String>,
    /// Their stored size.
    pub bytes: u64,
    /// The chunks of the oldest retained backups.
    relied_on: Vec<String>,
    /// The highest LSN in a deleted segment, by stream.
    floors: BTreeMap<String, Lsn>,
    /// A locked backup may be the one that the retained restore points start from.
    locked: Option<(String, KeyProblem)>,
}

impl Pruning {
    /// Chooses what to delete so that all points since `cutoff_ms` remain.
    #[must_use]
    pub fn plan(inventory: &Inventory, scope: Scope<'_>, cutoff_ms: u64, now_ms: u64) -> Pruning {
        let (mut pruning, mut retained) = (Pruning::default(), BTreeSet::new());
        let mut segments = Vec::new();
        for timeline in inventory.timelines() {
            let stream = &timeline.source.stream;
            let bases = retained_bases(&timeline, cutoff_ms);
            retained.extend(bases.iter().map(|base| &base.backup.id));
            let is_other = matches!(scope, Scope::ScheduledOf(own) if own != stream);
            let oldest = bases.iter().min_by_key(|base| base.end().lsn);
            let Some(oldest) = oldest.filter(|_| !is_other) else { continue };
            let chunks = oldest.part.snapshot.iter().chain(&oldest.part.log);
            pruning.relied_on.extend(chunks.map(|chunk| oldest.backup.path(&chunk.file)));
            for segment in timeline.segments.iter().filter(|it| it.last.hlc.millis() < cutoff_ms) {
                if segment.end().lsn <= oldest.end().lsn && segment.end() <= oldest.end() {
                    segments.push(segment.path(stream));
                    let floor = pruning.floors.entry(stream.clone()).or_default();
                    *floor = segment.end().lsn.max(*floor);
                }
            }
        }
        let is_expired = |backup: &&Manifest| match scope {
            _ if retained.contains(&backup.id) => false,
            Scope::Everything => true,
            Scope::ScheduledOf(own) => backup.scheduled && backup.parts[0].source.stream == own,
        };
        pruning.backups =
            inventory.backups.iter().filter(is_expired).map(|it| it.id.clone()).collect();
        pruning.files = pruning.backups.iter().map(|id| layout::manifest(id)).collect();
        pruning.add_leftovers(inventory, now_ms.saturating_sub(ABANDONED_AFTER_MS));
        pruning.files.extend(segments);
        pruning.locked = locked_start(inventory, cutoff_ms);
        pruning.bytes = inventory.bytes(&pruning.files);
        pruning
    }

    /// Adds the chunks of expired and abandoned backups, and abandoned temporary files.
    fn add_leftovers(&mut self, inventory: &Inventory, abandoned_ms: u64) {
        let files: Vec<(&File, (&str, &str))> = inventory
            .files
            .values()
            .filter_map(|it| Some((it, layout::split(&it.name)?)))
            .collect();
        let recent = files.iter().filter(|(file, _)| file.modified_ms >= abandoned_ms);
        let active: BTreeSet<&str> = recent.map(|(_, (group, _))| *group).collect();
        let abandoned = inventory.incomplete.iter().filter(|id| !active.contains(id.as_str()));
        self.backups.extend(abandoned.cloned());
        for (file, (group, name)) in files {
            let is_chunk = self.backups.contains(group) && file.name != layout::manifest(group);
            if is_chunk || (name.starts_with(TEMPORARY) && file.modified_ms < abandoned_ms) {
                self.files.push(file.name.clone());
            }
        }
    }

    /// Deletes the files. An interrupted run is completed by a later one.
    ///
    /// # Errors
    /// The location failed, or the oldest retained backup is damaged; then nothing was deleted.
    pub fn execute(&self, location: &Location) -> Result<()> {
        if self.files.is_empty() {
            return Ok(());
        }
        if let Some((name, problem)) = self.locked.clone() {
            return Err(Error::Key(name, problem));
        }
        // One file at a time: this also runs inside the server, which has a memory budget.
        for name in &self.relied_on {
            location.read(name)?;
        }
        for (stream, floor) in &self.floors {
            let name = layout::pruned(stream);
            let stored = match location.read_marker(&name, |lsn| lsn.parse::<u64>().ok()) {
                Err(error @ Error::Access { .. }) => return Err(error),
                other => other.ok().flatten().unwrap_or(0),
            };
            location.write(&name, floor.0.max(stored).to_string().as_bytes())?;
        }
        self.files.iter().try_for_each(|name| location.delete(name))
    }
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
    let is_recent =
        |base: &Base<'i>| base.backup.started_ms.max(base.part.end.hlc.millis()) >= cutoff_ms;
    let (mut bases, older): (Vec<_>, Vec<_>) = timeline.bases.iter().copied().partition(is_recent);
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
