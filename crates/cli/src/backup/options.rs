//! Options that several backup commands share.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Args;
use trefoil_backup::lineage::{self, Lineage};
use trefoil_backup::point::{Target, parse_time};
use trefoil_backup::restore::{ExpiryPolicy, Request};
use trefoil_backup::{Inventory, Location};
use trefoil_server::terminal::print_error;

use crate::progress::say;

#[derive(Args, Clone, Debug)]
pub(crate) struct KeyFile {
    /// The file with the keys of an encrypted location, as in the server's backup-key-file.
    #[arg(long, value_name = "FILE")]
    backup_key_file: Option<PathBuf>,
}

impl KeyFile {
    pub(crate) fn unlock(&self, location: &str) -> Result<Location> {
        let location = Location::open(location, self.backup_key_file.as_deref())?;
        if let Some(text) = location.unused_setting() {
            print_error(&format!("warning: {text}"));
        }
        Ok(location)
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
    /// The whole location, with the branches of all clusters.
    pub(super) fn root(&self) -> Result<Location> {
        self.key_file.unlock(&self.from)
    }

    /// See [`open_in`].
    pub(super) fn open(&self, branches: &mut Vec<String>) -> Result<(Location, Inventory)> {
        Ok(open_in(&self.root()?, branches)?)
    }
}

/// Prints the fault that writing to a location has revealed, if there is one.
pub(super) fn warn_about(root: &Location) {
    if let Some(warning) = root.warning() {
        say(&format!("Warning: {warning}."));
    }
}

/// Opens and lists the backups of one cluster: the default one, or the one whose branch is among
/// `branches`. That name is removed.
pub(super) fn open_in(
    root: &Location,
    branches: &mut Vec<String>,
) -> trefoil_backup::Result<(Location, Inventory)> {
    let location = lineage::select(root, branches)?;
    let inventory = Inventory::read(&location)?;
    inventory.check_usable(&location)?;
    Ok((location, inventory))
}

/// Visits the backups of the original cluster and of each restored one, as `list` describes them,
/// and says whether they are the default. A failure in one branch does not skip the others.
pub(super) fn each_cluster(
    root: &Location,
    list: fn(&Location) -> trefoil_backup::Result<Inventory>,
    mut visit: impl FnMut(&Location, &Inventory, bool) -> Result<()>,
) -> Result<()> {
    let (lineage, mut failures) = (Lineage::read(root)?, Vec::new());
    let default = lineage.default_branch(root)?;
    let mut visit_branch = |name: &str| {
        let location = lineage::open_branch(root, name);
        let inventory = list(&location)?;
        if inventory.is_empty() && name != default {
            return Ok(());
        } else if lineage.has_restores() {
            say(&format!("Branch {name}:"));
        }
        inventory.check_usable(&location)?;
        visit(&location, &inventory, name == default)
    };
    if !lineage.has_restores() {
        return visit_branch(default);
    }
    for name in lineage.names() {
        failures.extend(visit_branch(name).err().map(|error| format!("branch {name}: {error:#}")));
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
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
    /// Use this branch of a forked or restored archive. May be repeated for several members or
    /// shards.
    #[arg(long, value_name = "NAME")]
    branch: Vec<String>,
    /// Also restore the keys and hash fields that have expired since, without an expiry time.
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
