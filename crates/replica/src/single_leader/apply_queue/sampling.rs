//! Stops the applier at the records after which the leader has sampled its data.

use std::collections::VecDeque;
use std::ops::Range;

use trefoil_clock::Lsn;
use trefoil_store::Keyspace;
use trefoil_store::sample::Sample;

use super::ApplyQueue;

/// Parts of the keyspace, each with the record after which to sample it, in log order.
pub(crate) type Stops = VecDeque<(Lsn, Range<u16>)>;

/// The sample that the applier is taking.
#[derive(Default)]
pub(super) struct Sampling {
    /// Increases whenever the stops are replaced.
    generation: u64,
    stops: Stops,
    sample: Sample,
}

impl Sampling {
    /// The last record that may be applied before the next part is sampled.
    pub(super) fn limit(&self) -> Lsn {
        self.stops.front().map_or(Lsn(u64::MAX), |(lsn, _)| *lsn)
    }
}

impl ApplyQueue {
    /// Replaces the sample in progress. No record after the first stop may have been pushed yet.
    pub(crate) fn set_stops(&self, stops: Stops) {
        let mut state = self.lock();
        let generation = state.sampling.generation + 1;
        state.sampling = Sampling { generation, stops, sample: Sample::default() };
        if state.sampling.limit() <= self.applied() {
            state.is_woken = true;
            self.wakeup.notify_one();
        }
    }

    /// Takes the sample, once the applier has passed all stops.
    pub(crate) fn take_sample(&self) -> Option<Sample> {
        let sampling = &mut self.lock().sampling;
        sampling.stops.is_empty().then(|| std::mem::take(&mut sampling.sample))
    }

    /// Samples the parts whose record the applier has reached. Returns whether there were any.
    pub(crate) fn sample_at_stop(&self, keyspace: &Keyspace) -> bool {
        let mut state = self.lock();
        let stop = state.sampling.stops.front().filter(|(lsn, _)| *lsn <= self.applied());
        let Some((lsn, parts)) = stop.cloned() else { return false };
        let generation = state.sampling.generation;
        drop(state);
        let sample = Sample::of_follower(keyspace, parts, lsn);
        state = self.lock();
        if state.sampling.generation == generation {
            state.sampling.stops.pop_front();
            state.sampling.sample.extend(sample);
        }
        true
    }
}
