//! The order of a source leader's steps in a migration.

use super::Phase;

/// A step of the source's leader. Each one starts when the one before has succeeded. After any
/// failure the leader asks for `Abort`, and keeps its [`Phase`] until the outcome is applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExportStep {
    /// Copy the slots, and wait until the target has synced the copy.
    Copy,
    /// Send the writes made since, until few are left.
    CatchUp,
    /// With the slots frozen, send the last writes. The target enters [`Phase::Sealed`], logs its
    /// holdings, and replies once they would survive a failover.
    Seal,
    /// Log holdings without the slots, and wait until that record is committed. The source's
    /// followers stop reading the slots there.
    Release,
    /// Ask Raft for `Commit`.
    Commit,
}

impl ExportStep {
    /// The steps in order.
    pub const ALL: [ExportStep; 5] = [
        ExportStep::Copy,
        ExportStep::CatchUp,
        ExportStep::Seal,
        ExportStep::Release,
        ExportStep::Commit,
    ];

    /// The phase that the leader enters before the step, while no command is running.
    #[must_use]
    pub fn enters(self) -> Option<Phase> {
        match self {
            ExportStep::Seal => Some(Phase::Frozen),
            ExportStep::Release => Some(Phase::Released),
            ExportStep::Copy | ExportStep::CatchUp | ExportStep::Commit => None,
        }
    }
}
