//! The follower's output: every side effect that it asks its driver to perform.

use trefoil_clock::{ClusterId, Epoch, EpochTable, Hlc, Lsn, NodeId, Position};
use trefoil_wire::peer::{Message, Offer, RefuseReason};

/// An action for the driver to perform, in order. A follower has one link at a time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FollowerAction {
    /// Send a message, fenced by [`super::Follower::fence`].
    Send {
        /// The message.
        message: Message<'static>,
    },
    /// Append the runs of the current message to the log and the apply queue.
    Append {
        /// The last record in the runs.
        last: Lsn,
    },
    /// Persist the epoch table before any later record.
    Epochs(EpochTable),
    /// Join another cluster on an operator's request, and archive the whole local history. A
    /// truncation to the start or a snapshot install follows.
    Adopt {
        /// The cluster to join.
        cluster: ClusterId,
    },
    /// Archive and truncate the log after a record, then call [`super::Follower::on_cut_done`].
    Cut {
        /// The last record to keep.
        to: Position,
        /// Whether the store has applied truncated records and must be reloaded.
        then: AfterCut,
    },
    /// Records up to this one may be applied.
    CommitTo(Lsn),
    /// The leader's clock, which decides when keys expire.
    Clock(Hlc),
    /// Sync the log now, whatever the `fsync` policy.
    Sync,
    /// Deliver the current pub/sub message to subscribers once a record is applied.
    Deliver {
        /// The record to wait for.
        after: Lsn,
    },
    /// Open the file for an incoming snapshot, keeping the first `from` bytes of an earlier
    /// attempt.
    BeginInstall {
        /// The snapshot.
        offer: Offer,
        /// Bytes already downloaded, or 0 to start over.
        from: u64,
    },
    /// Write the current chunk, then call [`super::Follower::on_chunk_written`].
    WriteChunk {
        /// The offset in the file.
        offset: u64,
        /// The chunk's length.
        bytes: u64,
    },
    /// Verify the complete file and replace the log and store with it, then call
    /// [`super::Follower::on_installed`] or [`super::Follower::on_install_failed`].
    FinishInstall {
        /// The snapshot.
        offer: Offer,
    },
    /// Send the records after `prev` through `up_to` as Append messages, then call
    /// [`super::Follower::on_tail_sent`].
    SendTail {
        /// The record before the first one to send.
        prev: Position,
        /// The last record to send.
        up_to: Lsn,
    },
    /// Reads may be served.
    Ready,
    /// The leader answered a probe.
    ProbeAnswered {
        /// The probe's id.
        id: u64,
        /// The leader's commit position when the probe arrived.
        commit: Lsn,
    },
    /// A probe will not be answered.
    ProbeLost {
        /// The probe's id.
        id: u64,
    },
    /// Close the link and reconnect after a pause.
    Close {
        /// The cause.
        reason: FollowerCloseReason,
    },
    /// An event to report to the operator.
    Event(FollowerEvent),
}

/// The work that the store needs after a truncation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AfterCut {
    /// Nothing: the truncated records were never applied.
    GoOn,
    /// A reload from the snapshot and log, because it applied truncated records.
    Rebuild,
}

/// Why a follower closes its link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FollowerCloseReason {
    /// The message is from another cluster.
    WrongCluster,
    /// The message is for another shard.
    WrongShard,
    /// The sender is not the node from the handshake.
    WrongSender,
    /// The message is from an old epoch.
    StaleEpoch,
    /// A newer epoch appeared in a message other than a Welcome or Offer.
    NewerEpoch,
    /// Two nodes claim to lead the same epoch.
    TwoLeaders,
    /// The message is invalid or unexpected.
    Malformed,
    /// The runs have gaps or the wrong epoch.
    BadRuns,
    /// The leader's history lacks safely committed records.
    WouldLoseCommitted,
    /// The leader refused this follower.
    Refused(RefuseReason),
    /// The snapshot could not be installed.
    InstallFailed,
    /// The link timed out.
    Silent,
}

/// Events that a follower reports to the operator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FollowerEvent {
    /// The follower started streaming from a leader.
    Following {
        /// The leader.
        leader: NodeId,
        /// The leader's epoch.
        epoch: Epoch,
    },
    /// The log's tail is not in the leader's history and will be archived.
    Diverged {
        /// The last record that both logs share.
        fork: Position,
        /// The end of the local log before the truncation.
        end: Position,
    },
    /// The leader's history lacks safely committed records. Nothing is truncated, and an operator
    /// must decide.
    WouldLoseCommitted {
        /// The leader.
        leader: NodeId,
        /// The last record that both logs share.
        fork: Lsn,
        /// The last record known to be safely committed.
        safe: Lsn,
    },
    /// Two nodes claim to lead the same epoch.
    TwoLeaders {
        /// The epoch.
        epoch: Epoch,
        /// The leader in the local epoch table.
        known: NodeId,
        /// The other node that claims to lead.
        other: NodeId,
    },
    /// The leader no longer has the log that this follower needs, so a full sync starts.
    Reseeding {
        /// The snapshot's size.
        bytes: u64,
        /// Bytes already downloaded.
        from: u64,
    },
}
