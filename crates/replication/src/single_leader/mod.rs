//! Single-leader replication as state machines: log shipping, commits, and truncation of diverged
//! logs.
//!
//! This module does no I/O and reads no clock. Messages and progress come in as calls, side effects
//! go out as a list of actions, and time is a monotonic count of milliseconds. It sees the
//! position, epoch and count of records, never their bytes.
//!
//! Every state machine has the same interface: `on_<event>(now_ms, .., out)`,
//! `on_timeout(now_ms, out)` once [`Leader::deadline`] has passed, and `validate()` for tests and
//! simulations. The driver executes actions in order.
//!
//! Invariants:
//!
//! * The commit and release positions never decrease during a state machine's life.
//! * Only members of the electable set count towards a commit, fenced by cluster, shard and epoch.
//! * A follower appends only when its log is a prefix of its leader's history.
//! * A follower never truncates records that it knows to be safely committed, except on an
//!   operator's request.

mod commit;
mod follower;
mod fork;
mod leader;
mod policy;
mod proposals;
mod recovering;
mod rollback;
mod session;
mod shortage;

pub use commit::LocalRule;
pub use follower::{
    AfterCut, Follower, FollowerAction, FollowerCloseReason, FollowerEvent, FollowerLog,
    FollowerOptions, FollowerState, Installed,
};
pub use leader::{
    CloseReason, FollowerRow, ForgetError, Leader, LeaderAction, LeaderEvent, LeaderOptions,
    LeaderStart, LogState, RowState, SnapshotReady, SyncProgress,
};
pub use policy::{AckLevel, AckPolicy, Acks, OnLost};
pub use proposals::Proposals;
pub use recovering::{Recovering, RecoveringAction, RecoveringOptions};
pub use rollback::OwnLog;
pub use session::{
    Consistency, Decision, History, Judgement, Observed, ReadView, SessionClock, Token, TokenError,
    Verdict, decide, is_lost, judge,
};
pub use shortage::{Place, Shortage};
pub use trefoil_wire::peer::is_slot_name;

use trefoil_clock::{Epoch, Lsn};

/// The driver's id for a connection to another node. Never reused within a process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LinkId(pub u64);

/// A run: the records of one frame, which are contiguous and of one epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RunHead {
    /// The records' epoch.
    pub epoch: Epoch,
    /// The first record.
    pub first: Lsn,
    /// The number of records, at least one.
    pub count: u32,
}

impl RunHead {
    /// The last record of the run.
    #[must_use]
    pub fn last(&self) -> Lsn {
        Lsn(self.first.0.saturating_add(u64::from(self.count)).saturating_sub(1))
    }
}
