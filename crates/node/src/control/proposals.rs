//! Passes the node's state, its proposals and its clients' requests to the control state machine.

use trefoil_clock::Epoch;
use trefoil_cluster::control::LocalReport;
use trefoil_replica::control::network::ControlNetwork;
use trefoil_replica::control::state::{Electable, Resigned};
use trefoil_replica::single_leader::replication::{FollowerState, Role};

use super::{ControlDriver, ControlError};

impl<N: ControlNetwork> ControlDriver<N> {
    pub(super) fn submit_proposals(&mut self) -> Result<(), ControlError> {
        let now_ms = self.now_ms;
        let mut out = Vec::new();
        let free = self.node.replica.settings.replication.failovers_free();
        self.control.limit_failovers(now_ms, free, &mut out);
        // This precedes the report, which shows that the node no longer leads, but not why.
        if let Some(resigned) = self.node.replica.control_plane.proposals.take_resigned() {
            self.lease_until_ms = None;
            let Resigned { epoch, end, to, reason } = resigned;
            self.control.resign(now_ms, epoch, end, to, reason, &mut out);
        }
        let status = self.node.replica.control_plane.proposals.standing();
        if self.node.topology().is_managed() {
            let report = self.local_report();
            self.control.on_local(now_ms, report, &mut out);
        } else if let Some(epoch) = status.led
            && self.committed_epoch() < epoch
        {
            self.control.advance(now_ms, epoch, &mut out);
        }
        if let Some(wanted) = self.node.replica.control_plane.proposals.take_electable() {
            let Electable { epoch, nodes, acks } = wanted;
            self.control.propose_electable(now_ms, epoch, nodes, acks, &mut out);
        }
        if self.node.replica.control_plane.proposals.take_handover_aborted() {
            self.control.keep_leading(now_ms, &mut out);
        }
        while let Some(queued) = self.node.replica.control_plane.requests.take() {
            self.note_requested_policy(&queued.request);
            let id = self.control.request(now_ms, queued.request, &mut out);
            self.requests.insert(id, queued.id);
        }
        self.propose_own_policy(&mut out);
        self.propose_own_record(&mut out);
        self.propose_inherited_policy(&mut out);
        self.execute(out)
    }

    /// The latest epoch of this node's shard in the replicated state.
    pub(super) fn committed_epoch(&self) -> Epoch {
        let shard = self.control.state().shards.get(&self.control.shard());
        shard.map_or(Epoch::default(), |shard| shard.epoch)
    }

    fn local_report(&self) -> LocalReport {
        let status = self.node.replica.control_plane.proposals.standing();
        let followers = self.node.replica.replication.followers();
        let caught_up =
            followers.iter().filter(|row| row.is_member && row.state == FollowerState::Streaming);
        LocalReport {
            led: status.led,
            fenced: status.fenced,
            end: status.end,
            applied: self.node.replica.keyspace.sequencer().last_lsn(),
            whole: status.whole,
            intact: status.intact,
            healthy: self.is_fit(),
            is_link_silent: self.node.replica.replication.role() == Role::Following
                && self.node.replica.vitals.is_leader_silent(),
            caught_up: caught_up.map(|row| row.node).collect(),
        }
    }
}
