//! The manifest: the topology and policies that a data directory was written under.
//!
//! Flags create a data directory. After that the manifest is the authority: an omitted flag means
//! "as stored", and a contradicting flag is refused before any file changes.
//! docs/data-directory.md describes the rules, and docs/formats/directory.md the format.

mod flags;
mod format;
mod live;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Mutex;

use trefoil_clock::{FeatureLevel, NodeId, ShardId, SortedMap};
use trefoil_cluster::feature_level::Levels;
use trefoil_config::settings::Settings;
use trefoil_log::{Disk, mirror, read_small_file};
use trefoil_replication::single_leader::AckPolicy;

use crate::merging::ordered_writes;
use crate::storage::data_dir::{NODE_NEW, load_former, save_former};
use crate::sync::lock;

pub use flags::reconcile;
pub(super) use flags::{check_topology, set};
pub(crate) use format::decode;
pub(crate) use live::FILE as MEMBERS_FILE;
pub use live::{founding_n, live_mode, map_of, read_members, write_members};

pub(crate) const FILE: &str = "manifest";

/// The levels of a directory whose manifest is missing, or has format version 1.
const UNSTATED: Levels = Levels::at(FeatureLevel(2));

/// The acknowledgement policies. A cluster decides them by consensus.
pub(crate) const ACK_POLICIES: [&str; 3] = ["acks", "ack-level", "on-lost-acks"];
/// The policies that replicate through the catalog; see [`crate::control::policy`].
pub const REPLICATED_POLICIES: [&str; 5] = ["fsync", "r", "w", "sloppy", "ordered-writes"];

/// Parameter values by name, spelled as CONFIG GET returns them.
type Values = SortedMap<String, String>;

/// The contents of the manifest file.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Manifest {
    /// The node that owns the directory. None until the manifest is first written.
    pub node: Option<NodeId>,
    /// When the directory was created, in Unix milliseconds; 0 if release 0.1.0 created it.
    pub created_ms: u64,
    /// The node created its cluster or region rather than joining one.
    is_founder: bool,
    /// The node has been a member of a cluster, so flags cannot change its policies.
    pub is_member: bool,
    /// The feature levels. Releases below the required one must not open the directory. They can be
    /// below the previous release's until a start has upgraded the directory.
    pub levels: Levels,
    /// The topology, and every policy that was set.
    pub(super) values: Values,
    /// The policy flags of the last start. An unchanged flag is not a new order.
    flags: Values,
    /// The policies that CONFIG REWRITE put into the configuration file since the last start. They
    /// are not new orders either. Kept beside `flags`, because the command line overrides the file.
    rewritten: Values,
}

/// Why a node does not start on a data directory. No file was changed.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    /// A flag contradicts the stored data.
    #[error("--{flag} is {given:?}, but the data directory has {stored}. {remedy}")]
    Contradiction {
        /// The parameter's name.
        flag: &'static str,
        /// Its value on the command line or in the configuration file.
        given: String,
        /// What the directory holds instead.
        stored: String,
        /// The way forward.
        remedy: String,
    },
    /// The topology flags contradict each other.
    #[error("{0}")]
    Topology(String),
    /// The manifest fails its checksum or holds an invalid value.
    #[error(
        "the file `manifest` is damaged. Restore it from a copy, or delete it and start once with \
         the node's complete topology and policy flags"
    )]
    Damaged,
    /// A newer release wrote the manifest.
    #[error("the file `manifest` has format version {0}; start the newer release that wrote it")]
    Version(u32),
    /// The cluster has reached a feature level that this release does not support.
    #[error(
        "the data directory requires feature level {0}, but this release supports only level {supported}; \
         start the newer release that wrote it",
        supported = FeatureLevel::CURRENT
    )]
    Level(FeatureLevel),
    /// The member table cannot be used.
    #[error(transparent)]
    Members(#[from] trefoil_membership::StoredError),
    /// The manifest names a mode with live membership, but there is no member table.
    #[error("the file `members` is missing; replace this node (`trefoil cluster replace`)")]
    NoMembers,
    /// The directory cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Manifest {
    /// Reads a directory's manifest, if it has one.
    ///
    /// # Errors
    /// The file is unreadable, damaged or from a newer release.
    pub fn read<D: Disk>(disk: &D) -> Result<Option<Manifest>, ManifestError> {
        read_small_file(disk, FILE)?.map(|bytes| decode(&bytes)).transpose()
    }

    fn write<D: Disk>(&self, disk: &D) -> io::Result<()> {
        mirror::write(disk, FILE, format::encode(self).as_bytes())
    }

    /// Whether every release that can open the directory maintains the copies of the small files
    /// and `log.end`.
    pub(super) fn has_copies_and_end_mark(&self) -> bool {
        self.levels.required >= FeatureLevel(4)
    }

    /// The stored value of a parameter, or its default.
    #[must_use]
    pub fn value(&self, name: &str) -> &str {
        self.values.get(name).map_or_else(|| parameter(name).default, String::as_str)
    }

    /// Stores a policy. `ordered-writes auto` is stored by omission, so that a founder does not
    /// publish it.
    fn set_policy(&mut self, name: &str, value: String) {
        if name == ordered_writes::NAME && value == ordered_writes::AUTO {
            self.values.remove(name);
        } else {
            self.values.insert(name.into(), value);
        }
    }

    /// The replication mode, as given or as it follows from the static list and the quorums.
    #[must_use]
    pub fn mode(&self) -> &str {
        if let Some(mode) = self.values.get("mode") {
            return mode;
        }
        match ["regions", "r", "w"].map(|name| self.value(name)) {
            ["", _, _] => "single-leader",
            [_, "1", "1"] => "multi-leader",
            _ => "leaderless",
        }
    }
}

/// The files that a running node replaces through its [`ManifestFile`]. The trait hides the type of
/// the disk, so that a replica need not be generic.
pub(crate) trait MetadataDisk: Send + Sync {
    fn save_manifest(&self, manifest: &Manifest) -> io::Result<()>;
    fn load_former(&self) -> io::Result<SortedMap<NodeId, String>>;
    fn save_former(&self, group: &SortedMap<NodeId, String>) -> io::Result<()>;
    fn save_witness_users(&self, users: &[u8]) -> io::Result<()>;
    fn unmark_new(&self);
}

impl<D: Disk> MetadataDisk for D {
    fn save_manifest(&self, manifest: &Manifest) -> io::Result<()> {
        manifest.write(self)
    }

    fn load_former(&self) -> io::Result<SortedMap<NodeId, String>> {
        load_former(self)
    }

    fn save_former(&self, group: &SortedMap<NodeId, String>) -> io::Result<()> {
        save_former(self, group)
    }

    fn save_witness_users(&self, users: &[u8]) -> io::Result<()> {
        crate::control::witness_users::save(self, users)
    }

    fn unmark_new(&self) {
        // If the file stays, the node polls its members again after the next start.
        _ = self.remove(NODE_NEW).and_then(|()| self.sync_dir());
    }
}

/// The manifest of a running node. Every change is on disk when its method returns.
pub struct ManifestFile {
    disk: Box<dyn MetadataDisk>,
    manifest: Mutex<Manifest>,
    /// Held while the file is replaced.
    writing: Mutex<()>,
}

impl ManifestFile {
    /// Writes `manifest` to the directory, unless it is already there.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn create<D: Disk + 'static>(disk: D, manifest: Manifest) -> io::Result<ManifestFile> {
        if Manifest::read(&disk).ok().flatten().as_ref() != Some(&manifest) {
            manifest.write(&disk)?;
        }
        Ok(ManifestFile {
            disk: Box::new(disk),
            manifest: Mutex::new(manifest),
            writing: Mutex::default(),
        })
    }

    /// See [`Manifest::created_ms`].
    pub fn created_ms(&self) -> u64 {
        lock(&self.manifest).created_ms
    }

    /// See [`Manifest::is_member`].
    pub fn is_member(&self) -> bool {
        lock(&self.manifest).is_member
    }

    /// Records that the node belongs to a cluster of several nodes.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn set_member(&self) -> io::Result<()> {
        self.update(|manifest| manifest.is_member = true)
    }

    /// Records the node's shard in a sharded cluster.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn set_shard(&self, shard: ShardId) -> io::Result<()> {
        self.update(|manifest| _ = manifest.values.insert("shard".into(), shard.0.to_string()))
    }

    /// Stores a witness's copy of the users beside the manifest.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save_witness_users(&self, users: &[u8]) -> io::Result<()> {
        self.disk.save_witness_users(users)
    }

    pub(crate) fn disk(&self) -> &dyn MetadataDisk {
        &*self.disk
    }

    pub(crate) fn levels(&self) -> Levels {
        lock(&self.manifest).levels
    }

    pub(crate) fn set_levels(&self, levels: Levels) -> io::Result<()> {
        if self.levels() == levels {
            return Ok(());
        }
        self.update(|manifest| manifest.levels = levels)
    }

    pub(crate) fn is_founder(&self) -> bool {
        lock(&self.manifest).is_founder
    }

    /// The value of a policy, if it was ever set.
    pub(crate) fn policy(&self, name: &str) -> Option<String> {
        lock(&self.manifest).values.get(name).cloned()
    }

    fn update(&self, change: impl Fn(&mut Manifest)) -> io::Result<()> {
        let changed = || {
            let current = lock(&self.manifest);
            let mut changed = current.clone();
            change(&mut changed);
            (changed != *current).then_some(changed)
        };
        // The control thread repeats its changes, and must not wait for another thread's sync.
        if changed().is_none() {
            return Ok(());
        }
        let _writing = lock(&self.writing);
        if let Some(changed) = changed() {
            self.disk.save_manifest(&changed)?;
            *lock(&self.manifest) = changed;
        }
        Ok(())
    }
}

/// Makes the current values of these policies survive a restart.
pub fn store_policies(
    file: Option<&ManifestFile>,
    settings: &Settings,
    names: &[&str],
) -> io::Result<()> {
    // Simulated nodes have no manifest.
    let Some(file) = file else { return Ok(()) };
    file.update(|manifest| {
        for name in names {
            let Some(value) = given(settings, name) else { continue };
            manifest.set_policy(name, value);
        }
    })
}

/// Stores the policies that CONFIG REWRITE is about to put into the configuration file.
pub fn store_rewritten_policies(
    file: Option<&ManifestFile>,
    settings: &Settings,
) -> io::Result<()> {
    let Some(file) = file else { return Ok(()) };
    file.update(|manifest| {
        for name in ACK_POLICIES.into_iter().chain(REPLICATED_POLICIES) {
            let Some(value) = given(settings, name) else { continue };
            manifest.set_policy(name, value.clone());
            manifest.rewritten.insert(name.into(), value);
        }
    })
}

fn parameter(name: &str) -> &'static trefoil_config::Parameter {
    trefoil_config::find(name.as_bytes()).expect("the manifest holds registered parameters only")
}

/// The value of a parameter, if it was set.
pub(super) fn given(settings: &Settings, name: &str) -> Option<String> {
    let parameter = parameter(name);
    let text = || String::from_utf8_lossy(&parameter.text(settings)).into_owned();
    settings.is_given(parameter.name).then(text)
}

/// An acknowledgement policy as parameter names and values.
#[must_use]
pub fn ack_values(policy: AckPolicy) -> [(&'static str, String); 3] {
    [
        ("acks", policy.acks.to_string()),
        ("ack-level", policy.level.name().to_owned()),
        ("on-lost-acks", policy.on_lost.name().to_owned()),
    ]
}
