//! Takes a replica that may have lost acknowledged records out of quorums, and reports that.

use trefoil_clock::defect::{Defect, is_planted};

use crate::health::{Cause, Problem};
use crate::merging::state::Merging;
use crate::replica::Replica;

impl Merging {
    /// This member may lack records that it has acknowledged. It counts in no read quorum and in no
    /// primary's majority until it has caught up with all other copies.
    pub(crate) fn doubt_log(&self) {
        if self.is_enabled && !is_planted(Defect::LostRecordsIgnored) {
            self.quorum_core().on_possible_loss();
        }
    }

    /// This node provably has every record that its region has acknowledged.
    pub(crate) fn trust_log(&self) {
        self.quorum_core().on_proven_intact();
    }

    /// Whether a process that started from the current log would have to catch up.
    pub(crate) fn is_log_in_doubt(&self, replica: &Replica) -> bool {
        self.is_enabled
            && self.quorum_core().recovered_at().is_none_or(|lsn| replica.acknowledged() < lsn)
    }

    /// Whether this member is in doubt, and reaches too few others to run commands.
    pub(super) fn is_blocked_by_doubt(&self, replica: &Replica) -> bool {
        let partitions = self.quorum.doubts().among(self.quorum.served());
        let quorums = self.quorum.effective(replica.quorums(), partitions);
        self.quorum.unavailable(quorums, partitions).is_some_and(|lack| lack.doubtful > 0)
    }

    /// The problem of a member that is in doubt, if the cluster uses quorums.
    pub(crate) fn doubt_problem(&self, replica: &Replica) -> Option<Problem> {
        let quorums = replica.quorums();
        let has_quorums = quorums.reads.max(quorums.writes) > 1 || self.quorum.is_awaited();
        if !has_quorums || !replica.replication.is_leading() || self.quorum.doubts().is_empty() {
            return None;
        }
        let awaited = self.quorum_core().awaited_copies();
        let names: Vec<_> =
            awaited.iter().map(|it| format!("\"{}\"", self.map().name(*it))).collect();
        (!names.is_empty()).then(|| {
            Cause::CatchingUp.because(format!(
                "this member may have lost writes in a power failure or a failover, and does not \
                 count in read quorums until it has caught up with {}",
                names.join(", ")
            ))
        })
    }
}
