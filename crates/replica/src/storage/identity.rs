//! Reads the file `node.id`, which holds the node's id and the id of its cluster.

use std::path::Path;
use std::{fs, io};

use trefoil_clock::{ClusterId, Identity, NodeId};
use trefoil_log::{Disk, FsDisk, mirror, read_small_file};

/// The file's name.
pub const FILE: &str = "node.id";

/// Reads the identity, or `None` if there is no such file.
///
/// # Errors
/// The file is unreadable, or malformed (`InvalidData`).
pub fn read<D: Disk>(disk: &D) -> io::Result<Option<Identity>> {
    let malformed = || {
        io::Error::new(io::ErrorKind::InvalidData, "expected a `node` line and a `cluster` line")
    };
    read_small_file(disk, FILE)?.map(|bytes| parse(&bytes).ok_or_else(malformed)).transpose()
}

/// The identity in a data directory, if the file or its copy is valid. It needs neither a lock nor
/// write access.
#[must_use]
pub fn of_dir(dir: &Path) -> Option<Identity> {
    let copy = || mirror::verified(&FsDisk::open_unlocked(dir).ok()?, FILE).ok()?;
    parse(&fs::read(dir.join(FILE)).unwrap_or_default()).or_else(|| parse(&copy()?))
}

pub(crate) fn parse(bytes: &[u8]) -> Option<Identity> {
    let text = str::from_utf8(bytes).ok()?;
    let field = |name: &str| {
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
        u128::from_str_radix(value.trim(), 16).ok()
    };
    Some(Identity { node: NodeId(field("node")?), cluster: ClusterId(field("cluster")?) })
}
