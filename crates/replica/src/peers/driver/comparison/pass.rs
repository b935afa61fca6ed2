//! Adds up the rounds of one pass over the keyspace.

use std::ops::Range;

use trefoil_clock::{NodeId, SortedMap};
use trefoil_store::sample::CATALOG_PART;

use super::round::{Differences, Followers};
use crate::repair::follower_comparison::{Compared, Obstacle};

/// How often a round is repeated before a follower counts as unverified.
const REPEATS_MAX: u32 = 2;

/// The progress and results of a pass.
pub(super) struct Pass {
    /// The pass runs without pauses.
    pub(super) is_urgent: bool,
    /// The next part.
    pub(super) next: u16,
    /// All followers were equal before this part, so another process may resume there.
    pub(super) resume_at: u16,
    /// How often the current round has been repeated.
    pub(super) repeats: u32,
    followers: SortedMap<NodeId, Compared>,
}

impl Pass {
    /// Starts a pass. The parts before `first` were found equal earlier.
    pub(super) fn new(first: u16, is_urgent: bool, followers: &Followers) -> Pass {
        let start = Compared { parts: first, same_stripes: first, ..Compared::default() };
        let followers = followers.keys().map(|node| (*node, start)).collect();
        Pass { is_urgent, next: first, resume_at: first, repeats: 0, followers }
    }

    /// Keeps an urgent pass from waiting again for followers that it cannot verify any more.
    pub(super) fn exclude_failed(&self, followers: &mut Followers) {
        for (node, obstacle) in followers.iter_mut().filter(|_| self.is_urgent) {
            *obstacle = obstacle.or(self.followers.get(node).and_then(|it| it.obstacle));
        }
    }

    /// Moves past a round's parts, unless it is worth repeating.
    pub(super) fn on_round(
        &mut self,
        parts: Range<u16>,
        results: &[(NodeId, Result<Differences, Obstacle>)],
    ) {
        // A process that resumes the pass would credit a new follower with the earlier parts.
        if results.iter().any(|(node, _)| !self.followers.contains_key(node)) {
            self.resume_at = 0;
        }
        let is_worth_repeating = results.iter().any(|(node, result)| {
            self.followers.get(node).is_some_and(|it| it.parts == parts.start)
                && result.as_ref().is_err_and(|it| !self.is_urgent || *it == Obstacle::Busy)
        });
        if is_worth_repeating && self.repeats < REPEATS_MAX {
            self.repeats += 1;
            return;
        }
        for (node, result) in results {
            let compared = self.followers.entry(*node).or_default();
            match result {
                Ok(differences) => add(compared, &parts, differences),
                Err(obstacle) => _ = compared.obstacle.get_or_insert(*obstacle),
            }
        }
        (self.next, self.repeats) = (parts.end, 0);
        if self.followers.values().all(|it| it.parts == parts.end && it.differs.is_none()) {
            self.resume_at = parts.end;
        }
    }

    /// The results of an ended pass, for the nodes that are followers now.
    pub(super) fn rows(&self, followers: &Followers) -> Vec<(NodeId, Compared)> {
        let row = |node: &NodeId| {
            let compared = self.followers.get(node).copied().unwrap_or_default();
            let joined_late = (!compared.is_complete()).then_some(Obstacle::Offline);
            (*node, Compared { obstacle: compared.obstacle.or(joined_late), ..compared })
        };
        followers.keys().map(row).collect()
    }
}

fn add(compared: &mut Compared, parts: &Range<u16>, differences: &Differences) {
    compared.parts += parts.end - parts.start;
    compared.same_stripes += parts.end.min(CATALOG_PART) - parts.start;
    for (part, difference) in differences {
        compared.same_stripes -= u16::from(*part != CATALOG_PART);
        compared.differs.get_or_insert(*part);
        compared.variant = compared.variant.wrapping_add(*difference);
    }
}

#[cfg(test)]
mod tests {
    use trefoil_store::sample::PARTS;

    use super::*;

    #[test]
    fn a_restart_does_not_skip_a_part_that_differed_or_was_missed() {
        let (node, followers) = (NodeId(1), Followers::from([(NodeId(1), None)]));
        for result in [Ok(vec![(15, 1)]), Err(Obstacle::Silent)] {
            let mut pass = Pass::new(5, false, &followers);
            pass.on_round(5..10, &[(node, Ok(Vec::new()))]);
            while pass.next == 10 {
                pass.on_round(10..20, &[(node, result.clone())]);
            }
            pass.on_round(20..PARTS, &[(node, Ok(Vec::new()))]);
            assert_eq!((pass.resume_at, pass.next), (10, PARTS));
            assert_eq!(pass.rows(&followers)[0].1.obstacle, result.err());
        }
    }

    #[test]
    fn a_restart_does_not_skip_the_parts_before_a_follower_joined() {
        let mut pass = Pass::new(5, false, &Followers::from([(NodeId(1), None)]));
        for parts in [5..10, 10..20] {
            pass.on_round(parts, &[1, 2].map(|node| (NodeId(node), Ok(Vec::new()))));
            assert_eq!(pass.resume_at, 0);
        }
    }
}
