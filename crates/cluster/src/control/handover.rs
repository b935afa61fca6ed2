//! The leader's side of a planned handover: it pauses writes until the successor has caught up or
//! the time is up.
//!
//! The pause is bounded even if the Raft leader fails, because the order expires unless it is
//! repeated. Only the replica decides whether it resigns or continues, so a timeout cannot
//! contradict a resignation that has already happened.

use trefoil_clock::NodeId;

use super::{Action, Control};
use crate::message::{Handover, HandoverFailed, Message};
use crate::state::Granted;

/// An order that is not repeated for this long has been lost with its Raft leader, which otherwise
/// repeats it many times a second.
const ORDER_EXPIRY_MS: u64 = 1_000;

/// The latest handover order and its progress.
#[derive(Debug)]
pub(super) struct PendingHandover {
    order: Handover,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// Writes are paused.
    Paused { heard_ms: u64, deadline_ms: u64 },
    /// The replica has been told to resume, but may have resigned just before.
    TooLate,
    /// The replica has confirmed that it continues to lead.
    Abandoned,
}

impl Control {
    /// When the pause ends.
    pub(super) fn handover_ms(&self) -> Option<u64> {
        match self.handover.as_ref()?.stage {
            Stage::Paused { heard_ms, deadline_ms } => {
                Some(deadline_ms.min(heard_ms.saturating_add(ORDER_EXPIRY_MS)))
            }
            Stage::TooLate | Stage::Abandoned => None,
        }
    }

    pub(super) fn on_handover(
        &mut self,
        now_ms: u64,
        from: NodeId,
        order: Handover,
        out: &mut Vec<Action>,
    ) {
        let leads = self.own_shard().is_some_and(|shard| {
            (shard.epoch, shard.leader) == (order.epoch, self.own.node)
                && shard.granted == Granted::Yes
        });
        if order.shard != self.shard || !leads || self.holder.has_resigned(order.epoch) {
            return;
        }
        let deadline_ms = now_ms.saturating_add(order.within_ms);
        let is_aborted = order.within_ms == 0;
        // A leader that is deposed during a handover neither resigns nor continues.
        self.handover.take_if(|handover| handover.order.epoch != order.epoch);
        match &mut self.handover {
            Some(PendingHandover { order: last, stage }) if last.id == order.id => match stage {
                Stage::Paused { heard_ms, deadline_ms } => {
                    *heard_ms = now_ms;
                    *deadline_ms = if is_aborted { now_ms } else { *deadline_ms };
                }
                Stage::TooLate => {}
                Stage::Abandoned => self.send_handover_failed(from, order, out),
            },
            // Another order has to wait until the current one has ended.
            Some(handover) if handover.stage != Stage::Abandoned => {}
            // The abort may overtake the order, which must not start when it arrives.
            _ if is_aborted => {
                self.handover = Some(PendingHandover { order, stage: Stage::Abandoned });
                self.send_handover_failed(from, order, out);
            }
            _ => {
                let stage = Stage::Paused { heard_ms: now_ms, deadline_ms };
                self.handover = Some(PendingHandover { order, stage });
                out.push(Action::Pause { to: order.to, deadline_ms });
            }
        }
    }

    /// Tells the replica to resume writes once the time is up.
    pub(super) fn expire_handover(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        if self.handover_ms().is_some_and(|until_ms| until_ms <= now_ms) {
            self.handover.iter_mut().for_each(|handover| handover.stage = Stage::TooLate);
            out.push(Action::Resume);
        }
    }

    pub(super) fn abandon_handover(&mut self, out: &mut Vec<Action>) {
        let Some(handover) = self.handover.as_mut().filter(|it| it.stage != Stage::Abandoned)
        else {
            return;
        };
        handover.stage = Stage::Abandoned;
        let order = handover.order;
        if let Some(leader) = self.raft.leader() {
            self.send_handover_failed(leader, order, out);
        }
    }

    fn send_handover_failed(&mut self, to: NodeId, order: Handover, out: &mut Vec<Action>) {
        let Handover { shard, epoch, id, .. } = order;
        self.send(to, Message::HandoverFailed(HandoverFailed { shard, epoch, id }), out);
    }
}
