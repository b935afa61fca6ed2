//! `rejoin-after-removal`: turns the directory of a removed node into that of a new one.
//!
//! The old files stay, under a prefix. The marker goes last, so the next start completes an
//! interrupted run.

use std::io;

use trefoil_log::mirror::original;
use trefoil_log::{Disk, read_small_file, replace_small_file};

use crate::storage::identity;
use crate::storage::manifest::read_members;

pub(crate) const MARKER: &str = "node.removed";

/// A node's own files, which may also end in `.part`. The directory can hold an operator's files
/// too.
const OWN_FILES: &str = "control.log damaged.segment damaged.snapshot diverged incoming log.boot \
    log.end log.shortened log.uncommitted manifest members node.clock node.fenced node.generation \
    node.id node.kind node.new node.peers node.rejoin node.replicated receipt replication.former \
    replication.members replication.policy replication.role reseed scrub.progress witness.users";
/// Its other files have one of these prefixes, followed by a number.
const OWN_PREFIXES: &str = "aside- diverged- incoming-wal- seeded- snap- spare- used-epoch- wal-";

fn is_own(name: &str) -> bool {
    let is_numbered = |prefix| {
        name.strip_prefix(prefix).is_some_and(|it| it.starts_with(|c: char| c.is_ascii_digit()))
    };
    OWN_FILES.split(' ').any(|own| own == original(name.trim_end_matches(".part")))
        || OWN_PREFIXES.split(' ').any(is_numbered)
}

/// Records that the cluster has removed this node.
///
/// # Errors
/// The marker cannot be written.
pub fn mark_removed<D: Disk>(disk: &D) -> io::Result<()> {
    let node = identity::read(disk)?.map(|it| it.node.to_string()).unwrap_or_default();
    replace_small_file(disk, MARKER, node.as_bytes())
}

/// Whether the directory belongs to a node that was removed.
///
/// # Errors
/// The marker cannot be read.
pub fn is_removed<D: Disk>(disk: &D) -> io::Result<bool> {
    // Start-up reports a damaged file later.
    let node = identity::read(disk).ok().flatten().map(|it| it.node);
    let table = read_members(disk).ok().flatten().map(|it| it.table);
    let is_listed = node.zip(table).is_some_and(|(node, it)| it.removed_nodes.contains(&node));
    Ok(is_listed || read_small_file(disk, MARKER)?.is_some())
}

/// Renames the files of a removed node, and returns their prefix.
///
/// # Errors
/// A file cannot be renamed.
pub fn set_aside<D: Disk>(disk: &D) -> io::Result<String> {
    if read_small_file(disk, MARKER)?.is_none() {
        mark_removed(disk)?;
    }
    let node = read_small_file(disk, MARKER)?.unwrap_or_default();
    let digits = node.iter().take_while(|it| it.is_ascii_hexdigit()).take(8);
    let prefix = format!("removed-{}-", digits.copied().map(char::from).collect::<String>());
    rename_own_files(disk, &prefix, |_| false)?;
    disk.remove(MARKER)?;
    disk.sync_dir()?;
    Ok(prefix)
}

/// Durably puts `prefix` before the names of the node's files, except those that stay.
pub(crate) fn rename_own_files<D: Disk>(
    disk: &D,
    prefix: &str,
    stays: impl Fn(&str) -> bool,
) -> io::Result<()> {
    for name in disk.list()?.iter().filter(|name| is_own(name) && !stays(name)) {
        disk.rename(name, &format!("{prefix}{name}"))?;
    }
    disk.sync_dir()
}
