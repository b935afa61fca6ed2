//! The messages on a replication link, which carries the log of one shard.
//!
//! In single-leader mode a follower dials its leader and sends [`Follow`]. The leader answers with
//! the point at which their logs diverge ([`Welcome`]) or with a snapshot ([`Offer`]), and then
//! streams [`Append`] messages, as in Raft's log replication. In the other modes the receiving
//! replica dials, sends [`Subscribe`], and gets a stream of [`RecordBatch`] messages.
//!
//! Every message carries a [`Fence`]. The receiver closes the link if the fence does not match,
//! whatever the message is, so a deposed leader cannot change data. Records and snapshots are
//! opaque bytes here.

use trefoil_clock::{
    ClusterId, Epoch, EpochEntry, Hlc, Lsn, NodeId, Origin, Position, RegionId, ShardId,
};

use super::comparison::{Mark, MarkReply};

/// The header of every frame, by which a receiver rejects messages of another cluster, shard, epoch
/// or sender.
///
/// A follower that relays the log to a read replica sends the leader's epoch and node id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fence {
    /// The cluster that the sender's log belongs to.
    pub cluster: ClusterId,
    /// The sender's shard in a sharded cluster, and otherwise 0.
    pub shard: ShardId,
    /// The epoch in which the sender leads or follows.
    pub epoch: Epoch,
    /// The sender.
    pub sender: NodeId,
}

/// The content of one frame.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Message<'a> {
    /// Follower to leader: requests replication, and describes the follower's log.
    Follow(Follow),
    /// Leader to follower: accepts the request. The follower truncates its log after `fork`.
    Welcome(Welcome),
    /// Leader to follower: rejects the request.
    Refuse(Refuse<'a>),
    /// Leader to follower: log records.
    Append(Append<'a>),
    /// Leader to follower: the leader's positions, sent when the link is otherwise idle.
    Heartbeat(Heartbeat),
    /// Follower to leader: the follower's replication progress. It is repeated while a long frame
    /// is arriving.
    Ack(Ack),
    /// Follower to leader: requests the current commit position, like Raft's ReadIndex.
    Probe {
        /// An increasing number that the follower chooses.
        id: u64,
    },
    /// Leader to follower: the reply to a probe. A heartbeat with the leader's clock precedes it.
    ProbeAnswer {
        /// The probe's id.
        id: u64,
        /// The commit position when the probe arrived.
        commit: Lsn,
    },
    /// Leader to follower: the follower needs a full sync from this snapshot.
    Offer(Offer),
    /// Follower to leader: requests a snapshot's bytes.
    Fetch {
        /// The offered snapshot.
        snapshot: SnapshotId,
        /// The number of bytes that the follower already has.
        offset: u64,
    },
    /// Leader to follower: a part of the snapshot.
    Chunk(Chunk<'a>),
    /// Recovering leader to follower: requests the records that the leader lost in a crash.
    Pull {
        /// The end of the leader's log.
        after: Position,
    },
    /// Follower to recovering leader: all requested records have been sent.
    Pulled {
        /// The end of the follower's log.
        end: Position,
    },
    /// Leader to follower: this exchange is over, and the follower must send a new [`Follow`].
    Restart,
    /// Leader to follower: a pub/sub message, which is not logged.
    Publish(Publish<'a>),
    /// Receiving replica to sending replica: subscribes to the sender's log.
    Subscribe(Subscribe<'a>),
    /// Sending replica to receiving replica: records in log order, and the quorum protocol's
    /// fields.
    RecordBatch(RecordBatch<'a>),
    /// Receiving replica to sending replica: narrows [`Subscribe::relays`], because the receiver
    /// has direct links to the other regions again.
    Relay {
        /// A bitmap of the regions whose records the sender still relays.
        regions: u64,
    },
    /// Leader to follower: requests hashes of its data.
    Mark(Mark),
    /// Follower to leader: the reply to a mark.
    MarkReply(MarkReply),
    /// Follower to leader: requests a full sync from a snapshot that starts after all records sent
    /// so far. The reply is an [`Offer`].
    Resync,
    /// Receiving replica to sending replica: a query about its data. The other way: the answer.
    /// A link has one open query at a time.
    Inspect {
        /// The encoded query or answer. An empty payload asks the sending replica to ignore
        /// `scrub-bandwidth` for the open query, and has no answer of its own.
        payload: &'a [u8],
    },
    /// Receiving replica to sending replica: requests the state of some keys, which then comes
    /// among the records. The answer is effect 53 in a [`RecordBatch`], once the sender has the
    /// request's clock. Large values precede it in pieces (effect 55), with no record in between.
    WantKeys {
        /// The store's encoding of a `KeyRequest`.
        payload: &'a [u8],
    },
    /// Leader to follower: sync the records received so far.
    Sync,
    /// Leader to follower: a compressed Append or Chunk.
    Compressed {
        /// The length of the block's content.
        len: u32,
        /// An LZ4 block with the output of [`encode_unframed`](super::encode_unframed).
        block: &'a [u8],
    },
}

/// A follower's request for replication.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Follow {
    /// The last record that the follower has received.
    pub end: Position,
    /// Its epoch table, oldest first.
    pub epochs: Vec<EpochEntry>,
    /// The last record that it has synced.
    pub flushed: Lsn,
    /// The last record that it has applied.
    pub applied: Lsn,
    /// A snapshot that it has partly fetched, and the number of bytes that it has.
    pub partial: Option<(SnapshotId, u64)>,
    /// Whether it accepts the leader's history in place of its own, because it has none yet or an
    /// operator has asked for that.
    pub adopts: bool,
    /// Its port for clients, which ROLE and INFO show.
    pub client_port: u16,
    /// The name under which the leader lists it: empty, or valid by [`is_slot_name`].
    pub slot_name: String,
    /// It may have lost records that it acknowledged.
    pub in_doubt: bool,
    /// Timestamps of some of its records.
    pub stamps: Stamps,
}

/// The timestamp of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecordStamp {
    /// The record.
    pub lsn: Lsn,
    /// Its timestamp.
    pub hlc: Hlc,
}

/// The timestamps that tell a log from one with the same epochs and LSNs but other records
/// (ADR 75).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Stamps {
    /// The first records that its leaders wrote after their latest restarts.
    pub restarts: Vec<RecordStamp>,
    /// The last record in its log files, if they have any.
    pub last: Option<RecordStamp>,
}

impl Follow {
    /// The newest epoch that the follower knows, from its epoch table or from the message's fence.
    #[must_use]
    pub fn newest_epoch(&self, fence: &Fence) -> Epoch {
        self.epochs.last().map_or(fence.epoch, |last| last.epoch.max(fence.epoch))
    }
}

/// PostgreSQL's rule for slot names: 1 to 63 lower-case letters, digits and underscores.
#[must_use]
pub fn is_slot_name(name: &[u8]) -> bool {
    (1..=63).contains(&name.len())
        && name.iter().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
}

/// A leader's acceptance of a follower.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Welcome {
    /// The last record that both logs have in common.
    pub fork: Position,
    /// The leader's epoch table, ending with the current epoch.
    pub epochs: Vec<EpochEntry>,
    /// The commit position.
    pub commit: Lsn,
    /// The leader's port for clients.
    pub client_port: u16,
}

/// A rejected request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refuse<'a> {
    /// The reason, for the peer to act on.
    pub reason: RefuseReason,
    /// The reason, for its log.
    pub text: &'a str,
}

/// Why a node rejects a follower.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum RefuseReason {
    /// The node is not a leader.
    NotLeader = 1,
    /// The follower belongs to another cluster, and has not set [`Follow::adopts`].
    OtherCluster = 2,
    /// The follower knows of a newer epoch than the leader.
    StaleLeader = 3,
    /// The node is not ready yet. The follower should retry.
    Busy = 4,
}

/// Records that continue the follower's log, like Raft's AppendEntries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Append<'a> {
    /// The position before the first record. The follower's log must end there.
    pub prev: Position,
    /// The commit position.
    pub commit: Lsn,
    /// The leader's clock, by which the follower hides expired keys.
    pub clock: Hlc,
    /// Whether a reply waits for these records to be durable, so the follower should sync at once.
    pub flush: bool,
    /// One or more runs with consecutive LSNs. Each is encoded as in a log frame (header, length
    /// and payload), and the log crate decodes it.
    pub runs: &'a [u8],
}

/// The leader's positions and clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Heartbeat {
    /// An increasing number, which the follower echoes in its next [`Ack`], or
    /// [`Heartbeat::NOTICE`].
    pub id: u64,
    /// The last record that the leader has.
    pub end: Lsn,
    /// The commit position.
    pub commit: Lsn,
    /// The last committed record that members have acknowledged, up to which a follower must never
    /// truncate. It excludes records that an `async` or degraded leader committed alone.
    pub safe: Lsn,
    /// The leader's clock.
    pub clock: Hlc,
}

impl Heartbeat {
    /// The `id` of a heartbeat that only moves the commit position. It needs no [`Ack`]: no reply
    /// waits for its answer, or for its records to be applied.
    pub const NOTICE: u64 = 0;
}

/// A follower's replication progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ack {
    /// The last record that it has written to the operating system.
    pub received: Position,
    /// The last record that it has synced, and that therefore survives a power loss.
    pub flushed: Lsn,
    /// The last record that its clients can see.
    pub applied: Lsn,
    /// The id of the last heartbeat that it received.
    pub heartbeat: u64,
}

/// Identifies a leader's snapshot by its end LSN and a random number, so that parts of two
/// snapshots are never combined.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct SnapshotId(pub u128);

/// A snapshot for a full sync.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Offer {
    /// The snapshot's id.
    pub snapshot: SnapshotId,
    /// The position after which the follower replays the log on top of the snapshot.
    pub start: Position,
    /// The snapshot is fuzzy, so the follower serves nothing until it has replayed this record
    /// (safety rule 13).
    pub end: Lsn,
    /// The size of the snapshot file, including any older log that the sender appends to it
    /// (docs/formats/snapshot.md).
    pub bytes: u64,
    /// The leader's epoch table, ending with the current epoch.
    pub epochs: Vec<EpochEntry>,
}

/// A part of a snapshot file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Chunk<'a> {
    /// The snapshot's id.
    pub snapshot: SnapshotId,
    /// The offset of `bytes` in the file.
    pub offset: u64,
    /// The data.
    pub bytes: &'a [u8],
}

/// A subscription to the log of another region or leaderless node. Sets of shards are encoded by
/// [`Shards::bits`](trefoil_clock::Shards::bits).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Subscribe<'a> {
    /// The subscriber.
    pub region: RegionId,
    /// The origin of the subscriber's current writes, which the sender need not send back.
    pub origin: Origin,
    /// A bitmap of third regions whose records the sender should relay.
    pub relays: u64,
    /// The subscribed shards.
    pub shards: u64,
    /// The subscribed shards that the subscriber already stores. It must still have every record
    /// that it has acknowledged in them.
    pub serves: u64,
    /// The shards that the subscriber is taking over. One that is still empty starts with a state
    /// transfer.
    pub acquiring: u64,
    /// The replication factor `n`, or 0 if every replica stores every shard.
    pub copies: u8,
    /// Requests an initial state transfer, because records that other replicas depend on are not
    /// arriving from any log.
    pub wants_state: bool,
    /// The names of all regions in order of id, separated by commas.
    pub names: &'a [u8],
    /// The subscriber's version vector, in the store's encoding.
    pub clock: &'a [u8],
}

/// Records from one replica to another. The leaderless quorum protocol piggybacks its
/// acknowledgements, read barriers and read leases on these messages (ADRs 27 and 29). Sets of
/// shards are encoded by [`Shards::bits`](trefoil_clock::Shards::bits).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RecordBatch<'a> {
    /// The sender's time, in Unix milliseconds.
    pub sent_ms: u64,
    /// A lower bound on the lead of the receiver's clock over the sender's, in milliseconds;
    /// [`i64::MIN`] if unknown.
    pub ahead_ms: i64,
    /// The shards to which [`RecordBatch::acked`] applies.
    pub shards: u64,
    /// The position in the sender's log that this batch reaches; 0 if other data, such as a state
    /// transfer, has to be sent first.
    pub end: Lsn,
    /// The acknowledgement: the last record of the receiver's log that the sender has, with the
    /// epoch of the message that brought it.
    pub acked: Position,
    /// Whether a reply waits for the receiver to acknowledge this batch.
    pub wants_ack: bool,
    /// The sender cannot run writes, so others should take over its work.
    pub is_stalled: bool,
    /// The shards in which the sender may have lost acknowledged records.
    pub doubts: u64,
    /// The sender's newest read barrier, which asks for all records that the receiver has
    /// acknowledged. Barriers are numbered from 1.
    pub barrier: u64,
    /// The shards for which the sender requests a read lease with that barrier.
    pub wants_leases: u64,
    /// The receiver's newest read barrier that this batch and the earlier ones answer.
    pub answered_barrier: u64,
    /// The shards for which the sender grants a read lease, counted from the arrival of that
    /// barrier. During the lease, the sender shows its clients nothing that the receiver lacks.
    pub granted_leases: u64,
    /// A digest of the shard primaries' claims that the sender knows; 0 if there are none.
    pub claims: u64,
    /// The shards in which the sender has tainted keys, and so confirms no record for others
    /// (ADR 76).
    pub tainted: u64,
    /// The feature level that this message may need, or 0 from a new node of release 0.6.0. The
    /// receiver requires that level of its peers before it logs the effects.
    pub level: u8,
    /// The length of the effects before compression; 0 if they are not compressed.
    pub uncompressed_len: u64,
    /// The encoded effects, which the store decodes: mainly remote records and replication
    /// progress (effects 18 and 19 in docs/formats/record.md).
    pub bytes: &'a [u8],
}

/// A pub/sub message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Publish<'a> {
    /// The follower delivers the message only after it has applied this record.
    pub after: Lsn,
    /// Whether the channel is a shard channel (SPUBLISH).
    pub sharded: bool,
    /// The follower on which it was published, which only relays it.
    pub origin: Option<NodeId>,
    /// The channel.
    pub channel: &'a [u8],
    /// The message.
    pub payload: &'a [u8],
}
