//! Estimates a link's round trip and rate, and sizes the send window from their product.
//!
//! Queues and slow disks lengthen round trips, so the estimate is a minimum. A grown window builds
//! a queue of its own, and must not feed on it: only messages sent within the initial window can
//! raise the estimate. If the path gets much longer, the rate falls, the window shrinks to its
//! initial size, and the new round trip is measured.

use std::collections::VecDeque;

/// How long the best sample of the round trip or the rate is kept.
const PERIOD_MS: u64 = 3_000;
/// A longer round trip comes from a queue, which a larger window would only lengthen.
const ROUND_TRIP_MS_MAX: u64 = 1_000;

/// A message that awaits its acknowledgement.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    /// The LSN, file offset or heartbeat id that acknowledges it.
    pub(super) position: u64,
    pub(super) at_ms: u64,
    /// The unacknowledged bytes, including its own.
    pub(super) in_flight: u64,
    /// It did not wait behind the data of a grown window.
    pub(super) is_unqueued: bool,
}

/// The measurements of one link.
#[derive(Debug, Default)]
pub(super) struct Estimator {
    /// In ascending order of position.
    sent: VecDeque<Sent>,
    heartbeat: Option<Sent>,
    round_trip_ms: Option<u64>,
    /// The start of the current period, and its shortest round trip.
    period: Option<(u64, u64)>,
    /// The highest recent rate, in bytes per second.
    rate: u64,
    rate_at_ms: u64,
}

impl Estimator {
    pub(super) fn round_trip_ms(&self) -> Option<u64> {
        self.round_trip_ms
    }

    /// Twice the bandwidth-delay product, so that a window that limits the rate doubles in each
    /// round trip.
    pub(super) fn window(&self) -> u64 {
        let round_trip_ms = self.round_trip_ms.unwrap_or(0).min(ROUND_TRIP_MS_MAX);
        2 * self.rate * round_trip_ms / 1_000
    }

    /// Forgets the messages in flight, because positions start again. The estimates remain.
    pub(super) fn restart(&mut self) {
        self.sent.clear();
    }

    pub(super) fn on_sent(&mut self, sent: Sent) {
        if self.sent.back().is_some_and(|last| last.position >= sent.position) {
            self.restart();
        }
        self.sent.push_back(sent);
    }

    pub(super) fn on_acked(&mut self, now_ms: u64, position: u64) {
        while let Some(sent) = self.sent.pop_front_if(|it| it.position <= position) {
            let rate = 1_000 * sent.in_flight / now_ms.saturating_sub(sent.at_ms).max(1);
            if rate >= self.rate || now_ms >= self.rate_at_ms + PERIOD_MS {
                (self.rate, self.rate_at_ms) = (rate, now_ms);
            }
            self.sample_round_trip(now_ms, sent);
        }
    }

    /// Times one heartbeat at a time, which measures an idle link too.
    pub(super) fn on_heartbeat(&mut self, at_ms: u64, id: u64) {
        let is_unqueued = self.sent.is_empty();
        self.heartbeat.get_or_insert(Sent { position: id, at_ms, in_flight: 0, is_unqueued });
    }

    pub(super) fn on_heartbeat_answered(&mut self, now_ms: u64, id: u64) {
        if let Some(sent) = self.heartbeat.take_if(|it| it.position <= id) {
            self.sample_round_trip(now_ms, sent);
        }
    }

    fn sample_round_trip(&mut self, now_ms: u64, sent: Sent) {
        let sample_ms = now_ms.saturating_sub(sent.at_ms);
        self.round_trip_ms = Some(self.round_trip_ms.map_or(sample_ms, |it| it.min(sample_ms)));
        if let Some((since_ms, shortest_ms)) = &mut self.period {
            *shortest_ms = sample_ms.min(*shortest_ms);
            if now_ms >= *since_ms + PERIOD_MS {
                (self.round_trip_ms, self.period) = (Some(*shortest_ms), None);
            }
        } else if sent.is_unqueued {
            self.period = Some((now_ms, sample_ms));
        }
    }
}
