//! The leader's side of a change of the electable set or the `acks` rule (rule 10).
//!
//! As in joint consensus, the replica satisfies both the old and the new quorum from the proposal
//! until [`Action::Electable`]. An election uses whichever is committed, so it intersects every
//! commit in between.
//!
//! Each proposal carries the shard's next version, and only the first proposal with a given version
//! takes effect. The driver is notified only when the committed version and values are those of the
//! pending proposal. An abandoned proposal has that version or a lower one, so it cannot take
//! effect after the notification.

use std::collections::BTreeSet;

use trefoil_clock::{Epoch, NodeId};
use trefoil_replication::single_leader::Acks;

use super::{Action, Control, Origin, Request};
use crate::state::Granted;

/// The electable set and rule that the leader wants committed.
#[derive(Debug)]
pub(super) struct Wish {
    epoch: Epoch,
    electable: BTreeSet<NodeId>,
    acks: Acks,
    /// The version under which it was last requested.
    version: Option<u64>,
    /// The sequence number of the request in flight.
    asked: Option<u64>,
    next_ms: u64,
}

impl Wish {
    pub(super) fn new(now_ms: u64, epoch: Epoch, electable: BTreeSet<NodeId>, acks: Acks) -> Wish {
        Wish { epoch, electable, acks, version: None, asked: None, next_ms: now_ms }
    }
}

impl Control {
    pub(super) fn wish_for(&mut self, wish: Wish) {
        if let Some(mut before) = self.wish.replace(wish) {
            self.withdraw(&mut before);
        }
    }

    /// When the proposal is next sent.
    pub(super) fn wish_ms(&self) -> Option<u64> {
        self.wish.as_ref().filter(|wish| wish.asked.is_none()).map(|wish| wish.next_ms)
    }

    /// Notifies the driver if the proposal is committed, and otherwise sends it when it is due.
    pub(super) fn pursue_wish(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        let Some(mut wish) = self.wish.take() else { return };
        let Some(shard) = self.state.shards.get(&self.shard) else { return };
        let in_force = shard.epoch == wish.epoch
            && shard.granted == Granted::Yes
            && shard.leader == self.own.node;
        // A proposal for an epoch that this node has not applied yet stays pending.
        if !in_force && shard.epoch >= wish.epoch {
            self.withdraw(&mut wish);
            return;
        }
        if wish.version.is_some_and(|version| version <= shard.version) {
            if wish.version == Some(shard.version)
                && wish.electable == shard.electable
                && wish.acks == shard.acks
            {
                self.withdraw(&mut wish);
                let Wish { epoch, electable, acks, .. } = wish;
                out.push(Action::Electable { epoch, electable, acks });
                return;
            }
            // An earlier proposal has taken this version.
            self.withdraw(&mut wish);
            wish.next_ms = now_ms;
        }
        if wish.asked.is_none() && wish.next_ms <= now_ms && in_force {
            let version = self.own_shard().map_or(0, |shard| shard.version) + 1;
            let request = Request::Electable {
                epoch: wish.epoch,
                version,
                electable: wish.electable.clone(),
                acks: wish.acks,
            };
            let id = self.ask(now_ms, request, Origin::Wish);
            (wish.version, wish.asked) = (Some(version), Some(id.seq));
        } else if wish.asked.is_none() && wish.next_ms <= now_ms {
            wish.next_ms = now_ms.saturating_add(self.options.ask_ms);
        }
        self.wish = Some(wish);
    }

    fn withdraw(&mut self, wish: &mut Wish) {
        wish.version = None;
        if let Some(seq) = wish.asked.take() {
            self.asks.withdraw(seq);
        }
    }

    /// Schedules a retry of a refused proposal. A successful one is noticed when this node applies
    /// it.
    pub(super) fn on_wish_answered(&mut self, now_ms: u64, seq: u64, agreed: bool) {
        let again_ms = now_ms.saturating_add(self.options.ask_ms);
        if let Some(wish) = self.wish.as_mut().filter(|wish| wish.asked == Some(seq) && !agreed) {
            wish.asked = None;
            wish.next_ms = again_ms;
        }
    }
}
