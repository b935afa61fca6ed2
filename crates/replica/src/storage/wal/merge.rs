//! Restores LSN order among the workers' batches, and joins their short runs.
//!
//! Workers' LSNs interleave and the log has no gaps, so a run waits here for its predecessor.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use trefoil_clock::Lsn;
use trefoil_store::record::{JoinedRun, LogBatch, Run};

/// A longer run is worth a frame of its own, and is not copied.
const SHORT_BYTES_MAX: usize = 2 << 10;
/// No run is added to a joined run of this length.
const JOINED_BYTES_MAX: usize = 32 << 10;

/// Runs waiting for their predecessors, and the batches that hold their bytes.
pub(super) struct ReorderBuffer {
    /// The first record that is neither written nor in `joined`.
    next: Lsn,
    /// The highest LSN added so far.
    last: Lsn,
    /// The runs just before `next`, which are not written yet.
    joined: JoinedRun,
    waiting: BinaryHeap<Waiting>,
}

/// A batch with runs from index `at` on. The batch with the oldest such run is the greatest.
struct Waiting {
    first: Lsn,
    at: usize,
    batch: LogBatch,
}

impl Waiting {
    fn run(&self) -> (Run, &[u8]) {
        let run = self.batch.runs[self.at];
        (run, &self.batch.bytes[run.start..run.start + run.len])
    }
}

impl Ord for Waiting {
    fn cmp(&self, other: &Waiting) -> Ordering {
        other.first.cmp(&self.first)
    }
}

impl PartialOrd for Waiting {
    fn partial_cmp(&self, other: &Waiting) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Waiting {
    fn eq(&self, other: &Waiting) -> bool {
        self.first == other.first
    }
}

impl Eq for Waiting {}

impl ReorderBuffer {
    /// Continues after `end`.
    #[must_use]
    pub(super) fn starting_after(end: Lsn) -> ReorderBuffer {
        let (joined, waiting) = Default::default();
        ReorderBuffer { next: end.next(), last: end, joined, waiting }
    }

    /// Adds a batch.
    pub(super) fn add(&mut self, batch: LogBatch) {
        let Some((first, last)) = batch.runs.first().zip(batch.runs.last()) else { return };
        debug_assert!(
            batch.runs.is_sorted_by(|run, next| run.last_lsn() < next.base.lsn),
            "the runs of a batch are in LSN order"
        );
        self.last = self.last.max(last.last_lsn());
        self.waiting.push(Waiting { first: first.base.lsn, at: 0, batch });
    }

    /// Joins the short runs that are next in LSN order. Batches that have no runs left go into
    /// `used`.
    pub(super) fn join(&mut self, used: &mut Vec<LogBatch>) {
        // A single batch has no consecutive short runs.
        if self.waiting.len() < 2 {
            return;
        }
        while self.joined.bytes() < JOINED_BYTES_MAX
            && let Some(head) = self.waiting.peek().filter(|head| head.first == self.next)
            && let (run, payload) = head.run()
            && payload.len() <= SHORT_BYTES_MAX
            && self.joined.push(run, payload).is_some()
        {
            self.advance(used);
        }
    }

    /// The next run in LSN order and its bytes, if it has arrived. It stays until
    /// [`ReorderBuffer::done`].
    #[must_use]
    pub(super) fn peek(&self) -> Option<(Run, &[u8])> {
        let head = self.waiting.peek();
        debug_assert!(head.is_none_or(|head| head.first >= self.next), "each LSN is assigned once");
        self.joined.get().or_else(|| head.filter(|head| head.first == self.next).map(Waiting::run))
    }

    /// Removes the run that `peek` returned. Its batch goes into `used` if that has no runs left.
    pub(super) fn done(&mut self, used: &mut Vec<LogBatch>) {
        match self.joined.get() {
            Some(_) => self.joined.clear(),
            None => self.advance(used),
        }
    }

    fn advance(&mut self, used: &mut Vec<LogBatch>) {
        let Some(mut head) = self.waiting.peek_mut() else { return };
        debug_assert_eq!(head.first, self.next, "runs leave in LSN order, without gaps");
        self.next = head.run().0.last_lsn().next();
        head.at += 1;
        match head.batch.runs.get(head.at).map(|run| run.base.lsn) {
            Some(first) => head.first = first,
            None => used.push(PeekMut::pop(head).batch),
        }
    }

    /// Skips the records up to `last`, which came from the leader.
    pub(super) fn skip_to(&mut self, last: Lsn) {
        debug_assert!(self.is_empty(), "local and received records never mix");
        (self.next, self.last) = (last.next(), last);
    }

    /// The highest LSN added so far.
    #[must_use]
    pub(super) fn last(&self) -> Lsn {
        self.last
    }

    /// Whether everything that was added is in the log.
    #[must_use]
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.joined.get().is_none()
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;
    use trefoil_clock::Hlc;
    use trefoil_store::record::Stamp;

    use super::*;

    type Record = (Stamp, Vec<u8>);

    fn put_varint(out: &mut Vec<u8>, mut value: u64) {
        while value >= 0x80 {
            out.push(value as u8 | 0x80);
            value >>= 7;
        }
        out.push(value as u8);
    }

    fn take_varint(input: &mut &[u8]) -> u64 {
        let len = input.iter().position(|byte| byte & 0x80 == 0).unwrap() + 1;
        let bytes = input.split_off(..len).unwrap();
        bytes.iter().rev().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f))
    }

    fn batch(runs: &[Vec<Record>]) -> LogBatch {
        let mut batch = LogBatch::default();
        for records in runs {
            let (start, base) = (batch.bytes.len(), records[0].0);
            let mut previous = base.hlc;
            for (stamp, effects) in records {
                let mut record = Vec::new();
                put_varint(
                    &mut record,
                    stamp.hlc.0 - std::mem::replace(&mut previous, stamp.hlc).0,
                );
                record.extend(effects);
                put_varint(&mut batch.bytes, record.len() as u64);
                batch.bytes.extend(record);
            }
            let (count, len) = (records.len() as u32, batch.bytes.len() - start);
            batch.runs.push(Run { base, count, start, len });
        }
        batch
    }

    /// Decodes all runs that are ready, and returns their number.
    fn drain(merge: &mut ReorderBuffer, out: &mut Vec<Record>, used: &mut Vec<LogBatch>) -> usize {
        let mut runs = 0;
        merge.join(used);
        while let Some((run, mut bytes)) = merge.peek() {
            let mut hlc = run.base.hlc;
            for lsn in run.base.lsn.0..=run.last_lsn().0 {
                let len = take_varint(&mut bytes) as usize;
                let mut record = bytes.split_off(..len).unwrap();
                hlc.0 += take_varint(&mut record);
                out.push((Stamp { lsn: Lsn(lsn), hlc }, record.to_vec()));
            }
            assert!(bytes.is_empty());
            runs += 1;
            merge.done(used);
            merge.join(used);
        }
        runs
    }

    #[test]
    fn two_workers_that_take_turns_write_one_run() {
        let record = |lsn| (Stamp { lsn: Lsn(lsn), hlc: Hlc(lsn * 100) }, vec![lsn as u8; 90]);
        let mut merge = ReorderBuffer::starting_after(Lsn(0));
        for first in [2, 1] {
            let runs: Vec<_> = (first..=100).step_by(2).map(|lsn| vec![record(lsn)]).collect();
            merge.add(batch(&runs));
        }
        let (mut out, mut used) = Default::default();
        assert_eq!(drain(&mut merge, &mut out, &mut used), 1);
        assert_eq!(out, (1..=100).map(record).collect::<Vec<_>>());
    }

    proptest! {
        #[test]
        fn whatever_the_workers_interleaving_the_log_is_dense(
            owners in prop::collection::vec((0usize..3, 1usize..4, 0u32..40, 0usize..1_500), 1..60),
            publish in prop::collection::vec((0usize..3, 1usize..4), 1..60),
        ) {
            let mut queues: Vec<VecDeque<Vec<Record>>> = vec![VecDeque::new(); 3];
            let (mut written, mut hlc) = (Vec::new(), 0);
            for (owner, count, gap_bits, len) in owners {
                for _ in 0..count {
                    hlc += 1 << gap_bits;
                    let lsn = written.len() as u64 + 1;
                    written.push((Stamp { lsn: Lsn(lsn), hlc: Hlc(hlc) }, vec![lsn as u8; len]));
                }
                queues[owner].push_back(written[written.len() - count..].to_vec());
            }
            let mut merge = ReorderBuffer::starting_after(Lsn(0));
            let (mut out, mut used, mut batches) = (Vec::new(), Vec::new(), 0);
            let everything = (0..3).map(|worker| (worker, usize::MAX));
            for (worker, runs) in publish.into_iter().chain(everything) {
                let runs: Vec<_> = (0..runs).map_while(|_| queues[worker].pop_front()).collect();
                if !runs.is_empty() {
                    merge.add(batch(&runs));
                    batches += 1;
                }
                drain(&mut merge, &mut out, &mut used);
            }
            prop_assert!(merge.is_empty());
            prop_assert_eq!((merge.last(), used.len()), (Lsn(written.len() as u64), batches));
            prop_assert_eq!(out, written);
        }
    }
}
