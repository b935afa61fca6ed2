//! What nodes say to each other about one shard.
//!
//! A follower dials the leader. After the greeting (see `handshake.rs`) every message carries a
//! [`Fence`]; the receiver drops the link if the fence does not match, whatever the message says.
//! Payloads of records and of snapshots are opaque here.

use trefoil_clock::{
    ClusterId, Epoch, EpochEntry, Hlc, Lsn, NodeId, Origin, Position, RegionId, ShardId,
};

/// Who says it, about what, believing which epoch to be in force.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fence {
    /// The history that both belong to.
    pub cluster: ClusterId,
    /// The shard.
    pub shard: ShardId,
    /// The epoch in which the sender leads or follows.
    pub epoch: Epoch,
    /// The sender.
    pub sender: NodeId,
}

/// A message after the greeting.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Message<'a> {
    /// Follower to leader: may I follow, this is what I hold.
    Follow(Follow),
    /// Leader to follower: your log is mine up to `fork`; cut what is behind it, then it goes on.
    Welcome(Welcome),
    /// Leader to follower: not from me, and why.
    Refuse(Refuse<'a>),
    /// Leader to follower: records.
    Append(Append<'a>),
    /// Leader to follower, when nothing else is to be said: where it stands.
    Heartbeat(Heartbeat),
    /// Follower to leader: how far it has come.
    Ack(Ack),
    /// Follower to leader: where do you stand, right now?
    Probe {
        /// The follower's own number for it; rises.
        id: u64,
    },
    /// Leader to follower: as of the moment that the probe came.
    ProbeAnswer {
        /// The probe.
        id: u64,
        /// What was committed by then.
        commit: Lsn,
    },
    /// Leader to follower: your log is too old, load this snapshot first.
    Offer(Offer),
    /// Follower to leader: send me the snapshot from this offset on.
    Fetch {
        /// Which snapshot.
        snapshot: SnapshotId,
        /// Bytes that are there already.
        offset: u64,
    },
    /// Leader to follower: a part of it.
    Chunk(Chunk<'a>),
    /// Recovering leader to a follower: send me your records behind this position.
    Pull {
        /// Where the leader's own log ends.
        after: Position,
    },
    /// Follower to recovering leader: that was all, here my log ends.
    Pulled {
        /// The end.
        end: Position,
    },
    /// Leader to follower: you are not needed any more in this epoch; ask me again.
    Restart,
    /// Leader to follower: a client published a message; no record.
    Publish(Publish<'a>),
    /// Leader of a region to that of another one: tell me what is written in yours.
    Listen(Listen<'a>),
    /// The answer: what was written there, in order. The store's codec reads it.
    Tell(Tell<'a>),
    /// Who listens wants to compare what both hold.
    Compare {
        /// Stripes, three bytes each: the table, and the number, little-endian.
        stripes: &'a [u8],
    },
    /// Who listens is to be told the records of these regions only, fewer than before: the others he hears by themselves.
    Relay {
        /// A bit for each.
        regions: u64,
    },
}

/// See [`Message::Follow`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Follow {
    /// The end of its log: what it has received.
    pub end: Position,
    /// Its epochs, ascending.
    pub epochs: Vec<EpochEntry>,
    /// What it has synced.
    pub flushed: Lsn,
    /// What it has applied.
    pub applied: Lsn,
    /// It holds this much of a snapshot that it began to fetch.
    pub partial: Option<(SnapshotId, u64)>,
    /// It belongs to no history yet, or gives its own up, because a person said so.
    pub adopts: bool,
    /// Where clients reach it, for ROLE and INFO: host (may be empty: the link's) and port.
    pub client_port: u16,
    /// The name under which the leader lists it: empty, or valid by [`is_slot_name`].
    pub slot_name: String,
}

/// PostgreSQL's rule for slot names: 1 to 63 lower-case letters, digits and underscores.
#[must_use]
pub fn is_slot_name(name: &[u8]) -> bool {
    (1..=63).contains(&name.len())
        && name.iter().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
}

/// See [`Message::Welcome`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Welcome {
    /// The last record that both logs have in common.
    pub fork: Position,
    /// The leader's epochs, the present one last.
    pub epochs: Vec<EpochEntry>,
    /// What is committed.
    pub commit: Lsn,
    /// Where clients reach the leader.
    pub client_port: u16,
}

/// See [`Message::Refuse`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refuse<'a> {
    /// For programs.
    pub reason: RefuseReason,
    /// For people.
    pub text: &'a str,
}

/// Why somebody is not followed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum RefuseReason {
    /// It does not lead.
    NotLeader = 1,
    /// Another history, and the follower did not say that it gives its own up.
    OtherCluster = 2,
    /// The follower knows of a newer epoch than the leader.
    StaleLeader = 3,
    /// It is being set up; try again.
    Busy = 4,
}

/// See [`Message::Append`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Append<'a> {
    /// The record before the first one.
    pub prev: Position,
    /// What is committed.
    pub commit: Lsn,
    /// The leader's clock: the time by which keys expire.
    pub clock: Hlc,
    /// Somebody waits until these records survive a power loss of the follower: it syncs them at once.
    pub flush: bool,
    /// One or more runs, dense, each as it stands in a frame of the log: header, length, payload. The
    /// log's own decoder reads it.
    pub runs: &'a [u8],
}

/// See [`Message::Heartbeat`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Heartbeat {
    /// The leader's number for it; rises. Comes back in the next [`Ack`].
    pub id: u64,
    /// The last record that the leader has.
    pub end: Lsn,
    /// What is committed.
    pub commit: Lsn,
    /// What of it members acknowledged, so that a follower must not give it up (not what an `async` or
    /// degraded leader committed alone).
    pub safe: Lsn,
    /// The leader's clock.
    pub clock: Hlc,
}

/// See [`Message::Ack`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ack {
    /// The last record that its operating system has.
    pub received: Position,
    /// The last record that survives power loss.
    pub flushed: Lsn,
    /// The last record that its readers see.
    pub applied: Lsn,
    /// The last heartbeat that came.
    pub heartbeat: u64,
}

/// Names a snapshot of a leader: where it ends, and a random number against mistakes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct SnapshotId(pub u128);

/// See [`Message::Offer`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Offer {
    /// Which snapshot.
    pub snapshot: SnapshotId,
    /// Records behind this one follow from the log.
    pub start: Position,
    /// Nothing is to be served before this record.
    pub end: Lsn,
    /// How long the file is.
    pub bytes: u64,
    /// The leader's epochs, the present one last.
    pub epochs: Vec<EpochEntry>,
}

/// See [`Message::Chunk`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Chunk<'a> {
    /// Which snapshot.
    pub snapshot: SnapshotId,
    /// Where in the file.
    pub offset: u64,
    /// The bytes.
    pub bytes: &'a [u8],
}

/// See [`Message::Listen`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Listen<'a> {
    /// Who listens.
    pub region: RegionId,
    /// Who leads it now: his own records need not be told.
    pub origin: Origin,
    /// Regions whose records are to be told as well, a bit for each.
    pub relays: u64,
    /// What he wants to hear of, see [`Shards::bits`].
    ///
    /// [`Shards::bits`]: trefoil_clock::Shards::bits
    pub shards: u64,
    /// What of it lies there: he holds all that he has said of that.
    pub serves: u64,
    /// These he takes over: of those of which he has nothing all that there is is to be told first.
    pub takes: u64,
    /// So many nodes have each shard; 0: all have everything.
    pub copies: u8,
    /// All that there is is to be told first: records do not come that others have seen.
    pub wants_state: bool,
    /// The names of all regions in their order, separated by commas.
    pub names: &'a [u8],
    /// What he holds, a clock as the store encodes it.
    pub clock: &'a [u8],
}

/// See [`Message::Tell`].
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Tell<'a> {
    /// When it was sent, Unix milliseconds of the sender.
    pub sent_ms: u64,
    /// By how much the listener's clock is ahead of the sender's, at least, milliseconds; [`i64::MIN`]: nothing is known of it.
    pub ahead_ms: i64,
    /// What [`Tell::holds`] is about, see [`Shards::bits`].
    ///
    /// [`Shards::bits`]: trefoil_clock::Shards::bits
    pub shards: u64,
    /// The last record of the sender's log that was told of with this; 0: something else is told first.
    pub end: Lsn,
    /// The last record of the listener's log that the sender holds, and the epoch in which he was told of it.
    pub holds: Position,
    /// Somebody waits until the listener holds what he is told.
    pub waits: bool,
    /// The sender's last question: what do you hold now? They are numbered from 1.
    pub asks: u64,
    /// Of these shards the listener is to show nothing for a while that the sender lacks.
    pub wants_leases: u64,
    /// The listener's last question that this answers, together with all that was told before.
    pub answers: u64,
    /// Of these shards the sender shows nothing for a while that the listener lacks, from when that question came.
    pub leases: u64,
    /// A digest of the shard primaries' claims that the sender knows; 0 if there are none.
    pub claims: u64,
    /// How many bytes of effects these are if they were made shorter; 0: they were not.
    pub len: u64,
    /// Effects, encoded.
    pub bytes: &'a [u8],
}

/// See [`Message::Publish`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Publish<'a> {
    /// Not to be seen before this record is.
    pub after: Lsn,
    /// It is for a shard channel.
    pub sharded: bool,
    /// Where it was published.
    pub channel: &'a [u8],
    /// What.
    pub payload: &'a [u8],
}
