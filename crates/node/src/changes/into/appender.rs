//! The driver of one slot with INTO. It repeats the attempts of a [`Pipeline`], reports their
//! errors and backs off, and deletes the checkpoint once the slot is dropped.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use trefoil_replica::feed::change_slots::Slot;

use super::pipeline::Pipeline;
use crate::changes::client::{RequestLimits, TOO_BIG};
use crate::changes::{FeedHost, PANICKED, Poll, Wait};
use crate::node::Node;

const RETRY_AFTER: Duration = Duration::from_millis(200);
/// A batch that is too large is costly to build, and stays too large until a limit changes.
const RETRY_TOO_BIG_AFTER: Duration = Duration::from_secs(60);
/// Shorter failures, such as those of a failover, are not logged.
const LOG_AFTER: Duration = Duration::from_secs(1);

/// Appends a slot's events to its stream, until the slot is dropped, another node is responsible
/// for it, or the node stops.
pub(crate) struct Appender {
    node: Arc<Node>,
    pipeline: Pipeline,
    phase: Phase,
    /// The limits and the free memory at the start of the last attempt. If they grow, a batch that
    /// was too large may fit.
    limits: RequestLimits,
    headroom: u64,
    failing_since: Option<Duration>,
    /// The code of the error that was last logged, until an attempt succeeds.
    logged: Option<String>,
}

#[derive(Clone, Copy)]
enum Phase {
    Idle,
    Attempting,
    BackingOff { check_at: Duration, retry_at: Duration },
    DeletingCheckpoint,
}

impl Appender {
    /// Returns `None` for a slot without INTO. `now` is the time of [`FeedHost::now`].
    #[must_use]
    pub(crate) fn new(node: &Arc<Node>, slot: &Slot, now: Duration) -> Option<Appender> {
        Some(Appender {
            node: Arc::clone(node),
            pipeline: Pipeline::new(Arc::clone(node), slot.clone(), slot.into.clone()?, now),
            phase: Phase::Idle,
            limits: RequestLimits::of(node),
            headroom: 0,
            failing_since: None,
            logged: None,
        })
    }

    /// Returns `None` once it has ended.
    pub(crate) fn step(&mut self, host: &mut dyn FeedHost) -> Option<Wait> {
        self.phase = match self.phase {
            Phase::Idle if !self.pipeline.is_needed(host) => return self.end(host),
            Phase::Idle => {
                self.limits = RequestLimits::of(&self.node);
                self.headroom = self.node.replica.keyspace.headroom();
                Phase::Attempting
            }
            Phase::Attempting => {
                let result = catch_unwind(AssertUnwindSafe(|| self.pipeline.poll(host)));
                match result.unwrap_or_else(|_| Err(PANICKED.into())) {
                    Ok(Poll::Pending(wait)) => return Some(wait),
                    Ok(Poll::Ready(())) => self.on_success(),
                    Err(error) => self.on_error(host.now(), &error),
                }
            }
            Phase::BackingOff { check_at, .. } if host.now() < check_at => {
                return Some(Wait::Until(check_at));
            }
            Phase::BackingOff { retry_at, .. } => {
                let is_futile = host.now() < retry_at
                    && RequestLimits::of(&self.node) == self.limits
                    && self.node.replica.keyspace.headroom() / 2 <= self.headroom;
                match is_futile && self.pipeline.is_needed(host) {
                    true => Phase::BackingOff { check_at: host.now() + RETRY_AFTER, retry_at },
                    false => Phase::Idle,
                }
            }
            Phase::DeletingCheckpoint => {
                let result = self.pipeline.client.poll(host);
                return match result.inspect_err(|error| self.warn_of_leftover(error)).ok()? {
                    Poll::Pending(wait) => Some(wait),
                    Poll::Ready(_) => None,
                };
            }
        };
        Some(Wait::NONE)
    }

    fn on_success(&mut self) -> Phase {
        let Slot { id, name, .. } = &self.pipeline.slot;
        self.node.slot_errors.set(*id, None);
        self.failing_since = None;
        if self.logged.take().is_some() {
            tracing::info!("changes slot {name} appends to its stream again");
        }
        Phase::Idle
    }

    fn on_error(&mut self, now: Duration, error: &str) -> Phase {
        let Slot { id, name, .. } = &self.pipeline.slot;
        let code = error.split(' ').next().map(str::to_owned);
        let is_too_big = code.as_deref() == Some(TOO_BIG);
        let is_lasting = now - *self.failing_since.get_or_insert(now) >= LOG_AFTER;
        self.node.slot_errors.set(*id, Some(error.to_owned()));
        if (is_lasting || is_too_big) && self.logged != code {
            tracing::warn!("changes slot {name} cannot append to its stream, retrying: {error}");
            self.logged = code;
        }
        self.pipeline.rewind();
        let retry_at = now + if is_too_big { RETRY_TOO_BIG_AFTER } else { RETRY_AFTER };
        Phase::BackingOff { check_at: now + RETRY_AFTER, retry_at }
    }

    fn end(&mut self, host: &dyn FeedHost) -> Option<Wait> {
        self.node.slot_errors.set(self.pipeline.slot.id, None);
        if !self.pipeline.is_in_same_role(host) || self.pipeline.current_slot().is_some() {
            return None;
        }
        self.pipeline.client.send_delete().inspect_err(|it| self.warn_of_leftover(it)).ok()?;
        self.phase = Phase::DeletingCheckpoint;
        Some(Wait::NONE)
    }

    fn warn_of_leftover(&self, error: &str) {
        let name = &self.pipeline.slot.name;
        tracing::warn!("cannot delete the key trefoil:changes:... of dropped slot {name}: {error}");
    }
}
