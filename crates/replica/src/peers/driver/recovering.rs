//! Leader recovery: after a crash, fetches missing records from followers before a new epoch.

use std::sync::Arc;

use trefoil_clock::{Epoch, Lsn, NodeId};
use trefoil_log::Disk;
use trefoil_replication::single_leader::{
    Acks, LinkId, OnLost, Recovering, RecoveringAction, RecoveringOptions,
};
use trefoil_wire::peer::{Fence, Message};

use super::following::{heads, received};
use super::{Part, Peers};
use crate::single_leader::replication::Role;
use crate::storage::data_dir::{LOG_SHORTENED, SHARD, awaits_promotion};

/// How long to wait for all members under `async`.
const ASYNC_WAIT_MS: u64 = 3_000;

const PROMOTION_ADVICE: &str = "if they cannot supply them, run REPLICAOF NO ONE on the most \
    advanced follower, not on this node, and point the other nodes at it";

/// The state of a leader's recovery.
pub(super) struct RecoveryDriver {
    core: Recovering,
    /// The last epoch in the log, if the followers have every write that it acknowledged.
    lossless_from: Option<Epoch>,
}

impl RecoveryDriver {
    pub(super) fn deadline(&self) -> Option<u64> {
        self.core.deadline()
    }

    /// Where the log will end once all pulled records are written.
    pub(super) fn end(&self) -> Lsn {
        self.core.end().lsn
    }
}

impl<D: Disk> Peers<D> {
    pub(super) fn awaits_promotion(&self) -> bool {
        awaits_promotion(&self.disk, &self.members, self.policy().acks)
    }

    pub(super) fn await_promotion(&mut self) {
        tracing::warn!(
            "the log was damaged, and this node knows no follower to recover it from: run \
             REPLICAOF NO ONE on the most advanced node, and point the other nodes at it"
        );
        self.depose(Epoch::default());
        self.advance_transition();
    }

    pub(super) fn begin_recovering(&mut self) {
        let identity = self.replica.replication.identity();
        let epochs = self.replica.replication.epochs();
        let end = epochs.position(self.log_end());
        let leader = super::leading::leader_options(&self.replica, identity);
        let options = RecoveringOptions {
            node: identity.node,
            cluster: identity.cluster,
            shard: SHARD,
            members: self.members.nodes.clone(),
            acks: self.members.acks,
            async_wait_ms: ASYNC_WAIT_MS,
            heartbeat_ms: leader.heartbeat_ms,
            link_timeout_ms: leader.link_timeout_ms,
        };
        let is_shortened = self.disk.open(LOG_SHORTENED).is_ok();
        let (cause, advice) = match is_shortened {
            true => ("the log was damaged", PROMOTION_ADVICE),
            false => (
                "the last shutdown was not clean",
                "REPLICAOF NO ONE resumes at once with only the local data",
            ),
        };
        tracing::warn!(
            "{cause}: checking {} members for newer records before resuming as leader ({advice})",
            self.members.nodes.len()
        );
        self.replica.replication.set_members(self.members.nodes.clone());
        Peers::<D>::publish_role(&self.replica, Role::Recovering);
        self.replica.log.set_needed_after(Some(self.log_state().floor));
        self.replica.log.set_epochs(epochs.clone());
        self.replica.log.set_urgent(true);
        self.replica.applier.resume();
        let is_synchronous =
            self.members.acks != Acks::Async && self.policy().on_lost != OnLost::Degrade;
        let lossless_from = epochs.last().map(|last| last.epoch).filter(|_| is_synchronous);
        let mut out = Vec::new();
        let mut core = Recovering::new(options, end, epochs, self.now_ms, &mut out);
        if is_shortened {
            core.require_intact_reports();
        }
        self.part = Part::Recovering(Box::new(RecoveryDriver { core, lossless_from }));
        self.gather(None, |_, _, actions| actions.append(&mut out));
    }

    /// Leads with the local log, without waiting for the followers' records.
    pub(super) fn force_recovery(&mut self) {
        if let Part::Recovering(gathering) = &mut self.part {
            gathering.lossless_from = None;
        }
        self.gather(None, |core, _, out| core.force(out));
    }

    pub(super) fn gather(
        &mut self,
        current: Option<&Message<'_>>,
        event: impl FnOnce(&mut Recovering, u64, &mut Vec<RecoveringAction>),
    ) {
        let mut actions = Vec::new();
        let Part::Recovering(gathering) = &mut self.part else { return };
        event(&mut gathering.core, self.now_ms, &mut actions);
        let lossless_from = gathering.lossless_from;
        for action in actions {
            match action {
                RecoveringAction::Send { link, message } => {
                    let Part::Recovering(gathering) = &self.part else { return };
                    let fence = gathering.core.fence();
                    if let Some(out) = self.outbound.get_mut(&link) {
                        out.put(&fence, &message);
                    }
                }
                RecoveringAction::Append { last } => {
                    if let Some(Message::Append(append)) = current {
                        let received = Arc::new(received(append.runs));
                        self.replica.log.push_received(Arc::clone(&received));
                        self.replica.applier.push(received);
                        self.replica.applier.set_commit(last);
                    }
                }
                RecoveringAction::Close { link } => {
                    if let Some(out) = self.outbound.get_mut(&link) {
                        out.close();
                    }
                }
                RecoveringAction::StepDown { epoch } if self.disk.open(LOG_SHORTENED).is_ok() => {
                    tracing::warn!(
                        "the damaged log lacks epoch {epoch}, so the group needs another leader: \
                         promote the most advanced follower, and point the other nodes at it"
                    );
                    self.depose(epoch);
                }
                RecoveringAction::StepDown { epoch } => {
                    tracing::warn!(
                        "members report another leader in epoch {epoch}: point this node at it \
                         with REPLICAOF host port. If this node was that leader and its directory \
                         is an older copy, promote the most advanced follower first"
                    );
                    self.depose(epoch);
                }
                RecoveringAction::Lead { epoch } => {
                    let epochs = lossless_from.map(|from| from..epoch);
                    self.replica.replication.set_lossless_recovery(epochs);
                    self.begin_lead(epoch);
                }
            }
        }
    }

    pub(super) fn on_reporter_link(&mut self, link: LinkId, peer: NodeId) {
        self.gather(None, |core, now_ms, out| core.on_link(now_ms, link, peer, out));
    }

    pub(super) fn on_reporter_message(
        &mut self,
        link: LinkId,
        fence: &Fence,
        message: &Message<'_>,
    ) {
        let runs = match message {
            Message::Append(append) => heads(append.runs),
            _ => Some(Vec::new()),
        };
        let Some(runs) = runs else {
            if let Some(out) = self.outbound.get_mut(&link) {
                out.close();
            }
            return;
        };
        let has_forked = self.hidden_fork(fence, message).is_some();
        self.gather(Some(message), |core, now_ms, out| {
            if has_forked {
                core.on_hidden_fork(link, out);
            }
            core.on_message(now_ms, link, fence, message, &runs, out);
        });
    }

    pub(super) fn on_reporter_gone(&mut self, link: LinkId) {
        self.gather(None, |core, now_ms, out| core.on_link_down(now_ms, link, out));
    }

    pub(super) fn on_recovering_timeout(&mut self) {
        let Part::Recovering(gathering) = &self.part else { return };
        if gathering.core.deadline().is_some_and(|deadline| deadline <= self.now_ms) {
            self.gather(None, |core, now_ms, out| core.on_timeout(now_ms, out));
        }
    }

    /// Does nothing: the recovery state machine already counts the records that it fetched.
    pub(super) fn update_recovery_progress(&mut self) {}
}
