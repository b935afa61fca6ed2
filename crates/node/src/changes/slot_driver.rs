//! The background work for one slot: appending its events to a stream, or else moving it past
//! records that have no events for it.

use std::sync::Arc;
use std::time::Duration;

use trefoil_replica::feed::change_slots::{Cursor, Slot};
use trefoil_replica::feed::changes::{FeedError, Query, feed};

use super::into::{Appender, is_responsible};
use super::{FeedHost, Wait};
use crate::node::Node;
use crate::session::Login;

const SCAN_INTERVAL: Duration = Duration::from_millis(500);
const NO_READER: &str = "NOPERM the slot cannot advance by itself, because no user has CHANGES READ \
     and SELECT for all its keys; create such a user, or acknowledge empty replies";

/// The driver of one slot on this node.
pub struct SlotDriver(Task);

enum Task {
    Append(Box<Appender>),
    Skip(Box<Skipper>),
}

/// Reads ahead of a slot without INTO, and moves it if it reaches the end of every log without an
/// event. Several leaders can do so at once, and only complete scans may overwrite each other.
struct Skipper {
    node: Arc<Node>,
    slot: Slot,
    /// How far the slot is known to have no events. `None` once it has one.
    scanned: Option<Cursor>,
    scan_at: Duration,
}

impl SlotDriver {
    /// Returns `None` unless this node has work for the slot.
    #[must_use]
    pub fn new(node: &Arc<Node>, slot: &Slot, now: Duration) -> Option<SlotDriver> {
        if is_responsible(node, slot) {
            return Appender::new(node, slot, now).map(|it| SlotDriver(Task::Append(it.into())));
        }
        node.replica.should_skip(slot).then(|| {
            let (node, scanned) = (Arc::clone(node), Some(slot.cursor.clone()));
            SlotDriver(Task::Skip(
                Skipper { node, slot: slot.clone(), scanned, scan_at: now }.into(),
            ))
        })
    }

    /// Whether this node has work for a slot.
    #[must_use]
    pub fn is_needed(node: &Node, slot: &Slot) -> bool {
        is_responsible(node, slot) || node.replica.should_skip(slot)
    }

    /// Returns `None` once it has ended.
    pub fn step(&mut self, host: &mut dyn FeedHost) -> Option<Wait> {
        match &mut self.0 {
            Task::Append(appender) => appender.step(host),
            Task::Skip(skipper) => skipper.step(host),
        }
    }
}

impl Skipper {
    fn step(&mut self, host: &mut dyn FeedHost) -> Option<Wait> {
        if host.now() < self.scan_at {
            return Some(Wait::Until(self.scan_at));
        }
        let replica = &self.node.replica;
        if host.is_stopping()
            || !replica.change_slots().contains(&self.slot)
            || !replica.should_skip(&self.slot)
        {
            self.node.slot_errors.set(self.slot.id, None);
            return None;
        }
        match self.scan(host) {
            Ok(true) => return Some(Wait::NONE),
            // The slot's consumer gets the error, if it lies before the slot's position too.
            Err(error) if !error.is_transient() => self.scanned = Some(self.slot.cursor.clone()),
            Ok(false) | Err(_) => {}
        }
        self.scan_at = host.now() + SCAN_INTERVAL;
        Some(Wait::Until(self.scan_at))
    }

    /// Reads one batch, and returns whether the next should follow at once.
    fn scan(&mut self, host: &mut dyn FeedHost) -> Result<bool, FeedError> {
        let Some(cursor) = &mut self.scanned else { return Ok(false) };
        let login = reader_of_all(&self.node, host, self.slot.pattern.as_deref().unwrap_or(b"*"));
        self.node.slot_errors.set(self.slot.id, login.is_none().then(|| NO_READER.into()));
        let login = login.ok_or(FeedError::Denied)?;
        let logs = host.logs()?;
        logs.log_in(&login);
        let query = Query { pattern: self.slot.pattern.clone(), count: 1, ..Query::default() };
        let batch = feed::read(&self.node.replica, logs, cursor, &query)?;
        if !login.is_current(&self.node) {
            return Err(FeedError::Denied);
        }
        if batch.count > 0 {
            self.scanned = None;
        } else if !batch.has_more && !cursor.is_covered_by(&self.slot.cursor) {
            self.node.replica.skip(self.slot.clone(), cursor.clone());
        }
        Ok(batch.has_more)
    }
}

/// A login from which no event is hidden. Other nodes accept only that of a real user.
fn reader_of_all(node: &Node, host: &dyn FeedHost, pattern: &[u8]) -> Option<Login> {
    if !node.topology().has_other_logs() {
        let mut login = Login::internal();
        return login.refresh(node).then_some(login);
    }
    let users = node.users();
    let mut logins = users.accounts.keys().filter_map(|name| Login::named(node, name));
    logins.find(|login| login.sees_all_changes(pattern) && host.can_connect_as(login.name()))
}
