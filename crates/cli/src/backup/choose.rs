//! `trefoil backup choose`.

use anyhow::{Result, bail};
use clap::Args;
use trefoil_backup::branch::choose;
use trefoil_backup::layout::MAIN;
use trefoil_backup::lineage::Lineage;

use super::options::{Archive, open_in, warn_about};
use crate::progress::say;

#[derive(Args, Debug)]
pub(crate) struct ChooseOptions {
    #[command(flatten)]
    archive: Archive,
    /// The branch, as `trefoil status` or `trefoil backup list` shows it.
    #[arg(long, value_name = "NAME")]
    branch: String,
    /// The member or shard that has forked, if several have and the branch is `main`.
    #[arg(long, value_name = "NAME")]
    source: Option<String>,
}

pub(super) fn run(options: &ChooseOptions) -> Result<()> {
    let (root, name) = (options.archive.root()?, &options.branch);
    let lineage = Lineage::read_for(&root, std::slice::from_ref(name))?;
    if lineage.has(name) {
        Lineage::choose(&root, name)?;
        warn_about(&root);
        say(&format!("Restores now use branch {name}. The others stay available with --branch."));
        return Ok(());
    }
    let (location, inventory) = open_in(&root, &mut Vec::new())?;
    let mut timelines = inventory.timelines();
    timelines.retain(|timeline| {
        inventory.forks().contains_key(timeline.source.trunk())
            && timeline.source.branch() == name
            && options.source.as_ref().is_none_or(|source| *source == timeline.label())
    });
    let trunk = match &timelines[..] {
        [timeline] => timeline.source.trunk(),
        [] => bail!(
            "{location} has no fork with a base backup in branch {name}; see `trefoil backup list`"
        ),
        several => {
            let labels: Vec<String> = several.iter().map(|timeline| timeline.label()).collect();
            bail!("{} each have a branch {MAIN}; name one with --source", labels.join(" and "));
        }
    };
    choose(&location, &inventory, trunk, name)?;
    warn_about(&root);
    inventory.describe_branches(trunk).iter().for_each(|line| say(&format!("Branch {line}.")));
    say(&format!(
        "Restores now use branch {name}. The others stay available with --branch until they expire."
    ));
    Ok(())
}
