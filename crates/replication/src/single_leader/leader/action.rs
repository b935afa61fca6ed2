//! The leader's output: every side effect that it asks its driver to perform.

use trefoil_clock::{Epoch, Lsn, NodeId, Position};
use trefoil_wire::peer::{Message, SnapshotId};

use crate::single_leader::LinkId;

/// An action for the driver to perform, in order. Actions for a closed link are dropped.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LeaderAction {
    /// Send a message, fenced by [`super::Leader::fence`].
    Send {
        /// The follower's link.
        link: LinkId,
        /// The message.
        message: Message<'static>,
    },
    /// Send a heartbeat, stamped with the clock at the time of sending.
    Heartbeat {
        /// The follower's link.
        link: LinkId,
        /// The heartbeat's id.
        id: u64,
        /// The last record that the leader has.
        end: Lsn,
        /// The commit position.
        commit: Lsn,
        /// The last committed record that members acknowledged under the commit rule.
        safe: Lsn,
    },
    /// Read at least one run from the log and send it, then call [`super::Leader::on_streamed`] or
    /// [`super::Leader::on_gone`]. Each link has at most one of these outstanding.
    Stream {
        /// The follower's link.
        link: LinkId,
        /// The record before the first one to send.
        prev: Position,
        /// The last record to send.
        up_to: Lsn,
        /// The byte limit. The first run is sent even if it is larger.
        bytes_max: u64,
        /// The commit position to put in the messages.
        commit: Lsn,
    },
    /// Take or reuse a snapshot that starts at `start_min` or later and retain its file, then call
    /// [`super::Leader::on_snapshot_ready`] or [`super::Leader::on_snapshot_failed`].
    TakeSnapshot {
        /// The earliest acceptable start.
        start_min: Lsn,
    },
    /// Send a chunk of the snapshot file, then call [`super::Leader::on_chunk_sent`].
    SendChunk {
        /// The follower's link.
        link: LinkId,
        /// The snapshot.
        snapshot: SnapshotId,
        /// The offset in the file.
        offset: u64,
        /// The maximum length of the chunk.
        bytes_max: u64,
    },
    /// No follower needs the snapshot any more, so its file may be deleted.
    ReleaseSnapshot {
        /// The snapshot.
        snapshot: SnapshotId,
    },
    /// The watermarks advanced: wake their waiters.
    Watermarks {
        /// The commit position.
        commit: Lsn,
        /// The position up to which replies may be sent.
        released: Lsn,
    },
    /// Persist the electable set durably, then call [`super::Leader::on_members_persisted`].
    PersistMembers {
        /// All members, in ascending order.
        members: Vec<NodeId>,
    },
    /// Sync the local log, whatever the `fsync` policy.
    SyncLog,
    /// Close the link after sending its queued messages.
    Close {
        /// The link.
        link: LinkId,
        /// The cause.
        reason: CloseReason,
    },
    /// A node of this cluster knows a newer epoch: stop acknowledging writes.
    StepDown {
        /// The newer epoch.
        epoch: Epoch,
    },
    /// An event to log, count and publish for the operator.
    Event(LeaderEvent),
}

/// Why a leader closes a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CloseReason {
    /// The node has a newer link.
    Replaced,
    /// The message is from another cluster.
    WrongCluster,
    /// The message is for another shard.
    WrongShard,
    /// The sender is not the node from the handshake.
    WrongSender,
    /// The message is from an old epoch.
    StaleEpoch,
    /// The message is from a newer epoch than this leader's.
    NewerEpoch,
    /// The Ack covers unsent records or another history.
    ImpossibleAck,
    /// The message is invalid or unexpected.
    Malformed,
    /// The link timed out.
    Silent,
    /// The node reconnected too often. It may retry later.
    Flapping,
    /// A snapshot transfer made no progress for too long.
    TransferStalled,
    /// Too many snapshots in a row were outdated before the follower could use them.
    SnapshotsInVain,
    /// Taking a snapshot failed.
    NoSnapshot,
    /// A read replica has more of the leader's log than its relay.
    AheadOfRelay,
    /// The node was removed from the cluster.
    Removed,
}

/// Events that a leader reports to the operator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaderEvent {
    /// A follower has caught up.
    CaughtUp {
        /// The follower.
        node: NodeId,
    },
    /// A follower has fallen behind the log that is retained for it.
    Lost {
        /// The follower.
        node: NodeId,
    },
    /// A follower that was not reported as lost needs records from before the start of the log.
    /// It may simply be empty, so this says nothing about the retention limit.
    NeedsFullSync {
        /// The follower.
        node: NodeId,
    },
    /// A follower's link has closed.
    Detached {
        /// The follower.
        node: NodeId,
    },
    /// A follower's log has diverged from this history, and its tail will be truncated.
    Diverged {
        /// The follower.
        node: NodeId,
        /// The last record that both logs share.
        fork: Position,
        /// The end of the follower's log.
        end: Position,
    },
    /// A follower names a different leader for an epoch of this history.
    TwoLeaders {
        /// The follower.
        node: NodeId,
        /// The epoch.
        epoch: Epoch,
        /// The leader in the follower's epoch table.
        leader: NodeId,
    },
    /// A node joined the electable set.
    MemberAdded {
        /// The node.
        node: NodeId,
    },
    /// A node left the electable set.
    MemberForgotten {
        /// The node.
        node: NodeId,
    },
    /// Too few members are attached.
    Blocked,
    /// Enough members are attached again.
    Unblocked,
    /// The electable set has become too small for `acks`, and commits continue with it.
    Degraded,
    /// The configured commit rule applies again.
    Restored,
}
