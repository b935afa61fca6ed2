//! The state of a command that runs in several steps.

use std::sync::Arc;

use trefoil_replica::merging::state::RequestedPass;
use trefoil_replica::single_leader::diverged::{Diff, Reapply};
use trefoil_store::walk::SizeWalk;

use super::BlockingCall;
use crate::activity::Recording;
use crate::long_calls::Completion;
use crate::mail::transfer::Migration;

/// How far the session's current command has got. It is dropped when the command ends.
pub enum Suspended {
    /// A blocking data command waits for a node to run on, or for its keys.
    Blocking(Box<BlockingCall>),
    /// A script has given up its stripe locks or its turn, and starts again.
    Script(ScriptRestart),
    /// A long command runs on detached keys; goes with [`super::Restrictions::WAITS`].
    Long(Arc<Completion>),
    /// MIGRATE sends its keys; goes with [`super::Restrictions::WAITS`].
    Migration(Box<Migration>),
    /// REPLICATION DIVERGED APPLY has applied a part of the archive.
    Reapply(Box<Reapply>),
    /// REPLICATION DIVERGED DIFF has compared a part of the archive.
    Diff(Box<Diff>),
    /// REPLICATION VERIFY or REPAIR waits for replicas to be compared.
    Comparison(Box<Comparisons>),
    /// INSPECT MEMORY has walked some keys. It replies by this Unix time in milliseconds.
    Sizes(Box<SizeWalk>, u64),
    /// INSPECT ACTIVITY counts commands.
    Activity(Box<Recording>),
}

/// The comparisons that a command has requested.
#[derive(Default)]
pub struct Comparisons {
    /// The number of its request to compare the followers.
    pub followers: Option<u64>,
    /// Its pass over the other members.
    pub members: Option<Arc<RequestedPass>>,
}

/// What an earlier run has shown about a script.
#[derive(Clone, Copy, Default)]
pub struct ScriptRestart {
    /// It has to run behind the exclusive gate.
    pub(crate) needs_gate: bool,
    /// It has tried to write, and waits for followers.
    pub(crate) writes: bool,
    /// It runs within ONCE and may flush, so a primary reserves its id first.
    pub(crate) reserves_id: bool,
}
