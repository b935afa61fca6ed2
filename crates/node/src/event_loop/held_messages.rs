//! Holds back the messages and keyspace events of provisional records, until those are confirmed or
//! voided (ADR 76).
//!
//! They wait outside the output buffer, from which nothing can be removed but its end.
//!
//! Invariant: a subscriber's later messages wait behind a held one, so their order is kept.

use std::collections::VecDeque;

use trefoil_clock::SortedMap;
use trefoil_store::crdt::Validity;

use super::EventLoop;
use super::backlog::OutputLimits;
use crate::mail::delivery::Delivery;

/// The held messages, by the key of their subscriber's connection.
pub(super) type HeldMessages = SortedMap<usize, Queue>;

/// One subscriber's held messages. It is not empty.
#[derive(Default)]
pub(super) struct Queue {
    messages: VecDeque<Delivery>,
    /// They count towards `client-output-buffer-limit`.
    bytes: usize,
}

impl EventLoop {
    /// Queues a message for a subscriber, or closes that at its output limit.
    pub(super) fn hold_message(&mut self, key: usize, delivery: &Delivery) {
        let connection = &self.connections[key];
        let queue = self.held_messages.entry(key).or_default();
        queue.bytes += delivery.body.len();
        queue.messages.push_back(delivery.clone());
        let bytes = queue.bytes + connection.out.len();
        let limits = OutputLimits::of(&connection.session, &self.worker.replica.settings);
        if let Some(overrun) = limits.hard_overrun(bytes) {
            self.report_overrun(key, bytes, overrun);
            self.held_messages.remove(&key);
            self.abort(key);
        }
    }

    /// Writes the held messages that have become valid, and drops the void ones.
    #[inline]
    pub(super) fn release_messages(&mut self) {
        // A running script has its connection's session, and new mail waits for it too.
        if !self.held_messages.is_empty() && self.scripts.running.is_none() {
            let mut held = std::mem::take(&mut self.held_messages);
            held.retain(|key, queue| self.release_queue(*key, queue));
            self.held_messages = held;
        }
    }

    /// Returns whether any message remains.
    fn release_queue(&mut self, key: usize, queue: &mut Queue) -> bool {
        while let Some(delivery) = queue.messages.front() {
            match self.worker.replica.keyspace.validity(delivery.basis) {
                Validity::Pending => return true,
                Validity::Valid => {
                    let gate = self.gate_of(delivery);
                    self.write_message(key, delivery, gate);
                }
                Validity::Void => {}
            }
            queue.bytes -= delivery.body.len();
            queue.messages.pop_front();
        }
        false
    }

    /// Closes the subscribers with held messages, whose records a new role may replace.
    pub(super) fn give_up_held_messages(&mut self) {
        for (key, _) in std::mem::take(&mut self.held_messages) {
            self.abort(key);
        }
    }
}
