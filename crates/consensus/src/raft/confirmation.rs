//! Confirms that the new voters are running before a membership change is appended.
//!
//! A joint configuration takes effect when it is appended, and cannot be withdrawn. If its majority
//! needs a node that has just died, nothing commits until that node returns. A recent response does
//! not rule that out, so the leader waits for responses to requests that it sent after the change
//! was first asked for.

use trefoil_clock::{NodeId, SortedSet};

use super::Raft;
use crate::action::{Action, Refused};
use crate::config::Config;
use crate::engine::{Engine, Input};
use crate::message::CallId;

/// The responses collected for one set of new voters.
pub(super) struct Confirmation {
    voters: SortedSet<NodeId>,
    /// The last request from before the change was asked for.
    after_seq: u64,
    /// When the change was last asked for. An abandoned confirmation expires.
    asked_ms: u64,
    responded: SortedSet<NodeId>,
}

impl Confirmation {
    pub(super) fn on_response(&mut self, from: NodeId, call: CallId) {
        // Sequence numbers start anywhere, and wrap.
        if call.seq.wrapping_sub(self.after_seq).cast_signed() > 0 {
            self.responded.insert(from);
        }
    }
}

impl Raft {
    /// Whether [`Raft::change_config`] has recently returned [`Refused::Unconfirmed`], and should
    /// be called again after each message.
    #[must_use]
    pub fn is_confirming_voters(&self) -> bool {
        let confirmation = self.leadership.as_ref().and_then(|it| it.confirmation.as_ref());
        confirmation.is_some_and(|it| self.is_recent(it.asked_ms))
    }

    /// Succeeds once a majority of the voters in `config` has responded since the first call.
    pub(super) fn confirm_voters(
        &mut self,
        config: &Config,
        out: &mut Vec<Action>,
    ) -> Result<(), Refused> {
        let is_current = self.is_confirming_voters();
        let leadership = self.leadership.as_mut().ok_or(Refused::NotLeader)?;
        let earlier = leadership.confirmation.take();
        let earlier = earlier.filter(|it| is_current && it.voters == config.voters);
        let is_new = earlier.is_none();
        let confirmation = earlier.unwrap_or_else(|| Confirmation {
            voters: config.voters.clone(),
            after_seq: self.engine.as_ref().map_or(0, Engine::last_seq),
            asked_ms: self.now_ms,
            responded: [self.options.node].into(),
        });
        if config.quorum().is_met(|node| confirmation.responded.contains(&node)) {
            return Ok(());
        }
        leadership.confirmation = Some(Confirmation { asked_ms: self.now_ms, ..confirmation });
        if is_new {
            self.submit(Input::Heartbeat { only: None });
            self.run(out);
        }
        Err(Refused::Unconfirmed)
    }
}
