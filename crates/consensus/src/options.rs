//! Timeouts and limits.

use trefoil_clock::NodeId;

/// The settings of one Raft node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// This node.
    pub node: NodeId,
    /// Seeds election timeouts and request ids. Use a new value for every node and every start.
    pub seed: u64,
    /// The interval between heartbeats, and between retransmissions of a request.
    pub heartbeat_ms: u64,
    /// With sparse heartbeats, the learners' interval grows by `heartbeat_ms` for this many of
    /// them. It must not be 0.
    pub learners_per_round: u64,
    /// The limit of that interval, in rounds of `heartbeat_ms`. It must stay well below
    /// `election_max_ms`.
    pub learner_rounds_max: u64,
    /// The shortest election timeout. It must exceed twice `heartbeat_ms`. Elections back off if it
    /// is shorter than a round trip to a majority plus one sync.
    pub election_min_ms: u64,
    /// The longest election timeout. A leader steps down after this long without a quorum.
    pub election_max_ms: u64,
    /// The largest snapshot.
    pub snapshot_bytes_max: usize,
    /// The largest command.
    pub command_bytes_max: usize,
    /// The leader refuses proposals when this many entries are uncommitted.
    pub uncommitted_max: u64,
    /// Entries kept in memory after a snapshot has covered them, for lagging followers.
    pub tail_entries: u64,
    /// A learner can become a voter when it lags by no more than this many entries.
    pub caught_up_entries: u64,
}

impl Options {
    /// Defaults for voters in one region.
    #[must_use]
    pub fn new(node: NodeId, seed: u64) -> Options {
        Options {
            node,
            seed,
            heartbeat_ms: 50,
            learners_per_round: 4,
            learner_rounds_max: 1,
            election_min_ms: 250,
            election_max_ms: 450,
            snapshot_bytes_max: 16 << 20,
            command_bytes_max: 32 << 10,
            uncommitted_max: 4_096,
            tail_entries: 64,
            caught_up_entries: 64,
        }
    }
}
