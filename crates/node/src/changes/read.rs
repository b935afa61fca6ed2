//! Repeats rounds of the feed until there are events, or the time is up.
//!
//! A waiting reader polls, so that the write path never has to wake it.

use std::time::Duration;

use trefoil_replica::feed::change_slots::Cursor;
use trefoil_replica::feed::changes::feed::{self, Batch};
use trefoil_replica::feed::changes::{FeedError, Query};

use super::{FeedHost, Poll, UserLogs, Wait};
use crate::node::Node;

const POLL_MIN: Duration = Duration::from_millis(1);
pub(super) const POLL_MAX: Duration = Duration::from_millis(20);
/// A transient error is reported once it has lasted this long.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(2);
/// A reader whose filter matches nothing gets its cursor after this long, unless it blocks.
const SCAN_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit on a slot's waits while a cutover holds writes until it has caught up. A consumer then
/// acknowledges its empty reply, and with it the changes that are hidden from it.
pub(super) const CUTOVER_INTERVAL: Duration = Duration::from_millis(10);

/// A read of one batch.
pub(super) struct BatchRead {
    query: Query,
    /// How long to wait for an event.
    block: Duration,
    begun: Duration,
    was_in_snapshot: bool,
    /// The time of the next round, and the pause after it.
    round_at: Duration,
    pause: Duration,
    failing_since: Option<Duration>,
}

impl BatchRead {
    pub(super) fn new(now: Duration, from: &Cursor, query: Query, block: Duration) -> BatchRead {
        BatchRead {
            query,
            block,
            begun: now,
            was_in_snapshot: from.is_in_snapshot(),
            round_at: now,
            pause: POLL_MIN,
            failing_since: None,
        }
    }

    /// Moves a consumer's own cursor to a slot that has skipped the log after it, if there is one.
    fn rejoin_slot(&self, node: &Node, cursor: &mut Cursor) -> bool {
        // The skipped records can have changes that only a read of keys reports.
        if self.query.is_keys_only {
            return false;
        }
        let (slots, pattern) = (node.replica.change_slots(), self.query.pattern.as_deref());
        let moved = slots.iter().find_map(|slot| slot.after_skipped(cursor, pattern));
        moved.map(|moved| *cursor = moved).is_some()
    }

    /// Runs a round if one is due, and advances the cursor past the events that it returns.
    pub(super) fn poll(
        &mut self,
        node: &Node,
        host: &mut dyn FeedHost,
        cursor: &mut Cursor,
        is_cancelled: impl Fn() -> bool,
    ) -> Result<Poll<Batch>, FeedError> {
        if host.now() < self.round_at {
            return Ok(Poll::Pending(Wait::Until(self.round_at)));
        }
        if node.replica.is_held_for_cutover() && cursor.slot.or(self.query.appending_slot).is_some()
        {
            self.block = self.block.min(CUTOVER_INTERVAL);
        }
        let round = with_permissions(node, host.logs()?, |logs| {
            if !logs.login().may_run("changes|read") {
                return Err(FeedError::Denied);
            }
            let mut next = cursor.clone();
            feed::read(&node.replica, logs, &mut next, &self.query).map(|batch| (next, batch))
        });
        let (now, is_cancelled) = (host.now(), is_cancelled() || host.is_stopping());
        match round {
            Ok((next, batch)) => {
                (*cursor, self.failing_since) = (next, None);
                let scans = batch.has_more && !self.query.is_keys_only;
                let timeout = if scans { self.block.max(SCAN_TIMEOUT) } else { self.block };
                let has_news = batch.count > 0 || cursor.is_in_snapshot() != self.was_in_snapshot;
                if has_news || now - self.begun >= timeout || is_cancelled {
                    return Ok(Poll::Ready(batch));
                }
                if batch.has_more {
                    return Ok(Poll::Pending(Wait::NONE));
                }
            }
            Err(FeedError::Gap(_) | FeedError::NoShard(_)) if self.rejoin_slot(node, cursor) => {}
            Err(error) if !error.is_transient() => return Err(error),
            // After a cutover, an empty batch would mean that the feed has ended.
            Err(error) if is_cancelled && node.has_moved() => return Err(error),
            Err(_) if is_cancelled => return Ok(Poll::Ready(Batch::default())),
            Err(error) => {
                if now - *self.failing_since.get_or_insert(now) >= RETRY_TIMEOUT {
                    return Err(error);
                }
            }
        }
        self.round_at = now + self.pause;
        self.pause = (self.pause + self.pause / 2).min(POLL_MAX);
        Ok(Poll::Pending(Wait::Until(self.round_at)))
    }
}

/// Runs `read` under the user's current permissions, and again if they change meanwhile.
pub(super) fn with_permissions<T>(
    node: &Node,
    logs: &mut dyn UserLogs,
    read: impl Fn(&mut dyn UserLogs) -> Result<T, FeedError>,
) -> Result<T, FeedError> {
    loop {
        if !logs.login().refresh(node) {
            return Err(FeedError::Denied);
        }
        let result = read(logs)?;
        if logs.login().is_current(node) {
            return Ok(result);
        }
    }
}
