//! Limits the packages of the server, because each one lengthens a newcomer's first build.

use std::collections::BTreeSet;

use anyhow::Result;

use super::Violation;
use crate::workspace::{cargo, output_of};

const PACKAGES_MAX: usize = 310;
/// The limit for further versions of a package.
const DUPLICATES_MAX: usize = 16;

/// The packages differ between platforms, so they are counted for this one.
const TARGET: &str = "--target=x86_64-unknown-linux-gnu";

pub(super) fn check() -> Result<Vec<Violation>> {
    let arguments =
        ["tree", "--locked", "-p", "trefoil", "--edges=no-dev", "--prefix=none", TARGET];
    Ok(check_tree(&output_of(&mut cargo(&arguments))?))
}

/// Each line of `tree` starts with the name and version of a package.
fn check_tree(tree: &str) -> Vec<Violation> {
    let packages = tree.lines().map(|line| line.split(' ').take(2).collect::<Vec<_>>());
    let packages = BTreeSet::from_iter(packages);
    let names = BTreeSet::from_iter(packages.iter().map(|package| package[0]));
    let counts = [
        ("packages", packages.len(), PACKAGES_MAX),
        ("duplicate versions", packages.len() - names.len(), DUPLICATES_MAX),
    ];
    let excesses = counts.into_iter().filter(|(_, count, limit)| count > limit);
    let violation = |(what, count, limit)| {
        let message = format!("the server has {count} {what}, more than {limit}: see `cargo tree`");
        Violation::new("Cargo.lock", 1, message)
    };
    excesses.map(violation).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_version_counts_once_against_its_limit() {
        let messages = |count, line: fn(usize) -> String| {
            let tree = String::from_iter((0..count).map(|at| format!("{0}\n{0} (*)\n", line(at))));
            String::from_iter(check_tree(&tree).into_iter().map(|violation| violation.message))
        };
        let (package, version) = (|at| format!("p{at} v1"), |at| format!("p v{at}"));
        assert_eq!(messages(PACKAGES_MAX, package), "");
        assert!(messages(PACKAGES_MAX + 1, package).contains("311 packages"));
        assert_eq!(messages(DUPLICATES_MAX + 1, version), "");
        assert!(messages(DUPLICATES_MAX + 2, version).contains("17 duplicate versions"));
    }
}
