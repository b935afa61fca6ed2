//! The health of an inbound replication link, and the reasons why one fails.

use thiserror::Error;
use trefoil_clock::Lsn;
use trefoil_store::record::DecodeError;

/// Why a sender rejects a subscription. The text is sent to the receiver, which logs it.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum Refusal {
    /// The sender has no peers.
    #[error("the peer is in single-leader mode: it was started without --regions")]
    SingleLeader,
    /// The sender's and the receiver's replication factors differ.
    #[error(
        "n is {0} on the sending node and {1} on the receiving node (0 means all); it must be the \
         same everywhere"
    )]
    ReplicationFactor(usize, usize),
    /// The sender's and the receiver's member lists contradict each other.
    #[error(
        "the regions are {0} on the sending node and {1} on the receiving node; the lists must \
         match except for new entries at the end, and the receiver must be a different region \
         that has an address"
    )]
    Members(String, String),
    /// One end of the link is not in the other's member table.
    #[error("the node at that address and this node are not members of the same cluster")]
    NotMember,
    /// The subscription can't be decoded.
    #[error("the receiver sent an invalid version vector")]
    InvalidClock,
    /// The receiver lacks records that it once had. It recognizes this refusal by its text.
    #[error(
        "this node has lost data that it had written or acknowledged; restore its disk, or add it \
         again under a new name (see docs/regions.md)"
    )]
    LostData,
    /// The receiver has records of the sender that the sender has lost.
    #[error("{}", LinkError::SenderLostData)]
    SenderLostData,
}

/// Why an inbound link is down. "It" is the sender.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum LinkError {
    /// Connecting, TLS, the handshake or framing failed.
    #[error("{0}")]
    Transport(String),
    /// The sender refused the link with this text.
    #[error("{0}")]
    Refused(String),
    /// End of file.
    #[error("it closed the connection")]
    Closed,
    /// The handshake did not finish.
    #[error("it did not respond in time")]
    HandshakeTimeout,
    /// No heartbeat arrived within `repl-timeout`.
    #[error("it timed out")]
    Timeout,
    /// The sender treats this node as a follower.
    #[error("it sent a message that is only valid in single-leader mode")]
    UnexpectedMessage,
    /// A message can't be decompressed.
    #[error("it sent corrupt data")]
    Corrupt,
    /// A record can't be decoded.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// Causal delivery has waited too long.
    #[error("its records depend on records from other peers that have not arrived")]
    Stalled,
    /// The sender's records can no longer be merged.
    #[error(
        "it has lost data that it had acknowledged; if the data cannot be restored, it must be \
         added again (see docs/regions.md)"
    )]
    SenderLostData,
    /// Only a region's leader receives from other regions.
    #[error("this node is not the leader")]
    NotLeader,
    /// This node stepped down while the link was up.
    #[error("this node is no longer the leader")]
    Deposed,
}

impl LinkError {
    /// Whether the sender answered with [`Refusal::LostData`].
    #[must_use]
    pub fn reports_lost_data(&self) -> bool {
        matches!(self, LinkError::Refused(text) if *text == Refusal::LostData.to_string())
    }
}

/// The state and counters of the link from one peer.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct LinkStatus {
    /// The peer is streaming its log.
    pub is_up: bool,
    /// Why the link is down.
    pub last_error: Option<LinkError>,
    /// Unix time at which the link last went down; 0 if it never has.
    pub down_since_ms: u64,
    /// The failures since this node became the leader; `usize::MAX` once the link has been up.
    failures: usize,
    /// The connections that were closed after `repl-timeout` without a message.
    pub timeouts: u64,
    /// Timestamp of the newest merged record; 0 if there is none.
    pub last_ms: u64,
    /// Records merged.
    pub records: u64,
    /// State transfers completed.
    pub states: u64,
    /// Local records not yet sent to the peer; `None` unless it is subscribed.
    pub unsent: Option<u64>,
    /// The bytes sent on the current connection, before compression.
    pub uncompressed_bytes: u64,
    /// The same after compression.
    pub sent_bytes: u64,
    /// Unix time of the last message or merged record; 0 if there is none.
    heard_ms: u64,
    /// The age of that message or record at that time.
    delay_ms: u64,
    /// The last local record sent to the peer; `None` unless it is subscribed.
    pub sent: Option<Lsn>,
    /// The local record up to which the peer has reported a durable copy in this epoch.
    pub acked: Option<Lsn>,
    /// The age of the first record after `acked`.
    pub unacked_ms: Option<u64>,
}

/// An idle peer sends a heartbeat every second. Longer silence counts as lag.
const IDLE_SILENCE_MS: u64 = 1_100;

impl LinkStatus {
    /// A message arrived, or a record was merged, that the peer stamped with `stamp_ms`.
    pub fn on_peer_stamp(&mut self, stamp_ms: u64, wall_ms: u64) {
        self.heard_ms = wall_ms;
        self.delay_ms = wall_ms.saturating_sub(stamp_ms);
    }

    /// Estimates the age of the peer's writes when they are merged here. It includes the offset
    /// between the two clocks, so it is for monitoring only.
    #[must_use]
    pub fn lag_ms(&self, wall_ms: u64) -> Option<u64> {
        let overdue_ms = wall_ms.saturating_sub(self.heard_ms + IDLE_SILENCE_MS);
        (self.heard_ms > 0).then_some(self.delay_ms + overdue_ms)
    }

    /// The link failed with `error`, or came up.
    pub fn on_change(&mut self, error: Option<LinkError>, wall_ms: u64) {
        if error.is_some() && (self.is_up || self.down_since_ms == 0) {
            self.down_since_ms = wall_ms;
        }
        self.failures = match error {
            None => usize::MAX,
            Some(LinkError::NotLeader) => 0,
            Some(_) => self.failures.saturating_add(1),
        };
        self.is_up = error.is_none();
        self.last_error = error;
    }

    /// Whether this leader has reached the peer, or has failed at each of its `addresses`.
    #[must_use]
    pub fn is_tried(&self, addresses: usize) -> bool {
        self.failures >= addresses
    }

    /// Whether the link has been down for more than `limit_ms`, or since before the time moved
    /// back.
    #[must_use]
    pub fn is_down_for(&self, limit_ms: u64, wall_ms: u64) -> bool {
        !self.is_up && self.down_since_ms > 0 && wall_ms.abs_diff(self.down_since_ms) > limit_ms
    }
}
