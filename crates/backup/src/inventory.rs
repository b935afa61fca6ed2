//! The contents of a location, from its listing and its manifests.

use std::collections::BTreeMap;

use crate::error::{Error, Result};
use crate::forks::Branches;
use crate::layout::{self, BASES, LOGS, MAIN, Segment};
use crate::location::Location;
use crate::manifest::{Manifest, Source};
use crate::spans::Spans;
use crate::timeline::{Base, Timeline};

/// The base backups and log segments in a location.
#[derive(Default)]
pub struct Inventory {
    /// Complete base backups, oldest first.
    pub backups: Vec<Manifest>,
    /// Backups without a manifest, with the Unix millisecond of their last upload. They are
    /// running, interrupted or partly pruned.
    pub incomplete: BTreeMap<String, u64>,
    /// Backups whose manifest is unreadable or locked, or that lack a whole chunk, with the first
    /// problem.
    pub broken: Vec<(String, Error)>,
    /// The branches of each stream that has forked, by the stream's trunk.
    pub(crate) forks: BTreeMap<String, Branches>,
    /// The segments of each stream, ordered by their last record. An outline has spans instead.
    pub(crate) segments: BTreeMap<String, Vec<Segment>>,
    /// The stored size of each of those segments. Empty in an outline.
    sizes: BTreeMap<String, Vec<u64>>,
}

impl Inventory {
    /// Lists a location. Files with unknown names are ignored.
    ///
    /// # Errors
    /// The location cannot be read.
    pub fn read(location: &Location) -> Result<Inventory> {
        let mut inventory = Inventory::default();
        for id in backup_ids(location)? {
            let manifest = read_manifest(location, &id);
            inventory.add_backup(location, id, manifest)?;
        }
        for stream in location.folders(LOGS)? {
            let mut files = Vec::new();
            location.each_segment(&stream, None, &mut |segment, bytes| {
                files.push((segment, bytes));
                Ok(())
            })?;
            files.sort_unstable_by_key(|(segment, _)| segment.end());
            let (segments, sizes) = files.into_iter().unzip();
            inventory.segments.insert(stream.clone(), segments);
            inventory.sizes.insert(stream, sizes);
        }
        inventory.finish(location)
    }

    /// Reads what pruning needs, without the names of chunks and segments. With a `trunk`, it skips
    /// the other streams.
    ///
    /// # Errors
    /// The location cannot be read.
    pub fn outline(location: &Location, trunk: Option<&str>) -> Result<Inventory> {
        let is_wanted = |stream: &str| trunk.is_none_or(|it| layout::split_stream(stream).0 == it);
        let mut inventory = Inventory::default();
        for id in backup_ids(location)? {
            let mut manifest = read_manifest(location, &id);
            if let Ok(Manifest { parts, .. }) = &mut manifest {
                parts.retain(|part| is_wanted(&part.source.stream));
                if parts.is_empty() {
                    continue;
                }
            }
            inventory.add_backup(location, id, manifest)?;
            inventory.backups.last_mut().map(Manifest::forget_chunks);
        }
        for stream in location.folders(LOGS)?.into_iter().filter(|stream| is_wanted(stream)) {
            let mut spans = Spans::default();
            location.each_segment(&stream, None, &mut |segment, _| {
                spans.add(segment);
                Ok(())
            })?;
            inventory.segments.insert(stream, spans.into_sorted());
        }
        inventory.finish(location)
    }

    fn add_backup(
        &mut self,
        location: &Location,
        id: String,
        manifest: Result<Manifest>,
    ) -> Result<()> {
        if let Err(Error::Missing(_)) = manifest {
            let mut newest_ms = None;
            location.each_file(&layout::base(&id), &mut |file| {
                newest_ms = newest_ms.max(Some(file.modified_ms));
                Ok(())
            })?;
            self.incomplete.extend(newest_ms.map(|newest_ms| (id, newest_ms)));
            return Ok(());
        }
        match manifest.and_then(|it| check_chunks(location, &it).map(|()| it)) {
            Ok(manifest) => self.backups.push(manifest),
            Err(error @ Error::Access { .. }) => return Err(error),
            Err(problem) => self.broken.push((id, problem)),
        }
        Ok(())
    }

    /// Orders the backups, and finds the streams that have forked.
    fn finish(mut self, location: &Location) -> Result<Inventory> {
        self.backups.sort_by_key(|backup| backup.started_ms);
        let streams = self.bases().map(|base| &base.part.source.stream).chain(self.segments.keys());
        let mut forks: BTreeMap<String, Branches> = BTreeMap::new();
        for (trunk, name) in streams.map(|stream| layout::split_stream(stream)) {
            if !forks.contains_key(trunk) {
                let branches = match Branches::read(location, trunk) {
                    Err(error @ Error::Access { .. }) => return Err(error),
                    // The folders still show that the stream has forked, and nothing is chosen.
                    other => other.unwrap_or_default(),
                };
                forks.insert(trunk.into(), branches);
            }
            if let Some(branches) =
                forks.get_mut(trunk).filter(|it| it.names.iter().all(|it| it != name))
            {
                branches.names.push(name.into());
                branches.chosen = None;
            }
        }
        forks.retain(|_, branches| branches.names != [MAIN]);
        Ok(Inventory { forks, ..self })
    }

    /// Whether the location has neither backups nor log.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.backups.is_empty()
            && self.incomplete.is_empty()
            && self.broken.is_empty()
            && self.segments.values().all(Vec::is_empty)
    }

    /// Explains why nothing can be read, if the location is empty or all its backups are locked.
    ///
    /// # Errors
    /// That explanation.
    pub fn check_usable(&self, location: &Location) -> Result<()> {
        match self.locked().last() {
            _ if self.is_empty() => Err(Error::Empty(location.to_string())),
            Some((_, error)) if self.backups.is_empty() => Err(error),
            _ => Ok(()),
        }
    }

    /// The backups whose manifest does not fit the keys, oldest first.
    pub fn locked(&self) -> impl Iterator<Item = (&str, Error)> {
        self.broken.iter().filter_map(|(id, problem)| match problem {
            Error::Key(name, problem) => Some((&**id, Error::Key(name.clone(), problem.clone()))),
            _ => None,
        })
    }

    /// The streams that have forked, by their trunk.
    #[must_use]
    pub fn forks(&self) -> &BTreeMap<String, Branches> {
        &self.forks
    }

    /// The branches of a stream.
    #[must_use]
    pub fn branches_of(&self, trunk: &str) -> Branches {
        self.forks.get(trunk).cloned().unwrap_or_default()
    }

    /// The timelines of all streams and branches that have a base backup.
    #[must_use]
    pub fn timelines(&self) -> Vec<Timeline<'_>> {
        let sources: BTreeMap<&str, &Source> =
            self.bases().map(|base| (&*base.part.source.stream, &base.part.source)).collect();
        sources.into_values().map(|source| self.timeline(source)).collect()
    }

    fn timeline<'i>(&'i self, source: &'i Source) -> Timeline<'i> {
        let mut bases: Vec<Base<'i>> =
            self.bases().filter(|base| base.part.source.stream == source.stream).collect();
        bases.sort_by_key(|base| base.end());
        let segments = self.segments.get(&source.stream).map_or(&[][..], Vec::as_slice);
        debug_assert!(segments.is_sorted_by_key(Segment::end), "segments are ordered by their end");
        let is_shard = |other: &Source| other.sharded && !other.conflicts_with(source);
        let is_sharded = self.bases().any(|base| is_shard(&base.part.source));
        Timeline { source, is_sharded, bases, segments }
    }

    fn bases(&self) -> impl Iterator<Item = Base<'_>> {
        let backups = self.backups.iter();
        backups.flat_map(|backup| backup.parts.iter().map(move |part| Base { backup, part }))
    }

    /// The stored size of a segment. None: it was not listed.
    pub(crate) fn segment_bytes(&self, stream: &str, segment: &Segment) -> Option<u64> {
        let segments = self.segments.get(stream)?;
        let first = segments.partition_point(|other| other.end() < segment.end());
        let same_end = segments[first..].iter().take_while(|other| other.end() == segment.end());
        let at = first + same_end.into_iter().position(|other| other == segment)?;
        self.sizes.get(stream)?.get(at).copied()
    }

    /// The stored size of all complete backups and segments.
    pub(crate) fn bytes(&self) -> u64 {
        self.backups.iter().map(Manifest::bytes).chain(self.sizes.values().flatten().copied()).sum()
    }
}

/// The distinct ids of all base backups, ordered by the second in which they started.
pub(crate) fn backup_ids(location: &Location) -> Result<Vec<String>> {
    let mut ids = location.folders(BASES)?;
    ids.retain(|id| layout::is_backup_id(id));
    ids.sort();
    ids.dedup();
    Ok(ids)
}

pub(crate) fn read_manifest(location: &Location, id: &str) -> Result<Manifest> {
    let name = layout::manifest(id);
    Manifest::decode(id, &location.read(&name)?).ok_or(Error::Damaged(name))
}

/// Checks that the location lists every chunk of a backup in full.
pub(crate) fn check_chunks(location: &Location, manifest: &Manifest) -> Result<()> {
    let mut unseen: BTreeMap<&str, u64> =
        manifest.chunks().map(|it| (&*it.file, it.bytes)).collect();
    location.each_file(&layout::base(&manifest.id), &mut |file| match unseen
        .remove(file.file_name())
    {
        Some(bytes) if file.bytes < bytes => Err(Error::Truncated(file.name)),
        _ => Ok(()),
    })?;
    unseen.keys().next().map_or(Ok(()), |file| Err(Error::Missing(manifest.path(file))))
}

/// Whether [`check_chunks`] passes.
pub(crate) fn is_whole(location: &Location, manifest: &Manifest) -> Result<bool> {
    match check_chunks(location, manifest) {
        Err(error @ Error::Access { .. }) => Err(error),
        checked => Ok(checked.is_ok()),
    }
}
