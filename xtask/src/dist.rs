//! `cargo xtask dist`: builds one platform's packages and their checksums in target/dist.
//!
//! All are made from one staging directory that is laid out like /usr, so they carry the same
//! executable and the same license notices.

mod formats;
mod glibc;
mod notices;

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::target::{OLDEST_GLIBC, Target, rust_sysroot};
use crate::terminal::warn;
use crate::workspace::{self, find_program, output_of};

const VERSION: &str = env!("CARGO_PKG_VERSION");

const DOC: &str = "share/doc/trefoil";

const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "share/bash-completion/completions/trefoil"),
    ("zsh", "share/zsh/site-functions/_trefoil"),
    ("fish", "share/fish/vendor_completions.d/trefoil.fish"),
];

const DOCUMENTS: [&str; 11] = [
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "COMPATIBILITY.md",
    "CONTRIBUTING.md",
    "README.md",
    "SECURITY.md",
    "docs",
    "packaging/helm",
    "packaging/monitoring",
    "packaging/trefoil.conf",
    "packaging/debian/trefoil.service",
];

/// Options of `cargo xtask dist`.
#[derive(clap::Args, Default)]
pub(crate) struct Options {
    /// The platform to build for [default: this machine's]
    #[arg(long, value_name = "TRIPLE")]
    target: Option<Target>,
    /// The cargo profile; `smoke` builds fastest, but is too slow to ship
    #[arg(long, value_name = "NAME", default_value = "dist", conflicts_with = "binary")]
    profile: String,
    /// Package this executable instead of building one; the packages name the glibc that it needs
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Leave out the Debian package, which needs dpkg-deb
    #[arg(long)]
    no_deb: bool,
    /// Make the npm launcher fetch its platform's package by name, for upload to a registry
    #[arg(long)]
    for_registry: bool,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let target = options.target.map_or_else(Target::host, Ok)?;
    target.ensure_runnable()?;
    ensure!(
        options.no_deb || !target.is_linux() || find_program("dpkg-deb").is_some(),
        "dpkg-deb is not on PATH: install dpkg, or pass --no-deb"
    );
    let stage = match &options.binary {
        Some(path) => Stage::new(target, &std::path::absolute(path)?)?,
        None => Stage::new(target, &target.build(&options.profile)?)?,
    };
    match stage.check_glibc() {
        Err(error) if options.binary.is_some() => warn(&format!("Not for release: {error}.")),
        result => result?,
    }
    if target.is_host() && options.binary.is_none() && options.profile == "dist" {
        // Scripts expect it here. An older file can be a hard link into cargo's cache.
        let copy = stage.folder.join("trefoil");
        fs::copy(stage.prefix().join("bin/trefoil"), &copy)?;
        fs::rename(copy, output_folder().join("trefoil"))?;
    }
    stage.package(options).map(drop)
}

/// Writes all packages of an executable from [`Target::build`], and returns their checksum file.
pub(crate) fn package_release(target: Target, binary: &Path) -> Result<PathBuf> {
    let stage = Stage::new(target, binary)?;
    stage.check_glibc()?;
    stage.package(&Options::default())
}

/// A scratch folder with the files to package.
struct Stage {
    target: Target,
    /// On Linux, the minor version of glibc 2 that the executable needs.
    glibc: Option<u32>,
    folder: PathBuf,
}

impl Stage {
    fn new(target: Target, binary: &Path) -> Result<Stage> {
        let glibc = target.is_linux().then(|| glibc::needed_by(binary)).transpose()?;
        let stage = Stage { target, glibc, folder: output_folder().join("stage") };
        let prefix = stage.prefix();
        remove_folder(&stage.folder)?;
        fs::create_dir_all(prefix.join("bin"))?;
        strip_debug_information(binary, &prefix.join("bin/trefoil"))?;
        let trefoil = target.runner(&prefix.join("bin/trefoil"))?;
        let version = output_of(Command::new(&trefoil).arg("--version"))?;
        ensure!(
            version == format!("trefoil {VERSION}"),
            "{} reports {version:?}, but this checkout is trefoil {VERSION}",
            binary.display()
        );
        let man = prefix.join("share/man/man1");
        workspace::run(Command::new(&trefoil).args(["generate", "man"]).arg(man))?;
        for (shell, path) in COMPLETIONS {
            let script =
                output_of(Command::new(&trefoil).args(["generate", "completions", shell]))?;
            let path = prefix.join(path);
            fs::create_dir_all(path.with_file_name(""))?;
            fs::write(path, script + "\n")?;
        }
        copy(&workspace::root(), &DOCUMENTS, &prefix.join(DOC))?;
        notices::write(target, &prefix.join(DOC))?;
        Ok(stage)
    }

    fn name(&self) -> String {
        format!("trefoil-{VERSION}-{}-{}", self.target.arch, self.target.os)
    }

    /// The folder that is laid out like /usr.
    fn prefix(&self) -> PathBuf {
        self.folder.join(self.name())
    }

    fn check_glibc(&self) -> Result<()> {
        let needed = self.glibc.unwrap_or(OLDEST_GLIBC);
        ensure!(
            needed <= OLDEST_GLIBC,
            "the executable needs glibc 2.{needed}, but a release must run on 2.{OLDEST_GLIBC}"
        );
        Ok(())
    }

    /// Writes the packages, prints their paths, and returns the checksum file.
    fn package(self, options: &Options) -> Result<PathBuf> {
        let mut files = vec![formats::tarball(&self)?];
        if let Some(glibc) = self.glibc.filter(|_| !options.no_deb) {
            files.push(formats::debian(&self, glibc)?);
        }
        files.push(formats::wheel(&self)?);
        files.push(formats::npm_launcher(&self, options.for_registry)?);
        files.push(formats::npm_executable(&self, options.for_registry)?);
        let (output, checksums) = (output_folder(), format!("{}.sha256", self.name()));
        let sums = output_of(Command::new("sha256sum").args(&files).current_dir(&output))?;
        fs::write(output.join(&checksums), sums + "\n")?;
        remove_folder(&self.folder)?;
        files.iter().chain([&checksums]).for_each(|it| println!("{}", output.join(it).display()));
        Ok(output.join(checksums))
    }
}

/// Symbols stay, so that backtraces name functions. Unlike `strip`, Rust's tool reads any target.
fn strip_debug_information(binary: &Path, stripped: &Path) -> Result<()> {
    let libraries = rust_sysroot()?.join("lib");
    let tools = libraries.join("rustlib").join(Target::host()?.triple);
    let mut objcopy = Command::new(tools.join("bin/rust-objcopy"));
    objcopy.env("LD_LIBRARY_PATH", &libraries).env("DYLD_LIBRARY_PATH", &libraries);
    workspace::run(objcopy.arg("--strip-debug").args([binary, stripped]))
}

fn output_folder() -> PathBuf {
    workspace::root().join("target/dist")
}

/// Copies files and folders into a folder, which is created if it is missing.
fn copy(from: &Path, names: &[impl AsRef<OsStr>], into: &Path) -> Result<()> {
    fs::create_dir_all(into)?;
    workspace::run(Command::new("cp").current_dir(from).arg("-R").args(names).arg(into))
}

fn remove_folder(folder: &Path) -> Result<()> {
    if folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    Ok(())
}
