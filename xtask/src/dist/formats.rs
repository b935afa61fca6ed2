//! Writes each kind of package from the staged files. Every function returns the file's name.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::{DOC, Stage, VERSION, copy, notices, output_folder};
use crate::peers::python_tool;
use crate::target::{OLDEST_MACOS, Target};
use crate::workspace::{self, find_program, output_of, root};

pub(super) fn tarball(stage: &Stage) -> Result<String> {
    archive(&stage.prefix(), format!("{}.tar.gz", stage.name()), &[])
}

pub(super) fn debian(stage: &Stage, glibc: u32) -> Result<String> {
    let (tree, source) = (stage.folder.join("debian"), root().join("packaging/debian"));
    let (usr, control) = (tree.join("usr"), tree.join("DEBIAN"));
    copy(&stage.prefix(), &["bin", "share"], &usr)?;
    copy(&source, &["trefoil.service"], &usr.join("lib/systemd/system"))?;
    copy(&source, &["conffiles", "postinst", "prerm", "postrm"], &control)?;
    copy(&root(), &["packaging/trefoil.conf"], &tree.join("etc/trefoil"))?;
    copy(&source, &["copyright"], &usr.join(DOC))?;
    fs::rename(usr.join("share/zsh/site-functions"), usr.join("share/zsh/vendor-completions"))?;
    workspace::run(Command::new("gzip").arg("-9nr").arg(usr.join("share/man")))?;
    let usage = output_of(Command::new("du").arg("-sk").arg(&tree))?;
    let (size, arch) = (usage.split('\t').next().unwrap_or_default(), stage.target.debian_arch);
    let fields = format!(
        "Version: {VERSION}-1\nArchitecture: {arch}\nInstalled-Size: {size}\n\
         Depends: libc6 (>= 2.{glibc}), adduser\n"
    );
    fs::write(control.join("control"), fs::read_to_string(source.join("control"))? + &fields)?;
    set_mode(READABLE, &tree)?;
    set_mode("640", &tree.join("etc/trefoil/trefoil.conf"))?;
    let name = format!("trefoil_{VERSION}-1_{arch}.deb");
    // Ubuntu's default is zstd, which Debian 10 and 11 cannot unpack.
    let mut build = Command::new("dpkg-deb");
    build.args(["--root-owner-group", "-Zgzip", "-z6", "--build"]);
    output_of(build.arg(tree).arg(output_folder().join(&name)))?;
    Ok(name)
}

/// The executable is a script of the wheel, so installers put it on the environment's PATH.
pub(super) fn wheel(stage: &Stage) -> Result<String> {
    let (tree, source) = (stage.folder.join("wheel"), root().join("packaging/python"));
    let stem = format!("trefoil_server-{VERSION}");
    let info = tree.join(format!("{stem}.dist-info"));
    let tag = match stage.glibc {
        Some(minor) => format!("py3-none-manylinux_2_{minor}_{}", stage.target.arch),
        None => format!("py3-none-macosx_{OLDEST_MACOS}_0_arm64"),
    };
    copy(&source, &["trefoil_server"], &tree)?;
    super::remove_folder(&tree.join("trefoil_server/__pycache__"))?;
    copy(&stage.prefix(), &["bin/trefoil"], &tree.join(format!("{stem}.data/scripts")))?;
    copy(&stage.prefix().join(DOC), &notices::FILES, &info.join("licenses"))?;
    copy(&source, &["entry_points.txt"], &info)?;
    let fields = fs::read_to_string(source.join("METADATA"))?;
    let licenses = notices::FILES.map(|file| format!("License-File: {file}\n")).concat();
    let readme = fs::read_to_string(source.join("README.md"))?;
    fs::write(info.join("METADATA"), format!("{fields}Version: {VERSION}\n{licenses}\n{readme}"))?;
    let format = "Wheel-Version: 1.0\nGenerator: xtask\nRoot-Is-Purelib: false";
    fs::write(info.join("WHEEL"), format!("{format}\nTag: {tag}\n"))?;
    set_mode(READABLE, &tree)?;
    let mut pack = Command::new(python_tool("wheel")?.join("python"));
    output_of(pack.args(["-m", "wheel", "pack", "--dest-dir"]).arg(output_folder()).arg(tree))?;
    Ok(format!("{stem}-{tag}.whl"))
}

/// The npm package with the JavaScript API. It is identical for all targets.
pub(super) fn npm_launcher(stage: &Stage, for_registry: bool) -> Result<String> {
    let (tree, source) = (stage.folder.join("launcher/package"), root().join("packaging/npm"));
    let mut manifest: Value = serde_json::from_slice(&fs::read(source.join("package.json"))?)?;
    let files: Vec<String> = serde_json::from_value(manifest["files"].clone())
        .context("packaging/npm/package.json must list its `files`")?;
    for file in files.iter().map(String::as_str).chain(["README.md"]) {
        let file = PathBuf::from_iter(Path::new(file).components());
        copy(&source, &[&file], &tree.join(&file).with_file_name(""))?;
    }
    copy(&root(), &["LICENSE"], &tree)?;
    // A dependency that no registry has is left out of the lock file, which `npm ci` then rejects.
    if for_registry {
        let platforms = Target::ALL.map(|target| (npm_name(target), VERSION));
        manifest["optionalDependencies"] = Value::from_iter(platforms);
    }
    npm_archive(&tree, manifest)
}

/// The npm package with the executable. From a registry, npm fetches only the machine's own.
pub(super) fn npm_executable(stage: &Stage, for_registry: bool) -> Result<String> {
    let (tree, target) = (stage.folder.join("executable/package"), stage.target);
    copy(&stage.prefix(), &["bin"], &tree)?;
    copy(&stage.prefix().join(DOC), &notices::FILES, &tree)?;
    let needs = stage.glibc.map_or(format!("macOS {OLDEST_MACOS}"), |it| format!("glibc 2.{it}"));
    let mut manifest = json!({
        "name": npm_name(target),
        "description": format!("The executable of trefoil-server, for {needs} or newer"),
        "license": env!("CARGO_PKG_LICENSE"),
        // Yarn would otherwise leave the executable in a zip file.
        "preferUnplugged": true,
    });
    // A file becomes a direct dependency of the project. With these fields, `npm ci` would fail
    // with EBADPLATFORM on every other platform.
    if for_registry {
        manifest["os"] = json!([target.npm_os]);
        manifest["cpu"] = json!([target.npm_cpu]);
        if target.is_linux() {
            manifest["libc"] = json!(["glibc"]);
        }
    }
    npm_archive(&tree, manifest)
}

fn npm_name(target: Target) -> String {
    format!("trefoil-server-{}-{}", target.npm_os, target.npm_cpu)
}

fn npm_archive(tree: &Path, mut manifest: Value) -> Result<String> {
    manifest["version"] = VERSION.into();
    fs::write(tree.join("package.json"), format!("{manifest:#}\n"))?;
    let name = manifest["name"].as_str().context("an npm package has no name")?;
    // `npm pack` gives all files this date, so that equal contents have equal checksums.
    archive(tree, format!("{name}-{VERSION}.tgz"), &["--mtime=1985-10-26T08:15:00Z"])
}

/// Writes a compressed tar file whose one top-level entry is the folder `tree`.
fn archive(tree: &Path, name: String, options: &[&str]) -> Result<String> {
    set_mode(READABLE, tree)?;
    let mut tar = Command::new(find_program("gtar").unwrap_or_else(|| "tar".into()));
    tar.args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner"]).args(options);
    tar.arg("-czf").arg(output_folder().join(&name)).args(tree.file_name());
    workspace::run(tar.current_dir(tree.with_file_name("")))?;
    Ok(name)
}

/// Permissions that do not depend on the builder's umask.
const READABLE: &str = "u=rwX,go=rX";

fn set_mode(mode: &str, tree: &Path) -> Result<()> {
    workspace::run(Command::new("chmod").args(["-R", mode]).arg(tree))
}
