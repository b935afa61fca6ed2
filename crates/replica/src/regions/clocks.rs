//! How far this node's clock is ahead of those of other regions.
//!
//! Others wait for the time of a record to come before they merge it, so a region whose clock is ahead makes them wait, and its
//! values win over later ones. It finds that out and writes nothing more. Who is behind harms nobody but himself.
//!
//! A message says when it was sent. If that is yet to come for who hears it, the sender's clock is ahead, by that at least,
//! however long the message was on its way; and the sender is told so with the next message that goes back.

use std::collections::{BTreeMap, VecDeque};

use trefoil_clock::RegionId;

/// Clocks may differ by so much, milliseconds. A node stops at four fifths of it.
pub(super) const APART_MS_MAX: u64 = 500;
const FENCED_FROM_MS: i64 = APART_MS_MAX as i64 * 4 / 5;
/// So many messages are looked at: the quickest of them says most.
const MESSAGES: usize = 8;
/// Nothing is known.
const UNKNOWN: i64 = i64::MIN;

/// See the module.
#[derive(Default)]
pub(super) struct Clocks(BTreeMap<RegionId, Seen>);

#[derive(Default)]
struct Seen {
    /// By how much that clock is ahead of this one, at least, as each of the last messages has it.
    theirs_ms: VecDeque<i64>,
    /// By how much this one is ahead of that, at least, as was told last.
    own_ms: Option<i64>,
}

impl Clocks {
    /// A message came, which says by how much this clock is ahead.
    pub(super) fn on_message(
        &mut self,
        region: RegionId,
        (sent_ms, now_ms): (u64, u64),
        own_ms: i64,
    ) {
        let seen = self.0.entry(region).or_default();
        seen.own_ms = Some(own_ms).filter(|ms| *ms != UNKNOWN);
        seen.theirs_ms.push_back(sent_ms.wrapping_sub(now_ms).cast_signed());
        if seen.theirs_ms.len() > MESSAGES {
            seen.theirs_ms.pop_front();
        }
    }

    /// Nothing is known of a region any more.
    pub(super) fn forget(&mut self, region: RegionId) {
        self.0.remove(&region);
    }

    /// What a region is to be told: by how much its clock is ahead of this one, at least, milliseconds.
    pub(super) fn to_tell(&self, region: RegionId) -> i64 {
        let seen = self.0.get(&region).and_then(|seen| seen.theirs_ms.iter().max());
        seen.copied().unwrap_or(UNKNOWN)
    }

    /// By how much this clock is ahead of a region's, at least, milliseconds. None: that is not known yet.
    pub(super) fn ahead_ms(&self, region: RegionId) -> Option<i64> {
        self.0.get(&region)?.own_ms
    }

    /// Whether it is ahead of more than half of so many regions: it is the one that is wrong.
    pub(super) fn is_fenced(&self, regions: usize) -> bool {
        let is_behind = |region: &&RegionId| self.ahead_ms(**region) > Some(FENCED_FROM_MS);
        self.0.keys().filter(is_behind).count() * 2 > regions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: RegionId = RegionId(1);
    const B: RegionId = RegionId(2);

    #[test]
    fn late_messages_do_not_make_a_clock_wrong() {
        let mut clocks = Clocks::default();
        assert_eq!(clocks.to_tell(A), UNKNOWN);
        // Its clock is ahead by a second, and its messages take longer and longer.
        for took_ms in [80, 500, 30_000] {
            clocks.on_message(A, (11_000, 10_000 + took_ms), UNKNOWN);
            assert_eq!(clocks.to_tell(A), 920);
        }
        (0..MESSAGES).for_each(|_| clocks.on_message(A, (10_000, 40_000), UNKNOWN));
        assert_eq!(clocks.to_tell(A), -30_000, "it may be ahead or not");
        assert_eq!(clocks.ahead_ms(A), None);
    }

    #[test]
    fn who_is_ahead_of_most_is_fenced_and_nobody_else() {
        let mut clocks = Clocks::default();
        clocks.on_message(A, (0, 0), 920);
        assert!(!clocks.is_fenced(2), "of two nobody knows who is wrong");
        clocks.on_message(B, (0, 0), 100);
        assert!(!clocks.is_fenced(3));
        clocks.on_message(B, (0, 0), 900);
        assert!(clocks.is_fenced(3));
        clocks.forget(A);
        assert!(!clocks.is_fenced(3) && clocks.ahead_ms(A).is_none());
    }
}
