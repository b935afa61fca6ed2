//! Regular expressions whose cost is known before they run.

use regex_lite::{Regex, RegexBuilder};

use super::{PathError, iregexp};
use crate::{Budget, OverBudget};

const SOURCE_BYTES_MAX: usize = 1024;
/// The cost of expanding one Unicode category.
const CATEGORY_UNITS: usize = 4096;
/// The bounds on the compiled size, in bytes.
const PROGRAM_MIN: usize = 512;
const PROGRAM_MAX: usize = 256 << 10;
/// The library's errors have no kinds. These words mark those that report a limit.
const LIMIT_ERRORS: [&str; 2] = ["size limit", "too much nesting"];

/// The operator or function that a regular expression belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Matcher {
    /// `=~`, which matches a part of the text.
    Operator,
    /// `match`: an I-Regexp for the whole text.
    Match,
    /// `search`: an I-Regexp for a part of the text.
    Search,
}

/// Why an expression was not compiled.
pub(super) enum PatternError {
    Invalid(String),
    TooLarge(String),
}

impl From<PatternError> for PathError {
    fn from(error: PatternError) -> PathError {
        let (PatternError::Invalid(cause) | PatternError::TooLarge(cause)) = error;
        PathError::Pattern(cause)
    }
}

impl Matcher {
    /// The expression in the library's syntax.
    fn translate(self, source: &str) -> Result<String, PatternError> {
        match self {
            _ if source.len() > SOURCE_BYTES_MAX => {
                Err(PatternError::TooLarge(format!("it is longer than {SOURCE_BYTES_MAX} bytes")))
            }
            Matcher::Operator => Ok(source.into()),
            Matcher::Match => Ok(format!(r"\A(?:{})\z", iregexp::translate(source)?)),
            Matcher::Search => iregexp::translate(source),
        }
    }
}

/// A compiled regular expression.
#[derive(Debug)]
pub(super) struct Pattern {
    regex: Regex,
    /// A search takes time in proportion to the compiled size.
    units_per_byte: usize,
}

impl Pattern {
    pub(super) fn new(
        source: &str,
        matcher: Matcher,
        budget: &mut Budget,
    ) -> Result<Result<Pattern, PatternError>, OverBudget> {
        let categories = source.matches(r"\p").chain(source.matches(r"\P")).count();
        budget.spend(categories * CATEGORY_UNITS)?;
        let source = match matcher.translate(source) {
            Ok(source) => source,
            Err(error) => return Ok(Err(error)),
        };
        // The library does not report the compiled size, so find the lowest limit that it accepts.
        let mut limit = PROGRAM_MIN;
        loop {
            budget.spend(source.len() * 2)?;
            budget.scan(limit)?;
            match RegexBuilder::new(&source).size_limit(limit).build().map_err(|it| it.to_string())
            {
                Ok(regex) => return Ok(Ok(Pattern { regex, units_per_byte: limit / PROGRAM_MIN })),
                Err(cause) if !LIMIT_ERRORS.iter().any(|it| cause.contains(it)) => {
                    return Ok(Err(PatternError::Invalid(cause)));
                }
                Err(cause) if limit == PROGRAM_MAX => {
                    return Ok(Err(PatternError::TooLarge(cause)));
                }
                Err(_) => limit *= 2,
            }
        }
    }

    /// Whether it matches `text`.
    pub(super) fn is_match(&self, text: &str, budget: &mut Budget) -> Result<bool, OverBudget> {
        budget.spend((text.len() + 1) * self.units_per_byte)?;
        Ok(self.regex.is_match(text))
    }
}
