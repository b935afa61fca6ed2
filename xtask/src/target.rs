//! The platforms that get packages, and how to build and run the executable for each.
//!
//! Linux executables are linked by zig against an old glibc, also for this machine's processor.

use std::env::{self, consts};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::peers::{conda_tool, python_tool};
use crate::terminal::warn;
use crate::workspace::{self, output_of};

/// Linux packages run on this minor version of glibc 2, and on newer ones.
pub(crate) const OLDEST_GLIBC: u32 = 28;
/// The first version of macOS for ARM64.
pub(crate) const OLDEST_MACOS: u32 = 11;

/// A platform, with the names that different tools have for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Target {
    pub(crate) triple: &'static str,
    pub(crate) arch: &'static str,
    pub(crate) os: &'static str,
    pub(crate) debian_arch: &'static str,
    pub(crate) npm_cpu: &'static str,
    pub(crate) npm_os: &'static str,
}

impl Target {
    pub(crate) const LINUX_X86_64: Target = Target {
        triple: "x86_64-unknown-linux-gnu",
        arch: "x86_64",
        os: "linux",
        debian_arch: "amd64",
        npm_cpu: "x64",
        npm_os: "linux",
    };
    pub(crate) const LINUX_ARM64: Target = Target {
        triple: "aarch64-unknown-linux-gnu",
        arch: "aarch64",
        debian_arch: "arm64",
        npm_cpu: "arm64",
        ..Target::LINUX_X86_64
    };
    pub(crate) const MACOS: Target = Target {
        triple: "aarch64-apple-darwin",
        os: "macos",
        npm_os: "darwin",
        ..Target::LINUX_ARM64
    };
    pub(crate) const ALL: [Target; 3] = [Target::LINUX_X86_64, Target::LINUX_ARM64, Target::MACOS];

    pub(crate) fn host() -> Result<Target> {
        let host = Target::ALL.into_iter().find(|target| target.is_host());
        host.with_context(|| {
            format!("there are no packages for {} on {}", consts::OS, consts::ARCH)
        })
    }

    pub(crate) fn is_host(self) -> bool {
        (self.arch, self.os) == (consts::ARCH, consts::OS)
    }

    pub(crate) fn is_linux(self) -> bool {
        self.os == "linux"
    }

    /// Builds the server and returns its path.
    pub(crate) fn build(self, profile: &str) -> Result<PathBuf> {
        let mut build = self.cargo("build", profile)?;
        // Asked to strip debug information, zig also strips the symbols that backtraces need.
        build.arg(format!("--config=profile.{profile}.package.trefoil.strip=false"));
        workspace::run(workspace::record_commit(build.args(["-p", "trefoil"])))?;
        Ok(executable_in(&build_folder().join(self.triple), profile))
    }

    /// A cargo subcommand that compiles for this target.
    pub(crate) fn cargo(self, subcommand: &str, profile: &str) -> Result<Command> {
        let has_own_linker = self == Target::MACOS && self.is_host();
        let mut cargo = if has_own_linker { workspace::cargo(&[]) } else { cargo_zigbuild()? };
        cargo.args([subcommand, "--locked", "--profile", profile]);
        cargo.env("CARGO_TARGET_DIR", build_folder());
        // LuaJIT's makefile reads the TARGET_ variables. jemalloc needs none: on Linux for ARM64
        // it assumes 64 KiB pages, which also works with smaller ones.
        if self.is_linux() {
            cargo.arg(format!("--target={}.2.{OLDEST_GLIBC}", self.triple));
            cargo.env("TARGET_LIBS", "-lunwind");
        } else {
            cargo.args(["--target", self.triple]).env("TARGET_SYS", "Darwin");
            cargo.env("MACOSX_DEPLOYMENT_TARGET", format!("{OLDEST_MACOS}.0"));
        }
        if !rust_sysroot()?.join("lib/rustlib").join(self.triple).is_dir() {
            warn(&format!(
                "Compiling the standard library with unstable options. For a release, first run \
                 `rustup target add {}`.",
                self.triple
            ));
            workspace::run(Command::new("rustup").args(["component", "add", "rust-src"]))?;
            cargo.arg("-Zbuild-std=std,panic_unwind").env("RUSTC_BOOTSTRAP", "1");
        }
        Ok(cargo)
    }

    /// Fails unless this machine can run the target's executables, directly or under qemu.
    pub(crate) fn ensure_runnable(self) -> Result<()> {
        ensure!(
            self.is_host() || self == Target::LINUX_ARM64 && Target::LINUX_X86_64.is_host(),
            "this machine cannot run executables for {}: build its packages on that platform",
            self.triple
        );
        Ok(())
    }

    /// A program that runs `binary` on this machine: itself, or a script that starts qemu.
    pub(crate) fn runner(self, binary: &Path) -> Result<PathBuf> {
        self.ensure_runnable()?;
        if self.is_host() {
            return Ok(binary.to_owned());
        }
        let qemu = conda_tool("emulation")?.join("bin/qemu-execve-aarch64");
        let [qemu, libraries, binary] = [&qemu, &self.oldest_glibc()?, binary]
            .map(|path| format!("'{}'", path.to_string_lossy().replace('\'', r"'\''")));
        // qemu's default processor has pointer authentication, which is slow to emulate.
        let text =
            format!("#!/bin/sh\nexec {qemu} -cpu neoverse-n1 -L {libraries} {binary} \"$@\"\n");
        let folder = build_folder().join("emulated");
        let script = folder.join("trefoil");
        fs::create_dir_all(folder)?;
        fs::write(&script, text)?;
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
        Ok(script)
    }

    /// A root directory with the oldest supported glibc.
    pub(crate) fn oldest_glibc(self) -> Result<PathBuf> {
        Ok(conda_tool("emulation")?.join(format!("{}-conda-linux-gnu/sysroot", self.arch)))
    }
}

impl clap::ValueEnum for Target {
    fn value_variants<'a>() -> &'a [Target] {
        &Target::ALL
    }

    fn to_possible_value(&self) -> Option<clap::builder::PossibleValue> {
        Some(self.triple.into())
    }
}

/// One cargo target directory for all platforms, which share build scripts and procedural macros.
pub(crate) fn build_folder() -> PathBuf {
    workspace::root().join("target/cross")
}

/// Where cargo puts the server that it builds with this profile.
pub(crate) fn executable_in(folder: &Path, profile: &str) -> PathBuf {
    folder.join(if profile == "dev" { "debug" } else { profile }).join("trefoil")
}

pub(crate) fn rust_sysroot() -> Result<PathBuf> {
    output_of(Command::new("rustc").arg("--print=sysroot")).map(PathBuf::from)
}

fn cargo_zigbuild() -> Result<Command> {
    let (bin, path) = (python_tool("zig")?, env::var_os("PATH").unwrap_or_default());
    let mut cargo = workspace::build_tool(bin.join("cargo-zigbuild"));
    cargo.env("PATH", env::join_paths([bin].into_iter().chain(env::split_paths(&path)))?);
    // LuaJIT would use this machine's binutils. It links and strips only a program that is not
    // shipped, and which zig cannot link for macOS.
    cargo.env("TARGET_AR", "python-zig ar rcus");
    cargo.env("TARGET_LD", "true").env("TARGET_STRIP", "true");
    Ok(cargo)
}
