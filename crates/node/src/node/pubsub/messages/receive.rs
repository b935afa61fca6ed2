//! Takes in the messages and acknowledgements of other processes, and detects losses.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Lsn, NodeId};
use trefoil_replica::feed::outbox::Kind;
use trefoil_replica::host::Audience;

use super::history::{Entry, Gate, RETENTION_MS, UNREAD_BYTES_MAX};
use super::{Body, Dated, Id, State};
use crate::node::Node;
use crate::node::pubsub::Neighbor;

impl Node {
    /// Keeps the new messages of a batch, and delivers them once record `after` is applied.
    pub(crate) fn receive_messages(&self, batch: Vec<Dated>, from: Neighbor, after: Lsn) {
        let is_public = [Kind::Plain, Kind::Shard].map(|kind| self.sends_to_peers(kind));
        let state = &mut *self.message_state();
        let arrived_ms = self.message_time_ms();
        let is_relayed = from != Neighbor::Follower;
        // A proxy offers a leader the shard channels of all shards.
        let checks_shard = from == Neighbor::Follower && !self.topology().is_proxy();
        let shard = self.replica.sharding.shard();
        for (message, published_ms) in batch {
            let is_former = message.body == Body::Lost && Some(published_ms) < state.moved_ms;
            if is_former || (checks_shard && !message.id.reaches(shard)) {
                continue;
            }
            let entry = Entry {
                message: Arc::clone(&message),
                published_ms,
                arrived_ms,
                is_relayed,
                is_public: is_public[message.id.kind() as usize],
                gate: Gate::Open,
            };
            if !state.history.push(entry) || !state.is_first_delivery(&message, arrived_ms) {
                continue;
            }
            if message.body == Body::Lost {
                self.on_messages_lost(published_ms);
                continue;
            }
            if state.undelivered_bytes > UNREAD_BYTES_MAX {
                state.undelivered.clear();
                state.undelivered_bytes = 0;
                self.on_messages_lost(arrived_ms);
            }
            state.undelivered_bytes += message.bytes();
            state.undelivered.push_back((after, (message, published_ms)));
        }
        self.deliver_applied(state);
        self.wake_readers(state);
    }

    pub(super) fn deliver_applied(&self, state: &mut State) {
        let is_following = !self.replica.replication.is_leading() && !self.topology().is_proxy();
        let applied = if is_following { self.replica.applier.applied() } else { Lsn(u64::MAX) };
        while let Some((_, (message, published_ms))) =
            state.undelivered.pop_front_if(|(after, _)| *after <= applied)
        {
            state.undelivered_bytes -= message.bytes();
            if let Body::Published(content) = &message.body {
                let audience = Audience::SubscribedBy(published_ms);
                let parts = (&*content.channel, &*content.payload);
                self.hub.publish_to(&*self.post, audience, content.kind(), parts, None);
            }
        }
    }

    /// Ends the wait for records beyond the log of a new leader.
    pub(crate) fn on_message_leader(&self, log_end: Lsn) {
        let state = &mut *self.message_state();
        self.notice_move(state);
        for (after, _) in &mut state.undelivered {
            *after = log_end.min(*after);
        }
    }

    /// After REPLICAOF or a cutover, neither cluster's subscribers have missed the other's past.
    pub(super) fn notice_move(&self, state: &mut State) {
        let cluster = match self.topology().is_proxy() {
            true => self.proxy_moves().into(),
            false => self.replica.replication.cluster().0,
        };
        if state.cluster.replace(cluster).is_some_and(|before| before != cluster) {
            state.moved_ms = Some(self.message_time_ms());
            state.history.forget_losses();
        }
    }

    /// Acknowledges a message that its sender may not publish.
    pub(crate) fn drop_message(&self, id: Id) {
        self.message_state().history.skip(id, self.message_time_ms());
    }

    /// Another process has these messages.
    pub(crate) fn on_messages_acknowledged(&self, has: &[Id], from: Neighbor) {
        let state = &mut *self.message_state();
        if from == Neighbor::Leader {
            state.led_ms = Some(self.message_time_ms());
        }
        for kind in [Kind::Plain, Kind::Shard] {
            if let Some(id) = has.iter().find(|id| id.origin == self.message_origin(kind)) {
                state.confirmations.acknowledge(kind, id.number);
            }
        }
        self.release_publishers(state);
    }

    /// A peer is running. If it has restarted, the messages that it alone had are lost.
    pub(crate) fn on_message_peer(&self, peer: NodeId, origin: u64, is_sole_holder: bool) {
        let state = &mut *self.message_state();
        let now_ms = self.message_time_ms();
        if state.sole_holders.remove(&peer).is_some_and(|(before, _)| before != origin) {
            self.on_messages_lost(now_ms);
            self.report_loss(state, now_ms);
        }
        if is_sole_holder {
            state.sole_holders.insert(peer, (origin, now_ms));
        }
    }

    /// Counts the messages of a process that has been silent for the retention time as lost.
    pub(super) fn give_up_absent(&self, state: &mut State, now_ms: i64) {
        let is_absent = |heard_ms: i64| now_ms > heard_ms + RETENTION_MS;
        if self.replica.replication.is_leading() {
            state.led_ms = None;
        } else {
            state.sole_holders.clear();
        }
        if state.led_ms.take_if(|at_ms| is_absent(*at_ms)).is_some() {
            self.on_messages_lost(now_ms);
        }
        let before = state.sole_holders.len();
        state.sole_holders.retain(|_, (_, heard_ms)| !is_absent(*heard_ms));
        if state.sole_holders.len() < before {
            self.on_messages_lost(now_ms);
            self.report_loss(state, now_ms);
        }
    }

    /// Has the workers close the connections that had subscribed by this time.
    pub(super) fn on_messages_lost(&self, published_ms: i64) {
        self.messages.lost_before_ms.fetch_max(published_ms + 1, Relaxed);
    }
}
