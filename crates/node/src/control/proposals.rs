//! Passes the node's state, its proposals and its clients' requests to the control state machine.

use trefoil_clock::Epoch;
use trefoil_cluster::control::LocalReport;
use trefoil_cluster::state::{DEFAULT_KEYSPACE, Failover, ResignReason};
use trefoil_replica::control::network::ControlNetwork;
use trefoil_replica::control_plane::{Electable, Resigned};
use trefoil_replica::replication::{FollowerState, PeerCommand};

use super::{ControlDriver, ControlError};

impl<N: ControlNetwork> ControlDriver<N> {
    pub(super) fn submit_proposals(&mut self) -> Result<(), ControlError> {
        let now_ms = self.now_ms;
        let mut out = Vec::new();
        let free = self.node.settings.replication.failovers_free();
        self.control.limit_failovers(now_ms, free, &mut out);
        // This precedes the report, which shows that the node no longer leads, but not why.
        if let Some(resigned) = self.node.control_plane.proposals.take_resigned() {
            self.lease_until_ms = None;
            let Resigned { epoch, end, to, reason } = resigned;
            self.control.resign(now_ms, epoch, end, to, reason, &mut out);
        }
        let status = self.node.control_plane.proposals.standing();
        if self.node.control_plane.is_managed() {
            let report = self.local_report();
            self.control.on_local(now_ms, report, &mut out);
        } else if let Some(epoch) = status.led
            && self.committed_epoch() < epoch
        {
            self.control.advance(now_ms, epoch, &mut out);
        }
        if let Some(wanted) = self.node.control_plane.proposals.take_electable() {
            let Electable { epoch, nodes, acks } = wanted;
            self.control.propose_electable(now_ms, epoch, nodes, acks, &mut out);
        }
        if self.node.control_plane.proposals.take_handover_aborted() {
            self.control.keep_leading(now_ms, &mut out);
        }
        while let Some(queued) = self.node.control_plane.requests.take() {
            self.note_requested_policy(&queued.request);
            let id = self.control.request(now_ms, queued.request, &mut out);
            self.requests.insert(id, queued.id);
        }
        self.propose_own_policy(&mut out);
        self.execute(out)
    }

    /// The latest epoch of this node's shard in the replicated state.
    pub(super) fn committed_epoch(&self) -> Epoch {
        let shard = self.control.state().shards.get(&self.control.shard());
        shard.map_or(Epoch::default(), |shard| shard.epoch)
    }

    fn local_report(&self) -> LocalReport {
        let status = self.node.control_plane.proposals.standing();
        let followers = self.node.replication.followers();
        let caught_up =
            followers.iter().filter(|row| row.is_member && row.state == FollowerState::Streaming);
        LocalReport {
            led: status.led,
            fenced: status.fenced,
            end: status.end,
            applied: self.node.keyspace.sequencer().last_lsn(),
            whole: status.whole,
            intact: status.intact,
            healthy: self.health.is_healthy(),
            caught_up: caught_up.map(|row| row.node).collect(),
        }
    }

    /// A leader whose log or workers are stuck steps down, if a follower can take over.
    pub(super) fn resign_if_unhealthy(&mut self) {
        if let Some(reason) = self.health.check(&self.node, self.now_ms)
            && self.node.replication.is_leading()
            && self.node.control_plane.is_managed()
            && !self.is_failover_manual()
            && self.has_online_follower()
        {
            tracing::warn!("stepping down as leader: {}", describe(reason));
            self.command_peers(PeerCommand::StepDown(reason));
        }
    }

    /// Under manual failover an unhealthy leader stays, because it may still answer reads.
    fn is_failover_manual(&self) -> bool {
        let policy = self.control.state().keyspaces.get(DEFAULT_KEYSPACE);
        policy.is_some_and(|policy| policy.failover == Failover::Manual)
    }

    fn has_online_follower(&self) -> bool {
        let followers = self.node.replication.followers();
        followers.iter().any(|row| row.is_member && row.state.is_online())
    }
}

fn describe(reason: ResignReason) -> &'static str {
    match reason {
        ResignReason::SickDisk => "the write-ahead log cannot be written",
        ResignReason::StalledLoop => "a worker thread is stalled",
        ResignReason::Asked | ResignReason::Stopping | ResignReason::Unclean => {
            "a step-down was requested"
        }
    }
}
