//! kevy, a Redis-compatible server that only the benchmarks use. It is built from crates.io.

use std::path::PathBuf;

use anyhow::{Context, Result};

use super::{existing, folder, install_pinned};
use crate::workspace;

/// kevy's server.
pub fn kevy() -> Result<PathBuf> {
    existing(folder().join("kevy/bin/kevy"), "cargo xtask peers --bench")
}

pub(super) fn install() -> Result<()> {
    let prefix = folder().join("kevy");
    install_pinned("cargo-kevy.txt", &prefix, |pins| {
        let package = std::fs::read_to_string(pins)?;
        let mut install = workspace::cargo(&["install", package.trim(), "--locked", "--bin=kevy"]);
        workspace::run(install.arg("--root").arg(&prefix)).context("cannot build kevy")
    })
}
