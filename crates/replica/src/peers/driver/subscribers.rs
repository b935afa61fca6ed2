//! Runs the outbound links to other regions or leaderless nodes on the leader's peer thread.
//!
//! The region's own commit position decides which records those links may carry.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Lsn, NodeId, SortedMap};
use trefoil_log::Disk;
use trefoil_replication::leaderless::Hedges;
use trefoil_replication::multi_leader::Refusal;
use trefoil_replication::single_leader::{Acks, Leader, LinkId, RowState};
use trefoil_store::txn::KeyRequest;
use trefoil_wire::peer::{Message, RefuseReason, Subscribe};

use super::link::release_if_large;
use super::{Part, Peers};
use crate::merging::multi_leader::{
    Inspection, LogBounds, OutboundLink, RecentRecords, SendContext,
};
use crate::peers::compression::SharedBlock;

use crate::sync::lock;

/// The shortest interval between syncs requested for progress reports.
const SYNC_EVERY_MS: u64 = 1_000;
/// After this long without its lease, a leader sends subscribers off to find its successor.
const EXPIRED_MS_MAX: u64 = 1_000;

/// The peers that receive this leader's log.
pub(super) struct Subscribers<D: Disk> {
    links: SortedMap<LinkId, OutboundLink<D>>,
    sync_at_ms: u64,
    /// Links that have completed the handshake but sent no request yet.
    pub(super) unannounced: SortedMap<LinkId, NodeId>,
    hedges: Hedges,
    /// The buffer for the records of a message, kept for its capacity.
    records: Vec<u8>,
    recent: RecentRecords,
}

impl<D: Disk> Default for Subscribers<D> {
    fn default() -> Subscribers<D> {
        let (links, unannounced, hedges, recent) = Default::default();
        Subscribers { links, sync_at_ms: 0, unannounced, hedges, records: Vec::new(), recent }
    }
}

impl<D: Disk> Subscribers<D> {
    pub(super) fn len(&self) -> usize {
        self.links.len()
    }

    /// The number of links whose last poll reached the end of the log.
    pub(super) fn caught_up(&self) -> usize {
        self.links.values().filter(|it| it.sender.is_caught_up()).count()
    }
}

impl<D: Disk> Peers<D> {
    /// A node connected. Its first message shows whether it is a follower or a subscriber.
    pub(super) fn on_visitor(&mut self, link: LinkId, peer: NodeId) {
        match self.replica.topology().merges() {
            true => drop(self.subscribers.unannounced.insert(link, peer)),
            false => self.on_follower_link(link, peer),
        }
    }

    pub(super) fn on_subscribe(&mut self, link: LinkId, listen: &Subscribe<'_>) {
        let node = self.subscribers.unannounced.remove(&link);
        if node.is_some_and(|node| !self.replica.members().admits(node, listen.region)) {
            return self.refuse(link, RefuseReason::OtherCluster, &Refusal::NotMember.to_string());
        }
        // A subscriber sends nothing more, so only its next link shows that it has given one up.
        let is_replaced = |old: &&LinkId| {
            **old < link && node.is_some() && self.inbound.get(old).and_then(|it| it.peer) == node
        };
        let replaced: Vec<_> = self.subscribers.links.keys().filter(is_replaced).copied().collect();
        replaced.into_iter().for_each(|old| self.drop_link(old));
        match OutboundLink::accept(&self.replica, self.disk.clone(), listen, self.now_ms) {
            Ok(subscriber) => drop(self.subscribers.links.insert(link, subscriber)),
            Err(refusal) => self.refuse(link, RefuseReason::OtherCluster, &refusal.to_string()),
        }
    }

    pub(super) fn on_want_keys(&mut self, link: LinkId, payload: &[u8]) {
        let request = KeyRequest::of_bytes(payload).ok();
        if let Some((subscriber, request)) = self.subscribers.links.get_mut(&link).zip(request) {
            subscriber.sender.want_keys(request);
        }
    }

    pub(super) fn on_inspect(&mut self, link: LinkId, payload: &[u8]) {
        let Some(subscriber) = self.subscribers.links.get_mut(&link) else { return };
        if payload == Inspection::LIFT_LIMIT {
            subscriber.inspection.iter_mut().for_each(Inspection::lift_limit);
        } else {
            subscriber.inspection = Some(Inspection::for_peer(&self.replica.keyspace, payload));
        }
    }

    /// Works on the subscribers' queries, and sends the finished answers.
    pub(super) fn answer_inspections(&mut self) {
        let Part::Leading(leading) = &self.part else { return };
        for (link, OutboundLink { inspection, .. }) in &mut self.subscribers.links {
            let step = |it: &mut Inspection| it.step_for_peer(&self.replica, self.now_ms);
            let Some(answer) = inspection.as_mut().and_then(step) else { continue };
            *inspection = None;
            if let Some(out) = self.outbound.get_mut(link) {
                out.put_large(&leading.core.fence(), &Message::Inspect { payload: &answer });
            }
        }
    }

    pub(super) fn on_relay(&mut self, link: LinkId, regions: u64) {
        if let Some(subscriber) = self.subscribers.links.get_mut(&link) {
            subscriber.sender.relay(regions);
        }
    }

    /// Publishes the position that the acceptance of a home's change waits for.
    pub(super) fn publish_durable(&self) {
        if let (Part::Leading(leading), 1..) = (&self.part, self.replica.homes_version()) {
            let durable = durable(&leading.core, self.now_ms).min(self.replica.log.durable());
            *lock(&self.replica.homes.durable) =
                (self.replica.replication.role_generation(), durable);
        }
    }

    pub(super) fn ship_log(&mut self) {
        if self.subscribers.links.is_empty() {
            return self.subscribers.recent.stop(&self.replica.log.recent);
        }
        let merging = &self.replica.merging;
        let lapsed_ms = self.replica.control_plane.lease.expired_for_ms().unwrap_or(0);
        let leading = match &self.part {
            Part::Leading(leading) if lapsed_ms < EXPIRED_MS_MAX => leading,
            _ => {
                let links = std::mem::take(&mut self.subscribers.links);
                return links.into_keys().for_each(|link| self.turn_away(link));
            }
        };
        let Some(written) = self.replica.log.written_end() else { return };
        self.subscribers.recent.collect(&self.replica.log.recent);
        let fence = leading.core.fence();
        let commit = leading.core.commit();
        let up_to = sendable(&leading.core, self.replica.log.appended());
        let up_to = merging.limit_to_sync_barrier(&self.replica, up_to);
        let durable = durable(&leading.core, self.now_ms).min(self.replica.log.durable());
        if merging.is_awaited(self.now_ms) {
            self.replica.log.set_urgent(true);
        }
        let settings = &self.replica.settings.replication;
        // The log is retained for as long as a transfer runs.
        let transfer_bandwidth =
            if self.retains_too_much() { 0 } else { settings.move_bandwidth.load(Relaxed) };
        let mut context = SendContext {
            replica: &self.replica,
            merging,
            round: merging.begin_round(
                &self.replica,
                &mut self.subscribers.hedges,
                commit,
                self.now_ms,
            ),
            bounds: LogBounds { written: &written, up_to, durable },
            bandwidth: settings.region_bandwidth.load(Relaxed),
            transfer_bandwidth,
            now_ms: self.now_ms,
            wall_ms: (self.options.wall_ms)(),
            records: std::mem::take(&mut self.subscribers.records),
            recent: &mut self.subscribers.recent,
            compressed: SharedBlock::default(),
        };
        let (mut failed, count) = (Vec::new(), self.subscribers.links.len());
        for (at, (&link, subscriber)) in self.subscribers.links.iter_mut().enumerate() {
            context.compressed.has_next = at + 1 < count;
            let Some(out) = self.outbound.get_mut(&link) else { continue };
            match subscriber.poll(&mut context, out.unsent().len()) {
                Ok(Some(message)) => out.put_large(&fence, &Message::RecordBatch(message)),
                Ok(None) => {}
                Err(error) => failed.push((link, error)),
            }
        }
        self.subscribers.records = context.records;
        release_if_large(&mut self.subscribers.records);
        self.subscribers.recent.release(self.subscribers.links.values().map(|it| it.sender.sent()));
        self.sync_for_reports();
        for (link, error) in failed {
            tracing::warn!("cannot replicate to a peer: {error}");
            self.refuse(link, RefuseReason::Busy, &error.to_string());
            self.subscribers.links.remove(&link);
        }
    }

    fn retains_too_much(&self) -> bool {
        let log = self.log_state();
        let retained = log.end_bytes.saturating_sub(log.floor_bytes);
        retained > self.replica.settings.replication.max_retained_log.load(Relaxed)
    }

    /// With `fsync no`, nothing else would make a progress report durable.
    fn sync_for_reports(&mut self) {
        let waits = self
            .subscribers
            .links
            .values()
            .any(|subscriber| subscriber.sender.has_pending_report());
        if waits && self.now_ms >= self.subscribers.sync_at_ms {
            self.subscribers.sync_at_ms = self.now_ms + SYNC_EVERY_MS;
            self.replica.log.want_sync();
        }
    }

    /// Publishes each subscriber's backlog for REPLICATION LAG.
    pub(super) fn report_subscribers(&self) {
        let sent_bytes = |id| self.outbound.get(id).map_or(0, |out| out.total_bytes);
        let links = self.subscribers.links.iter().map(|(id, link)| (link, sent_bytes(id)));
        let age_ms = |lsn| Some(self.leader()?.age_after_ms(self.now_ms, lsn));
        self.replica.merging.report_backlogs(self.replica.log.appended(), links, age_ms);
    }

    pub(super) fn on_subscriber_gone(&mut self, link: LinkId) {
        self.subscribers.links.remove(&link);
        self.subscribers.unannounced.remove(&link);
    }

    pub(super) fn shipping_deadline(&self) -> Option<u64> {
        let more = self
            .subscribers
            .links
            .iter()
            .filter_map(|(link, it)| it.deadline(self.outbound.get(link)?.unsent().len()));
        let hedges =
            self.subscribers.hedges.deadline().filter(|_| !self.subscribers.links.is_empty());
        more.chain(hedges).min()
    }

    /// The record after which the log is retained for peers, subject to `max-retained-log`.
    pub(super) fn needed_by_members(&self) -> Option<Lsn> {
        let leads = matches!(self.part, Part::Leading(_));
        let needed = self.replica.merging.needed_after(leads, || self.retains_too_much());
        let after_state =
            self.subscribers.links.values().filter_map(|subscriber| subscriber.sender.needed());
        after_state.chain(needed).min()
    }
}

/// The newest record that peers may receive. With async acknowledgements, peers return whatever a
/// crash loses. Otherwise only committed records are sent.
fn sendable(core: &Leader, appended: Lsn) -> Lsn {
    if core.policy().acks == Acks::Async { appended } else { core.commit() }
}

/// The newest record that survives any failover: it is safely committed or, if the leader commits
/// alone, on every follower that could be elected.
fn durable(core: &Leader, now_ms: u64) -> Lsn {
    if core.policy().acks != Acks::Async && core.needed_acks() != Some(0) {
        return core.safe();
    }
    let rows = core.rows(now_ms);
    let may_lead = rows.iter().filter(|row| row.member || row.state == RowState::Streaming);
    may_lead.map(|row| row.received).min().unwrap_or(Lsn(u64::MAX)).min(core.commit())
}
