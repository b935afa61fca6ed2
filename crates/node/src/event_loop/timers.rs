//! What happens because time passes: chores of the worker, idle clients, slow clients, memory that
//! idle connections hold.
//!
//! Coarse on purpose: ten ticks a second, and each looks at a tenth of the connections.

use std::sync::atomic::Ordering::Relaxed;

use super::EventLoop;
use super::connection::{Connection, Released};

/// Ticks until every connection was looked at.
const PHASES: usize = 10;
/// How long TLS may take to be agreed on, seconds.
const HANDSHAKE_MAX_S: u32 = 10;
/// How long a peer that is to be closed may take nothing of what is left for it, seconds.
const FAREWELL_MAX_S: u32 = 60;

/// Where a worker's clock stands.
pub(super) struct Timers {
    /// Unix time of its first turn, seconds: the worker's clock starts there.
    origin_s: u64,
    /// Seconds since, as of the last turn.
    pub(super) now_s: u32,
    /// When a client last sent a request, on the same clock.
    pub(super) last_input_s: u32,
    is_tick_due: bool,
    phase: usize,
}

impl Timers {
    /// The first turn counts as a tick.
    pub(super) fn new() -> Timers {
        Timers { origin_s: 0, now_s: 0, last_input_s: 0, is_tick_due: true, phase: 0 }
    }

    pub(super) fn on_tick(&mut self) {
        self.is_tick_due = true;
    }

    /// Seconds of the worker's clock. It does not go back when the system's clock does.
    pub(super) fn now_s(&mut self, now_ms: u64) -> u32 {
        if self.origin_s == 0 {
            self.origin_s = now_ms / 1_000;
        }
        let since = (now_ms / 1_000).saturating_sub(self.origin_s);
        self.now_s = self.now_s.max(u32::try_from(since).unwrap_or(u32::MAX));
        self.now_s
    }

    /// Whether a tick is due, which it then is no more.
    fn is_due(&mut self) -> bool {
        let due = std::mem::take(&mut self.is_tick_due);
        if due {
            self.phase = (self.phase + 1) % PHASES;
        }
        due
    }
}

impl EventLoop {
    /// What is due at the end of a turn's commands.
    pub(super) fn run_timers(&mut self, now_ms: u64) {
        if self.timers.is_due() {
            self.worker.on_tick();
            if self.worker.index == 0 {
                self.worker.node.tracking.on_tick(&self.worker.node);
            }
            self.sweep(now_ms);
            self.environment.on_tick(self.timers.now_s, self.timers.last_input_s);
            self.look_at_slow();
            self.give_replies_up(now_ms);
        }
        if self.upstreams.patience(false).is_some() {
            self.look_at_upstreams(now_ms);
        }
        if self.worker.has_chores() {
            self.worker.do_chores();
        }
    }

    /// Looks at a share of the connections: closes those that are idle too long, and has the others
    /// give back memory.
    fn sweep(&mut self, now_ms: u64) {
        let mut idle_upstreams = Vec::new();
        let timeout_s = self.worker.node.settings.timeout_seconds.load(Relaxed);
        for key in (self.timers.phase..self.connections.capacity()).step_by(PHASES) {
            let Some(connection) = self.connections.get_mut(key) else { continue };
            let idle_s = self.timers.now_s.saturating_sub(connection.active_s);
            if idle_s == 0 {
                continue;
            }
            connection.release_buffers();
            if connection.upstream.is_some() {
                idle_upstreams.push(key);
            }
            if is_over(connection, idle_s, timeout_s) {
                self.abort(key);
            }
        }
        for key in idle_upstreams {
            self.let_go_of_leader(key, now_ms);
        }
    }

    /// Replies that have waited for acknowledgements for too long are unknown.
    fn give_replies_up(&mut self, now_ms: u64) {
        let timeout_ms = self.worker.node.settings.freshness.ack_timeout_ms.load(Relaxed);
        // Even without a timeout, replies are given up on a deposed shard primary or a stalled log.
        let timeout_ms = if timeout_ms == 0 { u64::MAX } else { timeout_ms };
        if self.waiting.is_empty() {
            return;
        }
        let released = self.released();
        let node = &self.worker.node;
        let released = Released::of(node, self.role_generation, released);
        for &key in &self.waiting {
            let Some(connection) = self.connections.get_mut(key) else { continue };
            let unknown = connection.give_replies_up(released, now_ms, timeout_ms);
            if unknown > 0 {
                node.replication.unknown.fetch_add(unknown, Relaxed);
            }
            connection.enlist(key, &mut self.flush);
        }
    }

    fn look_at_slow(&mut self) {
        for key in std::mem::take(&mut self.slow) {
            let Some(connection) = self.connections.get_mut(key) else { continue };
            if connection.on_backlog_tick() {
                self.slow.push(key);
                self.on_pending(key);
            }
        }
    }
}

/// Whether a connection has been silent for too long.
fn is_over(connection: &Connection, idle_s: u32, timeout_s: u64) -> bool {
    if connection.closing {
        return idle_s > FAREWELL_MAX_S;
    }
    if connection.socket.is_handshaking() && idle_s > HANDSHAKE_MAX_S {
        return true;
    }
    timeout_s != 0
        && u64::from(idle_s) > timeout_s
        && !connection.parked
        && !connection.is_forwarding()
        && !connection.session.is_listener()
}
