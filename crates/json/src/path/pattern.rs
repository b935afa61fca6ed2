//! Regular expressions whose cost is known before they run.

use regex_lite::{Regex, RegexBuilder};

use crate::{Budget, OverBudget};

const SOURCE_BYTES_MAX: usize = 1024;
/// The bounds on the compiled size, in bytes.
const PROGRAM_MIN: usize = 512;
const PROGRAM_MAX: usize = 32 << 10;

/// A compiled regular expression.
#[derive(Debug)]
pub(super) struct Pattern {
    regex: Regex,
    /// A search takes time in proportion to the compiled size.
    units_per_byte: usize,
}

impl Pattern {
    /// The inner error describes an invalid or too large expression.
    pub(super) fn new(
        source: &str,
        budget: &mut Budget,
    ) -> Result<Result<Pattern, String>, OverBudget> {
        if source.len() > SOURCE_BYTES_MAX {
            return Ok(Err(format!("it is longer than {SOURCE_BYTES_MAX} bytes")));
        }
        // The library does not report the compiled size, so find the lowest limit that it accepts.
        let mut limit = PROGRAM_MIN;
        loop {
            budget.spend(source.len() * 2)?;
            budget.scan(limit)?;
            match RegexBuilder::new(source).size_limit(limit).build() {
                Ok(regex) => return Ok(Ok(Pattern { regex, units_per_byte: limit / PROGRAM_MIN })),
                Err(error) if limit == PROGRAM_MAX => return Ok(Err(error.to_string())),
                Err(_) => limit *= 2,
            }
        }
    }

    /// Whether it matches a part of `text`.
    pub(super) fn is_match(&self, text: &str, budget: &mut Budget) -> Result<bool, OverBudget> {
        budget.spend((text.len() + 1) * self.units_per_byte)?;
        Ok(self.regex.is_match(text))
    }
}
