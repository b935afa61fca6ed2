//! Planted defects, each of which breaks one safety rule. They show that the checker can fail.

/// The defect that is planted in a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Defect {
    None,
    /// The Raft leader grants the next epoch without waiting for the lease.
    GrantWithoutWait,
    /// A leader counts its lease from the response instead of the request.
    LeaseFromAnswer,
    /// One voter's report of a silent leader counts as every voter's.
    OneVotersView,
    /// A leader commits with a new electable set before Raft has committed it.
    ElectableUnagreed,
    /// Reports from nodes that have not fenced the epoch count in an election.
    ReportUnfenced,
}
