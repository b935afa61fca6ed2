//! Whether this node's branch of the log proves that other branches are lost.
//!
//! A leader that has committed nothing in its epoch, or since its restart, may be one side of a
//! split brain. It and its followers must not answer LOSTBRANCH, which clients treat as final.

use trefoil_clock::Lsn;

use super::Replica;

impl Replica {
    /// The record whose commit confirms the branch: the later of the first record of the epoch and
    /// that of this process, as far as they exist.
    pub(crate) fn branch_start(&self) -> Lsn {
        let sequencer = self.keyspace.sequencer();
        let of_epoch = self.replication.epochs().last().map(|it| it.first_lsn);
        let of_process = sequencer.first_issued().map(|(_, first)| first.lsn);
        let leader_end = self.replication.leader().map_or(Lsn::ZERO, |link| link.end);
        let end = self.log.appended().max(sequencer.last_lsn()).max(leader_end);
        of_epoch.max(of_process).unwrap_or_default().min(end)
    }

    /// Whether a position that this node's history lacks may be reported as lost.
    #[must_use]
    pub fn is_branch_committed(&self) -> bool {
        let committed = if self.replication.is_leading() {
            self.replication.remote()
        } else if self.replication.is_ready() {
            self.keyspace.sequencer().last_lsn()
        } else {
            Lsn::ZERO
        };
        committed >= self.branch_start()
    }
}
