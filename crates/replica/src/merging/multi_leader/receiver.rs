//! The life of an inbound link: subscribing, receiving messages and disconnecting.

use std::mem::take;

use trefoil_clock::{RegionId, Shards};
use trefoil_replication::multi_leader::{CausalDelivery, RemoteRun, Subscription, mask_bit};
use trefoil_store::crdt::Conflict;
use trefoil_store::record::DecodeError;
use trefoil_store::txn::{KeyRequest, OutgoingSample};
use trefoil_wire::peer::RecordBatch;

use super::Delivery;
use crate::feed::outbox::{CONFLICTS_CHANNEL, Kind};
use crate::merging::state::{Counts, Merger, Merging};
use crate::replica::Replica;
use crate::sync::{MutexGuard, lock};

impl Merging {
    /// The subscription that the link from a peer should have now. That peer also relays the
    /// records of members that are unreachable or busy copying shards here.
    #[must_use]
    pub fn subscription(
        &self,
        replica: &Replica,
        from: RegionId,
        wall_ms: u64,
    ) -> Option<Subscription> {
        let standing = replica.keyspace.standing()?;
        // Under live membership a retired id may share its bit, and the member list names it
        // anyway.
        let is_unreachable = |peer: &RegionId| match self.map().is_gone(*peer) {
            true => !self.map().is_live(),
            false => self.is_away(*peer, wall_ms) || self.is_passed_over(replica, *peer),
        };
        // Either end may have lost its own records in a crash and got them back as remote ones.
        let always = [self.map().own(), from];
        let ((shards, takes), departures, donor) = match self.map().copies() {
            None => ((Shards::ALL, Shards::NONE), 0, None),
            Some(_) => {
                let rebalancer = &self.merge_locks.beside_lanes().rebalancer;
                (
                    rebalancer.subscription(from, standing.holdings),
                    rebalancer.departures(),
                    rebalancer.donor(),
                )
            }
        };
        let relayed = self.map().all().filter(is_unreachable).chain(always).chain(donor);
        let relays = relayed.fold(0, |relays, peer| relays | mask_bit(peer));
        let serves = shards.without(takes).without(standing.holdings.keeps);
        Some(Subscription { origin: standing.origin, relays, shards, serves, takes, departures })
    }

    /// Whether a state transfer from `peer` has partly arrived.
    #[must_use]
    pub fn is_transferring(&self, peer: RegionId) -> bool {
        self.merge_locks.beside_lanes().rebalancer.is_transferring(peer)
    }

    /// A message arrived. Called before [`Merging::deliver`].
    pub fn on_message(
        &self,
        replica: &Replica,
        peer: RegionId,
        message: &RecordBatch<'_>,
        wall_ms: u64,
    ) {
        lock(&self.clock_skew).on_message(wall_ms, peer, message);
        lock(&self.links).entry(peer).or_default().on_peer_stamp(message.sent_ms, wall_ms);
        self.on_header(replica, peer, message);
    }

    /// Merges a slice of `records` and advances past it. The caller must then have the log queue
    /// written.
    ///
    /// # Errors
    /// A record is malformed, and the link must be closed.
    pub fn deliver(
        &self,
        replica: &Replica,
        link: &mut CausalDelivery,
        records: &mut &[u8],
        wall_ms: u64,
    ) -> Result<Delivery, DecodeError> {
        let (mut merger, delivery) = self.merge_slice(replica, link, records, wall_ms);
        let counts = take(&mut merger.counts);
        if take(&mut merger.has_ownership_changed) {
            self.publish_ownership(&merger);
        }
        if let Some(clock) = link.sender_clock().filter(|_| !replica.provisional().led().is_empty())
        {
            self.quorum_core().primaries.on_peer_clock(link.peer, clock);
        }
        if merger.rebalancer.peers.of(link.peer).is_some() {
            self.quorum_core().on_stream(link.peer, link.subscription.shards);
        }
        let conflicts = self.take_conflicts(replica, &mut merger.conflicts);
        // The records that were merged may be those on which another link's next one depends.
        merger.slices += u64::from(counts != Counts::default());
        merger.blocked &= !mask_bit(link.peer);
        let may_unblock = counts != Counts::default() && take(&mut merger.blocked) != 0;
        if matches!(delivery, Ok(Delivery::Blocked)) {
            merger.blocked |= mask_bit(link.peer);
        }
        drop(merger);
        if may_unblock {
            self.wake_receivers.call();
        }
        for message in conflicts.iter().rev() {
            replica.tell(Kind::Plain, CONFLICTS_CHANNEL, message);
        }
        if counts != Counts::default() {
            let mut links = lock(&self.links);
            let status = links.entry(link.peer).or_default();
            status.records += counts.records;
            status.states += counts.states;
            status.last_ms = status.last_ms.max(counts.last_ms);
            if counts.records > 0 {
                status.on_peer_stamp(counts.last_ms, wall_ms);
            }
            drop(links);
            replica.resume_reads();
        }
        delivery
    }

    /// Merges a slice in a lane, as far as it has usual records, and then another one alone. It
    /// leaves its counts in the merger.
    fn merge_slice(
        &self,
        replica: &Replica,
        link: &mut CausalDelivery,
        records: &mut &[u8],
        wall_ms: u64,
    ) -> (MutexGuard<'_, Merger>, Result<Delivery, DecodeError>) {
        let (locks, peer) = (&self.merge_locks, link.peer);
        let mut merger = locks.beside_lanes();
        if merger.running_lanes == 0 {
            merger.conflicts = replica.keyspace.conflicts().map_or(0, |it| it.total());
        }
        let publish_run = |run: &RemoteRun, counts: Counts, rest: &[u8]| {
            if counts.records > 0 && rest.is_empty() {
                lock(&self.remote_run).clone_from(run);
            }
        };
        let may_use_lane = merger.allows_lane(replica, link) && !self.map().is_gone(peer);
        if let Some(mut lane) = may_use_lane.then(|| locks.lane(&merger, peer)).flatten() {
            let (slices, mut counts) = (merger.slices, Counts::default());
            merger.running_lanes += 1;
            drop(merger);
            let delivery = lane.deliver(replica, link, (records, &mut counts), wall_ms);
            publish_run(&lane.remote_run, counts, records);
            drop(lane);
            merger = locks.beside_lanes();
            merger.running_lanes -= 1;
            merger.counts = counts;
            // Another link may have merged the dependency before it could know that this one waits.
            let is_outdated = delivery == Ok(Some(Delivery::Blocked)) && merger.slices != slices;
            if let Some(delivery) = delivery.transpose() {
                return (merger, if is_outdated { Ok(Delivery::More) } else { delivery });
            }
        }
        if merger.is_reserved_against(peer) || self.map().is_gone(peer) {
            return (merger, Ok(Delivery::Blocked));
        }
        locks.wait_for_lanes(&merger);
        merger.gate.begin(&replica.exclusive);
        let delivery = merger.deliver(replica, self, link, records, wall_ms);
        merger.publish(replica);
        replica.wake(merger.gate.end(&replica.exclusive));
        publish_run(&merger.remote_run, merger.counts, records);
        (merger, delivery)
    }

    /// Formats the conflicts after the first `published` for subscribers, newest first.
    fn take_conflicts(&self, replica: &Replica, published: &mut u64) -> Vec<Vec<u8>> {
        replica.keyspace.release_alerts();
        let Some(conflicts) = replica.keyspace.conflicts() else { return Vec::new() };
        let before = std::mem::replace(published, conflicts.total());
        let new = conflicts.total().saturating_sub(before) as usize;
        let message = |conflict: &Conflict| {
            let (Conflict { table, key, kept, lost, .. }, name) =
                (conflict, conflict.public_name());
            let [kept, lost] = [kept, lost].map(|write| self.map().name(write.dot.origin.region()));
            let head = format!("kept={kept} lost={lost} db={} ", replica.keyspace.db_of(*table));
            let kind = conflict.duplicate.map(|_| format!("kind={} ", conflict.kind()));
            [kind.unwrap_or_default().as_bytes(), head.as_bytes(), b"field=", name, b" key=", key]
                .concat()
        };
        conflicts.newest().take(new).map(message).collect()
    }

    /// Whether the sender should be asked to relay records that don't arrive from their writers.
    /// Never true during a state transfer, which reconnecting would restart.
    pub fn is_stalled(&self, replica: &Replica, link: &mut CausalDelivery, wall_ms: u64) -> bool {
        if self.is_transferring(link.peer) {
            return false;
        }
        let both = replica.keyspace.holdings().map(|holdings| {
            holdings.serves.among(self.quorum.served_by(link.peer)).with(Shards::COMMON)
        });
        let shards = link.subscription.shards.among(both.unwrap_or(Shards::ALL));
        link.is_stalled(shards, &replica.keyspace.clock_within(shards), wall_ms)
    }

    /// The link from `peer` closed.
    pub fn on_disconnect(&self, replica: &Replica, peer: RegionId) {
        lock(&self.clock_skew).on_disconnect(peer);
        self.quorum_core().on_disconnect(peer);
        let mut merger = self.merger();
        merger.rebalancer.on_disconnect(peer);
        let now_ms = replica.control_plane.lease.now_ms();
        self.quorum_core().primaries.correction.on_failure(peer, now_ms);
        if let Some(mut incoming) = merger.incoming.remove(&peer) {
            incoming.clear(&replica.keyspace);
        }
        if !merger.is_reserved_against(peer) {
            merger.reserved_by = None;
            replica.wake(merger.gate.abandon(&replica.exclusive));
        }
    }

    /// Runs `run` beside commands, or returns `None` if the exclusive gate is taken.
    pub(super) fn with_shared_gate<T>(
        &self,
        replica: &Replica,
        run: impl FnOnce() -> T,
    ) -> Option<T> {
        self.merger().with_shared_gate(replica, run)
    }

    /// Answers a peer's request for keys, if that is possible now.
    pub(super) fn sample_keys(
        &self,
        replica: &Replica,
        request: &KeyRequest,
        piece_len: usize,
    ) -> Option<OutgoingSample> {
        let mut merger = self.merger();
        let mut writer = merger.writer.stand_in();
        merger.with_shared_gate(replica, || {
            request.sample(&replica.keyspace, &mut writer, piece_len)
        })?
    }

    /// Like [`Merging::with_shared_gate`], but also returns `None` while another thread merges.
    pub(super) fn try_with_shared_gate<T>(
        &self,
        replica: &Replica,
        run: impl FnOnce() -> T,
    ) -> Option<T> {
        self.merge_locks.try_alone()?.with_shared_gate(replica, run)
    }
}

impl Merger {
    fn with_shared_gate<T>(&mut self, replica: &Replica, run: impl FnOnce() -> T) -> Option<T> {
        if self.reserved_by.is_some() {
            return None;
        }
        self.gate.begin(&replica.exclusive);
        let done = self.gate.is_inside().then(run);
        replica.wake(self.gate.end(&replica.exclusive));
        done
    }
}
