//! The ways in which a slot driver waits: for a local condition, or for the control plane.

use trefoil_cluster::control::Request;
use trefoil_cluster::state::{Migration, ShardCommand};

use crate::replica::Replica;

pub(super) const SECOND_US: u64 = 1_000_000;
/// The limits on the interval at which a driver checks the gate, the log or its followers.
pub(super) const POLL_MIN_US: u64 = 200;
pub(super) const POLL_MAX_US: u64 = 5_000;
/// The interval at which a driver checks its role while nothing else happens.
pub(super) const IDLE_POLL_US: u64 = 50_000;
const PROPOSAL_POLL_US: u64 = 100_000;

/// The reason why an action has not been done.
#[derive(Debug)]
pub(super) enum Halt {
    /// It should be tried again at this uptime, or after an event.
    Until(u64),
    /// It has failed. The text is for the operator.
    Failed(String),
}

pub(super) fn failed(reason: impl ToString) -> Halt {
    Halt::Failed(reason.to_string())
}

/// Limits the time for which a driver polls a condition.
#[derive(Default)]
pub(super) struct Timer {
    since_us: Option<u64>,
}

impl Timer {
    /// Succeeds if `is_done`, which resets the timer. Fails with `obstacle` after `timeout_us`.
    pub(super) fn wait_for(
        &mut self,
        is_done: bool,
        now_us: u64,
        timeout_us: u64,
        obstacle: &str,
    ) -> Result<(), Halt> {
        if is_done {
            self.since_us = None;
            return Ok(());
        }
        let waited_us = now_us.saturating_sub(*self.since_us.get_or_insert(now_us));
        if waited_us >= timeout_us {
            return Err(failed(obstacle));
        }
        Err(Halt::Until(now_us + (waited_us / 16).clamp(POLL_MIN_US, POLL_MAX_US)))
    }
}

/// The outcome of a migration. Its driver proposes it until the migration is over.
pub(super) struct Proposal {
    outcome: ShardCommand,
    /// The id of the request that the control plane has not answered.
    request: Option<u64>,
    retry_at_us: u64,
}

impl Proposal {
    pub(super) fn commit(migration: &Migration) -> Proposal {
        Proposal { outcome: ShardCommand::Commit(migration.id), request: None, retry_at_us: 0 }
    }

    pub(super) fn abort(migration: &Migration, reason: String) -> Proposal {
        let outcome = ShardCommand::Abort(migration.id, reason);
        Proposal { outcome, request: None, retry_at_us: 0 }
    }

    /// Proposes the outcome unless a request is pending, and returns the next deadline.
    pub(super) fn step(&mut self, replica: &Replica, now_us: u64) -> u64 {
        if self.retry_at_us <= now_us {
            self.retry_at_us = now_us + PROPOSAL_POLL_US;
            let requests = &replica.control_plane.requests;
            if self.request.is_none_or(|id| requests.fetch(id).is_some()) {
                self.request = requests.ask(Request::Shards(self.outcome.clone()));
                replica.host.wake_control();
            }
        }
        self.retry_at_us
    }
}
