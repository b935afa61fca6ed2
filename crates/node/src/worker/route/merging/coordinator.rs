//! Quorums on a follower or a proxy. Only its leader has links to the other replicas, so the leader
//! coordinates each command that needs them.
//!
//! A command that the leader may forward again travels on a stream that is not recorded: the
//! leader's log cannot tell whether it has run, or whether its primary was deposed.

use trefoil_clock::defect::{Defect, is_planted};

use super::conditional::{Need, Ordered, may_claim_token};
use crate::session::Session;
use crate::worker::Router;
use crate::worker::route::{Command, Kind};

impl Router<'_> {
    /// Selects the stream on which a command would go to the leader. Returns false if the command
    /// must wait for the replies on the other one.
    pub(in crate::worker::route) fn select_leader_stream(
        &self,
        session: &mut Session,
        command: Command<'_>,
    ) -> bool {
        let Command { entry, args, kind, .. } = command;
        if command.is_queued || self.executor.is_nested() {
            return true;
        }
        if self.node.topology().is_leaderless() {
            return session.try_set_leader_forwards(true);
        }
        if session.needs_replicas(self.node) != [true; 2] || session.is_homed() {
            return session.try_set_leader_forwards(false);
        }
        // `ordered-writes all` applies only to leaderless nodes.
        let ordered = Ordered::Conditional;
        let needs_primary = match (kind, session.queue()) {
            (Kind::Write, _) => ordered.need_of(entry, args) != Need::None,
            (Kind::Read, _) if may_claim_token(entry, args) => true,
            (Kind::Watch, None) => true,
            (Kind::End, Some(queue)) => {
                session.needs_leader() || ordered.need_of_queue(queue) != Need::None
            }
            _ => return true,
        };
        session.try_set_leader_forwards(needs_primary)
    }

    /// Whether a read needs more than a follower's own data: a read quorum, or other nodes' keys.
    /// With `r 1` and a larger `w`, it relies on the leader's copy, which is the one that counts.
    pub(in crate::worker) fn reads_from_replicas(&self, session: &Session) -> bool {
        let has_quorums = session.needs_replicas(self.node) != [false; 2];
        let is_partial = self.replica.topology().has_partitions()
            && !self.replica.members().is_fully_replicated();
        (has_quorums || is_partial) && !is_planted(Defect::QuorumsNotForwarded)
    }
}
