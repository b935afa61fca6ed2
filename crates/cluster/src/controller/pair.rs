//! The vote in a cluster of two data nodes.
//!
//! Two voters tolerate no failure, so a pair has one. It follows the leadership, so that the
//! follower can always be stopped: the leader becomes a second voter, takes over Raft, and demotes
//! the other.

use trefoil_clock::NodeId;

use super::voters::{with, without};
use super::{Controller, ControllerInput, Decision};
use crate::state::{FIRST_SHARD, Granted};

/// The leader of a pair, unless it is barred from voting.
pub(super) fn sole_voter(input: &ControllerInput<'_>) -> Option<NodeId> {
    let shard = input.state.shards.get(&FIRST_SHARD).filter(|it| it.granted == Granted::Yes)?;
    (input.state.is_pair() && !input.state.is_barred(shard.leader)).then_some(shard.leader)
}

impl Controller {
    /// The next step towards the leader being the only voter, if it can be taken.
    pub(super) fn move_vote(&self, input: &ControllerInput<'_>) -> Option<Decision> {
        let (leader, voters) = (sole_voter(input)?, &input.config.voters);
        let config = if leader == self.own {
            let mut others = voters.iter().copied().filter(|node| *node != leader).peekable();
            others.peek()?;
            others.fold(input.config.clone(), |config, node| without(&config, node))
        } else {
            input
                .progress
                .iter()
                .find(|row| row.node == leader && Self::is_caught_up(input, row))?;
            if voters.contains(&leader) {
                return Some(Decision::Transfer(leader));
            }
            with(input.config.clone(), leader)
        };
        Some(Decision::Reconfigure { config, asker: None })
    }

    /// Whether stopping the follower of a pair could still stop the leader, but soon will not.
    pub(super) fn is_vote_moving(&self, input: &ControllerInput<'_>) -> bool {
        sole_voter(input).is_some() && (!input.may_reconfigure || self.move_vote(input).is_some())
    }
}
