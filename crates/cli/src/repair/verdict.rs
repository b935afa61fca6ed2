//! Decides from two rounds of samples whether replicas have really diverged on a key. No I/O.
//!
//! Suppose that no replica applied a write to the key between its two samples, and that each second
//! sample includes all records of every first sample. Then a write that one replica has applied is
//! in its first sample and thus in all second ones: the histories are equal, and so must be the
//! values.

use trefoil_clock::VersionVector;

/// One replica's state of a key.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    /// Changes with every write to the key that the replica applies.
    pub(super) token: String,
    pub(super) clock: VersionVector,
    /// `None` if the key does not exist.
    pub(super) digest: Option<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Same,
    /// The key was written, so the second round must become the first.
    Changed,
    /// A replica lacks records of the first round.
    Lagging,
    Diverged,
}

/// Both rounds list the replicas in the same order. `first` is empty before the first round.
pub(super) fn compare(first: &[Sample], second: &[Sample]) -> Verdict {
    let tokens_match = first.iter().map(|it| &it.token).eq(second.iter().map(|it| &it.token));
    if second.windows(2).all(|pair| pair[0].digest == pair[1].digest) {
        Verdict::Same
    } else if !tokens_match {
        Verdict::Changed
    } else if second.iter().all(|new| first.iter().all(|old| new.clock.includes(&old.clock))) {
        Verdict::Diverged
    } else {
        Verdict::Lagging
    }
}

/// The position of a sample whose value more than half of the key's `replicas` have.
pub(super) fn majority(samples: &[Sample], replicas: usize) -> Option<usize> {
    let votes = |one: &Sample| samples.iter().filter(|other| other.digest == one.digest).count();
    samples.iter().position(|sample| 2 * votes(sample) > replicas.max(samples.len()))
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Dot, Hlc, Origin};

    use super::*;

    fn sample(token: &str, stamp: u64, digest: Option<i64>) -> Sample {
        let mut clock = VersionVector::default();
        clock.advance(Dot { stamp: Hlc(stamp), origin: Origin(1) });
        Sample { token: token.into(), clock, digest }
    }

    #[test]
    fn a_delete_in_flight_is_not_divergence() {
        let first = [sample("a", 2, None), sample("b", 1, Some(7))];
        let with = |other| compare(&first, &[sample("a", 3, None), other]);
        assert_eq!(compare(&[], &first), Verdict::Changed);
        assert_eq!(with(sample("b", 1, Some(7))), Verdict::Lagging);
        assert_eq!(with(sample("c", 2, None)), Verdict::Same);
        assert_eq!(with(sample("c", 3, Some(7))), Verdict::Changed);
        assert_eq!(with(sample("b", 2, Some(7))), Verdict::Diverged);
    }

    #[test]
    fn unreachable_replicas_count_against_a_majority() {
        let samples = [Some(7), None, None].map(|digest| sample("a", 1, digest));
        assert_eq!(majority(&samples, 3), Some(1));
        assert_eq!(majority(&samples, 4), None);
        assert_eq!(majority(&samples[..2], 2), None);
    }
}
