//! Connects the replica to this node's workers and clients.

use std::sync::Arc;

use trefoil_clock::Lsn;
use trefoil_replica::feed::outbox::{Kind, Posted};
use trefoil_replica::host::{Audience, Host};
use trefoil_store::Arrival;
use trefoil_store::crdt::Basis;

use super::CrossSlotCalls;
use super::pubsub::{Hub, Taps};
use crate::mail::{Mail, Post};
use crate::monitors::Monitors;

pub(super) struct NodeHost {
    pub(super) post: Arc<dyn Post>,
    pub(super) hub: Arc<Hub>,
    pub(super) sentinel_hub: Arc<Hub>,
    pub(super) monitors: Arc<Monitors>,
    pub(super) taps: Arc<Taps>,
    pub(super) cross_slot: Arc<CrossSlotCalls>,
}

impl Host for NodeHost {
    fn wake_worker(&self, worker: usize) {
        self.post.post(worker as u32, Mail::Wake);
    }

    fn wake_waiting(&self) {
        self.post.wake_waiting();
    }

    fn wake_peers(&self) {
        self.post.wake_peers();
    }

    fn wake_control(&self) {
        self.post.wake_control();
    }

    fn stop_process(&self) {
        self.post.stop_process();
    }

    fn recent_cross_slot_call(&self) -> Option<String> {
        self.cross_slot.recent()
    }

    fn on_arrivals(&self, arrivals: Vec<Arrival>) {
        self.post.post(0, Mail::Arrived(arrivals));
    }

    fn publish(&self, kind: Kind, message: (&[u8], &[u8]), after: Lsn) -> usize {
        let (channel, payload) = message;
        let posted = || Posted { kind, channel: channel.into(), payload: payload.into(), after };
        self.taps.put(posted, None);
        self.hub.publish(&*self.post, kind, message, after)
    }

    fn publish_event(&self, message: (&[u8], &[u8]), after: Lsn, basis: Basis) {
        self.hub.publish_if_valid(&*self.post, Kind::Plain, message, after, basis);
    }

    fn publish_sentinel_event(&self, audience: Audience, message: (&[u8], &[u8])) {
        for hub in [&self.hub, &self.sentinel_hub] {
            hub.publish_to(&*self.post, audience, Kind::Plain, message, None);
        }
    }

    fn with_monitors(&self, run: &dyn Fn(bool)) {
        self.monitors.with_is_empty(run);
    }
}
