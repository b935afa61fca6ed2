//! Stops an event loop without dropping the replies that it owes.
//!
//! A stopping loop reads no more requests. It answers those that it has received, once the log has
//! their records or the next leader has run them.

use std::time::Duration;

use super::EventLoop;
use super::connection::Connection;

/// The longest time that a stopping loop waits for its last replies.
const DRAIN_MS_MAX: u64 = 1_000;
/// The longest time between two turns of a stopping loop.
pub(super) const DRAIN_INTERVAL: Duration = Duration::from_millis(10);

/// The life cycle of a loop. It only moves forward.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Serving,
    /// Draining starts at the end of this turn.
    StopRequested,
    Draining {
        /// On the monotonic clock.
        until_ms: u64,
        /// Another node will take over as leader, so forwarded and parked commands can finish.
        has_failover: bool,
    },
    Stopped,
}

impl EventLoop {
    /// Whether the loop has finished after [`Message::Stop`](super::Message::Stop), and can be
    /// dropped.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.phase == Phase::Stopped
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.phase != Phase::Serving
    }

    /// Starts or finishes draining, after a turn.
    pub(super) fn advance_shutdown(&mut self) {
        let now_ms = self.environment.monotonic_ms();
        if self.phase == Phase::StopRequested {
            let has_failover = self.worker.replica.topology().is_managed();
            self.phase = Phase::Draining { until_ms: now_ms + DRAIN_MS_MAX, has_failover };
            self.dismiss_peers();
        }
        let Phase::Draining { until_ms, has_failover } = self.phase else { return };
        let is_owed = |(_, it): (usize, &Connection)| {
            (it.is_waiting() || (has_failover && it.has_commands_in_progress()))
                && !it.is_write_blocked()
        };
        if now_ms >= until_ms || !(self.connections.iter().any(is_owed) || self.links.has_output())
        {
            self.phase = Phase::Stopped;
        }
    }

    /// Tells the nodes that forward to this one to send their commands to the next leader.
    fn dismiss_peers(&mut self) {
        for (key, connection) in &mut self.connections {
            // A stream whose commands were passed on ends after their replies, without a refusal.
            connection.closing |= connection.session.is_peer() && connection.is_forwarding();
            let Connection { session, out, closing, .. } = connection;
            if *closing || !self.worker.dismiss_peer(session, out) {
                continue;
            }
            *closing = true;
            connection.count_reply();
            connection.enlist(key, &mut self.flush);
        }
        self.flush();
    }
}
