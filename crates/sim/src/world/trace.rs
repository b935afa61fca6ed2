//! The record of a run: a trace for debugging and for the determinism test, and counters of what
//! the run covered.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use super::Micros;

/// Whether a run keeps the text of its trace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keep {
    /// Only a hash of the steps. No line is formatted.
    Hash,
    /// The text as well.
    Text,
}

/// One line per event.
pub(crate) struct Trace {
    pub(crate) hash: u64,
    pub(crate) text: Option<String>,
}

impl Trace {
    pub(super) fn new(keep: Keep) -> Trace {
        Trace { hash: 0, text: (keep == Keep::Text).then(String::new) }
    }

    pub(super) fn add(&mut self, now: Micros, what: fmt::Arguments<'_>) {
        if let Some(text) = &mut self.text {
            _ = writeln!(text, "{:>3}.{:06} {what}", now / 1_000_000, now % 1_000_000);
        }
    }

    /// Adds a number to the hash.
    pub(super) fn mix(&mut self, number: u64) {
        self.hash = (self.hash ^ number).wrapping_mul(0x0000_0100_0000_01b3);
    }
}

/// How often each fault and each rare event occurred. A run that met none of them has checked
/// little.
#[derive(Clone, Debug, Default)]
pub struct Coverage(BTreeMap<&'static str, u64>);

impl Coverage {
    pub(crate) fn note(&mut self, kind: &'static str) {
        *self.0.entry(kind).or_default() += 1;
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Coverage) {
        for (kind, count) in &other.0 {
            *self.0.entry(kind).or_default() += count;
        }
    }

    /// How often `kind` occurred.
    #[must_use]
    pub fn count(&self, kind: &str) -> u64 {
        self.0.get(kind).copied().unwrap_or(0)
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(kind, count)| writeln!(f, "{count:>9}  {kind}"))
    }
}
