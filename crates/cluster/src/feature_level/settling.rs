//! Decides how long a new node waits for its cluster's feature level.
//!
//! A new node starts at the previous level, because it may be joining an old cluster. Until it
//! knows better, it delays the commands that depend on the level instead of refusing them. Nothing
//! here changes a level.

use trefoil_clock::SortedMap;

use super::{Holdout, Levels};

/// The total time that a node waits on fast links.
const WAIT_MS: u64 = 5_000;
/// It also waits for this many of its slowest polls, which covers both steps of a rise.
const WAIT_POLLS: u64 = 8;

/// Whether a node's level is about to rise.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Outlook {
    /// The node is new, and knows of no member to ask.
    #[default]
    Unjoined,
    /// The node is new, and nothing is known to hold its level back.
    Rising,
    /// Waiting would not help.
    Steady,
}

/// A new node's progress in finding its cluster's level.
#[derive(Default, Debug)]
pub struct Settling {
    /// Whether the latest poll of each peer address was answered.
    answered: SortedMap<String, bool>,
    slowest_poll_ms: u64,
    waited_ms: u64,
    stepped_ms: Option<u64>,
    outlook: Outlook,
}

impl Settling {
    /// Records the end of a poll that began at `asked_ms`.
    pub fn on_poll(&mut self, address: &str, asked_ms: u64, is_answered: bool) {
        self.answered.insert(address.to_owned(), is_answered);
        if let Some(now_ms) = self.stepped_ms.filter(|_| is_answered) {
            self.slowest_poll_ms = self.slowest_poll_ms.max(now_ms.saturating_sub(asked_ms));
        }
    }

    /// Updates the outlook, given the peer addresses being polled and the members that are not
    /// known to support this release's level. Silent members hold nothing back while the cluster
    /// `may_be_new`. Returns false if the node should stop waiting for good.
    pub fn step(
        &mut self,
        now_ms: u64,
        levels: Levels,
        addresses: &[String],
        holdouts: &[Holdout],
        may_be_new: bool,
    ) -> bool {
        let before_ms = self.stepped_ms.replace(now_ms).unwrap_or(now_ms);
        if self.outlook(now_ms, levels) == Outlook::Rising {
            self.waited_ms += now_ms.saturating_sub(before_ms);
        }
        let any = |result| addresses.iter().any(|it| self.answered.get(it).copied() == result);
        // A first poll ends by its own timeouts, and shows how slow the link is.
        let (awaits_first_poll, has_failure) = (any(None), any(Some(false)));
        self.outlook = if addresses.is_empty() {
            Outlook::Unjoined
        } else if awaits_first_poll || !has_failure || may_be_new || holdouts.is_empty() {
            Outlook::Rising
        } else {
            Outlook::Steady
        };
        let has_time = self.waited_ms < WAIT_MS + WAIT_POLLS * self.slowest_poll_ms;
        let has_old_member = holdouts.iter().any(Holdout::is_older);
        !has_old_member && (has_time || awaits_first_poll)
    }

    /// The outlook of a node that has `levels` now.
    #[must_use]
    pub fn outlook(&self, now_ms: u64, levels: Levels) -> Outlook {
        if self.stepped_ms.is_some_and(|it| now_ms.saturating_sub(it) > WAIT_MS) {
            // The steps stop while the disk hangs.
            Outlook::Steady
        } else if levels.required > levels.agreed {
            Outlook::Rising
        } else {
            self.outlook
        }
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{FeatureLevel, NodeId};

    use super::*;
    use crate::feature_level::Member;

    /// How long a node waits for one member, whose first poll takes `poll_ms`.
    fn wait_ms(poll_ms: u64, is_answered: bool, supported: Option<FeatureLevel>) -> Option<u64> {
        let (mut settling, levels) = (Settling::default(), Levels::default());
        (0..100_000).step_by(100).find(|&now_ms| {
            let supported = supported.filter(|_| now_ms > poll_ms);
            let holdout =
                Holdout { member: Member::Node(NodeId(1)), address: String::new(), supported };
            let continues = settling.step(now_ms, levels, &["a:1".into()], &[holdout], false);
            if now_ms == poll_ms {
                settling.on_poll("a:1", 0, is_answered);
            }
            !continues || settling.outlook(now_ms, levels) != Outlook::Rising
        })
    }

    #[test]
    fn the_wait_ends_at_an_old_or_unreachable_member_and_otherwise_fits_the_link() {
        for (poll_ms, is_answered, supported, expected_ms) in [
            (0, false, None, 100),
            (0, true, Some(FeatureLevel::PREVIOUS), 100),
            (0, true, None, 5_000),
            (8_000, false, None, 8_100),
            (8_000, true, None, 69_000),
        ] {
            assert_eq!(wait_ms(poll_ms, is_answered, supported), Some(expected_ms));
        }
    }

    #[test]
    fn a_required_level_is_awaited_unless_the_steps_have_stopped() {
        let (mut settling, base) = (Settling::default(), Levels::default());
        let halfway = Levels { required: FeatureLevel::CURRENT, ..base };
        assert!(settling.step(0, base, &[], &[], false));
        assert_eq!(settling.outlook(1, base), Outlook::Unjoined);
        assert_eq!(settling.outlook(1, halfway), Outlook::Rising);
        assert_eq!(settling.outlook(WAIT_MS + 1, halfway), Outlook::Steady);
    }
}
