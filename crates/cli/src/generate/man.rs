//! Writes one man page for each command and subcommand.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use clap::Command;
use clap_mangen::Man;

pub(super) fn write_all(command: Command, dir: &Path) -> Result<()> {
    fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let mut command = command.disable_help_subcommand(true);
    command.build();
    write_tree(&command, dir)
}

fn write_tree(command: &Command, dir: &Path) -> Result<()> {
    let man = Man::new(command.clone()).source(concat!("Trefoil ", env!("CARGO_PKG_VERSION")));
    let mut page = Vec::new();
    man.render(&mut page)?;
    // This section holds examples aligned in columns, which man would reflow without `.nf`.
    let page = String::from_utf8(page)?.replace(".SH EXTRA\n", ".SH NOTES\n.nf\n");
    let path = dir.join(man.get_filename());
    fs::write(&path, page).with_context(|| format!("cannot write {}", path.display()))?;
    command.get_subcommands().try_for_each(|subcommand| write_tree(subcommand, dir))
}
