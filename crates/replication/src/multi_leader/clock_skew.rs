//! Measures the offsets between peers' times on their replication links.
//!
//! Each message carries its send time, which gives the receiver a lower bound on the sender's lead
//! whatever the network delay. The receiver returns that bound in its own messages. It is shown to
//! operators.

use std::collections::VecDeque;

use trefoil_clock::{RegionId, SortedMap};
use trefoil_wire::peer::RecordBatch;

/// The largest tolerated difference between clocks.
pub const SKEW_MS_MAX: u64 = 500;
/// The sample window. Its fastest message gives the tightest bound.
const MESSAGES: usize = 8;
const UNKNOWN: i64 = i64::MIN;

/// Lower bounds on the clock offsets to connected peers.
#[derive(Default)]
pub struct ClockSkew {
    peers: SortedMap<RegionId, Offsets>,
}

#[derive(Default)]
struct Offsets {
    /// The peer's lead according to each recent message.
    theirs_ms: VecDeque<i64>,
    /// This node's lead, as the peer last reported it.
    own_ms: Option<i64>,
}

impl ClockSkew {
    /// Takes a sample from a message.
    pub fn on_message(&mut self, wall_ms: u64, peer: RegionId, message: &RecordBatch<'_>) {
        let offsets = self.peers.entry(peer).or_default();
        offsets.own_ms = Some(message.ahead_ms).filter(|ms| *ms != UNKNOWN);
        offsets.theirs_ms.push_back(message.sent_ms.wrapping_sub(wall_ms).cast_signed());
        if offsets.theirs_ms.len() > MESSAGES {
            offsets.theirs_ms.pop_front();
        }
    }

    /// Discards a peer's samples.
    pub fn on_disconnect(&mut self, peer: RegionId) {
        self.peers.remove(&peer);
    }

    /// The value of [`RecordBatch::ahead_ms`] for the next message to `peer`.
    #[must_use]
    pub fn peer_ahead_ms(&self, peer: RegionId) -> i64 {
        self.peers.get(&peer).and_then(|it| it.theirs_ms.iter().copied().max()).unwrap_or(UNKNOWN)
    }

    /// The shortest recent round trip. Each side's bound falls short of the true offset by the
    /// one-way delay, and the offsets cancel.
    #[must_use]
    pub fn round_trip_ms(&self, peer: RegionId) -> Option<u64> {
        Some(self.ahead_ms(peer)?.saturating_add(self.peer_ahead_ms(peer)).min(0).unsigned_abs())
    }

    /// A lower bound on this node's lead over `peer`, once the peer has reported one.
    #[must_use]
    pub fn ahead_ms(&self, peer: RegionId) -> Option<i64> {
        self.peers.get(&peer)?.own_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: RegionId = RegionId(1);
    const B: RegionId = RegionId(2);

    fn message(sent_ms: u64, ahead_ms: i64) -> RecordBatch<'static> {
        RecordBatch { sent_ms, ahead_ms, ..RecordBatch::default() }
    }

    #[test]
    fn late_messages_do_not_make_a_clock_wrong() {
        let mut clocks = ClockSkew::default();
        assert_eq!(clocks.peer_ahead_ms(A), UNKNOWN);
        // The peer is one second ahead, and its messages take longer and longer.
        for took_ms in [80, 500, 30_000] {
            clocks.on_message(10_000 + took_ms, A, &message(11_000, UNKNOWN));
            assert_eq!(clocks.peer_ahead_ms(A), 920);
        }
        (0..MESSAGES).for_each(|_| clocks.on_message(40_000, A, &message(10_000, UNKNOWN)));
        assert_eq!(clocks.peer_ahead_ms(A), -30_000, "it may be ahead or not");
        assert_eq!(clocks.ahead_ms(A), None);
    }

    #[test]
    fn the_round_trip_does_not_depend_on_the_offset() {
        let mut clocks = ClockSkew::default();
        clocks.on_message(10_070, A, &message(11_000, -1_080));
        assert_eq!((clocks.round_trip_ms(A), clocks.round_trip_ms(B)), (Some(150), None));
    }

    #[test]
    fn the_reported_lead_is_kept_until_the_link_closes() {
        let mut clocks = ClockSkew::default();
        clocks.on_message(0, A, &message(0, 920));
        clocks.on_message(0, B, &message(0, 100));
        assert_eq!((clocks.ahead_ms(A), clocks.ahead_ms(B)), (Some(920), Some(100)));
        clocks.on_disconnect(A);
        assert_eq!((clocks.ahead_ms(A), clocks.ahead_ms(B)), (None, Some(100)));
    }
}
