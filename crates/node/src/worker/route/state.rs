//! The router's state, and the wake-ups that it arranges for commands that wait.

use super::BarrierWait;
use super::merging::Clearance;
use super::probe_batch::ProbeBatch;
use trefoil_replica::Replica;
use trefoil_replica::single_leader::follower_view::FollowerView;
use trefoil_replica::topology::{Mode, NodeKind, Topology};

use crate::node::Node;
use crate::session::{Probe, ProbeProgress, Session};
use crate::worker::{Executor, Worker};

/// The routing steps that a kind of node takes.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Steps {
    /// The slot's shard, and then the role.
    #[default]
    SingleLeader,
    /// The key's home, the role, and on a leader the other members.
    Merging,
    /// The key's home, the proxy's own commands, the slot's shard, and then a follower's steps.
    Proxy,
    /// None: it runs only connection and server commands.
    Witness,
}

impl Steps {
    fn of(topology: Topology) -> Steps {
        match (topology.kind, topology.mode) {
            (NodeKind::Proxy, _) => Steps::Proxy,
            (NodeKind::Witness, _) => Steps::Witness,
            (_, Mode::SingleLeader) => Steps::SingleLeader,
            (_, Mode::MultiLeader | Mode::Leaderless) => Steps::Merging,
        }
    }
}

/// What a worker's router keeps between commands.
#[derive(Default)]
pub(in crate::worker) struct RoutingState {
    /// The node's topology at the start of this turn.
    pub(super) topology: Topology,
    /// Chosen again whenever `topology` has changed.
    pub(super) steps: Steps,
    /// The low bits of the role generation at the start of this turn.
    role_generation: u16,
    /// On a follower: the replication state against which this turn's reads are checked.
    pub(super) follower: FollowerView,
    /// Its progress before the turn. A command may refresh the view later.
    pub(super) probe_progress: ProbeProgress,
    pub(super) probe_batch: ProbeBatch,
    /// What the last read that was forwarded after `session-wait` had waited for.
    pub(super) overdue: Probe,
    /// Since when commands have found no leader, in Unix milliseconds.
    pub(super) unled_since_ms: Option<u64>,
    /// The step-downs as shard primary for which blocked clients have been rerouted.
    pub(super) step_downs: u64,
    /// The current command's reply will be delivered after those of the forwarded commands in
    /// flight.
    pub(super) queues_reply: bool,
    /// The value of [`trefoil_replica::single_leader::replication::Replication::changes`] before a
    /// command decided to wait for a change.
    changes_seen: Option<u64>,
    /// The same counter, read before this turn checked the role.
    pub(super) changes_before: u64,
    /// A command of this turn must be retried after a short delay.
    needs_timed_retry: bool,
    /// A command waits for a read barrier that may not have been sent.
    pub(super) awaits_barrier: bool,
    /// The barrier for which the last command has to be retried.
    pub(super) barrier_wait: Option<BarrierWait>,
    pub(in crate::worker) clearance: Clearance,
}

/// Decides where and when commands run. It writes no reply and touches no data.
pub struct Router<'w> {
    pub(super) node: &'w Node,
    pub(super) replica: &'w Replica,
    /// It has the role and the slot table that hold while the worker is in the gate, and gets the
    /// scope of the routed command.
    pub(super) executor: &'w mut Executor,
    pub(super) state: &'w mut RoutingState,
}

impl RoutingState {
    /// Whether the session's history needs no check, because this leader has already made one.
    #[inline]
    pub(in crate::worker) fn has_checked(&self, session: &Session) -> bool {
        session.history.checked_generation == self.role_generation
    }

    /// Whether commands take the steps of the merging modes.
    #[inline]
    pub(in crate::worker) fn merges(&self) -> bool {
        self.steps == Steps::Merging
    }

    pub(in crate::worker) fn queues_reply(&self) -> bool {
        self.queues_reply
    }
}

impl Worker {
    /// This worker's router.
    #[inline]
    pub fn router(&mut self) -> Router<'_> {
        let Worker { node, replica, executor, routing, .. } = self;
        Router { node, replica, executor, state: routing }
    }

    /// On a follower: the replication state against which this turn's reads are checked.
    #[must_use]
    pub fn follower(&self) -> &FollowerView {
        &self.routing.follower
    }
}

impl Router<'_> {
    /// `changes` was read before the executor read the role.
    pub(in crate::worker) fn begin_turn(&mut self, changes: u64) {
        self.state.changes_before = changes;
        let topology = self.replica.topology();
        if topology != self.state.topology {
            self.state.topology = topology;
            self.state.steps = Steps::of(topology);
        }
        self.state.role_generation = self.replica.replication.role_generation() as u16;
        if self.executor.is_following() {
            self.refresh_follower();
            // The data may have been replaced before the turn entered the gate.
            let progress = &mut self.state.probe_progress;
            progress.applied = progress.applied.min(self.state.follower.applied);
        }
        if self.state.unled_since_ms.is_some() {
            self.notice_leader();
        }
    }

    /// Rereads the state behind [`Worker::follower`].
    pub fn refresh_follower(&mut self) {
        let epoch = |view: &FollowerView| view.epochs.last().map(|entry| entry.epoch);
        let before = epoch(&self.state.follower);
        self.state.follower.refresh(self.replica);
        // The new leader may never reach the awaited record.
        if epoch(&self.state.follower) != before {
            self.state.overdue = Probe::None;
        }
    }

    /// Whether the follower has applied more since this turn's reads were checked.
    #[must_use]
    pub fn has_seen_less_than_applied(&self) -> bool {
        self.executor.is_following()
            && self.replica.keyspace.sequencer().last_lsn() > self.state.probe_progress.applied
    }

    /// Registers a command as waiting for a replication change after the start of this turn.
    pub fn expect_change(&mut self) {
        self.expect_change_since(self.state.changes_before);
    }

    /// Registers a command as waiting until
    /// [`trefoil_replica::single_leader::replication::Replication::changes`] exceeds `seen`.
    pub fn expect_change_since(&mut self, seen: u64) {
        let others = self.state.changes_seen.unwrap_or(u64::MAX);
        self.state.changes_seen = Some(seen.min(others));
    }

    /// Requests a wake-up for the commands that wait for a change, and returns whether one has
    /// happened since they decided to wait.
    ///
    /// The loop must already be marked as waiting. Otherwise the report of an older change could
    /// take the request and wake nobody, and the awaited change would then go unnoticed.
    pub fn has_missed_a_change(&mut self) -> bool {
        let Some(seen) = self.state.changes_seen.take() else { return false };
        self.replica.replication.expect_change();
        seen != self.replica.replication.changes()
    }

    /// Has the current command retried after a short time.
    pub(in crate::worker) fn retry_soon(&mut self) {
        self.state.needs_timed_retry = true;
    }

    /// Has the current command retried after a change or a short time.
    pub(in crate::worker) fn retry_later(&mut self) {
        self.expect_change();
        self.retry_soon();
    }

    pub(in crate::worker) fn take_timed_retry(&mut self) -> bool {
        std::mem::take(&mut self.state.needs_timed_retry)
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{START_MS, TestNode};

    #[test]
    fn a_change_that_is_reported_during_the_turn_does_not_take_the_request_for_a_wake_up() {
        let mut node = TestNode::with_workers(1);
        let worker = &mut node.workers[0];
        worker.begin_turn(START_MS);
        worker.router().expect_change();
        _ = worker.end_turn();
        // The worker sends its read barrier itself, and so takes a turn of the peer thread.
        worker.replica.replication.is_change_expected();
        assert!(!worker.router().has_missed_a_change());
        assert!(worker.replica.replication.is_change_expected());
    }
}
