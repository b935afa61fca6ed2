//! The settings of the Raft leader's controller. Only `drift_ms` is needed for mutual exclusion of
//! leaders.

/// Timeouts and limits. `drift_ms`, the waits of an election, `candidate_ms` and `alive_ms` are
/// given for the default `failover-timeout`, and grow with it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ControllerOptions {
    /// A voter's report on a leader's silence counts for this long.
    pub silence_valid_ms: u64,
    /// The most by which two clocks may drift apart during one lease (rule 11).
    pub drift_ms: u64,
    /// How long an election waits for more reports than it needs, counted from the revocation.
    pub settle_ms: u64,
    /// How long it waits for the report of a requested successor.
    pub preferred_ms: u64,
    /// Under `async`, how long it waits for all followers, counted from the revocation.
    pub async_ms: u64,
    /// A node whose last report is older than this is not elected.
    pub candidate_ms: u64,
    /// The default time limit of a planned handover.
    pub handover_ms: u64,
    /// How much longer the Raft leader waits for the outcome of a handover.
    pub handover_slack_ms: u64,
    /// The retransmission interval of handover orders and resignations.
    pub repeat_ms: u64,
    /// How long a node in a better zone must have kept up before it gets the leadership.
    pub return_ms: u64,
    /// The shortest interval between two transfers of Raft leadership by one node.
    pub transfer_ms: u64,
    /// The interval of checks for surplus voters and for a better Raft leader.
    pub maintain_ms: u64,
    /// The interval at which the members' synced indexes are committed. A restored disk is detected
    /// if it predates such an entry.
    pub record_synced_ms: u64,
    /// A node counts as unreachable after this long, and a learner in its zone takes over its vote.
    pub alive_ms: u64,
    /// After this long any learner may take over an unreachable node's vote.
    pub dead_ms: u64,
    /// How long an even number of voters is kept while no further voter is available.
    pub even_ms: u64,
    /// The number of automatic failovers within `flap_window_ms` that are not delayed; 0 for no
    /// limit.
    pub flaps_free: usize,
    /// The window of `flaps_free`.
    pub flap_window_ms: u64,
    /// The delay of the first failover beyond the limit. It doubles with each further one.
    pub flap_hold_ms: u64,
    /// The longest delay.
    pub flap_hold_max_ms: u64,
}

impl Default for ControllerOptions {
    fn default() -> ControllerOptions {
        ControllerOptions {
            silence_valid_ms: 300,
            drift_ms: 25,
            settle_ms: 100,
            preferred_ms: 500,
            async_ms: 600,
            candidate_ms: 1_000,
            handover_ms: 5_000,
            handover_slack_ms: 500,
            repeat_ms: 50,
            return_ms: 5_000,
            transfer_ms: 5_000,
            maintain_ms: 500,
            record_synced_ms: 10_000,
            alive_ms: 2_000,
            dead_ms: 30_000,
            even_ms: 5_000,
            flaps_free: 3,
            flap_window_ms: 60_000,
            flap_hold_ms: 5_000,
            flap_hold_max_ms: 60_000,
        }
    }
}
