//! The groups of tests that need optional tools. tests/groups.toml defines them.

use std::env;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use toml::{Table, Value};

use crate::workspace::{self, output_of};

/// Tests that need the same tools.
pub struct Group {
    /// The key in tests/groups.toml.
    pub name: String,
    /// A sentence that says how to enable the group.
    pub remedy: String,
    pub(super) debian: Vec<String>,
    search_path: Vec<PathBuf>,
    programs: Vec<String>,
    files: Vec<String>,
    probe: String,
}

impl Group {
    /// Every group, by name.
    pub fn all() -> Result<Vec<Group>> {
        let text = std::fs::read_to_string(workspace::root().join("tests/groups.toml"));
        parse(&text.context("cannot read tests/groups.toml")?).context("invalid tests/groups.toml")
    }

    /// The group with this name.
    pub fn named(name: &str) -> Result<Group> {
        let found = Group::all()?.into_iter().find(|group| group.name == name);
        found.with_context(|| format!("tests/groups.toml has no group {name}"))
    }

    /// Whether the group's tests can run on this machine.
    #[must_use]
    pub fn is_available(&self) -> bool {
        self.files.iter().all(|file| workspace::root().join(file).exists()) && self.has_programs()
    }

    /// Whether the programs are found and pass the probe.
    pub(super) fn has_programs(&self) -> bool {
        let is_found = |name| self.search_path.iter().any(|folder| folder.join(name).is_file());
        self.programs.iter().all(is_found)
            && output_of(self.set_path(Command::new("/bin/sh").args(["-c", &self.probe]))).is_ok()
    }

    /// Gives a command the PATH on which the group's programs are.
    pub fn set_path<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        let path = env::join_paths(&self.search_path);
        command.env("PATH", path.expect("cargo refuses a repository path with a colon"))
    }
}

fn parse(text: &str) -> Result<Vec<Group>> {
    let table: Table = text.parse()?;
    let (root, path) = (workspace::root(), env::var_os("PATH").unwrap_or_default());
    let fallback = strings(table.get("fallback"));
    let group = |(name, fields): (&String, &Value)| {
        let text = |key| fields.get(key).and_then(Value::as_str);
        let enable = text("enable").with_context(|| format!("{name} lacks `enable`"))?;
        let debian = strings(fields.get("debian"));
        let remedy = match debian.join(" ").as_str() {
            "" => format!("{enable}."),
            packages => format!("{enable} (Debian: {packages})."),
        };
        let mut search_path = Vec::from_iter(text("folder").map(|folder| root.join(folder)));
        search_path.extend(env::split_paths(&path));
        search_path.extend(fallback.iter().map(|folder| root.join(folder)));
        let (programs, files) = (strings(fields.get("programs")), strings(fields.get("files")));
        let probe = text("probe").unwrap_or_default().to_owned();
        Ok(Group { name: name.clone(), remedy, debian, search_path, programs, files, probe })
    };
    let groups = table.get("groups").and_then(Value::as_table).context("no table `groups`")?;
    groups.iter().map(group).collect()
}

fn strings(array: Option<&Value>) -> Vec<String> {
    let values = array.and_then(Value::as_array).into_iter().flatten();
    values.filter_map(Value::as_str).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::report_missing;

    fn group(fields: &str) -> Vec<Group> {
        parse(&format!("[groups.sample]\nenable = 'Get it'\n{fields}")).unwrap()
    }

    #[test]
    fn a_group_needs_its_programs_its_files_and_its_probe() {
        assert!(
            group("programs = ['sh']\nfiles = ['Cargo.toml']\nprobe = 'true'")[0].is_available()
        );
        for fields in ["programs = ['sh', 'absent']", "files = ['absent']", "probe = 'false'"] {
            assert!(!group(fields)[0].is_available(), "{fields}");
        }
    }

    #[test]
    fn a_missing_group_is_an_error_only_if_all_are_required() {
        let missing = group("probe = 'false'\ndebian = ['a', 'b']");
        assert!(report_missing(&missing, false).is_ok());
        let error = report_missing(&missing, true).unwrap_err().to_string();
        assert!(error.ends_with("sample: Get it (Debian: a b)."), "{error}");
        assert!(report_missing(&group(""), true).is_ok());
    }
}
