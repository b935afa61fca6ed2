//! The end of a turn: writes the log, released replies and pub/sub messages, and applies the output
//! limits.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Lsn;
use trefoil_store::crdt::Validity;

use super::backlog::{OutputLimits, Overrun};
use super::connection::{Cork, Released, Sent, ShardPositions};
use super::{EventLoop, LogWrite};
use crate::clients::Mark;
use crate::mail::Lines;
use crate::mail::delivery::Delivery;

/// The minimum number of subscribers that are written in a turn. They take about 50 us.
const SUBSCRIBERS_PER_TURN_MIN: usize = 16;
/// A longer queue of subscribers is spread over about this many turns.
const DELIVERY_TURNS: usize = 8;
/// The largest turn whose records a worker sends to other nodes itself. After a larger one, other
/// clients are likely to be waiting for it.
const SHIPPED_RECORDS_MAX: usize = 64;
const SHIPPED_BYTES_MAX: usize = 16 << 10;

/// The record that must be committed before a message leaves.
#[derive(Clone, Copy)]
pub(super) struct MessageGate {
    lsn: Lsn,
    /// The default write quorum has it.
    is_released: bool,
}

impl EventLoop {
    /// The newest record whose dependent replies may be sent.
    pub(super) fn released(&mut self) -> Lsn {
        loop {
            match self.worker.replica.released_in(self.role_generation, None) {
                Some(released) if !self.check_corrections() => return released,
                Some(_) => {}
                None => self.check_role_generation(),
            }
        }
    }

    /// Answers with -UNKNOWN in place of the held replies that may show a void record. Returns
    /// whether a key has been corrected since the last call.
    #[inline]
    pub(super) fn check_corrections(&mut self) -> bool {
        let before = std::mem::replace(&mut self.corrections, self.worker.replica.corrections());
        if before == self.corrections {
            return false;
        }
        self.worker.replica.report_skipped_events();
        for &key in &self.waiting {
            let Some(connection) = self.connections.get_mut(key) else { continue };
            let unknown = connection.fail_void_replies(&self.worker.node, before);
            self.worker.replica.replication.unknown.fetch_add(unknown, Relaxed);
            connection.enlist(key, &mut self.flush);
        }
        true
    }

    /// Decides who writes the turn's records and sends its read barrier. This thread writes the
    /// records itself if their replies need nothing else, which then leave in the same turn. After
    /// a small turn it also sends them to other nodes.
    pub(super) fn plan_log_write(&mut self, can_write_log: bool) -> Option<LogWrite> {
        let records = self.worker.executor.take_queued();
        let has_barrier = self.worker.router().take_due_barrier();
        if records == 0 && !has_barrier {
            return None;
        }
        let (node, replica) = (&self.worker.node, &self.worker.replica);
        // A read barrier travels with the records, provided that the log has kept up so far.
        let goes_alone = !(records > 0
            && replica.log.is_urgent()
            && replica.log.appended() >= self.queued_up_to);
        let sends_barrier = has_barrier && goes_alone;
        if records > 0 && replica.topology().merges() {
            self.queued_up_to = replica.keyspace.sequencer().last_lsn();
        }
        let ships = replica.log.is_urgent()
            && records <= SHIPPED_RECORDS_MAX
            && replica.log.bytes() <= SHIPPED_BYTES_MAX;
        if sends_barrier && !(can_write_log && ships) {
            node.post.wake_peers();
        }
        if !(can_write_log && (ships || records > 0 && replica.releases_on_write())) {
            replica.log.pass_on();
            return None;
        }
        if replica.releases_on_write() || replica.topology().merges() {
            if self.parked.is_empty() {
                // The flush looks at all waiting replies anyway, so the write need not wake this
                // thread.
                self.mailboxes.of(self.worker.index).expect_nothing();
            }
            self.on_durable();
        }
        Some(match (ships, sends_barrier) {
            (false, _) => LogWrite::Write,
            (true, false) => LogWrite::Ship,
            (true, true) => LogWrite::ShipWithBarrier,
        })
    }

    pub(super) fn flush(&mut self) {
        debug_assert!(
            !self.worker.executor.has_unpublished_records(),
            "a turn's records are in the log queue before its replies are written"
        );
        let (node, releases) =
            (Arc::clone(&self.worker.node), self.worker.replica.merging.releases());
        self.release_messages();
        let usual = self.released();
        let released_ticket = node.messages.released.load(Relaxed);
        let logged = node.replica.acknowledged();
        let by_shard = node.topology().merges().then(ShardPositions::default);
        let released = Released::of(&node, self.role_generation, self.corrections, usual);
        let released = by_shard.as_ref().map_or(released, |positions| released.cached(positions));
        let mut flush = std::mem::take(&mut self.flush);
        self.take_subscribers(&mut flush);
        let (mut writes, mut sent_bytes, mut has_released) = (0, 0, false);
        for key in flush.drain(..) {
            let Some(connection) = self.connections.get_mut(key) else { continue };
            debug_assert!(connection.in_flush_list, "a connection is in the flush list once");
            debug_assert!(
                connection.in_waiting_list || !connection.is_waiting(),
                "a held reply is released only if its connection is in the waiting list"
            );
            connection.in_flush_list = false;
            let before = connection.out.sent();
            connection.hold_for_messages(released_ticket, key, &mut self.waiting);
            let sent = connection.send(released);
            let written = connection.out.sent() - before;
            connection.session.record.sent.add(written as i64);
            (writes, sent_bytes) = (writes + i64::from(written > 0), sent_bytes + written);
            has_released |= connection.in_waiting_list && !connection.is_waiting();
            match sent {
                Sent::All if !connection.congested => {}
                Sent::All | Sent::Pending => self.on_pending(key),
                Sent::Yielded => {
                    if !std::mem::replace(&mut connection.in_subscriber_list, true) {
                        self.subscribers.push_back(key);
                    }
                    self.on_pending(key);
                }
                Sent::Closed => self.close(key),
                Sent::Corked => self.corked.push(key),
            }
        }
        self.flush = flush;
        self.links.write();
        self.count_traffic(writes, sent_bytes);
        if self.freed {
            self.forget_freed();
        }
        if has_released {
            self.prune_waiting();
        }
        if !self.waiting.is_empty() || !self.parked.is_empty() || self.has_waiting_messages() {
            let mailbox = self.mailboxes.of(self.worker.index);
            mailbox.expect_durable();
            if released.is_outdated(&node)
                || node.replica.merging.releases() != releases
                || node.messages.released.load(Relaxed) != released_ticket
                || (by_shard.is_some() && node.replica.acknowledged() != logged)
                || self.worker.router().has_seen_less_than_applied()
                || self.worker.router().has_missed_a_change()
            {
                // The change happened before the mailbox was marked, so no other thread will wake
                // this loop.
                mailbox.wake();
            }
        }
    }

    /// Moves this turn's share of the subscribers to the flush list.
    fn take_subscribers(&mut self, flush: &mut Vec<usize>) {
        let count = match self.is_stopping() {
            true => self.subscribers.len(),
            false => SUBSCRIBERS_PER_TURN_MIN.max(self.subscribers.len() / DELIVERY_TURNS),
        };
        for key in self.subscribers.drain(..count.min(self.subscribers.len())) {
            let Some(connection) = self.connections.get_mut(key) else { continue };
            debug_assert!(connection.in_subscriber_list, "a subscriber is in the queue once");
            connection.in_subscriber_list = false;
            connection.enlist(key, flush);
        }
    }

    /// Adds this turn's traffic to the counters for INFO.
    fn count_traffic(&mut self, writes: i64, sent_bytes: u64) {
        let (input, counters) = (std::mem::take(&mut self.turn.counts), &self.worker.node.counters);
        let traffic = counters.traffic(self.worker.index);
        traffic.turns.add(1);
        traffic.reads.add(input.reads as i64);
        traffic.writes.add(writes);
        traffic.input_bytes.add(input.bytes as i64);
        traffic.output_bytes.add(sent_bytes as i64);
        if input.overflows > 0 {
            counters.events.input_limit_disconnections.fetch_add(input.overflows, Relaxed);
        }
    }

    /// Updates the backpressure of a connection that has unsent output, or had some until now.
    pub(super) fn on_pending(&mut self, key: usize) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        let limits = OutputLimits::of(&connection.session, &self.worker.replica.settings);
        let was_slow = connection.backlog.is_some();
        if let Some(overrun) = connection.on_pending(&limits, self.timers.now_s) {
            let bytes = connection.out.len();
            self.report_overrun(key, bytes, overrun);
            return self.close(key);
        }
        if !was_slow && connection.backlog.is_some() {
            self.slow.push(key);
        }
        if connection.relieve() && !connection.parked {
            connection.parked = true;
            self.parked.push(key);
            self.needs_turn = true;
        }
    }

    /// Logs and counts a connection that is about to be closed at an output limit.
    pub(super) fn report_overrun(&self, key: usize, bytes: usize, overrun: Overrun) {
        tracing::warn!(
            "closing client {}: {bytes} bytes of replies exceed the {overrun} limit of \
             client-output-buffer-limit",
            self.connections[key].session.address.id,
        );
        self.worker.node.counters.events.output_limit_disconnections.fetch_add(1, Relaxed);
    }

    /// Appends a message to the output of its recipients that are still connected and subscribed.
    pub(super) fn deliver(&mut self, delivery: &Delivery) {
        if self.worker.node.topology().is_proxy() {
            self.worker.node.early_pushes.add();
        }
        let validity = self.worker.replica.keyspace.validity(delivery.basis);
        if validity == Validity::Void {
            return;
        }
        let gate = self.gate_of(delivery);
        for address in delivery.to.iter() {
            let key = address.slot as usize;
            let Some(connection) = self.connections.get(key) else { continue };
            if connection.session.address != *address || connection.closing {
                continue;
            }
            if validity == Validity::Pending || self.held_messages.contains_key(&key) {
                self.hold_message(key, delivery);
            } else {
                self.write_message(key, delivery, gate);
            }
        }
    }

    /// The record that a message waits for, if any.
    pub(super) fn gate_of(&mut self, delivery: &Delivery) -> Option<MessageGate> {
        let lsn = delivery.depends_on.filter(|_| self.worker.replica.is_gated())?;
        // A lease is checked when the message leaves.
        let is_released =
            !self.worker.replica.control_plane.lease.is_required() && lsn <= self.released();
        Some(MessageGate { lsn, is_released })
    }

    /// Appends a valid message to the output of a connection, if that is still subscribed.
    #[inline]
    pub(super) fn write_message(
        &mut self,
        key: usize,
        delivery: &Delivery,
        gate: Option<MessageGate>,
    ) {
        let connection = &mut self.connections[key];
        let position = connection.out.position();
        if connection.closing || !connection.session.deliver(delivery, &mut connection.out) {
            return;
        }
        connection.pushed_to = connection.out.position();
        let holders = connection.session.write_quorum_of_all();
        if let Some(gate) = gate.filter(|it| !it.is_released || holders.is_some()) {
            connection.wait_for_message(position, gate.lsn, holders);
            connection.enlist_if_waiting(key, &mut self.waiting);
        }
        if !connection.in_flush_list && !connection.in_subscriber_list {
            connection.in_subscriber_list = true;
            self.subscribers.push_back(key);
        }
    }

    /// Appends lines to the output of a MONITOR client, if it is still connected and has not sent
    /// RESET.
    pub(super) fn deliver_to_monitor(&mut self, lines: Lines) {
        let (address, lines) = (lines.address(), lines.take());
        let key = address.slot as usize;
        let Some(connection) = self.connections.get_mut(key) else { return };
        let is_monitor = connection.session.record.is_marked(Mark::MONITOR);
        if connection.session.address == address && is_monitor && !connection.closing {
            connection.out.extend_shared(&lines);
            connection.pushed_to = connection.out.position();
            connection.enlist(key, &mut self.flush);
        }
    }

    /// Sends the replies that still wait for the rest of their pipeline.
    pub(super) fn uncork(&mut self) {
        for key in self.corked.drain(..) {
            if let Some(connection) = self.connections.get_mut(key)
                && connection.cork == Cork::Holding
            {
                connection.cork = Cork::Off;
                connection.enlist(key, &mut self.flush);
            }
        }
    }

    /// More of the log may be durable. Lists the waiting connections for this turn's flush.
    pub(super) fn on_durable(&mut self) {
        for &key in &self.waiting {
            if let Some(connection) = self.connections.get_mut(key) {
                connection.enlist(key, &mut self.flush);
            }
        }
    }

    /// Drops the connections whose replies have all been released from the waiting list.
    fn prune_waiting(&mut self) {
        let connections = &mut self.connections;
        self.waiting.retain(|&key| {
            let Some(connection) = connections.get_mut(key) else { return false };
            debug_assert!(connection.in_waiting_list, "a connection is in the waiting list once");
            connection.in_waiting_list = connection.is_waiting();
            connection.in_waiting_list
        });
    }
}
