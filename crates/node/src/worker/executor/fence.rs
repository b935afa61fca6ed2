//! Gives a majority home's replies a record to wait for, if their commands write none (ADR 88).
//!
//! A majority that acknowledges a record which is newer than a command shows that no later term had
//! begun when the command arrived. One fence serves all such commands of a turn.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Lsn, ShardId};
use trefoil_store::txn::log_fence;

use super::Executor;

impl Executor {
    /// Whether this turn can log a record for a command that only reads.
    pub(crate) fn may_log_fence(&self) -> bool {
        self.gate.is_inside()
            && self.replica.held(self.writer.now_ms).is_none()
            && self.check_log().is_ok()
    }

    /// Returns the next record, and makes sure that there will be one.
    pub(crate) fn request_fence(&mut self) -> Lsn {
        if is_planted(Defect::HomeSkipsFence) {
            return Lsn::ZERO;
        }
        let last = self.replica.keyspace.sequencer().last_lsn();
        self.fenced_after = Some(last);
        last.next()
    }

    /// Logs that record, unless a write has followed. Peers are asked to acknowledge only up to the
    /// last local write, so that must also follow any merged record that a command has read.
    pub(super) fn log_fence(&mut self) {
        let Some(after) = self.fenced_after else { return };
        let keyspace = &self.replica.keyspace;
        let written = keyspace.written().of(ShardId(0));
        if self.is_following() || (written > after && written >= keyspace.sequencer().last_lsn()) {
            self.fenced_after = None;
        } else if self.may_log_fence() {
            self.fenced_after = None;
            log_fence(keyspace, &mut self.writer);
        } else {
            self.needs_timed_retry = true;
        }
    }
}
