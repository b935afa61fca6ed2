//! Finds the crates and the files of client tests that have changed since a revision.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Context, Result};

use crate::workspace::{self, output_of};

/// What `--since` adds to the first tier.
#[derive(Default, PartialEq, Eq, Debug)]
pub(super) struct Changes {
    /// Folders in crates/, or `xtask`.
    pub(super) crates: BTreeSet<String>,
    /// Paths from the repository's root.
    pub(super) client_tests: BTreeSet<String>,
}

impl Changes {
    /// Compares the working tree, including its untracked files, with a revision.
    pub(super) fn since(revision: &str) -> Result<Changes> {
        let root = workspace::root();
        let git = |words: &[&str]| output_of(Command::new("git").args(words).current_dir(&root));
        let commit = format!("{revision}^{{commit}}");
        let commit = git(&["rev-parse", "--verify", "--end-of-options", &commit]).ok();
        let commit =
            commit.with_context(|| format!("--since {revision}: git has no such commit"))?;
        let changed = git(&["diff", "--name-only", "--no-renames", &commit])?;
        let untracked = git(&["ls-files", "--others", "--exclude-standard"])?;
        Ok(Changes::of(changed.lines().chain(untracked.lines()), |it| root.join(it).exists()))
    }

    fn of<'p>(paths: impl Iterator<Item = &'p str>, exists: impl Fn(&str) -> bool) -> Changes {
        let mut changes = Changes::default();
        for path in paths {
            match Vec::from_iter(path.split('/'))[..] {
                ["crates", name, _, ..] if exists(&format!("crates/{name}/Cargo.toml")) => {
                    changes.crates.insert(name.to_owned());
                }
                ["xtask", ..] => _ = changes.crates.insert("xtask".to_owned()),
                ["tests", "clients", .., file] if file.starts_with("test_") && exists(path) => {
                    changes.client_tests.insert(path.to_owned());
                }
                _ => {}
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_crates_and_test_files_are_found_unless_they_were_deleted() {
        let paths = "crates/log/src/gone.rs crates/old/src/lib.rs xtask/src/main.rs README.md \
            tests/clients/test_a.py tests/clients/test_gone.py tests/clients/clusters.py \
            tests/clients/feed/test_b.py tests/clients/harness/tiers.py";
        let exists = |path: &str| !path.contains("gone") && !path.contains("old");
        let changes = Changes::of(paths.split(' '), exists);
        assert_eq!(Vec::from_iter(changes.crates), ["log", "xtask"]);
        let tests = ["tests/clients/feed/test_b.py", "tests/clients/test_a.py"];
        assert_eq!(Vec::from_iter(changes.client_tests), tests);
    }
}
