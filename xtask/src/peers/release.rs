//! The tools that build and check packages. Each is installed on its first use, without root.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use super::{conda_create, folder, install_pinned};
use crate::workspace::{self, find_program};

/// Installs tests/requirements-NAME.txt in a virtual environment, and returns its `bin` folder.
pub fn python_tool(name: &str) -> Result<PathBuf> {
    let venv = folder().join(name);
    install_pinned(&format!("requirements-{name}.txt"), &venv, |pins| {
        workspace::run(Command::new("python3").args(["-m", "venv"]).arg(&venv))
            .with_context(|| format!("installing {name} needs Python 3 with `venv`"))?;
        let install = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "-r"];
        workspace::run(Command::new(venv.join("bin/python")).args(install).arg(pins))
    })?;
    Ok(venv.join("bin"))
}

/// Installs tests/conda-NAME.txt with micromamba, and returns the prefix.
pub fn conda_tool(name: &str) -> Result<PathBuf> {
    let (prefix, file) = (folder().join(name), format!("conda-{name}.txt"));
    install_pinned(&file, &prefix, |pins| {
        let micromamba = find_program("micromamba")
            .with_context(|| format!("put micromamba on PATH to install tests/{file}"))?;
        if prefix.exists() {
            std::fs::remove_dir_all(&prefix)?;
        }
        workspace::run(&mut conda_create(&micromamba, &prefix, pins))
    })?;
    Ok(prefix)
}
