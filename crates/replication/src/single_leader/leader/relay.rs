//! Cascading replication: a follower passes its leader's log on to read replicas.
//!
//! A relay is a [`Leader`] without members that carries the real leader's fence and epoch table, so
//! the read replicas run the ordinary protocol. It commits only what the real leader has, and it
//! never decides that a log has diverged merely because it is longer than its own.

use trefoil_clock::{EpochTable, Lsn};
use trefoil_wire::peer::RefuseReason;

use super::{CloseReason, Leader, LeaderAction, LeaderOptions, LeaderStart, refuse};
use crate::single_leader::commit::UNLIMITED;
use crate::single_leader::{AckLevel, AckPolicy, Acks, LinkId, LocalRule, OnLost};

impl Leader {
    /// Creates a relay. `options` names the real leader, and `start` has its epoch table and this
    /// node's log.
    #[must_use]
    pub fn relay(options: LeaderOptions, start: LeaderStart, now_ms: u64) -> Leader {
        let policy =
            AckPolicy { acks: Acks::Async, level: AckLevel::Received, on_lost: OnLost::Block };
        let upstream = Some(start.committed);
        Leader { upstream, ..Leader::new(options, start, policy, LocalRule::Appended, now_ms) }
    }

    /// Reports the real leader's commit position to a relay.
    pub fn on_upstream_commit(&mut self, commit: Lsn, out: &mut Vec<LeaderAction>) {
        self.upstream = Some(commit);
        self.advance(out);
    }

    /// Whether this is a relay that lacks some of the leader's records in a log that ends at `end`.
    pub(super) fn is_relay_behind(&self, theirs: &EpochTable, end: Lsn) -> bool {
        self.upstream.is_some() && self.epochs.fork(UNLIMITED, theirs, end) > self.log.end
    }

    /// Tells a read replica to ask again when this relay has caught up with it.
    pub(super) fn postpone(&mut self, now_ms: u64, link: LinkId, out: &mut Vec<LeaderAction>) {
        refuse(link, RefuseReason::Busy, "it is behind this node", out);
        self.close(now_ms, link, CloseReason::AheadOfRelay, out);
    }
}
