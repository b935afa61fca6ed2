//! Collects the license notices of everything that is linked into the executable.
//!
//! A crate's whole source tree is searched, because vendored C code has notices of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::peers::python_tool;
use crate::target::{Target, rust_sysroot};
use crate::workspace::{self, cargo, output_of};

/// The files that every package carries.
pub(super) const FILES: [&str; 3] = ["LICENSE", "THIRD-PARTY-NOTICES.txt", "RUST-NOTICES.html"];

/// A build dependency whose C code ends up in the executable.
const LUAJIT: &str = "luajit-src";

const INTRODUCTION: &str = "\
Trefoil includes the software below. The unmodified source of each crate, including those under
the Mozilla Public License, is available at the address beside it. SQLite is in the public domain.
RUST-NOTICES.html covers the Rust standard library.

";

/// Each distinct text, with the components that it applies to.
#[derive(Default)]
struct Texts(BTreeMap<String, Vec<String>>);

impl Texts {
    fn add(&mut self, component: &str, folder: &Path, file: impl AsRef<Path>) -> Result<()> {
        let path = folder.join(&file);
        let text = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let components = self.0.entry(String::from_utf8_lossy(&text).into_owned()).or_default();
        components.push(format!("{component}: {}", file.as_ref().display()));
        Ok(())
    }
}

/// Writes [`FILES`] into a folder.
pub(super) fn write(target: Target, into: &Path) -> Result<()> {
    let [own, third_party, rust] = FILES.map(|name| into.join(name));
    let rust_documents = rust_sysroot()?.join("share/doc/rust");
    fs::copy(workspace::root().join("LICENSE"), own)?;
    fs::copy(rust_documents.join("COPYRIGHT-library.html"), rust)
        .context("this Rust toolchain lacks COPYRIGHT-library.html: use one from rustup")?;
    let (mut page, mut texts) = (INTRODUCTION.to_owned(), Texts::default());
    for package in linked_crates(target)? {
        let [name, version, license, manifest] = ["name", "version", "license", "manifest_path"]
            .map(|key| package[key].as_str().unwrap_or_default());
        let folder = Path::new(manifest).with_file_name("");
        let files = license_files(&folder)?;
        for file in &files {
            texts.add(&format!("{name} {version}"), &folder, file.strip_prefix(&folder)?)?;
        }
        if package["source"].is_null() {
            continue;
        }
        writeln!(page, "{name} {version} ({license}) https://crates.io/crates/{name}/{version}")?;
        if !files.iter().any(|file| file.parent() == Some(&folder)) {
            let offers_mit = license.split(" OR ").any(|it| it == "MIT");
            ensure!(offers_mit, "{name} has no file for its license {license:?}: see {}", file!());
            let authors = package["authors"].as_array().into_iter().flatten();
            let authors = Vec::from_iter(authors.filter_map(Value::as_str)).join(", ");
            let component = format!("{name} {version}, copyright its authors ({authors})");
            texts.add(&component, &rust_documents.join("licenses"), "MIT.txt")?;
        }
    }
    if target.is_linux() {
        let mut python = Command::new(python_tool("zig")?.join("python"));
        let zig = output_of(python.args(["-c", "import ziglang; print(ziglang.__path__[0])"]))?;
        for file in ["LICENSE", "lib/libunwind/LICENSE.TXT", "lib/libc/glibc/LICENSES"] {
            texts.add("Runtime support that zig links", Path::new(&zig), file)?;
        }
    }
    let rule = "=".repeat(80);
    for (text, components) in texts.0 {
        writeln!(page, "\n{rule}\n{}\n{rule}\n\n{text}", components.join("\n"))?;
    }
    Ok(fs::write(third_party, page)?)
}

/// `cargo tree` selects the crates, because `cargo metadata` resolves the whole workspace.
fn linked_crates(target: Target) -> Result<Vec<Value>> {
    let mut tree = cargo(&["tree", "--locked", "-p", "trefoil", "--edges=normal,no-proc-macro"]);
    let tree = output_of(tree.args(["--prefix=none", "--target", target.triple]))?;
    let lines = tree.lines().filter_map(|line| line.split_once(" v"));
    let linked: BTreeSet<_> = lines.map(|(name, it)| (Some(name), it.split(' ').next())).collect();
    let mut metadata = cargo(&["metadata", "--locked", "--format-version=1", "--filter-platform"]);
    let metadata: Value = serde_json::from_str(&output_of(metadata.arg(target.triple))?)?;
    let mut packages = metadata["packages"].as_array().cloned().unwrap_or_default();
    packages.retain(|it| {
        it["name"] == LUAJIT || linked.contains(&(it["name"].as_str(), it["version"].as_str()))
    });
    ensure!(
        packages.len() == linked.len() + 1,
        "`cargo metadata` lacks {LUAJIT} or a linked crate"
    );
    Ok(packages)
}

fn license_files(folder: &Path) -> Result<BTreeSet<PathBuf>> {
    const WORDS: [&str; 5] = ["license", "licence", "copying", "copyright", "notice"];
    let mut files = BTreeSet::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_lowercase();
        if entry.file_type()?.is_dir() {
            files.extend(license_files(&entry.path())?);
        } else if WORDS.iter().any(|word| name.contains(word)) && !name.ends_with(".rs") {
            files.insert(entry.path());
        }
    }
    Ok(files)
}
