//! Detects that this node's wall clock is ahead of its peers'.
//!
//! A fast clock makes its writes beat later ones and delays their merging, so such a node fences
//! itself. A slow clock harms only its own writes. Each message carries its send time, which gives
//! the receiver a lower bound on the sender's lead whatever the network delay. The receiver returns
//! that bound in its own messages.

use std::collections::{BTreeMap, VecDeque};

use trefoil_clock::RegionId;
use trefoil_wire::peer::Tell;

/// The largest tolerated difference between clocks. A node fences itself at 80% of it.
pub const SKEW_MS_MAX: u64 = 500;
const FENCED_FROM_MS: i64 = SKEW_MS_MAX as i64 * 4 / 5;
/// The sample window. Its fastest message gives the tightest bound.
const MESSAGES: usize = 8;
const UNKNOWN: i64 = i64::MIN;

/// A change in write admission.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SkewAction {
    /// Refuse writes.
    Fence,
    /// Accept writes again.
    Unfence,
}

/// Lower bounds on the clock offsets to connected peers.
#[derive(Default)]
pub struct ClockSkew {
    peers: BTreeMap<RegionId, Offsets>,
    was_fenced: bool,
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
    pub fn on_message(&mut self, wall_ms: u64, peer: RegionId, message: &Tell<'_>) {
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

    /// Returns the action that the latest events call for in a cluster of `members`.
    pub fn poll(&mut self, members: usize) -> Option<SkewAction> {
        let is_fenced = self.is_fenced(members);
        let action = if is_fenced { SkewAction::Fence } else { SkewAction::Unfence };
        (std::mem::replace(&mut self.was_fenced, is_fenced) != is_fenced).then_some(action)
    }

    /// The value of [`Tell::ahead_ms`] for the next message to `peer`.
    #[must_use]
    pub fn peer_ahead_ms(&self, peer: RegionId) -> i64 {
        self.peers.get(&peer).and_then(|it| it.theirs_ms.iter().copied().max()).unwrap_or(UNKNOWN)
    }

    /// A lower bound on this node's lead over `peer`, once the peer has reported one.
    #[must_use]
    pub fn ahead_ms(&self, peer: RegionId) -> Option<i64> {
        self.peers.get(&peer)?.own_ms
    }

    fn is_fenced(&self, members: usize) -> bool {
        self.peers.values().filter(|it| it.own_ms > Some(FENCED_FROM_MS)).count() * 2 > members
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: RegionId = RegionId(1);
    const B: RegionId = RegionId(2);

    fn message(sent_ms: u64, ahead_ms: i64) -> Tell<'static> {
        Tell { sent_ms, ahead_ms, ..Tell::default() }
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
    fn only_a_clock_ahead_of_a_majority_is_fenced() {
        let mut clocks = ClockSkew::default();
        clocks.on_message(0, A, &message(0, 920));
        assert!(!clocks.is_fenced(2), "either of two clocks may be wrong");
        clocks.on_message(0, B, &message(0, 100));
        assert!(!clocks.is_fenced(3));
        clocks.on_message(0, B, &message(0, 900));
        assert!(clocks.is_fenced(3));
        clocks.on_disconnect(A);
        assert!(!clocks.is_fenced(3) && clocks.ahead_ms(A).is_none());
    }
}
