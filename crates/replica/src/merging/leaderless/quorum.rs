//! Feeds link events to the quorum core and wakes the threads that its actions name.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Epoch, Lsn, Position, RegionId, Shards};
use trefoil_replication::leaderless::{
    Delivered, Hedges, LocalLog, Quorum, QuorumAction, Round, RoundInput,
};
use trefoil_replication::multi_leader::CausalDelivery;
use trefoil_store::crdt::Provisional;
use trefoil_wire::peer::RecordBatch;

use crate::merging::state::Merging;
use crate::replica::Replica;
use crate::storage::wal::LogHealth;
use crate::sync::lock;

impl Merging {
    /// Runs one event, and executes its actions after unlocking the core.
    pub(crate) fn drive_quorum(
        &self,
        replica: &Replica,
        event: impl FnOnce(&mut Quorum, &mut Vec<QuorumAction>),
    ) {
        let (mut actions, mut sends) = (Vec::new(), false);
        event(&mut self.quorum_core(), &mut actions);
        for action in actions {
            match action {
                QuorumAction::ReleaseReplies => replica.host.wake_waiting(),
                QuorumAction::ResumeReads => replica.resume_reads(),
                QuorumAction::Send => sends = true,
                // If the record is not logged yet, the log thread wakes the sender.
                QuorumAction::AcknowledgeAfter(lsn) => sends |= lsn <= replica.acknowledged(),
            }
        }
        if sends {
            replica.host.wake_peers();
        }
    }

    pub(crate) fn on_header(&self, replica: &Replica, peer: RegionId, message: &RecordBatch<'_>) {
        self.quorum.require_acks(replica.settings.replication.write_quorum.load(Relaxed));
        let last = || replica.keyspace.sequencer().last_lsn();
        let log = LocalLog {
            end: replica.acknowledged(),
            epoch: replica.replication.epoch(),
            last: &last,
            steady_ms: replica.control_plane.lease.now_ms(),
        };
        let clock_lead_ms = lock(&self.clock_skew).peer_ahead_ms(peer);
        self.drive_quorum(replica, |core, out| {
            core.primaries.on_clock_lead(peer, clock_lead_ms);
            core.on_message(peer, message, &log, out);
            self.confirm_provisional(replica, core, out);
        });
        replica.provisional().set_shared(self.map().is_fully_replicated());
    }

    /// All records of a message were delivered. `epoch` is the sender's.
    pub fn on_delivered(
        &self,
        replica: &Replica,
        link: &CausalDelivery,
        epoch: Epoch,
        message: &RecordBatch<'_>,
    ) {
        let mut core = self.quorum_core();
        if !message.wants_ack && !core.has_delivered() && !core.is_new_response(link.peer, message)
        {
            return;
        }
        if message.wants_ack || message.answered_barrier > 0 {
            let delivered = Delivered {
                at: Position {
                    epoch,
                    lsn: if message.wants_ack { message.end } else { Lsn::ZERO },
                },
                clock: link.sender_clock().cloned().unwrap_or_default(),
                answers: message.answered_barrier,
                leases: Shards::of_bits(message.granted_leases),
                doubts: Shards::of_bits(message.doubts),
            };
            core.on_delivered(link.peer, delivered);
        }
        drop(core);
        let (clock, merged) = replica.keyspace.clock_and_last_merged();
        // Read after the clock: anything else that it covers holds this lock until it is queued.
        let merged = merged.max(self.merge_locks.beside_lanes().last);
        let steady_ms = replica.control_plane.lease.now_ms();
        self.drive_quorum(replica, |core, out| core.on_merged(&clock, merged, steady_ms, out));
    }

    /// Starts a round of messages.
    pub(crate) fn begin_round(
        &self,
        replica: &Replica,
        hedges: &mut Hedges,
        commit: Lsn,
        now_ms: u64,
    ) -> Round {
        let mut written = replica.keyspace.written();
        let provisional =
            replica.keyspace.provisional().map_or(Shards::NONE, Provisional::unconfirmed);
        if !provisional.is_empty() {
            let core = self.quorum_core();
            replica.provisional().read(|list| {
                provisional
                    .iter()
                    .for_each(|it| written.raise(it, core.primaries.awaited(it, list)));
            });
        }
        let input = RoundInput {
            now_ms,
            steady_ms: replica.control_plane.lease.now_ms(),
            commit,
            written,
            provisional,
            stored: replica.keyspace.holdings().map_or(Shards::COMMON, |owned| owned.serves),
            may_answer: replica.control_plane.lease.holds(),
        };
        // A drained node gives up its primary roles and forwarded commands in the same way.
        let is_stalled = replica.vitals.is_stalled()
            || replica.vitals.drain().is_some()
            || self.is_blocked_by_doubt(replica)
            || self.quorum.is_barrier_overdue(replica.quorums().reads)
            || replica.log.health() != LogHealth::Writing;
        let mut core = self.quorum_core();
        let sends_barriers = replica.quorums().reads > 1 || core.primaries.has_majority_home();
        let has_backlog = sends_barriers && core.poll_backlog(input.steady_ms);
        core.primaries.is_stalled =
            is_stalled || has_backlog || core.primaries.is_blocked(input.steady_ms);
        Round::begin(&mut core, hedges, input)
    }
}

impl Replica {
    /// Retries the commands that wait for remote records or responses.
    pub(crate) fn resume_reads(&self) {
        self.replication.note_change();
        if self.replication.is_change_expected() {
            self.host.wake_waiting();
        }
    }
}
