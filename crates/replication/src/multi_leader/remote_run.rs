//! The latest run of consecutive remote records in the local log.
//!
//! Peers normally need only the dots of such records, so a replica without local writes can skip
//! reading its log back.

use trefoil_clock::{Dot, Lsn, VersionVector};

/// The remote records with LSNs in `after + 1..=last`.
#[derive(Clone, Default, Debug)]
pub struct RemoteRun {
    after: Lsn,
    last: Lsn,
    /// The run's newest record from each origin, in order of origin.
    ends: Vec<(Dot, Lsn)>,
}

impl RemoteRun {
    /// Extends the run with a record merged at `lsn`, or starts a new one after a gap.
    pub fn add(&mut self, lsn: Lsn, dots: impl IntoIterator<Item = Dot>) {
        debug_assert!(self.last < lsn, "merges are added in log order");
        if lsn != self.last.next() {
            self.after = Lsn(lsn.0 - 1);
            self.ends.clear();
        }
        self.last = lsn;
        for dot in dots {
            match self.ends.binary_search_by_key(&dot.origin, |(end, _)| end.origin) {
                Ok(at) => {
                    debug_assert!(self.ends[at].0 < dot, "records are merged once, in order");
                    self.ends[at] = (dot, lsn);
                }
                Err(at) => self.ends.insert(at, (dot, lsn)),
            }
        }
    }

    /// Returns the dots of the records `after + 1..=last`, if they are the end of the run.
    pub fn dots(&self, after: Lsn, last: Lsn) -> Option<VersionVector> {
        (self.after <= after && self.last == last).then(|| {
            let mut dots = VersionVector::default();
            let newer = self.ends.iter().filter(|(_, lsn)| *lsn > after);
            newer.for_each(|(dot, _)| dots.advance(*dot));
            dots
        })
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Hlc, Origin};

    use super::*;

    #[test]
    fn any_other_record_ends_a_run() {
        let dot = |origin, stamp| Dot { stamp: Hlc(stamp), origin: Origin(origin) };
        let mut run = RemoteRun::default();
        for (lsn, origin) in [(3, 3), (5, 1), (6, 2), (7, 1)] {
            run.add(Lsn(lsn), [dot(origin, lsn)]);
        }
        let dots = |after, last| Some(run.dots(Lsn(after), Lsn(last))?.ends().collect());
        assert_eq!(dots(4, 7), Some(vec![dot(1, 7), dot(2, 6)]));
        assert_eq!(dots(6, 7), Some(vec![dot(1, 7)]));
        assert_eq!([dots(3, 7), dots(4, 6), dots(4, 8)], [None, None, None]);
    }

    #[test]
    #[should_panic(expected = "merged once, in order")]
    fn a_record_that_is_merged_twice_is_noticed() {
        let (mut run, dot) = (RemoteRun::default(), Dot { stamp: Hlc(7), origin: Origin(1) });
        run.add(Lsn(1), [dot]);
        run.add(Lsn(2), [dot]);
    }
}
