//! `trefoil backup rekey`.

use anyhow::{Context as _, Result, bail};
use trefoil_backup::rekey::{rekey, rekey_lineage};
use trefoil_backup::{Inventory, Location};

use super::options::{Archive, each_cluster, warn_about};
use crate::progress::{Progress, say};

pub(super) fn run(archive: &Archive) -> Result<()> {
    let root = archive.root()?;
    let branches = each_cluster(&root, Inventory::read, |location, inventory, _| {
        rekey_cluster(location, inventory)
    });
    // Every branch needs the list, so it gets the new key even if one of them has failed.
    let list = root.keys().current_id().map_or(Ok(()), |_| rekey_lineage(&root));
    warn_about(&root);
    if root.keeps_versions() {
        say("Note: the bucket has versioning, and old versions keep their former key, or none.");
    }
    branches.and(list.map_err(Into::into))
}

fn rekey_cluster(location: &Location, inventory: &Inventory) -> Result<()> {
    let id = location.keys().current_id();
    let id = id.context("pass a --backup-key-file whose first line is the new key")?;
    let progress = Progress::new("encrypting");
    let report = rekey(location, inventory, &|done, total| progress.set(done, total))?;
    progress.finish();
    report.problems.iter().for_each(|problem| say(&problem.to_string()));
    say(&format!(
        "Files rewritten with key {id}: {}; that had it already: {}.",
        report.rewritten, report.unchanged
    ));
    if !report.problems.is_empty() {
        bail!("unreadable files in {location}: {}. Keep the old keys", report.problems.len());
    }
    Ok(())
}
