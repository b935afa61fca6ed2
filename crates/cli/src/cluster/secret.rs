//! The peer secret of a local cluster, on a system where nodes cannot do without one.
//!
//! It is kept in the cluster's directory, where a proxy or an added node can read it.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use anyhow::{Context as _, Result};
use trefoil_platform::HAS_SOCKET_OWNERS;

const FILE: &str = "peer-secret";

/// Creates the secret if it is needed and does not exist yet.
pub(super) fn generate(data_dir: &Path) -> Result<()> {
    let path = data_dir.join(FILE);
    if HAS_SOCKET_OWNERS || path.metadata().is_ok_and(|it| it.len() > 0) {
        return Ok(());
    }
    let secret = rand::random::<[u128; 2]>().map(|half| format!("{half:032x}")).concat();
    let write = || -> io::Result<()> {
        trefoil_log::create_private_dir(data_dir)?;
        let mut file = trefoil_log::private_file().create(true).write(true).open(&path)?;
        file.write_all(secret.as_bytes())
    };
    write().with_context(|| format!("cannot write the peer secret to {}", path.display()))
}

/// The variable that passes the secret to a node. A secret in its parameters takes precedence.
pub(super) fn variable(data_dir: &Path) -> Option<(&'static str, String)> {
    if HAS_SOCKET_OWNERS {
        return None;
    }
    let secret = fs::read_to_string(data_dir.join(FILE)).ok()?;
    Some(("TREFOIL_PEER_SECRET", secret.trim_end().to_owned()))
}
