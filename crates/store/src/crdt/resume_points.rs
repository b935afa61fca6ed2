//! A sparse index from version vectors to LSNs, to find where a peer can resume in the log.

use trefoil_clock::{Lsn, Shards, VersionVector};

/// The index size. Older entries are spaced further apart.
const PLACES_MAX: usize = 256;

/// The LSNs of progress records, ascending, with their version vectors. The first is never evicted.
#[derive(Clone, Default, Debug)]
pub(crate) struct ResumePoints(Vec<(Lsn, VersionVector)>);

impl ResumePoints {
    pub(crate) fn add(&mut self, lsn: Lsn, clock: VersionVector) {
        debug_assert!(self.before(0) <= Some(lsn), "resume points are in log order");
        self.0.push((lsn, clock));
        if self.0.len() > PLACES_MAX {
            // Evict the entry that leaves the smallest gap relative to its age.
            let gap = |at: &usize| {
                let [before, behind] = [at - 1, at + 1].map(|at| self.0[at].0.0);
                ((behind - before) << 16) / (lsn.0 - behind + 1)
            };
            let least = (1..PLACES_MAX).min_by_key(gap);
            least.into_iter().for_each(|at| drop(self.0.remove(at)));
        }
    }

    /// The latest point up to which a peer with version vector `holds` has all records of
    /// `partitions`.
    pub(crate) fn reached_by(&self, holds: &VersionVector, partitions: Shards) -> Option<Lsn> {
        let mut newest_first = self.0.iter().rev();
        let reaches = |(_, clock): &&(Lsn, VersionVector)| holds.includes_within(clock, partitions);
        newest_first.find(reaches).map(|(lsn, _)| *lsn)
    }

    /// The point `count` entries before the newest.
    pub(crate) fn before(&self, count: usize) -> Option<Lsn> {
        self.0.iter().rev().nth(count).map(|(lsn, _)| *lsn)
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Dot, Hlc, Origin};

    use super::*;

    #[test]
    fn a_peer_resumes_near_its_position_however_long_the_log_is() {
        let clock = |stamp| {
            let mut clock = VersionVector::default();
            clock.advance(Dot { stamp: Hlc(stamp), origin: Origin(1) });
            clock
        };
        let mut resume_points = ResumePoints::default();
        const END: u64 = 100_000;
        for at in 1..=END {
            resume_points.add(Lsn(at), clock(at));
        }
        assert_eq!(resume_points.0.len(), PLACES_MAX);
        assert_eq!(resume_points.before(1), Some(Lsn(END - 1)));
        for ago in [0, 1, 10, 100, 1_000, 10_000, 50_000] {
            let reached =
                resume_points.reached_by(&clock(END - ago), Shards::ALL).expect("one is known").0;
            let missed = END - ago - reached;
            assert!(missed <= ago / 5, "{ago} records back: {missed} are sent needlessly");
        }
        assert_eq!(resume_points.reached_by(&clock(1), Shards::ALL), Some(Lsn(1)));
        assert_eq!(ResumePoints::default().reached_by(&clock(1), Shards::ALL), None);
    }
}
