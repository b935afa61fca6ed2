//! Estimates how often a partial quorum reads stale data.
//!
//! Sampled writes are timed until each replica has them. The estimate is that of Bailis et al.,
//! "Probabilistically Bounded Staleness for Practical Partial Quorums" (2012), from measured
//! instead of modelled latencies.

use std::collections::VecDeque;

use trefoil_clock::{Lsn, ShardId};

use super::Quorums;

/// The size of the sample window.
const WRITES: usize = 256;
const SAMPLE_EVERY_MS: u64 = 100;

/// Replication delays of recently sampled writes.
#[derive(Default)]
pub(super) struct Staleness {
    sample: Option<Sample>,
    sample_at_ms: u64,
    /// For each sample, the time until one peer had it, two peers had it, and so on.
    delays_ms: VecDeque<Vec<u64>>,
}

struct Sample {
    partition: ShardId,
    lsn: Lsn,
    since_ms: u64,
    delays_ms: Vec<u64>,
}

impl Staleness {
    /// Samples the newest local write; `held(partition, k)` is the LSN that `k` of a partition's
    /// `others` replicas have. Returns the write that is being timed, which all must acknowledge.
    pub(super) fn poll(
        &mut self,
        others: usize,
        (partition, lsn): (ShardId, Lsn),
        held: impl Fn(ShardId, usize) -> Lsn,
        now_ms: u64,
    ) -> Option<(ShardId, Lsn)> {
        if self.sample.is_none() && now_ms >= self.sample_at_ms && held(partition, others) < lsn {
            self.sample_at_ms = now_ms + SAMPLE_EVERY_MS;
            self.sample = Some(Sample { partition, lsn, since_ms: now_ms, delays_ms: Vec::new() });
        }
        let sample = self.sample.as_mut()?;
        while sample.delays_ms.len() < others
            && held(sample.partition, sample.delays_ms.len() + 1) >= sample.lsn
        {
            sample.delays_ms.push(now_ms.saturating_sub(sample.since_ms));
        }
        if let Some(Sample { delays_ms, .. }) =
            self.sample.take_if(|it| it.delays_ms.len() >= others)
        {
            self.delays_ms.push_back(delays_ms);
            if self.delays_ms.len() > WRITES {
                self.delays_ms.pop_front();
            }
        }
        self.sample.as_ref().map(|it| (it.partition, it.lsn))
    }

    /// Stale reads per million, `after_ms` after a write is acknowledged; `None` without samples.
    pub(super) fn missed(&self, Quorums { reads, writes }: Quorums, after_ms: u64) -> Option<u64> {
        let miss = |delays_ms: &Vec<u64>| {
            let replicas = delays_ms.len() + 1;
            let acknowledged = usize::from(writes).checked_sub(2).and_then(|at| delays_ms.get(at));
            let until = acknowledged.copied().unwrap_or(0) + after_ms;
            let hold = delays_ms.iter().filter(|ms| **ms <= until).count() + 1;
            let hold = hold.max(usize::from(writes));
            // The probability that every replica in the read quorum lacks the write.
            let lack = |drawn: usize| replicas.saturating_sub(hold + drawn) as f64;
            // The sample may be from a time when the cluster was smaller than this quorum.
            let asked = usize::from(reads).min(replicas);
            (0..asked).map(|at| lack(at) / (replicas - at) as f64).product::<f64>()
        };
        let missed: f64 = self.delays_ms.iter().map(miss).sum();
        (!self.delays_ms.is_empty())
            .then(|| (1e6 * missed / self.delays_ms.len() as f64).round() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quorums(reads: u8, writes: u8) -> Quorums {
        Quorums { reads, writes }
    }

    #[test]
    fn a_read_misses_a_write_that_none_of_its_replicas_has() {
        let mut staleness = Staleness::default();
        assert_eq!(staleness.missed(quorums(1, 1), 0), None);
        // One peer has the write after 5 ms, and both after 20 ms.
        for (ms, holds) in [(100, 0), (105, 1), (120, 2)] {
            let held = |partition, others| {
                Lsn(if others <= holds && partition == ShardId(5) { 7 } else { 3 })
            };
            let newest = if holds == 0 { (ShardId(5), Lsn(7)) } else { (ShardId(6), Lsn(8)) };
            let sampled = staleness.poll(2, newest, held, ms);
            assert_eq!(sampled, (holds < 2).then_some((ShardId(5), Lsn(7))));
        }
        let missed = |reads, writes, ms| staleness.missed(quorums(reads, writes), ms);
        let after = [0, 5, 20].map(|ms| missed(1, 1, ms));
        assert_eq!(after, [Some(666_667), Some(333_333), Some(0)]);
        assert_eq!(missed(2, 1, 0), Some(333_333), "two of three replicas lack it");
        assert_eq!([missed(1, 2, 0), missed(1, 2, 15)], [Some(333_333), Some(0)]);
        assert_eq!([missed(2, 2, 0), missed(1, 3, 0)], [Some(0); 2], "they always meet");
        assert_eq!(missed(5, 1, 0), Some(0), "the cluster has grown since");
    }

    #[test]
    fn a_fully_replicated_write_is_not_sampled() {
        let mut staleness = Staleness::default();
        let mut samples = |written, held, ms| {
            staleness.poll(2, (ShardId(0), Lsn(written)), |_, _| Lsn(held), ms).is_some()
        };
        assert!(!samples(7, 7, 100));
        assert!(samples(8, 7, 200));
        assert!(!samples(9, 8, 201));
        assert!(!samples(9, 8, 299), "not that often");
        assert!(samples(9, 8, 300));
    }
}
