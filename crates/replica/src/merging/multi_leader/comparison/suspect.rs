//! Decides from two members' samples whether they have diverged on a key, or one only lags.
//!
//! A member's writes to the key are all covered by the version vector of its first sample with the
//! current token. If each member has reached the other's vector, they have applied the same writes.

use trefoil_clock::VersionVector;
use trefoil_store::crdt::clock_of_bytes;

use super::query::Sample;
use crate::merging::state::Finding;
use crate::merging::state::passes::KeyName;

/// A key in a bucket whose sums differed.
pub(super) struct Suspect {
    pub(super) key: KeyName,
    sides: [Option<Side>; 2],
    /// When a token last changed.
    pub(super) changed_ms: u64,
}

struct Side {
    token: String,
    digest: Option<u64>,
    /// The version vectors of the first sample with this token, and of the latest one after it.
    first: VersionVector,
    later: Option<VersionVector>,
}

impl Suspect {
    pub(super) fn new(key: KeyName) -> Suspect {
        Suspect { key, sides: [None, None], changed_ms: 0 }
    }

    /// Returns `None` if the sample is malformed.
    pub(super) fn on_sample(&mut self, side: usize, sample: Sample, now_ms: u64) -> Option<()> {
        let Sample { token, clock, digest } = sample;
        let clock = clock_of_bytes(&clock).ok()?;
        match &mut self.sides[side] {
            Some(side) if side.token == token && side.digest == digest => side.later = Some(clock),
            side => {
                *side = Some(Side { token, digest, first: clock, later: None });
                self.changed_ms = now_ms;
            }
        }
        Some(())
    }

    pub(super) fn agrees(&self) -> bool {
        matches!(&self.sides, [Some(own), Some(peer)] if own.digest == peer.digest)
    }

    pub(super) fn has_diverged(&self) -> bool {
        let [Some(own), Some(peer)] = &self.sides else { return false };
        let has_reached =
            |a: &Side, b: &Side| a.later.as_ref().is_some_and(|clock| clock.includes(&b.first));
        own.digest != peer.digest && has_reached(own, peer) && has_reached(peer, own)
    }

    pub(super) fn into_finding(self) -> Finding {
        let has_diverged = self.has_diverged();
        let tokens = match self.sides {
            [Some(own), Some(peer)] if has_diverged => Some([own.token, peer.token]),
            _ => None,
        };
        Finding { key: self.key, tokens }
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Dot, Hlc, Origin};
    use trefoil_store::crdt::clock_to_bytes;

    use super::*;

    #[test]
    fn a_key_has_diverged_only_if_both_members_have_applied_the_same_writes() {
        let mut suspect = Suspect::new((0, Box::default()));
        let mut sample = |side, token: &str, stamp, digest| {
            let mut clock = VersionVector::default();
            clock.advance(Dot { stamp: Hlc(stamp), origin: Origin(1) });
            let sample = Sample { token: token.into(), clock: clock_to_bytes(&clock), digest };
            suspect.on_sample(side, sample, 0).expect("a valid sample");
            suspect.has_diverged()
        };
        assert!(!sample(0, "a", 2, None) && !sample(1, "b", 1, Some(7)));
        assert!(!sample(0, "a", 3, None) && !sample(1, "b", 1, Some(7)), "a delete is in flight");
        assert!(!sample(1, "c", 4, Some(7)) && !sample(1, "c", 5, Some(7)), "a write is in flight");
        assert!(sample(0, "a", 4, None));
    }
}
