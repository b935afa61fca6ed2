//! Lets a command that waits for a read barrier or a read index stay parked, instead of being
//! parsed and routed again in every turn.

use super::Router;
use super::merging::QuorumWait;
use crate::session::Probe;

/// Such a command is routed again in the first turn after this long, whatever has happened.
const RETRY_MS: u64 = 10;

/// What a parked command waits for.
#[derive(Clone, Copy)]
pub(crate) struct BarrierWait {
    barrier: Barrier,
    /// When the command was last routed, in Unix milliseconds, and in which role.
    tried_ms: u64,
    role_generation: u64,
}

#[derive(Clone, Copy)]
pub(super) enum Barrier {
    Quorum(QuorumWait),
    ReadIndex(Probe),
}

impl Router<'_> {
    /// Notes why the current command has to be retried.
    pub(super) fn wait_for(&mut self, barrier: Barrier) {
        self.state.barrier_wait = Some(BarrierWait {
            barrier,
            tried_ms: self.executor.now_ms(),
            role_generation: self.replica.replication.role_generation(),
        });
    }

    /// Takes the reason why the last command has to be retried, if that is a barrier.
    pub(crate) fn take_barrier_wait(&mut self) -> Option<BarrierWait> {
        self.state.barrier_wait.take()
    }

    /// Whether a retry of the command would only wait again. If so, it arranges another wake-up.
    pub(crate) fn keeps_waiting(&mut self, wait: &BarrierWait) -> bool {
        let keeps_waiting = self.executor.now_ms().abs_diff(wait.tried_ms) < RETRY_MS
            && wait.role_generation == self.replica.replication.role_generation()
            && match wait.barrier {
                Barrier::Quorum(quorum) => self.keeps_waiting_for_quorum(quorum),
                Barrier::ReadIndex(probe) => probe.after(self.state.probe_progress) == probe,
            };
        if keeps_waiting {
            self.expect_change();
        }
        keeps_waiting
    }
}
