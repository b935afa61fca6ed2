//! Options that several backup commands share.

use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::Args;
use trefoil_backup::point::{Target, parse_time};
use trefoil_backup::restore::{ExpiryPolicy, Request};
use trefoil_backup::{Inventory, Location};

#[derive(Args, Clone, Debug)]
pub(crate) struct KeyFile {
    /// The file with the keys of an encrypted location, as in the server's backup-key-file.
    #[arg(long, value_name = "FILE")]
    backup_key_file: Option<PathBuf>,
}

impl KeyFile {
    pub(super) fn unlock(&self, location: &str) -> Result<Location> {
        Ok(Location::open(location, self.backup_key_file.as_deref())?)
    }
}

#[derive(Args, Debug)]
pub(crate) struct Archive {
    /// A folder, or an s3://, gs:// or az:// URL.
    #[arg(long, value_name = "LOCATION")]
    from: String,
    #[command(flatten)]
    key_file: KeyFile,
}

impl Archive {
    pub(super) fn open(&self) -> Result<(Location, Inventory)> {
        open(&self.from, &self.key_file)
    }

    /// Like [`Archive::open`], with only the outline that pruning needs.
    pub(super) fn outline(&self) -> Result<(Location, Inventory)> {
        let location = self.key_file.unlock(&self.from)?;
        let inventory = Inventory::outline(&location, None)?;
        check(&location, &inventory).map(|()| (location, inventory))
    }
}

/// Opens a location that has backups, and lists it.
pub(crate) fn open(from: &str, key_file: &KeyFile) -> Result<(Location, Inventory)> {
    let location = key_file.unlock(from)?;
    let inventory = Inventory::read(&location)?;
    check(&location, &inventory).map(|()| (location, inventory))
}

fn check(location: &Location, inventory: &Inventory) -> Result<()> {
    if inventory.is_empty() {
        bail!("there are no backups in {location}");
    }
    match inventory.locked().last() {
        Some((_, error)) if inventory.backups.is_empty() => Err(error.into()),
        _ => Ok(()),
    }
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Restore point (default: the latest)")]
pub(super) struct RestorePoint {
    /// The state at a time: 2030-01-31T14:05:00Z, or an age such as 10m.
    #[arg(long, value_name = "TIME", value_parser = parse_time, group = "point")]
    time: Option<u64>,
    /// The state just before the write at a position from `trefoil backup log`.
    #[arg(long, value_name = "POSITION", value_parser = Target::before, group = "point")]
    before: Option<Target>,
    /// The state just after the write at a position.
    #[arg(long, value_name = "POSITION", value_parser = Target::after, group = "point")]
    position: Option<Target>,
    /// The state in this base backup. With a time or a position: the backup to start from.
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Use only the archive of this region or leaderless node. May be repeated.
    #[arg(long, value_name = "NAME")]
    source: Vec<String>,
    /// Use only the slots that this shard of a sharded cluster held.
    #[arg(long, value_name = "N")]
    shard: Option<u32>,
    /// Use this branch of a forked archive. May be repeated for several members or shards.
    #[arg(long, value_name = "NAME")]
    branch: Vec<String>,
    /// Bring back the keys and hash fields that have expired since, without an expiry time.
    #[arg(long)]
    pub(super) keep_expired: bool,
}

impl RestorePoint {
    pub(super) fn request(&self) -> Request {
        let target = self.time.map(Target::at_ms).or(self.before).or(self.position);
        Request {
            target,
            backup: self.backup.clone(),
            sources: self.source.clone(),
            shard: self.shard,
            branches: self.branch.clone(),
            expiry_policy: if self.keep_expired { ExpiryPolicy::Keep } else { ExpiryPolicy::Count },
        }
    }
}
