//! Runs the watchdog, adds the control plane's own problems, and resigns when this node is stuck.

use trefoil_clock::NodeId;
use trefoil_cluster::control::JoinRefused;
use trefoil_cluster::state::{DEFAULT_KEYSPACE, Failover, ResignReason};
use trefoil_gossip::{DiskHealth, MemberState};
use trefoil_replica::control::network::ControlNetwork;
use trefoil_replica::health::problems::slow_for_timers;
use trefoil_replica::health::readiness::readiness;
use trefoil_replica::health::{Cause, Problem};
use trefoil_replication::single_leader::Acks;

use super::{ControlDriver, ControlError};

/// The shortest time between two samples.
const SAMPLE_MS: u64 = 40;
/// A sync of the control log that takes this long, under the default `failover-timeout`, is
/// stalled.
const CONTROL_LOG_MS: u64 = 3_000;
/// The shortest time between two warnings that the timers do not fit.
const WARNING_MS: u64 = 600_000;

impl<N: ControlNetwork> ControlDriver<N> {
    pub(super) fn check_health(&mut self) -> Result<(), ControlError> {
        if self.now_ms < self.sample_at_ms {
            return Ok(());
        }
        self.sample_at_ms = self.now_ms + SAMPLE_MS;
        self.check_decommission();
        let problems = self.membership_problem().into_iter().chain(self.control_log_problem());
        let copy = self.control.running_copy(self.now_ms);
        let problems = problems.chain(copy.map(|it| Cause::OldCopy.because(it.to_string())));
        self.watchdog.sample(&self.node.replica, self.now_ms, problems.collect());
        if self.now_ms >= self.warn_at_ms
            && let Some(problem) = slow_for_timers(&self.node.replica)
        {
            self.warn_at_ms = self.now_ms + WARNING_MS;
            tracing::warn!("{problem}; {}", problem.cause.advice());
        }
        self.resign_if_unfit()
    }

    /// Whether this node's threads and its disk allow it to lead.
    pub(super) fn is_fit(&self) -> bool {
        !self.node.replica.vitals.is_stalled() && !self.watchdog.is_log_failing()
    }

    /// Why this process takes no part in its cluster.
    fn membership_problem(&self) -> Option<Problem> {
        let has_no_leader = || {
            let view = self.node.replica.control_plane.view();
            view.is_some_and(|view| view.state.is_managed() && view.raft_leader.is_none())
        };
        match (&self.halted, self.control.refusal()) {
            (Some(event), _) => Some(Cause::Rejected.because(event.to_string())),
            (_, Some(why @ JoinRefused::Removed)) => Some(Cause::Removed.because(why.to_string())),
            (_, Some(why)) => Some(Cause::Rejected.because(why.to_string())),
            _ if self.control.is_joining() => Some(self.discovery.problem(&self.network)),
            _ if has_no_leader() => Some(Cause::PeerRefused.because(self.network.refusal()?)),
            _ => None,
        }
    }

    fn control_log_problem(&self) -> Option<Problem> {
        let ms = self.control.unsynced_ms(self.now_ms);
        let text = || format!("the control log has not been synced for {} s", ms / 1_000);
        (ms >= self.control.state().timers.scale(CONTROL_LOG_MS))
            .then(|| Cause::ControlLogStalled.because(text()))
    }

    /// Gives up the lease, if a follower can take over. That needs no help from the threads that
    /// may be stuck, because no reply leaves without the lease.
    fn resign_if_unfit(&mut self) -> Result<(), ControlError> {
        let (node, status) = (&self.node, self.node.replica.control_plane.proposals.standing());
        let has_lease = self.lease_until_ms.is_some_and(|until_ms| until_ms > 0);
        let is_current = |epoch: &_| *epoch == self.committed_epoch();
        let Some(epoch) = status.led.filter(is_current) else { return Ok(()) };
        if self.is_fit() || !has_lease || !self.may_fail_over() {
            return Ok(());
        }
        let Err(problem) = readiness(&node.replica) else { return Ok(()) };
        // Its own vote would have to reach the disk that hangs.
        if matches!(problem.cause, Cause::DiskStalled | Cause::ControlLogStalled)
            && !self.have_others_a_majority()
        {
            return Ok(());
        }
        tracing::warn!("stepping down as leader: {problem}");
        let reason = match problem.cause {
            Cause::DiskStalled | Cause::LogFailed => ResignReason::SickDisk,
            _ => ResignReason::StalledLoop,
        };
        node.replica.control_plane.lease.end();
        let mut out = Vec::new();
        self.control.resign(self.now_ms, epoch, status.end, None, reason, &mut out);
        self.execute(out)
    }

    /// Whether an election would succeed. Otherwise an unfit leader stays, because it may still
    /// serve some clients.
    fn may_fail_over(&self) -> bool {
        let state = self.control.state();
        let policy = state.keyspaces.get(DEFAULT_KEYSPACE);
        let Some(shard) = state.shards.get(&self.control.shard()) else { return false };
        let followers = self.node.replica.replication.followers();
        let online = followers.iter().filter(|row| row.state.is_online()).map(|row| row.node);
        let online: Vec<_> = online.filter(|node| shard.electable.contains(node)).collect();
        // A node whose threads run reports its own log too.
        let reports = |node| {
            online.contains(&node)
                || node == self.own.node && !self.node.replica.vitals.is_stalled()
        };
        let has_reports = match shard.acks {
            Acks::Async => 2 * online.len() >= shard.electable.len() - 1,
            _ => state.is_election_quorum(shard, reports),
        };
        state.is_managed()
            && policy.is_some_and(|policy| policy.failover == Failover::Automatic)
            && has_reports
            && online.iter().any(|&it| state.may_succeed(self.own.node, it) && self.is_fitter(it))
    }

    /// Whether a majority of the voters remains without this node and those that are down.
    fn have_others_a_majority(&self) -> bool {
        let Some(view) = self.node.replica.control_plane.view() else { return false };
        let is_up = |node: &&NodeId| {
            let row = self.gossip.as_ref().and_then(|gossip| gossip.member(**node));
            **node != self.own.node
                && row.is_none_or(|it| !matches!(it.state, MemberState::Down | MemberState::Left))
        };
        2 * view.voters.iter().filter(is_up).count() > view.voters.len()
    }

    /// Whether a follower would be a better leader than this unfit node. If all disks are full, the
    /// leadership must not go round: reads, and the commands that free space, need a leader.
    fn is_fitter(&self, node: NodeId) -> bool {
        let row = self.gossip.as_ref().and_then(|gossip| gossip.member(node));
        self.node.replica.vitals.is_stalled()
            || row
                .and_then(|row| row.record)
                .is_none_or(|it| it.metadata.disk != DiskHealth::Failing)
    }
}
