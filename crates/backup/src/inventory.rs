//! The contents of a location, from its listing and its manifests.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::{Error, Result};
use crate::layout::{self, BASES, LOGS, Segment};
use crate::location::{File, Location};
use crate::manifest::{Manifest, Source};
use crate::timeline::{Base, Timeline};

/// The base backups and log segments in a location.
#[derive(Default)]
pub struct Inventory {
    /// Complete base backups, oldest first.
    pub backups: Vec<Manifest>,
    /// Backups without a manifest: running, interrupted or partly pruned.
    pub incomplete: Vec<String>,
    /// Backups whose manifest is unreadable or locked, or that lack a whole chunk, with the first problem.
    pub broken: Vec<(String, Error)>,
    /// The segments of each stream, ordered by their last record.
    pub(crate) segments: BTreeMap<String, Vec<Segment>>,
    pub(crate) files: BTreeMap<String, File>,
}

impl Inventory {
    /// Lists a location. Files with unknown names are ignored.
    ///
    /// # Errors
    /// The location cannot be read.
    pub fn read(location: &Location) -> Result<Inventory> {
        let mut inventory = Inventory::read_backups(location)?;
        for file in location.list(LOGS)? {
            let Some((stream, name)) = layout::split(&file.name) else { continue };
            inventory.segments.entry(stream.into()).or_default().extend(Segment::parse(name));
            inventory.files.insert(file.name.clone(), file);
        }
        inventory.segments.values_mut().for_each(|segments| segments.sort_by_key(Segment::end));
        Ok(inventory)
    }

    /// Like [`Inventory::read`], without the log.
    pub(crate) fn read_backups(location: &Location) -> Result<Inventory> {
        let files = location.list(BASES)?.into_iter().map(|file| (file.name.clone(), file));
        let mut inventory = Inventory { files: files.collect(), ..Inventory::default() };
        let groups = inventory.files.keys().filter_map(|name| Some(layout::split(name)?.0));
        let ids: BTreeSet<String> = groups.filter(|id| is_id(id)).map(String::from).collect();
        for id in ids {
            // A manifest that appeared after the listing may name chunks that the listing lacks.
            if !inventory.files.contains_key(&layout::manifest(&id)) {
                inventory.incomplete.push(id);
                continue;
            }
            match read_manifest(location, &id).and_then(|it| inventory.check_sizes(it)) {
                Ok(manifest) => inventory.backups.push(manifest),
                Err(error @ Error::Access { .. }) => return Err(error),
                Err(problem) => inventory.broken.push((id, problem)),
            }
        }
        inventory.backups.sort_by_key(|backup| backup.started_ms);
        Ok(inventory)
    }

    fn check_sizes(&self, manifest: Manifest) -> Result<Manifest> {
        for chunk in manifest.chunks() {
            let name = manifest.path(&chunk.file);
            match self.files.get(&name) {
                None => return Err(Error::Missing(name)),
                Some(file) if file.bytes < chunk.bytes => return Err(Error::Truncated(name)),
                Some(_) => {}
            }
        }
        Ok(manifest)
    }

    /// Whether the location has neither backups nor log.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Fails if a backup needs a key that is missing, and no later backup is readable.
    ///
    /// # Errors
    /// The key problem of that backup.
    pub fn check_keys(&self) -> Result<()> {
        let newest = self.backups.iter().map(|backup| layout::started_s(&backup.id)).max();
        match self.locked().filter(|(id, _)| Some(layout::started_s(id)) > newest).last() {
            Some((_, error)) => Err(error),
            None => Ok(()),
        }
    }

    /// The backups whose manifest does not fit the keys, oldest first.
    pub fn locked(&self) -> impl Iterator<Item = (&str, Error)> {
        self.broken.iter().filter_map(|(id, problem)| match problem {
            Error::Key(name, problem) => Some((&**id, Error::Key(name.clone(), problem.clone()))),
            _ => None,
        })
    }

    /// Whether Trefoil has written and completed the file with this name.
    pub(crate) fn is_own(&self, name: &str) -> bool {
        layout::split(name).is_some_and(|(group, file)| match name.starts_with(BASES) {
            true => is_id(group) && layout::is_component(file),
            false => layout::is_marker(file) || Segment::parse(file).is_some(),
        })
    }

    /// The timelines of all streams that have a base backup.
    #[must_use]
    pub fn timelines(&self) -> Vec<Timeline<'_>> {
        let sources: BTreeMap<&str, &Source> =
            self.bases().map(|base| (&*base.part.source.stream, &base.part.source)).collect();
        sources.into_values().map(|source| self.timeline(source)).collect()
    }

    pub(crate) fn timeline<'i>(&'i self, source: &'i Source) -> Timeline<'i> {
        let mut bases: Vec<Base<'i>> =
            self.bases().filter(|base| base.part.source.stream == source.stream).collect();
        bases.sort_by_key(|base| base.end());
        let segments = self.segments.get(&source.stream).map_or(&[][..], Vec::as_slice);
        let is_shard = |other: &Source| other.sharded && !other.conflicts_with(source);
        let is_sharded = self.bases().any(|base| is_shard(&base.part.source));
        Timeline { source, is_sharded, bases, segments }
    }

    fn bases(&self) -> impl Iterator<Item = Base<'_>> {
        let backups = self.backups.iter();
        backups.flat_map(|backup| backup.parts.iter().map(move |part| Base { backup, part }))
    }

    /// Refuses to add a stream to the location of another cluster.
    pub(crate) fn check_owner(&self, location: &Location, source: &Source) -> Result<()> {
        self.check_keys()?;
        let is_known = self.bases().any(|base| base.part.source.stream == source.stream);
        if !is_known && self.bases().any(|base| base.part.source.conflicts_with(source)) {
            return Err(Error::OtherCluster(location.to_string()));
        }
        Ok(())
    }

    /// The total size of the listed files with these names.
    pub(crate) fn bytes(&self, names: &[String]) -> u64 {
        names.iter().filter_map(|name| self.files.get(name)).map(|file| file.bytes).sum()
    }
}

pub(crate) fn read_manifest(location: &Location, id: &str) -> Result<Manifest> {
    let name = layout::manifest(id);
    Manifest::decode(id, &location.read(&name)?).ok_or(Error::Damaged(name))
}

/// Whether a folder is named like a backup, as in `20300131T140500Z-1a2b3c4d`.
fn is_id(text: &str) -> bool {
    text.len() == 25 && layout::is_component(text) && &text[8..9] == "T" && &text[15..17] == "Z-"
}
