//! Backpressure and output limits for peers that read slowly.
//!
//! Once a peer has 1 MiB of unread replies, its requests are neither read nor run. Some clients
//! send a whole pipeline before they read the first reply and would deadlock, so this bound doubles
//! whenever a peer has read nothing for a tick. A peer that exceeds `client-output-buffer-limit` is
//! disconnected.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_config::settings::Settings;

use super::connection::{CONGESTED_BYTES, Connection};
use crate::session::{Restrictions, Session};

/// The output limit before authentication, when every reply is an error.
const UNAUTHENTICATED_BYTES_MAX: u64 = 64 << 10;

/// The state of a peer that reads slowly.
pub(super) struct Backlog {
    /// The output position that had been sent at the last tick.
    taken: u64,
    /// When the output rose above the soft limit, in seconds of the worker's clock.
    soft_since_s: Option<u32>,
}

/// The output limit that a peer has exceeded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Overrun {
    /// The hard limit.
    Hard,
    /// The soft limit, for longer than allowed.
    Soft,
}

impl std::fmt::Display for Overrun {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Overrun::Hard => "hard",
            Overrun::Soft => "soft",
        })
    }
}

/// The `client-output-buffer-limit` of one class of clients. 0 means no limit.
pub(super) struct OutputLimits {
    hard_bytes: u64,
    soft_bytes: u64,
    soft_s: u64,
}

impl OutputLimits {
    /// [`Overrun::Hard`] if this much output reaches that limit.
    pub(super) fn hard_overrun(&self, bytes: usize) -> Option<Overrun> {
        (self.hard_bytes != 0 && bytes as u64 >= self.hard_bytes).then_some(Overrun::Hard)
    }

    /// Returns the limits that apply to a session.
    pub(super) fn of(session: &Session, settings: &Settings) -> OutputLimits {
        if session.restrictions.has(Restrictions::UNAUTHENTICATED) {
            return OutputLimits {
                hard_bytes: UNAUTHENTICATED_BYTES_MAX,
                soft_bytes: 0,
                soft_s: 0,
            };
        }
        let value = |values: &[AtomicU64; 3]| values[session.output_class()].load(Relaxed);
        OutputLimits {
            hard_bytes: value(&settings.output_hard_bytes),
            soft_bytes: value(&settings.output_soft_bytes),
            soft_s: value(&settings.output_soft_seconds),
        }
    }
}

impl Connection {
    /// Checks the unsent output after a write. Returns the exceeded limit, if any.
    pub(super) fn on_pending(&mut self, limits: &OutputLimits, now_s: u32) -> Option<Overrun> {
        let pending = self.out.len() as u64;
        self.congested |= self.exceeds_congestion_bound();
        if let Some(overrun) = limits.hard_overrun(self.out.len()) {
            return Some(overrun);
        }
        let above_soft = limits.soft_bytes != 0 && pending >= limits.soft_bytes;
        if self.backlog.is_none() && !self.congested && !above_soft {
            return None;
        }
        let taken = self.out.sent();
        let backlog =
            self.backlog.get_or_insert_with(|| Box::new(Backlog { taken, soft_since_s: None }));
        if !above_soft {
            backlog.soft_since_s = None;
            return None;
        }
        let since = *backlog.soft_since_s.get_or_insert(now_s);
        (u64::from(now_s.saturating_sub(since)) > limits.soft_s).then_some(Overrun::Soft)
    }

    /// Raises the congestion bound of a peer that has read nothing since the last tick. Returns
    /// whether a backlog remains.
    pub(super) fn on_backlog_tick(&mut self) -> bool {
        self.session.record.output_bytes.store(self.out.len() as u64, Relaxed);
        if self.out.is_empty() {
            self.backlog = None;
            self.congested_from = CONGESTED_BYTES;
            return false;
        }
        let sent = self.out.sent();
        let blocked = self.is_write_blocked();
        let Some(backlog) = &mut self.backlog else { return false };
        if std::mem::replace(&mut backlog.taken, sent) == sent && blocked && self.congested {
            self.congested_from = self.congested_from.saturating_mul(2);
        }
        true
    }

    /// Clears the congestion if the peer has caught up. Returns true if its requests can run again.
    pub(super) fn relieve(&mut self) -> bool {
        if self.congested && !self.exceeds_congestion_bound() {
            self.congested = false;
            return true;
        }
        false
    }
}
