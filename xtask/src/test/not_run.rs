//! Accounts for the tests that a run leaves out because their tools are missing.
//!
//! A step prints one line for each such group, as tests/clients/tools.py does for pytest. The
//! run ends with the sums over all steps.

use std::collections::BTreeMap;

use anyhow::{Result, bail};

use super::Options;
use crate::peers::Group;

const PREFIX: &str = "NOT RUN: ";

/// Whether `tests` tests of a group can run. Reports them if not, or fails if all must run.
pub(super) fn can_run(group: &Group, tests: usize, options: &Options) -> Result<bool> {
    if group.is_available() {
        return Ok(true);
    }
    let line = line(&group.name, tests, &group.remedy);
    if options.requires_all() {
        bail!("{line}");
    }
    println!("{line}");
    Ok(false)
}

/// One line for each group that the steps' outputs report.
pub(super) fn summary<'a>(outputs: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut groups = BTreeMap::new();
    for (group, tests, remedy) in outputs.flat_map(str::lines).filter_map(parse) {
        groups.entry(group).or_insert((0, remedy)).0 += tests;
    }
    groups.into_iter().map(|(group, (tests, remedy))| line(group, tests, remedy)).collect()
}

fn line(group: &str, tests: usize, remedy: &str) -> String {
    format!("{PREFIX}{group}, {tests} test{}. {remedy}", if tests == 1 { "" } else { "s" })
}

fn parse(line: &str) -> Option<(&str, usize, &str)> {
    let (group, rest) = line.strip_prefix(PREFIX)?.split_once(", ")?;
    let (tests, rest) = rest.split_once(' ')?;
    Some((group, tests.parse().ok()?, rest.split_once(". ")?.1))
}

#[cfg(test)]
mod tests {
    #[test]
    fn groups_are_summed_over_steps() {
        let outputs = [
            "ok\nNOT RUN: node, 4 tests. Install Node.js, and npm.\n",
            "NOT RUN: node, 1 test. Install Node.js, and npm.\nNOT RUN: curl, 1 test. Get curl.\n",
        ];
        let expected = [
            "NOT RUN: curl, 1 test. Get curl.",
            "NOT RUN: node, 5 tests. Install Node.js, and npm.",
        ];
        assert_eq!(super::summary(outputs.into_iter()), expected);
    }
}
