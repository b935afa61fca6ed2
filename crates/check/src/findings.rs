//! The results of the checkers.

use std::fmt;

/// The maximum number of violations to print. The first few are enough for a diagnosis.
const SHOWN_MAX: usize = 5;

/// A violated guarantee, with the operations that demonstrate the violation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The guarantee's label, such as `P6`.
    pub promise: &'static str,
    /// A one-sentence description, followed by an excerpt of the history.
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} broken: {}", self.promise, self.text)
    }
}

/// The result of one or several checks.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[must_use]
pub struct Findings {
    /// The number of histories checked. Each key or session counts as one.
    pub histories: u64,
    /// The number of operations in those histories.
    pub operations: u64,
    /// The violations found.
    pub violations: Vec<Violation>,
    /// The histories that could not be decided within the limits. They do not count as passed.
    pub undecided: Vec<String>,
}

impl Findings {
    /// Counts one more checked history and its operations.
    pub(crate) fn count(&mut self, operations: usize) {
        self.histories += 1;
        self.operations += operations as u64;
    }

    pub(crate) fn broken(&mut self, promise: &'static str, text: String) {
        self.violations.push(Violation { promise, text });
    }

    /// Whether every history was decided and no violation was found.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.violations.is_empty() && self.undecided.is_empty()
    }

    /// Adds the findings of another check.
    pub fn merge(&mut self, other: Findings) {
        self.histories += other.histories;
        self.operations += other.operations;
        self.violations.extend(other.violations);
        self.undecided.extend(other.undecided);
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for violation in self.violations.iter().take(SHOWN_MAX) {
            writeln!(f, "{violation}")?;
        }
        if self.violations.len() > SHOWN_MAX {
            writeln!(f, "and {} more of that kind", self.violations.len() - SHOWN_MAX)?;
        }
        for undecided in &self.undecided {
            writeln!(f, "UNDECIDED, not a pass: {undecided}")?;
        }
        write!(f, "{} histories, {} operations", self.histories, self.operations)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_undecided_check_does_not_pass_and_is_reported() {
        let mut findings = Findings::default();
        findings.count(3);
        assert!(findings.holds());
        let undecided = vec!["key a".to_owned()];
        findings.merge(Findings { undecided, ..Findings::default() });
        assert!(!findings.holds());
        assert!(findings.to_string().contains("UNDECIDED, not a pass: key a"));
    }
}
