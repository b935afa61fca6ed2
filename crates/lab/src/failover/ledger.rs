//! The record of the clients' writes and their outcomes, and its comparison with the final data.
//!
//! Each write uses a new key, and the key determines the value. The final data therefore shows
//! exactly which writes were lost, and which exist although they were refused.

use std::fmt;

/// The outcome of a write, as its client saw it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    /// The write was acknowledged.
    Acked,
    /// The write certainly had no effect.
    Refused,
    /// There was no reply, or an error that leaves the outcome open.
    Unknown,
}

/// Identifies a write by its client and its sequence number within that client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Write {
    pub(crate) client: usize,
    pub(crate) number: usize,
}

impl Write {
    pub(crate) fn key(self) -> String {
        format!("w:{}:{}", self.client, self.number)
    }

    pub(crate) fn value(self) -> String {
        format!("{}#{}", self.client, self.number)
    }
}

/// The timing and outcome of one write, including its retries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) write: Write,
    /// The node that received the last attempt.
    pub(crate) node: usize,
    pub(crate) invoked_us: u64,
    pub(crate) answered_us: u64,
    pub(crate) outcome: Outcome,
    /// The number of attempts.
    pub(crate) tries: u32,
}

impl Sample {
    pub(crate) fn is_acked(&self) -> bool {
        self.outcome == Outcome::Acked
    }

    pub(crate) fn took_us(&self) -> u64 {
        self.answered_us - self.invoked_us
    }
}

/// The result of comparing a key's stored value with the outcome of its write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    Fine,
    /// The write was acknowledged, but the key is missing.
    Lost,
    /// The write was refused, but the key exists.
    Ghost,
    /// The key has a value that no client wrote.
    Foreign,
}

/// Compares the value `found` in a key with the outcome of its write.
pub(crate) fn check_write(write: Write, outcome: Outcome, found: Option<&str>) -> Verdict {
    match (outcome, found) {
        (_, Some(found)) if found != write.value() => Verdict::Foreign,
        (Outcome::Acked, None) => Verdict::Lost,
        (Outcome::Refused, Some(_)) => Verdict::Ghost,
        _ => Verdict::Fine,
    }
}

/// The number of writes with each outcome.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Counts {
    pub(crate) acked: u64,
    pub(crate) refused: u64,
    pub(crate) unknown: u64,
}

impl Counts {
    pub(crate) fn of<'a>(outcomes: impl IntoIterator<Item = &'a Outcome>) -> Counts {
        let mut counts = Counts::default();
        for outcome in outcomes {
            match outcome {
                Outcome::Acked => counts.acked += 1,
                Outcome::Refused => counts.refused += 1,
                Outcome::Unknown => counts.unknown += 1,
            }
        }
        counts
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counts { acked, refused, unknown } = self;
        write!(f, "{acked} acknowledged, {refused} refused, {unknown} unknown")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITE: Write = Write { client: 3, number: 14 };

    #[test]
    fn a_write_determines_its_key_and_value() {
        assert_eq!([WRITE.key(), WRITE.value()], ["w:3:14", "3#14"]);
    }

    #[test]
    fn acknowledged_writes_must_exist_and_refused_writes_must_not() {
        let value = WRITE.value();
        let there = Some(value.as_str());
        for (outcome, found, verdict) in [
            (Outcome::Acked, there, Verdict::Fine),
            (Outcome::Acked, None, Verdict::Lost),
            (Outcome::Refused, there, Verdict::Ghost),
            (Outcome::Refused, None, Verdict::Fine),
            (Outcome::Unknown, there, Verdict::Fine),
            (Outcome::Unknown, None, Verdict::Fine),
            (Outcome::Unknown, Some("3#15"), Verdict::Foreign),
        ] {
            assert_eq!(check_write(WRITE, outcome, found), verdict, "{outcome:?} {found:?}");
        }
    }

    #[test]
    fn outcomes_are_counted() {
        let counts = Counts::of(&[Outcome::Acked, Outcome::Unknown, Outcome::Acked]);
        assert_eq!(counts, Counts { acked: 2, refused: 0, unknown: 1 });
    }
}
