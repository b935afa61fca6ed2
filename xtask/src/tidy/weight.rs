//! The counts of tests/budget.toml that need no build: packages, test executables and the cases of
//! property tests.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use serde_json::Value;

use super::source::Source;
use crate::budget::{Budget, Count};
use crate::workspace::{cargo, output_of};

/// The cases of a property test that does not set their number.
const DEFAULT_CASES: u64 = 256;

/// The packages differ between platforms, so they are counted for this one.
const TARGET: &str = "--target=x86_64-unknown-linux-gnu";

pub(super) fn check(sources: &[Source]) -> Result<()> {
    let mut budget = Budget::load()?;
    let server = output_of(cargo(&["tree", "--locked", "-p", "trefoil"]).args([
        "--edges=no-dev",
        TARGET,
        "--prefix=depth",
    ]))?;
    let (packages, duplicates) = count_packages(&server);
    budget.check_total("build.packages", &packages)?;
    budget.check_total("build.duplicate-versions", &duplicates)?;
    budget.check_total("build.test-executables", &test_executables()?)?;
    let cases = sources.iter().map(|source| Ok((&source.path, property_cases(source)?)));
    budget.check_total("second.property-cases", &cases.collect::<Result<_>>()?)?;
    budget.finish()
}

/// Reads the lines of `cargo tree --prefix=depth`. A package counts for the first direct dependency
/// of our crates that needs it.
fn count_packages(tree: &str) -> (Count, Count) {
    let (mut packages, mut duplicates) = (Count::default(), Count::default());
    let (mut names, mut versions, mut path) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
    for line in tree.lines() {
        let rest = line.trim_start_matches(|c: char| c.is_ascii_digit());
        let mut words = rest.split(' ');
        let (name, version) = (words.next().unwrap_or_default(), words.next());
        path.truncate(line[..line.len() - rest.len()].parse().unwrap_or(0));
        path.push(name);
        if versions.insert((name, version)) {
            packages.add(path.iter().find(|it| !it.starts_with("trefoil")).unwrap_or(&"ours"), 1);
            if !names.insert(name) {
                duplicates.add(name, 1);
            }
        }
    }
    (packages, duplicates)
}

fn test_executables() -> Result<Count> {
    let text = output_of(&mut cargo(&["metadata", "--locked", "--no-deps", "--format-version=1"]))?;
    let metadata: Value = serde_json::from_str(&text)?;
    let packages = metadata["packages"].as_array().context("cargo lists no packages")?;
    let count = |package: &Value| {
        let targets = package["targets"].as_array().into_iter().flatten();
        targets.filter(|target| target["test"] == true).count() as u64
    };
    Ok(packages.iter().map(|it| (it["name"].as_str().unwrap_or_default(), count(it))).collect())
}

/// The sum over a file's `proptest!` blocks of their tests times their configured cases.
fn property_cases(source: &Source) -> Result<u64> {
    let (mut sum, mut cases, mut block_end) = (0, DEFAULT_CASES, None);
    for (at, line) in source.code.iter().enumerate() {
        if let Some(indent) = line.strip_suffix("proptest! {") {
            let indent = &indent[..indent.len() - indent.trim_start().len()];
            (cases, block_end) = (DEFAULT_CASES, Some(format!("{indent}}}")));
        } else if block_end.take_if(|end| end == line).is_some() || block_end.is_none() {
            continue;
        } else if let Some((_, rest)) =
            line.split_once("with_cases(").or(line.split_once("cases: "))
        {
            let digits = rest.split(|c: char| !c.is_ascii_digit() && c != '_');
            let number = digits.into_iter().find_map(|word| word.replace('_', "").parse().ok());
            cases = number.with_context(|| {
                format!("{}:{}: write the number of cases on this line", source.path, at + 1)
            })?;
        } else if line.trim() == "#[test]" {
            sum += cases;
        }
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_counts_once_for_the_dependency_that_needs_it() {
        let tree = "0trefoil v1\n1trefoil-log v1\n2a v1\n3b v1\n1c v1\n2b v1 (*)\n2a v2";
        let (packages, duplicates) = count_packages(tree);
        assert_eq!(Vec::from_iter(packages.parts()), [("a", 2), ("c", 2), ("ours", 2)]);
        assert_eq!(Vec::from_iter(duplicates.parts()), [("a", 1)]);
    }

    #[test]
    fn each_property_test_counts_with_the_cases_of_its_block() {
        let cases = |config: &str| {
            let block =
                format!("proptest! {{\n    {config}\n    #[test]\n    #[test]\n}}\n#[test]\n");
            property_cases(&Source::new("crates/a/src/lib.rs", &block)).ok()
        };
        assert_eq!(cases(""), Some(2 * DEFAULT_CASES));
        assert_eq!(cases("#![proptest_config(Config::with_cases(scaled(1_000)))]"), Some(2_000));
        assert_eq!(cases("#![proptest_config(Config { cases: 40, ..default() })]"), Some(80));
        assert_eq!(cases("#![proptest_config(Config::with_cases(many()))]"), None);
    }
}
