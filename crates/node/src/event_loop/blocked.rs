//! Connections whose command is blocked on data. Parked connections are retried in every turn, but
//! these only after mail, a timeout, the end of their input or a role change.

use std::collections::BTreeSet;
use std::time::Duration;

use super::EventLoop;
use super::connection::Connection;
use super::forward::IdleMarks;
use crate::session::Session;

/// The blocked connections.
#[derive(Default)]
pub(super) struct BlockedClients {
    /// Their deadlines, in Unix milliseconds, and their keys.
    deadlines: BTreeSet<(u64, usize)>,
    pub(super) idle_marks: IdleMarks,
}

impl BlockedClients {
    pub(super) fn add(&mut self, key: usize, connection: &Connection) {
        self.idle_marks.request(key, connection);
        let is_new = self.deadlines.insert((until_ms(&connection.session), key));
        debug_assert!(is_new, "a blocked connection runs no command until it is removed here");
    }

    /// Returns whether the connection was blocked.
    pub(super) fn remove(&mut self, key: usize, session: &Session) -> bool {
        !self.deadlines.is_empty() && self.deadlines.remove(&(until_ms(session), key))
    }

    /// The time until the first deadline.
    pub(super) fn timeout(&self, now_ms: u64) -> Option<Duration> {
        let (until_ms, _) = self.deadlines.first()?;
        // Never zero: another worker may be about to answer a client whose deadline has passed.
        Some(Duration::from_millis(until_ms.saturating_sub(now_ms).max(1)))
    }
}

fn until_ms(session: &Session) -> u64 {
    session.waiting.as_ref().map_or(u64::MAX, |waiting| waiting.until_ms.min(waiting.due_ms))
}

impl EventLoop {
    /// Runs a connection's command again in the next turn, if it is blocked.
    pub(super) fn retry_blocked(&mut self, key: usize) {
        let Some(connection) = self.connections.get(key) else { return };
        if self.blocked.remove(key, &connection.session) {
            self.parked.push(key);
        }
    }

    /// Retries the commands whose deadline has passed.
    pub(super) fn retry_timed_out(&mut self, now_ms: u64) {
        while let Some(&(until_ms, key)) = self.blocked.deadlines.first()
            && until_ms <= now_ms
        {
            self.blocked.deadlines.pop_first();
            self.parked.push(key);
        }
    }

    /// Retries all blocked commands.
    pub(super) fn retry_all_blocked(&mut self) {
        let all = std::mem::take(&mut self.blocked.deadlines);
        self.parked.extend(all.into_iter().map(|(_, key)| key));
    }
}
