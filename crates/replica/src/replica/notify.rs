//! Delivers keyspace events to this node's subscribers and listeners.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Hlc, Lsn, RegionId};
use trefoil_config::event_classes::{BY_EVENT, BY_KEY};
use trefoil_store::crdt::Basis;

use super::Replica;
use crate::feed::notify::{Delivery, Event, Gap, Notice, SourceId, WriteId};

impl Replica {
    /// Delivers the events of the local record with this timestamp.
    pub fn notify(&self, events: Vec<Event>, stamp: Hlc, basis: Basis) {
        let member = self.topology().merges().then(|| self.members().own());
        self.notify_as(member, events, stamp, basis);
    }

    /// Delivers the events of a record that `member` wrote, or `None` in single-leader mode.
    pub(crate) fn notify_as(
        &self,
        member: Option<RegionId>,
        events: Vec<Event>,
        stamp: Hlc,
        basis: Basis,
    ) {
        let write = member.map(|member| WriteId { member, stamp: stamp.0 });
        let (flags, after) =
            (self.settings.notify.load(Relaxed), self.keyspace.sequencer().last_lsn());
        for event in events {
            let (selected, source) = (event.channels(flags), SourceId::LOCAL);
            let notice = &Notice { event, write, channels: BY_KEY | BY_EVENT };
            let delivery =
                Delivery { notice, source, after, basis, selected, goes_downstream: true };
            self.deliver_event(&delivery, selected);
        }
    }

    /// Delivers an event that another node has sent. `flags` select it for the subscribers here.
    pub fn on_notice(&self, source: SourceId, notice: &Notice, flags: u64) {
        // In single-leader mode, followers and proxies listen to each shard's leader themselves.
        let goes_downstream = self.topology().merges();
        let delivery = Delivery {
            notice,
            source,
            after: Lsn::ZERO,
            basis: Basis::Final,
            selected: 0,
            goes_downstream,
        };
        self.deliver_event(&delivery, notice.channels_for(flags));
    }

    /// Reports a gap if a correction has applied a record that was skipped, without its events.
    pub fn report_skipped_events(&self) {
        if self.keyspace.provisional().is_some_and(|it| it.undone().take_applied_skipped()) {
            self.notifier.report_gap(Gap::Raised);
        }
    }

    fn deliver_event(&self, delivery: &Delivery<'_>, channels: u64) {
        self.notifier.deliver(&*self.host, delivery, || {
            delivery.notice.event.for_each_message(channels, |channel, payload| {
                self.host.publish_event((channel, payload), delivery.after, delivery.basis);
            });
        });
    }
}
