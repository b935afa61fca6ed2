//! The ceilings of tests/budget.toml, on counts that do not depend on the machine's speed.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::{Context, Result, ensure};
use toml::{Table, Value};

use crate::workspace;

const FILE: &str = "tests/budget.toml";
/// Names the file to which the tests append what they have used.
pub(crate) const COUNTS_VARIABLE: &str = "TEST_TREFOIL_COUNTS";
/// How many contributors a report names.
const LARGEST: usize = 10;

/// A count, by the package or test that has caused each part of it.
#[derive(Default, Debug)]
pub(crate) struct Count(BTreeMap<String, u64>);

impl Count {
    pub(crate) fn add(&mut self, contributor: &str, amount: u64) {
        *self.0.entry(contributor.to_owned()).or_default() += amount;
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.values().sum()
    }

    pub(crate) fn parts(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(name, amount)| (name.as_str(), *amount))
    }

    /// The largest contributors, one on each line.
    pub(crate) fn largest(&self) -> String {
        let mut parts = Vec::from_iter(self.parts());
        parts.sort_by_key(|(_, amount)| Reverse(*amount));
        parts.iter().take(LARGEST).fold(String::new(), |mut text, (name, amount)| {
            _ = write!(text, "\n{amount:>14}  {name}");
            text
        })
    }
}

impl<S: AsRef<str>> FromIterator<(S, u64)> for Count {
    fn from_iter<I: IntoIterator<Item = (S, u64)>>(parts: I) -> Count {
        let mut count = Count::default();
        parts.into_iter().for_each(|(name, amount)| count.add(name.as_ref(), amount));
        count
    }
}

/// The ceilings, and the counts that have exceeded them so far.
pub(crate) struct Budget {
    ceilings: Table,
    excesses: Vec<String>,
}

impl Budget {
    pub(crate) fn load() -> Result<Budget> {
        let text = std::fs::read_to_string(workspace::root().join(FILE));
        Budget::parse(&text.with_context(|| format!("cannot read {FILE}"))?)
    }

    fn parse(text: &str) -> Result<Budget> {
        let ceilings = text.parse().with_context(|| format!("invalid {FILE}"))?;
        Ok(Budget { ceilings, excesses: Vec::new() })
    }

    /// A setting such as `build.packages`.
    pub(crate) fn get(&self, key: &str) -> Result<&Value> {
        let mut names = key.split('.');
        let first = names.next().and_then(|name| self.ceilings.get(name));
        let value = names.fold(first, |table, name| table?.get(name));
        value.with_context(|| format!("{FILE} lacks `{key}`"))
    }

    fn ceiling(&self, key: &str) -> Result<u64> {
        let number = self.get(key)?.as_integer().and_then(|it| u64::try_from(it).ok());
        number.with_context(|| format!("`{key}` in {FILE} is not a count"))
    }

    /// Prints a count beside its ceiling, and compares them.
    pub(crate) fn check_total(&mut self, key: &str, count: &Count) -> Result<()> {
        let (total, ceiling) = (count.total(), self.ceiling(key)?);
        println!("budget: {key} is {total} of {ceiling}");
        if total > ceiling {
            let largest = count.largest();
            self.excesses.push(format!("{key} is {total}, above {ceiling}. The largest:{largest}"));
        }
        Ok(())
    }

    /// Compares one contributor's part of a count with a ceiling.
    pub(crate) fn check_part(&mut self, key: &str, (name, amount): (&str, u64)) -> Result<()> {
        let ceiling = self.ceiling(key)?;
        if amount > ceiling {
            self.excesses.push(format!("{key} is {amount} for {name}, above {ceiling}"));
        }
        Ok(())
    }

    /// Fails if a count has exceeded its ceiling.
    pub(crate) fn finish(self) -> Result<()> {
        ensure!(
            self.excesses.is_empty(),
            "over the budget of {FILE}:\n{}\nMake room, or raise the ceiling in a commit of its own \
             that gives the reason.",
            self.excesses.join("\n")
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result(check: impl FnOnce(&mut Budget) -> Result<()>) -> Result<(), String> {
        let mut budget = Budget::parse("[first]\nsteps = 10").unwrap();
        check(&mut budget).and_then(|()| budget.finish()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_total_above_its_ceiling_names_the_largest_contributors_first() {
        let count = |last| Count::from_iter([("a", 2), ("b", 4), ("b", last)]);
        assert_eq!(result(|it| it.check_total("first.steps", &count(4))), Ok(()));
        let error = result(|it| it.check_total("first.steps", &count(5))).unwrap_err();
        let words = Vec::from_iter(error.split_whitespace()).join(" ");
        assert!(words.contains("first.steps is 11, above 10. The largest: 9 b 2 a"), "{error}");
    }

    #[test]
    fn a_part_above_its_ceiling_is_named() {
        assert_eq!(result(|it| it.check_part("first.steps", ("a", 10))), Ok(()));
        assert!(
            result(|it| it.check_part("first.steps", ("a", 11))).unwrap_err().contains("for a")
        );
    }

    #[test]
    fn a_count_without_a_ceiling_is_an_error() {
        let error = result(|it| it.check_total("second.steps", &Count::default())).unwrap_err();
        assert!(error.contains("lacks `second.steps`"), "{error}");
    }
}
