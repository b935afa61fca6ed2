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
    /// The run's newest record from each origin.
    dots: VersionVector,
}

impl RemoteRun {
    /// Extends the run with a record merged at `lsn`, or starts a new one after a gap.
    pub fn add(&mut self, lsn: Lsn, dot: Dot) {
        if lsn != self.last.next() {
            self.after = Lsn(lsn.0 - 1);
            self.dots.clear();
        }
        self.last = lsn;
        self.dots.advance(dot);
    }

    /// Returns the run's dots if it contains `after + 1..=last` and ends there.
    pub fn dots(&self, after: Lsn, last: Lsn) -> Option<&VersionVector> {
        (self.after <= after && self.last == last).then_some(&self.dots)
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
            run.add(Lsn(lsn), dot(origin, lsn));
        }
        let dots = |after, last| Some(run.dots(Lsn(after), Lsn(last))?.ends().collect());
        assert_eq!(dots(4, 7), Some(vec![dot(1, 7), dot(2, 6)]));
        assert_eq!([dots(3, 7), dots(4, 6), dots(4, 8)], [None, None, None]);
    }
}
