//! Connections whose command waits for data. Unlike parked ones they are not run again with every turn, but
//! when there is a reason: mail, the time, the end of the connection, another role of the node.

use std::collections::BTreeSet;
use std::time::Duration;

use super::EventLoop;
use crate::session::Session;

/// Keys of connections, by the time at which they wait no more, Unix milliseconds.
#[derive(Default)]
pub(super) struct Sleepers(BTreeSet<(u64, usize)>);

impl Sleepers {
    pub(super) fn add(&mut self, key: usize, session: &Session) {
        self.0.insert((until_ms(session), key));
    }

    /// Whether it was there.
    pub(super) fn remove(&mut self, key: usize, session: &Session) -> bool {
        !self.0.is_empty() && self.0.remove(&(until_ms(session), key))
    }

    /// How long a loop may sleep before the first one's time is up.
    pub(super) fn patience(&self, now_ms: u64) -> Option<Duration> {
        let (until_ms, _) = self.0.first()?;
        // Never without a pause: another worker may be about to answer one whose time is up.
        Some(Duration::from_millis(until_ms.saturating_sub(now_ms).max(1)))
    }
}

fn until_ms(session: &Session) -> u64 {
    session.waiting.as_ref().map_or(u64::MAX, |waiting| waiting.until_ms)
}

impl EventLoop {
    /// Has a connection's command run again in the next turn, if it waits for data.
    pub(super) fn rouse(&mut self, key: usize) {
        let Some(connection) = self.connections.get(key) else { return };
        if self.sleepers.remove(key, &connection.session) {
            self.parked.push(key);
        }
    }

    /// The same for all whose time is up.
    pub(super) fn rouse_late(&mut self, now_ms: u64) {
        while let Some(&(until_ms, key)) = self.sleepers.0.first()
            && until_ms <= now_ms
        {
            self.sleepers.0.pop_first();
            self.parked.push(key);
        }
    }

    /// The same for all.
    pub(super) fn rouse_all(&mut self) {
        let all = std::mem::take(&mut self.sleepers.0);
        self.parked.extend(all.into_iter().map(|(_, key)| key));
    }
}
