//! How likely a read is to miss a write that was acknowledged a moment ago, as far as fewer replicas take part than would rule that out.
//!
//! Now and then a write is watched until all other replicas hold it. From how long that took for each follows what a read of r
//! replicas drawn at random would have seen: the estimate of Bailis, Venkataraman, Franklin, Hellerstein and Stoica, "Probabilistically
//! Bounded Staleness for Practical Partial Quorums" (2012), from times that are measured instead of modelled.

use std::collections::VecDeque;

use trefoil_clock::Lsn;
use trefoil_config::settings::Quorums;

/// So many writes count, the last ones.
const WRITES: usize = 256;
/// How often one is watched, milliseconds.
const WATCH_EVERY_MS: u64 = 100;

/// See the module.
#[derive(Default)]
pub(super) struct Staleness {
    watched: Option<Watched>,
    watch_at_ms: u64,
    /// Of each write after how many milliseconds one other replica held it, two did, and so on.
    took: VecDeque<Vec<u64>>,
}

struct Watched {
    lsn: Lsn,
    since_ms: u64,
    took: Vec<u64>,
}

impl Staleness {
    /// Looks at how far the others are; `written` is the last record that was written here, `held` tells up to where so many others
    /// hold this log. Whether all of them are to say how far they are.
    pub(super) fn look(
        &mut self,
        others: usize,
        written: Lsn,
        held: impl Fn(usize) -> Lsn,
        now_ms: u64,
    ) -> bool {
        if self.watched.is_none() && now_ms >= self.watch_at_ms && held(others) < written {
            self.watch_at_ms = now_ms + WATCH_EVERY_MS;
            self.watched = Some(Watched { lsn: written, since_ms: now_ms, took: Vec::new() });
        }
        let Some(watched) = &mut self.watched else { return false };
        while watched.took.len() < others && held(watched.took.len() + 1) >= watched.lsn {
            watched.took.push(now_ms.saturating_sub(watched.since_ms));
        }
        if let Some(Watched { took, .. }) = self.watched.take_if(|it| it.took.len() >= others) {
            self.took.push_back(took);
            if self.took.len() > WRITES {
                self.took.pop_front();
            }
        }
        self.watched.is_some()
    }

    /// How many of a million reads miss a write that was acknowledged so long ago. None: nothing was watched yet.
    pub(super) fn missed(&self, Quorums { reads, writes }: Quorums, after_ms: u64) -> Option<u64> {
        let miss = |took: &Vec<u64>| {
            let replicas = took.len() + 1;
            // It was acknowledged once so many others held it.
            let acknowledged = usize::from(writes).checked_sub(2).and_then(|at| took.get(at));
            let until = acknowledged.copied().unwrap_or(0) + after_ms;
            let hold = took.iter().filter(|ms| **ms <= until).count() + 1;
            let hold = hold.max(usize::from(writes));
            // All that are asked are among those that do not hold it.
            let lack = |drawn: usize| replicas.saturating_sub(hold + drawn) as f64;
            (0..usize::from(reads)).map(|at| lack(at) / (replicas - at) as f64).product::<f64>()
        };
        let missed: f64 = self.took.iter().map(miss).sum();
        (!self.took.is_empty()).then(|| (1e6 * missed / self.took.len() as f64).round() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quorums(reads: u8, writes: u8) -> Quorums {
        Quorums { reads, writes }
    }

    #[test]
    fn a_read_misses_what_none_of_its_replicas_hold() {
        let mut staleness = Staleness::default();
        assert_eq!(staleness.missed(quorums(1, 1), 0), None);
        // One other replica holds it after 5 milliseconds, both do after 20.
        for (ms, holds) in [(100, 0), (105, 1), (120, 2)] {
            let held = |others| if others <= holds { Lsn(7) } else { Lsn(3) };
            assert_eq!(staleness.look(2, Lsn(7), held, ms), holds < 2);
        }
        let missed = |reads, writes, ms| staleness.missed(quorums(reads, writes), ms);
        let after = [0, 5, 20].map(|ms| missed(1, 1, ms));
        assert_eq!(after, [Some(666_667), Some(333_333), Some(0)]);
        assert_eq!(missed(2, 1, 0), Some(333_333), "two of three replicas lack it");
        assert_eq!([missed(1, 2, 0), missed(1, 2, 15)], [Some(333_333), Some(0)]);
        assert_eq!([missed(2, 2, 0), missed(1, 3, 0)], [Some(0); 2], "they always meet");
    }

    #[test]
    fn what_all_hold_is_not_watched() {
        let mut staleness = Staleness::default();
        assert!(!staleness.look(2, Lsn(7), |_| Lsn(7), 100));
        assert!(staleness.look(2, Lsn(8), |_| Lsn(7), 200));
        assert!(!staleness.look(2, Lsn(9), |_| Lsn(8), 201));
        assert!(!staleness.look(2, Lsn(9), |_| Lsn(8), 299), "not that often");
        assert!(staleness.look(2, Lsn(9), |_| Lsn(8), 300));
    }
}
