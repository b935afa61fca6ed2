//! Lets a cluster that was restored from a location archive to that same location.
//!
//! A restored cluster has new ids, and may have another mode or other shards, so its streams do not
//! continue any existing one. It gets a branch that spans the whole cluster: a folder with the
//! layout of a location. The first cluster's branch is the location itself.
//!
//! Invariant: a cluster writes only to its own branch, whichever branch readers use by default.

use serde::{Deserialize, Serialize};
use trefoil_clock::Shards;

use crate::error::{Error, Result};
use crate::inventory::{backup_ids, read_manifest};
use crate::layout::{self, LINEAGE, RESTORED};
use crate::location::Location;
use crate::manifest::Manifest;
use crate::marker::Marker;

/// The branch of the cluster that wrote to the location first.
pub const ORIGINAL: &str = "original";

/// The clusters that have been restored from a location and archive to it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Lineage {
    /// Their branches, oldest first.
    restored: Vec<String>,
    /// The branch that an operator chose last, or the original one.
    chosen: String,
    /// The branches added since that choice, oldest first. Each takes over once it can be restored.
    newer: Vec<String>,
}

impl Lineage {
    /// Reads the list of a location, which most locations do not have.
    ///
    /// # Errors
    /// The list cannot be read, or is missing although restored clusters have backups.
    pub fn read(root: &Location) -> Result<Lineage> {
        Lineage::read_for(root, &[])
    }

    /// Like [`Lineage::read`], but does without the list if `requested` names a cluster's branch.
    ///
    /// # Errors
    /// As for [`Lineage::read`].
    pub fn read_for(root: &Location, requested: &[String]) -> Result<Lineage> {
        Lineage::of(root, &Marker::read(root, LINEAGE.into())?, requested)
    }

    fn of(root: &Location, marker: &Marker<Lineage>, requested: &[String]) -> Result<Lineage> {
        if let Some(lineage) = marker.value.as_ref().filter(|it| it.is_valid()) {
            return Ok(lineage.clone());
        }
        let mut found = Vec::new();
        for name in root.folders(RESTORED)?.into_iter().filter(|name| is_restored_name(name)) {
            found.push((backup_ids(&open_branch(root, &name))?.into_iter().next(), name));
        }
        let is_absent = marker.value.is_none() && marker.check().is_ok();
        if is_absent && found.iter().all(|(first_backup, _)| first_backup.is_none()) {
            found.clear();
        }
        found.sort();
        let restored = found.into_iter().map(|(_, name)| name).collect();
        let lineage = Lineage { restored, chosen: ORIGINAL.into(), newer: Vec::new() };
        if (is_absent && !lineage.has_restores()) || lineage.has_any(requested) {
            return Ok(lineage);
        }
        Err(Error::LineageLost(Vec::from_iter(lineage.names()).join(", ")))
    }

    fn is_valid(&self) -> bool {
        self.restored.iter().all(|name| is_restored_name(name))
            && self.newer.iter().chain([&self.chosen]).all(|name| self.has(name))
    }

    /// Adds a branch for the cluster with this id, and returns its name.
    pub(crate) fn add(root: &Location, cluster: &str) -> Result<String> {
        let name = name_of(cluster);
        Marker::update(root, LINEAGE, |marker| {
            let mut lineage = Lineage::of(root, marker, &[])?;
            for names in [&mut lineage.restored, &mut lineage.newer] {
                names.retain(|other| *other != name);
                names.push(name.clone());
            }
            debug_assert!(lineage.is_valid(), "readers accept the list that is written");
            Ok(Some(lineage))
        })?;
        Ok(name)
    }

    /// Makes one of the [`Lineage::names`] the branch that readers use by default. A lost list is
    /// rebuilt from the folders.
    ///
    /// # Errors
    /// The location cannot be written, or the branch has no base backup.
    pub fn choose(root: &Location, name: &str) -> Result<()> {
        if !has_base_backup(&open_branch(root, name), |_| true)? {
            return Err(Error::NoSuchPoint(format!("branch {name} has no base backup")));
        }
        Marker::update(root, LINEAGE, |marker| {
            let Lineage { restored, .. } = Lineage::of(root, marker, &[name.into()])?;
            let lineage = Lineage { restored, chosen: name.into(), newer: Vec::new() };
            Ok(Some(lineage).filter(Lineage::is_valid))
        })
    }

    /// The names of all branches, oldest first.
    pub fn names(&self) -> impl DoubleEndedIterator<Item = &str> {
        std::iter::once(ORIGINAL).chain(self.restored.iter().map(String::as_str))
    }

    /// Whether a branch has this name.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.names().any(|known| known == name)
    }

    /// Whether one of these names is that of a cluster's branch, not of a single stream's.
    #[must_use]
    pub fn has_any(&self, names: &[String]) -> bool {
        names.iter().any(|name| self.has(name))
    }

    /// Whether any cluster has been restored into the location.
    #[must_use]
    pub fn has_restores(&self) -> bool {
        !self.restored.is_empty()
    }

    /// The branch to which the cluster with this id writes.
    #[must_use]
    pub fn branch_of(&self, cluster: &str) -> &str {
        let own = name_of(cluster);
        self.names().find(|name| *name == own).unwrap_or(ORIGINAL)
    }

    /// Whether readers use another branch by default, or will once it can be restored.
    #[must_use]
    pub fn is_superseded(&self, name: &str) -> bool {
        self.newer.last().unwrap_or(&self.chosen) != name
    }

    /// The newest branch since the last choice that can be restored, or else the chosen one.
    ///
    /// # Errors
    /// The location cannot be read.
    pub fn default_branch(&self, root: &Location) -> Result<&str> {
        for name in self.newer.iter().rev() {
            if has_all_keys(&open_branch(root, name))? {
                return Ok(name);
            }
        }
        Ok(&self.chosen)
    }
}

/// Opens one of the [`Lineage::names`] of a location.
pub fn open_branch(root: &Location, name: &str) -> Location {
    root.subfolder(&if name == ORIGINAL { String::new() } else { format!("{RESTORED}/{name}") })
}

/// Opens the cluster's branch that `requested` names, or else the default one. The names of the
/// branches of single streams stay in `requested`.
///
/// # Errors
/// The location cannot be read, or several clusters are requested.
pub fn select(root: &Location, requested: &mut Vec<String>) -> Result<Location> {
    let lineage = Lineage::read_for(root, requested)?;
    let named: Vec<String> = requested.extract_if(.., |name| lineage.has(name)).collect();
    match &named[..] {
        [] => Ok(open_branch(root, lineage.default_branch(root)?)),
        [name] => Ok(open_branch(root, name)),
        [a, b, ..] => Err(Error::NoSuchPoint(format!("{a} and {b} exclude each other"))),
    }
}

/// Adds the other clusters' branches to the error of a restore that `requested` none of them.
#[must_use]
pub fn name_alternatives(root: &Location, requested: &[String], error: Error) -> Error {
    if matches!(error, Error::Access { .. } | Error::NotEmpty(_) | Error::Topology(_)) {
        return error;
    }
    let lineage = Lineage::read(root).ok().filter(|it| it.has_restores() && !it.has_any(requested));
    let Some(lineage) = lineage else { return error };
    let Ok(default) = lineage.default_branch(root) else { return error };
    let others = Vec::from_iter(lineage.names().filter(|name| *name != default)).join(", ");
    Error::InDefaultBranch { cause: Box::new(error), default: default.into(), others }
}

/// The name of the branch of a restored cluster with this id.
pub(crate) fn name_of(cluster: &str) -> String {
    std::iter::once('r').chain(cluster.chars().take(8)).collect()
}

fn is_restored_name(name: &str) -> bool {
    name.starts_with('r') && layout::is_component(name)
}

/// Whether a restored cluster's base backups reach all the data that it started with.
///
/// The founder has all of it at first, and the others receive their part through their logs. A
/// shard that is added later does not matter here, so the default never moves back.
fn has_all_keys(location: &Location) -> Result<bool> {
    let mut missing = Shards::DATA;
    has_base_backup(location, |backup| {
        let mut sources = backup.parts.iter().map(|part| &part.source);
        !backup.scheduled
            || sources.any(|source| {
                if !source.is_crdt() {
                    return source.shard().is_none_or(|shard| shard == 0);
                }
                missing = missing.without(source.served());
                missing.is_empty() || source.number() == Some(0)
            })
    })
}

/// A broken or locked backup counts, so that a reader never falls back to an older cluster
/// silently.
fn has_base_backup(
    location: &Location,
    mut suffices: impl FnMut(&Manifest) -> bool,
) -> Result<bool> {
    for id in backup_ids(location)?.iter().rev() {
        match read_manifest(location, id) {
            Err(Error::Missing(_)) => {}
            Err(error @ Error::Access { .. }) => return Err(error),
            Ok(backup) if !suffices(&backup) => {}
            _ => return Ok(true),
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::{Part, Source};
    use crate::point::Point;

    fn location() -> (tempfile::TempDir, Location) {
        let dir = tempfile::tempdir().expect("a folder");
        let root = Location::open(&dir.path().display().to_string(), None).expect("a location");
        (dir, root)
    }

    fn shard(number: u32) -> Source {
        Source { stream: format!("c-{number}"), sharded: true, ..Source::default() }
    }

    fn add_backup(root: &Location, branch: &str, source: Source) {
        let id = format!("20300131T140500Z-{:08x}", rand::random::<u32>());
        let (end, snapshot, log) = (Point::default(), Vec::new(), Vec::new());
        let parts = vec![Part { source, end, keys: 0, snapshot, log }];
        let backup = Manifest { id, started_ms: 1, scheduled: true, log_from: None, parts };
        let json = serde_json::to_vec(&backup).expect("valid JSON");
        let branch = open_branch(root, branch);
        branch.write(&layout::manifest(&backup.id), &json).expect("writable");
    }

    fn default_of(root: &Location) -> String {
        Lineage::read(root).expect("a list").default_branch(root).expect("readable").into()
    }

    #[test]
    fn readers_move_to_a_restored_cluster_once_it_has_a_base_backup() {
        let (_dir, root) = location();
        let selected = |names: &[&str]| {
            let mut requested = names.iter().map(|name| (*name).to_owned()).collect();
            select(&root, &mut requested).map(|location| (location.to_string(), requested))
        };
        let name = Lineage::add(&root, "0123456789abcdef").expect("writable");
        let lineage = Lineage::read(&root).expect("readable");
        assert_eq!(lineage.branch_of("0123456789abcdef"), "r01234567");
        assert_eq!(lineage.branch_of("fedcba9876543210"), ORIGINAL);
        assert!(lineage.is_superseded(ORIGINAL) && !lineage.is_superseded(&name));
        assert_eq!(selected(&[]).expect("a branch").0, root.to_string());
        assert!(Lineage::choose(&root, &name).is_err());

        let branch = open_branch(&root, &name);
        branch.write(&layout::manifest("20300131T140500Z-1a2b3c4d"), b"broken").expect("writable");
        assert_eq!(selected(&[]).expect("a branch").0, branch.to_string());
        let original = selected(&["main", ORIGINAL]).expect("a branch");
        assert_eq!(original, (root.to_string(), vec!["main".into()]));
        assert!(selected(&[&name, ORIGINAL]).is_err());

        let outside = br#"{"restored":["../x"],"chosen":"../x","newer":[]}"#;
        root.write(LINEAGE, outside).expect("writable");
        assert!(matches!(selected(&[]), Err(Error::LineageLost(_))));
        assert!(selected(&[ORIGINAL]).is_ok());
    }

    #[test]
    fn a_rejected_branch_does_not_return_with_the_next_restore() {
        let (_dir, root) = location();
        add_backup(&root, ORIGINAL, shard(0));
        add_backup(&root, &Lineage::add(&root, "11111111").expect("writable"), shard(0));
        Lineage::choose(&root, ORIGINAL).expect("a base backup");
        let next = Lineage::add(&root, "22222222").expect("writable");
        assert_eq!(default_of(&root), ORIGINAL);
        add_backup(&root, &next, shard(0));
        Lineage::add(&root, "33333333").expect("writable");
        assert_eq!(default_of(&root), next);
    }

    #[test]
    fn the_backup_of_an_empty_shard_or_member_does_not_move_the_default() {
        let member = |name: &str| Source {
            stream: name.into(),
            member: name.into(),
            members: vec!["a".into(), "b".into()],
            shards: Some(0),
            sharded: false,
        };
        for (joiner, founder) in [(shard(1), shard(0)), (member("b"), member("a"))] {
            let (_dir, root) = location();
            let name = Lineage::add(&root, "11111111").expect("writable");
            add_backup(&root, &name, joiner);
            assert_eq!(default_of(&root), ORIGINAL);
            add_backup(&root, &name, founder);
            assert_eq!(default_of(&root), name);
        }
    }

    #[test]
    fn a_lost_list_is_an_error_until_a_branch_is_chosen() {
        let (_dir, root) = location();
        let name = Lineage::add(&root, "11111111").expect("writable");
        add_backup(&root, &name, shard(0));
        root.delete(LINEAGE).expect("writable");
        let error = select(&root, &mut Vec::new()).err().expect("no default");
        assert!(error.to_string().ends_with("original, r11111111"), "{error}");
        assert!(Lineage::add(&root, "22222222").is_err());
        assert!(select(&root, &mut vec![name.clone()]).is_ok());
        Lineage::choose(&root, &name).expect("a base backup");
        assert_eq!(default_of(&root), name);
    }
}
