//! Fills the data directory of a new node from `restore-from`.
//!
//! The files are written to a staging folder, and then moved into the directory. The folder is
//! removed last. A start that finds it deletes whatever was moved, so a node never loads part of a
//! restore.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::{PoisonError, RwLock};
use std::{fs, io};

use trefoil_clock::Identity;
use trefoil_config::settings::Settings;
use trefoil_log::{Disk as _, FsDisk};
use trefoil_membership::Stored;
use trefoil_replica::storage::manifest::write_members;

use super::{ExpiryPolicy, Member, Request, Restore, Restored};
use crate::Progress;
use crate::error::{Error, Result};
use crate::inventory::Inventory;
use crate::layout::{BASES, LOGS, RESTORED};
use crate::lineage::{self, Lineage};
use crate::location::Location;
use crate::point::{Target, parse_time};

const STAGING: &str = "restore.incomplete";
/// A node writes this file once it has loaded its data for the first time.
const MANIFEST: &str = "manifest";

/// A complete restore that is not part of the data directory yet.
pub struct Staged {
    disk: FsDisk,
    /// The location, if the new cluster archives to it, and that cluster's id.
    archive: Option<(Location, String)>,
    /// The restore point of each stream that was used.
    pub restored: Vec<Restored>,
    /// See [`Restore::warnings`].
    pub warnings: Vec<String>,
}

/// Whether no node has run in a directory, and nothing has been restored into it.
///
/// # Errors
/// The directory cannot be read.
pub fn is_unused(disk: &FsDisk) -> io::Result<bool> {
    Ok(!disk.list()?.iter().any(|name| name == MANIFEST || is_data(name)))
}

fn is_data(name: &str) -> bool {
    name == "members"
        || (name.ends_with(".log") && (name.starts_with("wal-") || name.starts_with("spare-")))
        || (name.ends_with(".trefoil") && name.starts_with("snap-"))
}

/// Deletes the files of a restore that did not finish. Returns whether there was one.
///
/// # Errors
/// The directory cannot be changed.
pub fn discard_incomplete(disk: &FsDisk) -> io::Result<bool> {
    let staging = disk.dir().join(STAGING);
    if !staging.try_exists()? {
        return Ok(false);
    }
    let names = disk.list()?;
    // An older release ignores the folder, and may have run here since.
    if !names.iter().any(|name| name == MANIFEST) {
        names.iter().filter(|name| is_data(name)).try_for_each(|name| disk.remove(name))?;
        disk.sync_dir()?;
    }
    fs::remove_dir_all(staging)?;
    disk.sync_dir().map(|()| true)
}

/// Parses `restore-point`, whose words are named like the options of `trefoil backup restore`.
///
/// # Errors
/// A word is unknown or invalid, or two words contradict each other.
pub fn parse_request(text: &str) -> std::result::Result<Request, String> {
    let mut request = Request {
        target: None,
        backup: None,
        sources: Vec::new(),
        shard: None,
        branches: Vec::new(),
        expiry_policy: ExpiryPolicy::Ignore,
    };
    for word in text.replace(',', " ").split_whitespace() {
        add_word(&mut request, word).map_err(|reason| format!("{word}: {reason}"))?;
    }
    Ok(request)
}

fn add_word(request: &mut Request, word: &str) -> std::result::Result<(), &'static str> {
    let is_repeated = match word.split_once('=').filter(|(_, value)| !value.is_empty()) {
        Some(("time", time)) => request.target.replace(Target::at_ms(parse_time(time)?)).is_some(),
        Some(("before", at)) => request.target.replace(Target::before(at)?).is_some(),
        Some(("position", at)) => request.target.replace(Target::after(at)?).is_some(),
        Some(("backup", id)) => request.backup.replace(id.into()).is_some(),
        Some(("shard", number)) => {
            request.shard.replace(number.parse().or(Err("expected a shard's number"))?).is_some()
        }
        Some(("source", name)) => {
            request.sources.push(name.into());
            false
        }
        Some(("branch", name)) => {
            request.branches.push(name.into());
            false
        }
        None if word == "keep-expired" => {
            request.expiry_policy = ExpiryPolicy::Keep;
            false
        }
        _ => {
            return Err("expected time=TIME, before=POSITION, position=POSITION, backup=ID, \
                        source=NAME, shard=N, branch=NAME or keep-expired");
        }
    };
    if is_repeated { Err("it contradicts an earlier word") } else { Ok(()) }
}

/// Restores into the staging folder of an unused directory. `table` is the member table of the
/// multi-leader or leaderless cluster that the node founds.
///
/// # Errors
/// The point cannot be restored, or `backup-to` is another location that is in use. The caller then
/// runs [`discard_incomplete`].
pub fn stage(
    settings: &Settings,
    mut request: Request,
    (disk, identity): (&FsDisk, Identity),
    table: Option<&Stored>,
    progress: Progress<'_>,
) -> Result<Staged> {
    let from = String::from_utf8_lossy(&value(&settings.backup.restore_from)).into_owned();
    let key_file = value(&settings.backup.key_file);
    let key_file = (!key_file.is_empty()).then(|| Path::new(OsStr::from_bytes(&key_file)));
    let root = Location::open(&from, key_file)?;
    root.log_unused_setting();
    let to = String::from_utf8_lossy(&value(&settings.backup.location)).into_owned();
    let is_same = is_same_location(&from, &to);
    if !is_same && !to.is_empty() {
        check_unused(&Location::open(&to, None)?)?;
    }
    let requested = request.branches.clone();
    let mut fill = || {
        let location = lineage::select(&root, &mut request.branches)?;
        let inventory = Inventory::read(&location)?;
        inventory.check_usable(&location)?;
        let restore = Restore::plan(&location, &inventory, &request, progress)?;
        let staging = FsDisk::open(&disk.dir().join(STAGING)).map_err(Error::rebuild)?;
        let member = table.map(|stored| Member::of_founder(&stored.table, identity.node));
        let restored = restore.fill(&staging, identity, member.as_ref())?;
        if let Some(stored) = table {
            write_members(&staging, &stored.encode()).map_err(Error::rebuild)?;
        }
        Ok((restored, restore.warnings()))
    };
    let (restored, warnings) =
        fill().map_err(|error| lineage::name_alternatives(&root, &requested, error))?;
    let cluster = table.map_or(identity.cluster, |stored| stored.table.cluster).to_string();
    Ok(Staged {
        disk: disk.clone(),
        archive: is_same.then_some((root, cluster)),
        restored,
        warnings,
    })
}

/// Backups in `backup-to` may be those of this cluster before it lost all its directories.
fn check_unused(archive: &Location) -> Result<()> {
    for folder in [BASES, LOGS, RESTORED] {
        if !archive.folders(folder)?.is_empty() {
            return Err(Error::ArchiveInUse(archive.to_string()));
        }
    }
    Ok(())
}

impl Staged {
    /// Makes the restored files the node's data. Returns the name of the cluster's new branch, if
    /// `backup-to` is the location that they came from.
    ///
    /// # Errors
    /// The location or the directory cannot be written.
    pub fn commit(self) -> Result<Option<String>> {
        let branch = self.archive.as_ref().map(|(root, cluster)| Lineage::add(root, cluster));
        let branch = branch.transpose()?;
        self.move_files().map(|()| branch).map_err(Error::rebuild)
    }

    fn move_files(&self) -> io::Result<()> {
        let staging = self.disk.dir().join(STAGING);
        for entry in fs::read_dir(&staging)?.collect::<io::Result<Vec<_>>>()? {
            if entry.file_name().to_str().is_some_and(is_data) {
                fs::rename(entry.path(), self.disk.dir().join(entry.file_name()))?;
            }
        }
        self.disk.sync_dir()?;
        fs::remove_dir_all(staging)?;
        self.disk.sync_dir()
    }
}

fn is_same_location(a: &str, b: &str) -> bool {
    let folder = |text: &str| fs::canonicalize(text.strip_prefix("file://").unwrap_or(text)).ok();
    a.trim_end_matches('/') == b.trim_end_matches('/')
        || folder(a).is_some_and(|path| Some(path) == folder(b))
}

fn value(setting: &RwLock<Vec<u8>>) -> Vec<u8> {
    setting.read().unwrap_or_else(PoisonError::into_inner).clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_point_takes_the_options_of_the_restore_command() {
        let request = parse_request("before=2:15, branch=a branch=b keep-expired").expect("valid");
        assert_eq!(request.target, Target::before("2:15").ok());
        assert_eq!(request.branches, ["a", "b"]);
        assert_eq!(request.expiry_policy, ExpiryPolicy::Keep);
        assert!(parse_request("").expect("the latest point").target.is_none());
        for bad in ["10m", "time=", "time=09:00:00", "time=10m before=3", "shard=x", "color=red"] {
            assert!(parse_request(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn half_moved_files_are_discarded_unless_a_node_has_run_since() {
        let moved = ["members", &trefoil_log::segment_name(trefoil_log::FrameSeq(1))];
        for has_run in [false, true] {
            let dir = tempfile::tempdir().expect("a folder");
            let disk = FsDisk::open(dir.path()).expect("a new directory");
            fs::create_dir(dir.path().join(STAGING)).expect("writable");
            for name in moved.into_iter().chain(["notes.txt"]).chain(has_run.then_some(MANIFEST)) {
                disk.create(name).expect("writable");
            }
            assert!(discard_incomplete(&disk).expect("writable"));
            assert!(moved.iter().all(|name| dir.path().join(name).exists() == has_run));
            assert_eq!(is_unused(&disk).expect("readable"), !has_run);
            assert!(dir.path().join("notes.txt").exists());
            assert!(!discard_incomplete(&disk).expect("writable"));
        }
    }
}
