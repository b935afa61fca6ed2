//! The tiers of tests, and tests/tiers.toml, which assigns the tests to them.
//!
//! tests/clients/harness/tiers.py applies the same file to the client tests.

use std::process::Command;
use std::time::UNIX_EPOCH;
use std::{fmt, str};

use anyhow::{Context, Result, bail};
use toml::{Table, Value};

use crate::profile::Profile;
use crate::workspace::{self, output_of};

pub(super) const FILE: &str = "tests/tiers.toml";
/// The number of slices of the third tier.
pub(super) const SLICES: u8 = 5;
const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

/// A part of the suite that can be chosen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Part {
    First,
    /// The linters and the tests that `--since` adds.
    Changed,
    Second,
    /// A slice of the third tier, from 1.
    Slice(u8),
}

impl Part {
    /// The build of the server under the client tests.
    pub(super) fn profile(self) -> Profile {
        match self {
            Part::First | Part::Changed => Profile::Dev,
            Part::Second | Part::Slice(_) => Profile::Checked,
        }
    }

    /// The flags that select it, apart from `--since`.
    pub(super) fn flags(self) -> String {
        match self {
            Part::First | Part::Changed => "--tier 1".to_owned(),
            Part::Second => "--tier 2".to_owned(),
            Part::Slice(number) => format!("--slice {number}"),
        }
    }
}

/// The name of its table in tests/tiers.toml.
impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Part::First => f.write_str("first"),
            Part::Changed => f.write_str("changed"),
            Part::Second => f.write_str("second"),
            Part::Slice(number) => write!(f, "slice-{number}"),
        }
    }
}

impl str::FromStr for Part {
    type Err = String;

    fn from_str(name: &str) -> Result<Part, String> {
        let slices = (1..=SLICES).map(Part::Slice);
        let mut all = [Part::First, Part::Changed, Part::Second].into_iter().chain(slices);
        all.find(|part| part.to_string() == name).ok_or_else(|| format!("no tier is called {name}"))
    }
}

/// The day of the last commit since 1970, or today outside a repository. It chooses the slice and
/// the new seeds, so that a run can be repeated.
pub(super) fn commit_day() -> u64 {
    let mut git = Command::new("git");
    git.args(["log", "-1", "--format=%ct"]).current_dir(workspace::root());
    let seconds = output_of(&mut git).ok().and_then(|text| text.parse().ok());
    seconds.unwrap_or_else(|| UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()) / SECONDS_PER_DAY
}

pub(super) fn slice_of_day(day: u64) -> u8 {
    (day % u64::from(SLICES)) as u8 + 1
}

/// The entries of tests/tiers.toml for Rust tests. A test's name starts with its crate's folder.
pub(super) struct RustTiers(Vec<(String, Part)>);

impl RustTiers {
    pub(super) fn load() -> Result<RustTiers> {
        let text = std::fs::read_to_string(workspace::root().join(FILE));
        RustTiers::parse(&text?).with_context(|| format!("invalid {FILE}"))
    }

    fn parse(text: &str) -> Result<RustTiers> {
        let mut entries = Vec::new();
        for (name, table) in text.parse::<Table>()? {
            let part = name.parse().map_err(anyhow::Error::msg)?;
            for entry in table.get("rust").and_then(Value::as_array).into_iter().flatten() {
                let entry = entry.as_str().context("an entry is not a string")?;
                if entries.iter().any(|(other, _)| other == entry) {
                    bail!("`{entry}` is listed twice");
                }
                entries.push((entry.to_owned(), part));
            }
        }
        Ok(RustTiers(entries))
    }

    /// The longest entry that matches decides. A test without one is in the second tier.
    pub(super) fn part_of(&self, test: &str) -> Part {
        let matching = self.0.iter().filter(|(entry, _)| matches(entry, test));
        matching.max_by_key(|(entry, _)| entry.len()).map_or(Part::Second, |(_, part)| *part)
    }

    /// The entries of these parts.
    pub(super) fn entries(&self, parts: &[Part]) -> impl Iterator<Item = &str> {
        self.0.iter().filter(|(_, of)| parts.contains(of)).map(|(entry, _)| entry.as_str())
    }

    /// Fails if an entry of these parts matches none of these tests, as after a rename.
    pub(super) fn check_entries(&self, parts: &[Part], tests: &[String]) -> Result<()> {
        match self.entries(parts).find(|entry| !tests.iter().any(|test| matches(entry, test))) {
            Some(entry) => bail!("`{entry}` in {FILE} matches no test"),
            None => Ok(()),
        }
    }
}

/// Whether an entry names a test, or a crate or module that contains it.
fn matches(entry: &str, test: &str) -> bool {
    test.strip_prefix(entry).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &str =
        "first.rust = ['log']\nsecond.rust = ['log::a']\nslice-2.rust = ['log::a::b']";

    #[test]
    fn every_test_has_the_tier_of_its_longest_entry_or_else_the_second() {
        let tiers = RustTiers::parse(SAMPLE).unwrap();
        let parts = ["log::ab", "log::a::c", "log::a::b", "logs::a"].map(|it| tiers.part_of(it));
        assert_eq!(parts, [Part::First, Part::Second, Part::Slice(2), Part::Second]);
    }

    #[test]
    fn an_entry_needs_a_test_and_one_tier_that_runs() {
        let (tiers, tests) = (RustTiers::parse(SAMPLE).unwrap(), ["log::a::c".to_owned()]);
        assert!(tiers.check_entries(&[Part::Second], &tests).is_ok());
        assert!(tiers.check_entries(&[Part::Slice(2)], &tests).is_err());
        assert!(RustTiers::parse("first.rust = ['a']\nslice-1.rust = ['a']").is_err());
        assert!(RustTiers::parse(&format!("slice-{}.rust = ['a']", SLICES + 1)).is_err());
    }

    #[test]
    fn consecutive_days_run_every_slice() {
        let mut slices = Vec::from_iter((100..100 + u64::from(SLICES)).map(slice_of_day));
        slices.sort_unstable();
        assert_eq!(slices, Vec::from_iter(1..=SLICES));
    }
}
