//! `trefoil backup prune`.

use std::io::{self, IsTerminal as _};

use anyhow::{Context as _, Result, bail};
use clap::Args;
use trefoil_backup::point::{format_time, now_ms, parse_cutoff};
use trefoil_backup::prune::{Amount, Pruning, Scope, VERSIONS_REMAIN};
use trefoil_backup::{Inventory, Location};
use trefoil_status::text::bytes;

use super::options::{Archive, each_cluster};
use crate::progress::say;

#[derive(Args, Debug)]
pub(crate) struct PruneOptions {
    #[command(flatten)]
    archive: Archive,
    /// Keep every restore point since this age (7d, 6months) or time (2030-01-31T00:00:00Z).
    #[arg(long, value_name = "AGE", value_parser = parse_cutoff)]
    keep: u64,
    /// Only show what would be deleted.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation. The command asks only if its input is a terminal.
    #[arg(long, short)]
    yes: bool,
}

pub(super) fn run(options: &PruneOptions) -> Result<()> {
    let outline = |location: &Location| Inventory::outline(location, None);
    each_cluster(&options.archive.root()?, outline, |location, inventory, _| {
        prune(options, location, inventory)
    })
}

fn prune(options: &PruneOptions, location: &Location, inventory: &Inventory) -> Result<()> {
    let pruning = Pruning::plan(inventory, Scope::Everything, options.keep, now_ms());
    let report = |verb: &str, amount: &Amount| {
        pruning.backups.iter().for_each(|id| say(&format!("{verb} backup {id}.")));
        say(&format!(
            "{verb} {} files ({}). Restore points since {} are kept.",
            amount.files,
            bytes(amount.bytes),
            format_time(options.keep)
        ));
        if amount.files > 0 && location.keeps_versions() {
            say(&format!("Note: {VERSIONS_REMAIN}."));
        }
    };
    if options.dry_run || (!options.yes && io::stdin().is_terminal()) {
        let amount = pruning.measure(location)?;
        report("Would delete", &amount);
        if options.dry_run || amount.files == 0 {
            return Ok(());
        }
        confirm()?;
    }
    report("Deleted", &pruning.execute(location).context("pruning stopped")?);
    Ok(())
}

fn confirm() -> Result<()> {
    say("Earlier restore points will be lost. Delete these files? [y/N]");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).context("cannot read the answer")?;
    if !matches!(&*answer.trim().to_ascii_lowercase(), "y" | "yes") {
        bail!("nothing was deleted");
    }
    Ok(())
}
