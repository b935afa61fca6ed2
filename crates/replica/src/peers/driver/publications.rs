//! Sends pub/sub messages to followers.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Lsn;
use trefoil_log::Disk;
use trefoil_replication::single_leader::LinkId;
use trefoil_wire::peer::{Message, Publish};

use super::Peers;
use crate::feed::outbox::Kind;

/// A link with this many unsent bytes gets no more messages.
const UNSENT_MAX: usize = 32 << 20;

impl<D: Disk> Peers<D> {
    /// Sends the leader's queued messages to the followers on `links`.
    pub(super) fn send_publications(&mut self, links: &[LinkId]) {
        self.replica.outbox.set_wanted(!links.is_empty());
        while let Some((posted, origin)) = self.replica.outbox.take_with_origin(Lsn(u64::MAX)) {
            // The origin has delivered the message already, but may have to relay it, or get it
            // relayed.
            let view = origin.and_then(|_| self.replica.control_plane.view());
            let has_relays =
                view.is_some_and(|it| it.state.read_replicas_of(it.shard).next().is_some());
            let publish = Publish {
                after: posted.after,
                sharded: posted.kind == Kind::Shard,
                origin: origin.filter(|_| has_relays),
                channel: &posted.channel,
                payload: &posted.payload,
            };
            for link in links {
                let peer = self.inbound.get(link).and_then(|inbound| inbound.peer);
                if has_relays || origin.is_none() || peer != origin {
                    self.put_publication(*link, publish);
                }
            }
        }
    }

    pub(super) fn put_publication(&mut self, link: LinkId, publish: Publish<'_>) {
        let Some((sender, out)) = self.part.sender().zip(self.outbound.get_mut(&link)) else {
            return;
        };
        if out.unsent().len() < UNSENT_MAX {
            out.put_large(&sender.core.fence(), &Message::Publish(publish));
        } else {
            self.replica.outbox.dropped.fetch_add(1, Relaxed);
        }
    }
}
