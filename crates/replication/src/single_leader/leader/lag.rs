//! Measures follower lag in bytes and milliseconds.
//!
//! Each heartbeat carries the end of the leader's log. A follower's data is as old as the newest
//! heartbeat that it has answered and whose end it has applied. This stays accurate both when the
//! leader is idle and when the link is stalled.

use std::collections::VecDeque;

use trefoil_clock::Lsn;

use super::LogState;

/// The sample limit. On reaching it, every second sample of the older half is dropped.
const SAMPLES_MAX: usize = 1024;

/// A heartbeat that was sent.
#[derive(Clone, Copy, Debug)]
struct Beat {
    id: u64,
    at_ms: u64,
    end: Lsn,
}

/// The heartbeats that were sent.
#[derive(Debug, Default)]
pub(super) struct Beats {
    /// Ascending in id, time and end.
    beats: VecDeque<Beat>,
    last_id: u64,
    /// Samples of (time, end of the log), ascending. Under writes they are finer than the
    /// heartbeats.
    ends: VecDeque<(u64, Lsn)>,
}

impl Beats {
    /// Registers a new heartbeat and returns its id.
    pub(super) fn beat(&mut self, now_ms: u64, end: Lsn) -> u64 {
        thin_out(&mut self.beats);
        self.last_id += 1;
        self.beats.push_back(Beat { id: self.last_id, at_ms: now_ms, end });
        self.last_id
    }

    /// Samples the end of the log.
    pub(super) fn on_end(&mut self, now_ms: u64, end: Lsn) {
        match self.ends.back_mut() {
            Some(last) if last.1 >= end => {}
            Some(last) if last.0 == now_ms => last.1 = end,
            _ => {
                thin_out(&mut self.ends);
                self.ends.push_back((now_ms, end));
            }
        }
    }

    /// The age of the oldest record after `lsn`, or 0 if there is none.
    pub(super) fn age_after_ms(&self, now_ms: u64, lsn: Lsn) -> u64 {
        let next = self.ends.get(self.ends.partition_point(|&(_, end)| end <= lsn));
        next.map_or(0, |&(at_ms, _)| now_ms.saturating_sub(at_ms))
    }

    /// The id of the last heartbeat, or 0 if none was sent.
    pub(super) fn last_id(&self) -> u64 {
        self.last_id
    }

    /// The age of the data on a follower that has answered heartbeat `answered` and applied up to
    /// `applied`, or `None` if it never answered one. A heartbeat counts as unanswered after
    /// `timeout_ms`.
    pub(super) fn age_ms(
        &self,
        now_ms: u64,
        answered: u64,
        applied: Lsn,
        end: Lsn,
        timeout_ms: u64,
    ) -> Option<u64> {
        let age = |beat: &Beat| now_ms.saturating_sub(beat.at_ms);
        let waiting = self.beats.iter().find(|beat| beat.id > answered);
        if answered == 0 {
            return None;
        }
        if applied >= end && waiting.is_none_or(|beat| age(beat) <= timeout_ms) {
            return Some(0);
        }
        let shown = self.beats.iter().rev().find(|beat| beat.id <= answered && beat.end <= applied);
        let by_beats = shown.or(self.beats.front()).map(age)?;
        // A follower that has applied everything written by some time is at least that fresh.
        let reached = self.ends.partition_point(|&(_, end)| end <= applied).checked_sub(1);
        let by_ends = reached.map(|at| now_ms.saturating_sub(self.ends[at].0));
        Some(by_ends.map_or(by_beats, |age| age.min(by_beats)))
    }
}

/// Estimates from samples how many bytes of log follow a record.
#[derive(Debug)]
pub(super) struct LogMeter {
    /// Pairs of (record, byte offset after it), ascending. The first is the log's floor.
    samples: VecDeque<(Lsn, u64)>,
    end: (Lsn, u64),
}

/// Bytes between two samples.
const GRAIN_BYTES: u64 = 64 << 10;

impl LogMeter {
    pub(super) fn new(log: &LogState) -> LogMeter {
        let samples = VecDeque::from([(log.floor, log.floor_bytes)]);
        LogMeter { samples, end: (log.end, log.end_bytes) }
    }

    pub(super) fn on_log(&mut self, log: &LogState) {
        self.end = (log.end, log.end_bytes);
        while self.samples.front().is_some_and(|sample| sample.0 <= log.floor) {
            self.samples.pop_front();
        }
        self.samples.push_front((log.floor, log.floor_bytes));
        let last = self.samples.back().expect("the floor is a sample").1;
        if log.end_bytes >= last.saturating_add(GRAIN_BYTES) {
            thin_out(&mut self.samples);
            self.samples.push_back(self.end);
        }
    }

    /// The bytes of log after `lsn`, interpolated between samples, or `None` if the log does not
    /// reach back that far.
    pub(super) fn bytes_behind(&self, lsn: Lsn) -> Option<u64> {
        if lsn >= self.end.0 {
            return Some(0);
        }
        let after = self.samples.partition_point(|sample| sample.0 <= lsn);
        let (from, from_bytes) = *self.samples.get(after.checked_sub(1)?)?;
        let (to, to_bytes) = self.samples.get(after).copied().unwrap_or(self.end);
        let records = u128::from((to.0 - from.0).max(1));
        let part =
            u128::from(to_bytes.saturating_sub(from_bytes)) * u128::from(lsn.0 - from.0) / records;
        let at = from_bytes + u64::try_from(part).expect("a part of the bytes of a log");
        Some(self.end.1.saturating_sub(at))
    }
}

/// Makes room in a full buffer by halving the resolution of its older half.
fn thin_out<T>(samples: &mut VecDeque<T>) {
    if samples.len() < SAMPLES_MAX {
        return;
    }
    let mut at = 0;
    samples.retain(|_| {
        at += 1;
        at > SAMPLES_MAX / 2 || at % 2 == 1
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_responsive_follower_of_an_idle_leader_has_no_lag() {
        let mut beats = Beats::default();
        for second in 1..=60 {
            beats.beat(second * 1_000, Lsn(10));
        }
        let age =
            |now, answered, applied| beats.age_ms(now, answered, Lsn(applied), Lsn(10), 2_000);
        assert_eq!(age(60_500, 60, 10), Some(0));
        assert_eq!(age(60_500, 59, 10), Some(0), "a heartbeat in flight is not lag");
        assert_eq!(age(60_500, 50, 10), Some(10_500), "no response has arrived since");
        assert_eq!(age(60_500, 0, 10), None);
    }

    #[test]
    fn lag_is_the_age_of_the_newest_heartbeat_whose_end_is_applied() {
        let mut beats = Beats::default();
        for second in 1..=10 {
            beats.beat(second * 1_000, Lsn(second * 100));
        }
        let age =
            |answered, applied| beats.age_ms(10_000, answered, Lsn(applied), Lsn(1_000), 2_000);
        assert_eq!(age(10, 750), Some(3_000));
        assert_eq!(age(10, 50), Some(9_000), "at least since the first");
    }

    #[test]
    fn lag_between_heartbeats_comes_from_samples_of_the_log_end() {
        let mut beats = Beats::default();
        beats.beat(1_000, Lsn(100));
        for ms in 1_001..=1_090_u64 {
            beats.on_end(ms, Lsn(ms - 900));
        }
        assert_eq!(beats.age_ms(1_090, 1, Lsn(187), Lsn(190), 2_000), Some(3));
        assert_eq!(beats.age_ms(1_090, 1, Lsn(100), Lsn(190), 2_000), Some(90), "by the heartbeat");
        assert_eq!(beats.age_ms(1_090, 0, Lsn(187), Lsn(190), 2_000), None, "it never answered");
    }

    #[test]
    fn idle_time_does_not_count_towards_the_age_of_a_missing_record() {
        let mut beats = Beats::default();
        beats.on_end(1_000, Lsn(10));
        beats.on_end(60_000, Lsn(20));
        let ages = [9, 10, 19, 20].map(|lsn| beats.age_after_ms(60_005, Lsn(lsn)));
        assert_eq!(ages, [59_005, 5, 5, 0]);
    }

    #[test]
    fn many_samples_are_thinned_out_and_reach_back_far() {
        let mut beats = Beats::default();
        for second in 1..=100_000_u64 {
            beats.beat(second, Lsn(second));
        }
        assert!(beats.beats.len() <= SAMPLES_MAX);
        let age = beats.age_ms(100_000, 100_000, Lsn(99_990), Lsn(100_000), 0);
        assert_eq!(age, Some(10));
    }

    #[test]
    fn bytes_behind_a_record_are_found_by_proportion() {
        let mut log = LogState { end_bytes: 1_000, floor_bytes: 1_000, ..LogState::default() };
        let mut meter = LogMeter::new(&log);
        log.end = Lsn(1_000);
        log.end_bytes += 1_000_000;
        meter.on_log(&log);
        assert_eq!(meter.bytes_behind(Lsn(1_000)), Some(0));
        assert_eq!(meter.bytes_behind(Lsn(250)), Some(750_000));
        log.floor = Lsn(500);
        log.floor_bytes = 501_000;
        meter.on_log(&log);
        assert_eq!(meter.bytes_behind(Lsn(499)), None);
        assert_eq!(meter.bytes_behind(Lsn(500)), Some(500_000));
    }
}
