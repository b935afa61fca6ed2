//! The leader's side of a planned handover: it pauses writes until the successor has caught up or
//! the time is up.
//!
//! The pause is bounded even if the Raft leader fails, because the order expires unless it is
//! repeated. Only the replica decides whether it resigns or continues, so a timeout cannot
//! contradict a resignation that has already happened.

use trefoil_clock::NodeId;

use super::{Action, Control};
use crate::message::{Handover, Kept, Message};
use crate::state::Granted;

/// An order that is not repeated for this long has been lost with its Raft leader, which otherwise
/// repeats it many times a second.
const FORGOTTEN_MS: u64 = 1_000;

/// The latest handover order and its progress.
#[derive(Debug)]
pub(super) struct Handing {
    order: Handover,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// Writes are paused.
    Waits { heard_ms: u64, deadline_ms: u64 },
    /// The replica has been told to resume, but may have resigned just before.
    TooLate,
    /// The replica has confirmed that it continues to lead.
    Kept,
}

impl Control {
    /// When the pause ends.
    pub(super) fn handing_ms(&self) -> Option<u64> {
        match self.handing.as_ref()?.stage {
            Stage::Waits { heard_ms, deadline_ms } => {
                Some(deadline_ms.min(heard_ms.saturating_add(FORGOTTEN_MS)))
            }
            Stage::TooLate | Stage::Kept => None,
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
        if order.shard != self.shard || !leads || self.holder.has_given_back(order.epoch) {
            return;
        }
        let deadline_ms = now_ms.saturating_add(order.within_ms);
        let is_aborted = order.within_ms == 0;
        match &mut self.handing {
            Some(Handing { order: last, stage }) if last.id == order.id => match stage {
                Stage::Waits { heard_ms, deadline_ms } => {
                    *heard_ms = now_ms;
                    *deadline_ms = if is_aborted { now_ms } else { *deadline_ms };
                }
                Stage::TooLate => {}
                Stage::Kept => self.say_kept(from, order, out),
            },
            // Another order has to wait until the current one has ended.
            Some(handing) if handing.stage != Stage::Kept => {}
            // The abort may overtake the order, which must not start when it arrives.
            _ if is_aborted => {
                self.handing = Some(Handing { order, stage: Stage::Kept });
                self.say_kept(from, order, out);
            }
            _ => {
                let stage = Stage::Waits { heard_ms: now_ms, deadline_ms };
                self.handing = Some(Handing { order, stage });
                out.push(Action::Pause { to: order.to, deadline_ms });
            }
        }
    }

    /// Tells the replica to resume writes once the time is up.
    pub(super) fn give_handover_up(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        if self.handing_ms().is_some_and(|until_ms| until_ms <= now_ms) {
            self.handing.iter_mut().for_each(|handing| handing.stage = Stage::TooLate);
            out.push(Action::Resume);
        }
    }

    pub(super) fn keep(&mut self, out: &mut Vec<Action>) {
        let Some(handing) = self.handing.as_mut().filter(|it| it.stage != Stage::Kept) else {
            return;
        };
        handing.stage = Stage::Kept;
        let order = handing.order;
        if let Some(leader) = self.raft.leader() {
            self.say_kept(leader, order, out);
        }
    }

    fn say_kept(&mut self, to: NodeId, order: Handover, out: &mut Vec<Action>) {
        let Handover { shard, epoch, id, .. } = order;
        self.send(to, Message::Kept(Kept { shard, epoch, id }), out);
    }
}
