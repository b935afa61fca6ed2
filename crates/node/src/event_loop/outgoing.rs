//! What leaves at the end of a turn: replies that wait for nothing any more, messages, and what that costs a slow peer.

use std::sync::Arc;

use trefoil_clock::Lsn;

use super::EventLoop;
use super::backlog::OutputLimits;
use super::connection::{Released, Sent};
use crate::mail::Lines;
use crate::mail::delivery::Delivery;

/// How many connections get their messages in a turn at least: about 50 us.
const LISTENERS_PER_TURN: usize = 16;
/// All of them have got theirs after about so many turns.
const TURNS_OF_LISTENERS: usize = 8;

impl EventLoop {
    /// Replies may leave that depend on records up to this one.
    pub(super) fn released(&mut self) -> Lsn {
        loop {
            match self.worker.node.released_in(self.role_generation, None) {
                Some(released) => return released,
                None => self.notice_reign(),
            }
        }
    }

    /// Gets the turn's records written. If its replies need nothing else, this thread writes them itself, and the replies
    /// leave in the same turn.
    pub(super) fn write_log(&mut self) {
        if !self.worker.take_queued() {
            return;
        }
        let node = &self.worker.node;
        if !(self.environment.can_write_log() && node.releases_on_write()) {
            return node.log.pass_on();
        }
        if self.parked.is_empty() {
            // The flush looks at all waiting replies anyway, so the write need not wake this thread.
            self.mailboxes.of(self.worker.index).expect_nothing();
        }
        self.environment.write_log();
        self.on_durable();
    }

    pub(super) fn flush(&mut self) {
        let (node, releases) = (Arc::clone(&self.worker.node), self.worker.node.releases());
        let usual = self.released();
        let released = Released::of(&node, self.role_generation, usual);
        let mut flush = std::mem::take(&mut self.flush);
        self.take_listeners(&mut flush);
        let (mut sent_bytes, mut has_released) = (0, false);
        for key in flush.drain(..) {
            let Some(connection) = self.connections.get_mut(key) else { continue };
            connection.in_flush_list = false;
            let before = connection.out.sent();
            let sent = connection.send(released);
            sent_bytes += connection.out.sent() - before;
            has_released |= connection.in_waiting_list && !connection.is_waiting();
            match sent {
                Sent::All if !connection.congested => {}
                Sent::All | Sent::Pending => self.on_pending(key),
                Sent::Closed => self.close(key),
            }
        }
        self.flush = flush;
        self.links.write();
        self.count_traffic(sent_bytes);
        if self.freed {
            self.forget_freed();
        }
        if has_released {
            self.prune_waiting();
        }
        if !self.waiting.is_empty() || !self.parked.is_empty() || self.bus.is_waiting {
            let mailbox = self.mailboxes.of(self.worker.index);
            mailbox.expect_durable();
            if released.is_outdated(&node)
                || node.releases() != releases
                || self.worker.has_seen_less_than_applied()
                || self.worker.has_missed_a_change()
            {
                // It became so before it knew that we wait.
                mailbox.wake();
            }
        }
    }

    /// Adds those who get their messages in this turn to those who are written to.
    fn take_listeners(&mut self, flush: &mut Vec<usize>) {
        let count = match self.is_stopping() {
            true => self.listeners.len(),
            false => LISTENERS_PER_TURN.max(self.listeners.len() / TURNS_OF_LISTENERS),
        };
        for key in self.listeners.drain(..count.min(self.listeners.len())) {
            let Some(connection) = self.connections.get_mut(key) else { continue };
            connection.is_listener = false;
            connection.enlist(key, flush);
        }
    }

    /// Tells INFO what this turn received and sent.
    fn count_traffic(&mut self, sent_bytes: u64) {
        let received_bytes = std::mem::take(&mut self.turn.received);
        if received_bytes > 0 {
            self.timers.last_input_s = self.timers.now_s;
        }
        let traffic = self.worker.node.counters.traffic(self.worker.index);
        traffic.turns.add(1);
        traffic.input_bytes.add(received_bytes as i64);
        traffic.output_bytes.add(sent_bytes as i64);
    }

    /// Not everything could be sent, or not until now.
    pub(super) fn on_pending(&mut self, key: usize) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        let limits = OutputLimits::of(&connection.session, &self.worker.node.settings);
        let was_slow = connection.backlog.is_some();
        if let Some(overrun) = connection.on_pending(&limits, self.timers.now_s) {
            tracing::warn!(
                "closing client {}: {} bytes of replies exceed the {overrun} limit of \
                 client-output-buffer-limit",
                connection.session.address.id,
                connection.out.len()
            );
            return self.close(key);
        }
        if !was_slow && connection.backlog.is_some() {
            self.slow.push(key);
        }
        if connection.relieve() && !connection.parked {
            connection.parked = true;
            self.parked.push(key);
            self.impatient = true;
        }
    }

    /// Hands a message to those of its receivers that are still here and subscribed.
    pub(super) fn deliver(&mut self, delivery: &Delivery) {
        let gated = self.worker.node.is_gated();
        // A lease is checked when the message leaves.
        let is_released = gated
            && !self.worker.node.control_plane.lease.is_required()
            && delivery.depends_on <= self.released();
        for address in delivery.to.iter() {
            let key = address.slot as usize;
            let Some(connection) = self.connections.get_mut(key) else { continue };
            if connection.session.address != *address || connection.closing {
                continue;
            }
            let position = connection.out.position();
            if !connection.session.deliver(delivery, &mut connection.out) {
                continue;
            }
            let holders = connection.session.write_quorum_of_all();
            if gated && (!is_released || holders.is_some()) {
                connection.wait_for(position, delivery.depends_on, holders);
                if !connection.in_waiting_list {
                    connection.in_waiting_list = true;
                    self.waiting.push(key);
                }
            }
            if !connection.in_flush_list && !connection.is_listener {
                connection.is_listener = true;
                self.listeners.push_back(key);
            }
        }
    }

    /// Shows a monitor what ran, if it is still here.
    pub(super) fn show(&mut self, lines: Lines) {
        let (address, lines) = (lines.address(), lines.take());
        let key = address.slot as usize;
        let Some(connection) = self.connections.get_mut(key) else { return };
        if connection.session.address == address && !connection.closing {
            connection.out.extend_shared(&lines);
            connection.enlist(key, &mut self.flush);
        }
    }

    /// The log may have become durable: replies that waited for it leave at the end of this turn.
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
            connection.in_waiting_list = connection.is_waiting();
            connection.in_waiting_list
        });
    }
}
