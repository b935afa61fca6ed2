//! Jedis, the Java client of the application matrix.
//!
//! Neither Debian nor conda-forge packages a Java client by itself. conda-forge's Trino has the
//! jars of Jedis and its dependencies in its Redis connector.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::{conda_create, folder, install_pinned};
use crate::workspace;

const CONNECTOR: &str = "opt/trino-server/plugin/redis";
const JARS: [&str; 5] = [
    "jedis-5.1.0.jar",
    "commons-pool2-2.12.0.jar",
    "gson-2.10.1.jar",
    "json-20231013.jar",
    "slf4j-api-2.0.9.jar",
];

/// Copies the jars into target/peers/jedis, and removes the rest of Trino.
pub(super) fn install(micromamba: &Path) -> Result<()> {
    let into = folder().join("jedis");
    install_pinned("conda-jedis.txt", &into, |pins| {
        if into.exists() {
            fs::remove_dir_all(&into)?;
        }
        let trino = into.join("trino");
        workspace::run(conda_create(micromamba, &trino, pins).arg("--no-deps"))?;
        for jar in JARS {
            fs::copy(trino.join(CONNECTOR).join(jar), into.join(jar))
                .with_context(|| format!("cannot copy {jar} from Trino's {CONNECTOR}"))?;
        }
        Ok(fs::remove_dir_all(trino)?)
    })
}

/// The Java compiler, with Jedis on its class path.
#[must_use]
pub fn javac() -> Command {
    let mut javac = Command::new("javac");
    javac.arg("-cp").arg(folder().join("jedis/*"));
    javac
}
