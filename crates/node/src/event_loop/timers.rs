//! Periodic work: the worker's chores, idle and slow clients, and reply timeouts.
//!
//! The timers are coarse: there are ten ticks a second, and each checks a tenth of the connections.

use std::sync::atomic::Ordering::Relaxed;

use super::EventLoop;
use super::connection::{Connection, Released};
use super::forward::send_mark;
use crate::mail::Address;

/// The ticks in one pass over all connections.
const PHASES: usize = 10;
/// The time limit of a TLS handshake.
const HANDSHAKE_MAX_S: u32 = 10;
/// The time that a closing connection has to read its remaining output.
const LINGER_MAX_S: u32 = 60;

/// The worker's clock and the state of its ticks.
pub(super) struct Timers {
    /// The origin of the worker's clock: the time of its first turn, in Unix seconds.
    origin_s: u64,
    /// The seconds since the origin, as of the last turn.
    pub(super) now_s: u32,
    is_tick_due: bool,
    phase: usize,
}

impl Timers {
    /// The first turn counts as a tick.
    pub(super) fn new() -> Timers {
        Timers { origin_s: 0, now_s: 0, is_tick_due: true, phase: 0 }
    }

    pub(super) fn on_tick(&mut self) {
        self.is_tick_due = true;
    }

    /// Returns the worker's clock in seconds. It never goes back, even if the system clock does.
    pub(super) fn now_s(&mut self, now_ms: u64) -> u32 {
        if self.origin_s == 0 {
            self.origin_s = now_ms / 1_000;
        }
        let since = (now_ms / 1_000).saturating_sub(self.origin_s);
        self.now_s = self.now_s.max(u32::try_from(since).unwrap_or(u32::MAX));
        self.now_s
    }

    /// Consumes the pending tick, if there is one.
    fn is_due(&mut self) -> bool {
        let due = std::mem::take(&mut self.is_tick_due);
        if due {
            self.phase = (self.phase + 1) % PHASES;
        }
        due
    }
}

impl EventLoop {
    /// Runs the work that is due, after a turn's commands.
    pub(super) fn run_timers(&mut self, now_ms: u64) {
        if self.timers.is_due() {
            self.worker.on_tick();
            self.close_stranded_subscribers();
            if self.worker.index == 0 {
                self.worker.node.tracking.on_tick(&self.worker.replica);
                self.worker.node.on_message_tick();
                self.evict_for_memory();
            }
            if self.worker.replica.topology().merges() {
                self.blocked.idle_marks.advance(&self.worker.node);
            }
            self.sweep(now_ms);
            self.mark_paused_streams(now_ms);
            self.environment.on_tick();
            let timeout_ms = self.worker.replica.settings.freshness.link_timeout_ms();
            self.links.on_tick(self.environment.monotonic_ms(), timeout_ms);
            self.check_slow_peers();
            self.uncork();
            self.fail_overdue_replies(now_ms);
        }
        if self.upstreams.timeout(false).is_some() {
            self.check_upstreams(now_ms);
        }
        let proxy = &self.worker.node.proxy;
        if proxy.is_settling() && self.upstreams.is_idle() {
            proxy.view().settled.insert(self.worker.index);
        }
        if self.worker.executor.has_background_work() {
            self.worker.executor.do_background_work();
        }
    }

    /// Checks this tick's share of the connections. Idle ones free their buffers, or time out.
    fn sweep(&mut self, now_ms: u64) {
        let mut idle_upstreams = Vec::new();
        let timeout_s = self.worker.replica.settings.timeout_seconds.load(Relaxed);
        let state_bytes_max = self.worker.replica.settings.client_query_buffer_limit.load(Relaxed);
        for key in (self.timers.phase..self.connections.capacity()).step_by(PHASES) {
            let Some(connection) = self.connections.get_mut(key) else { continue };
            let idle_s = self.timers.now_s.saturating_sub(connection.active_s);
            if idle_s > 0 {
                connection.release_buffers();
                idle_upstreams.extend(connection.upstream.as_ref().map(|_| key));
            }
            // A closing stream may have dropped a command that has run.
            if !connection.closing {
                send_mark(&mut connection.session, &mut *connection.socket, &self.worker.node);
                self.blocked.idle_marks.request(key, connection);
            }
            let fits = connection.aborted || connection.measure(state_bytes_max);
            if !fits {
                self.worker.node.counters.events.input_limit_disconnections.fetch_add(1, Relaxed);
            }
            if !fits || has_timed_out(connection, idle_s, timeout_s) {
                self.abort(key);
            }
        }
        for key in idle_upstreams {
            self.close_idle_lanes(key, now_ms);
        }
    }

    /// Replaces replies that have waited too long for acknowledgements with -UNKNOWN.
    fn fail_overdue_replies(&mut self, now_ms: u64) {
        let timeout_ms = self.worker.replica.settings.freshness.ack_timeout_ms.load(Relaxed);
        // Even without a timeout, replies are given up on a deposed shard primary or a stalled log.
        let timeout_ms = if timeout_ms == 0 { u64::MAX } else { timeout_ms };
        if self.waiting.is_empty() {
            return;
        }
        let released = self.released();
        let node = &self.worker.node;
        let released = Released::of(node, self.role_generation, self.corrections, released);
        for &key in &self.waiting {
            let Some(connection) = self.connections.get_mut(key) else { continue };
            let unknown = connection.fail_overdue_replies(node, released, now_ms, timeout_ms);
            if unknown > 0 {
                node.replica.replication.unknown.fetch_add(unknown, Relaxed);
            }
            connection.enlist(key, &mut self.flush);
        }
    }

    fn check_slow_peers(&mut self) {
        for key in std::mem::take(&mut self.slow) {
            let Some(connection) = self.connections.get_mut(key) else { continue };
            if connection.on_backlog_tick() {
                self.slow.push(key);
                self.on_pending(key);
            }
        }
    }

    /// Closes a connection to make room for a new one, unless it is waiting for a reply.
    pub(super) fn evict(&mut self, address: Address) {
        let key = address.slot as usize;
        let is_unused = |it: &Connection| !it.parked && !it.is_forwarding() && it.out.is_empty();
        if self
            .connections
            .get(key)
            .is_some_and(|it| it.session.address == address && is_unused(it))
        {
            self.abort(key);
        }
    }
}

/// Whether a connection has been idle for too long.
fn has_timed_out(connection: &Connection, idle_s: u32, timeout_s: u64) -> bool {
    if connection.closing {
        return idle_s > LINGER_MAX_S;
    }
    if connection.socket.is_handshaking() && idle_s > HANDSHAKE_MAX_S {
        return true;
    }
    timeout_s != 0
        && u64::from(idle_s) > timeout_s
        && !connection.parked
        && !connection.is_attached
        // Only the client's node sees all of its commands, and closes the stream with the client.
        && !connection.is_forwarded
        && !connection.is_forwarding()
        && !connection.session.is_listener()
}
