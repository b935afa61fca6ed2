//! `cargo xtask dist`: builds the release tarball and the Debian package in target/dist.
//!
//! Both are made from one staging directory that is laid out like /usr. The Debian package's file
//! list is in crates/cli/Cargo.toml.

use std::env::consts::{ARCH, OS};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::{tools, workspace};

const VERSION: &str = env!("CARGO_PKG_VERSION");

const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "share/bash-completion/completions/trefoil"),
    ("zsh", "share/zsh/site-functions/_trefoil"),
    ("fish", "share/fish/vendor_completions.d/trefoil.fish"),
];

const DOCUMENTS: [&str; 13] = [
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "COMPATIBILITY.md",
    "CONTRIBUTING.md",
    "LICENSE",
    "README.md",
    "SECURITY.md",
    "crates/server/console/vendor/uPlot.LICENSE",
    "docs",
    "packaging/helm",
    "packaging/monitoring",
    "packaging/trefoil.conf",
    "packaging/debian/trefoil.service",
];

/// Options of `cargo xtask dist`.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Package this executable instead of building one; it must run on this machine
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Build only the tarball, which does not need cargo-deb
    #[arg(long)]
    no_deb: bool,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let binary = match &options.binary {
        Some(path) => std::path::absolute(path)?,
        None => workspace::build_dist()?,
    };
    package(&binary, if options.no_deb { Formats::Tarball } else { Formats::TarballAndDebian })?
        .iter()
        .for_each(|file| println!("{}", file.display()));
    Ok(())
}

/// The packages to build.
#[derive(PartialEq, Eq)]
pub(crate) enum Formats {
    Tarball,
    TarballAndDebian,
}

/// Packages an executable and returns the files, in the order of the formats.
pub(crate) fn package(binary: &Path, formats: Formats) -> Result<Vec<PathBuf>> {
    let version = workspace::output_of(Command::new(binary).arg("--version"))?;
    ensure!(
        version == format!("trefoil {VERSION}"),
        "{} reports {version:?}, but this checkout is trefoil {VERSION}",
        binary.display()
    );
    let dist = workspace::root().join("target/dist");
    let stage = dist.join("stage");
    fill_stage(binary, &stage)?;
    let mut files = vec![tarball(&dist)?];
    if formats == Formats::TarballAndDebian {
        let mut deb = tools::cargo_subcommand("deb")?;
        deb.args(["-p", "trefoil", "--no-build", "--no-strip"]);
        // Capturing the output hides cargo-deb's warnings that it did not build the staged files.
        files.push(workspace::output_of(deb.arg("--output").arg(&dist))?.into());
    }
    fs::remove_dir_all(stage)?;
    Ok(files)
}

fn fill_stage(binary: &Path, stage: &Path) -> Result<()> {
    if stage.exists() {
        fs::remove_dir_all(stage)?;
    }
    let (bin, man, doc) =
        (stage.join("bin"), stage.join("share/man/man1"), stage.join("share/doc/trefoil"));
    fs::create_dir_all(&bin)?;
    fs::create_dir_all(&doc)?;
    // Symbols stay, so that backtraces name functions.
    let mut strip = Command::new("strip");
    workspace::run(strip.args(["--strip-debug", "-o"]).arg(bin.join("trefoil")).arg(binary))?;
    workspace::run(Command::new(binary).args(["generate", "man"]).arg(man))?;
    for (shell, path) in COMPLETIONS {
        let script =
            workspace::output_of(Command::new(binary).args(["generate", "completions", shell]))?;
        let path = stage.join(path);
        fs::create_dir_all(path.parent().unwrap_or(stage))?;
        fs::write(path, script + "\n")?;
    }
    let mut copy = Command::new("cp");
    workspace::run(copy.current_dir(workspace::root()).arg("-R").args(DOCUMENTS).arg(doc))
}

fn tarball(dist: &Path) -> Result<PathBuf> {
    let name = format!("trefoil-{VERSION}-{ARCH}-{OS}");
    let path = dist.join(format!("{name}.tar.gz"));
    let mut tar = Command::new("tar");
    tar.current_dir(dist).args(["--sort=name", "--owner=0", "--group=0", "--mode=u=rwX,go=rX"]);
    tar.arg(format!("--transform=s/^stage/{name}/")).arg("-czf").arg(&path).arg("stage");
    workspace::run(&mut tar)?;
    Ok(path)
}
