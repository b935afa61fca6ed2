//! All development builds resolve one feature set, so that they share their compiled dependencies.
//! `crates/workspace-hack` explains how.

use std::collections::BTreeSet;

use anyhow::Result;

use super::Violation;
use super::dependencies::Manifest;
use crate::workspace;

const HACK: &str = "trefoil-workspace-hack";

/// Compares the features of partial builds with those of the whole workspace.
pub(super) fn check(manifests: &[Manifest]) -> Result<Vec<Violation>> {
    let mut violations: Vec<Violation> = manifests
        .iter()
        .filter(|manifest| manifest.folder != "xtask" && !manifest.text.contains(HACK))
        .map(|manifest| {
            let path = format!("{}/Cargo.toml", manifest.folder);
            Violation::new(&path, 1, format!("add {HACK} as a development dependency"))
        })
        .collect();
    let all = tree(&["--workspace"])?;
    let (hack, server) = (tree(&["-p", HACK])?, tree(&["-p", "trefoil", "--edges=no-dev"])?);
    for entry in third_party(&all).difference(&third_party(&hack)) {
        let message = format!("the workspace builds `{entry}`: add the dependency that needs it");
        violations.push(Violation::new("crates/workspace-hack/Cargo.toml", 1, message));
    }
    for entry in third_party(&server).difference(&third_party(&all)) {
        let message = format!("tests enable more features than `{entry}`: enable them here too");
        violations.push(Violation::new("crates/cli/Cargo.toml", 1, message));
    }
    Ok(violations)
}

/// The packages that a selection builds, one per line, with their features.
fn tree(selection: &[&str]) -> Result<String> {
    let mut tree = workspace::cargo(&["tree", "--locked", "--prefix=none", "--format={p} [{f}]"]);
    workspace::output_of(tree.args(selection))
}

fn third_party(tree: &str) -> BTreeSet<&str> {
    let is_ours = |line: &str| line.starts_with("trefoil") || line.starts_with("xtask ");
    let lines = tree.lines().map(|line| line.trim_end_matches(" (*)"));
    lines.filter(|line| !line.is_empty() && !is_ours(line)).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_feature_set_of_a_third_party_crate_is_listed_once() {
        let tree = "trefoil-log v1 (crates/log) []\nmio v1 [net]\n\nmio v1 [net] (*)\nmio v1 []";
        assert_eq!(Vec::from_iter(super::third_party(tree)), ["mio v1 []", "mio v1 [net]"]);
    }
}
