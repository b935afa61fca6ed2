//! The background work for one slot: appending its events to a stream, or else moving it past
//! records that have no events for it. If this node lacks its log, it also probes the other nodes.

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
const NO_PROBER: &str = "this node's log lacks the changes, and no user can ask the other nodes; \
     create one with CHANGES READ";

/// The driver of one slot on this node.
pub struct SlotDriver {
    node: Arc<Node>,
    slot_id: u64,
    /// `None` if it only probes. It then ends at once, so that its readers retain no log.
    task: Option<Task>,
}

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
        let task = if is_responsible(node, slot) {
            Appender::new(node, slot, now).map(|it| Task::Append(it.into()))
        } else {
            node.replica.should_skip(slot).then(|| {
                let (node, scanned) = (Arc::clone(node), Some(slot.cursor.clone()));
                Task::Skip(Skipper { node, slot: slot.clone(), scanned, scan_at: now }.into())
            })
        };
        let has_work = task.is_some() || node.replica.should_probe(slot);
        has_work.then(|| SlotDriver { node: Arc::clone(node), slot_id: slot.id, task })
    }

    /// Whether this node has work for a slot.
    #[must_use]
    pub fn is_needed(node: &Node, slot: &Slot) -> bool {
        is_responsible(node, slot)
            || node.replica.should_skip(slot)
            || node.replica.should_probe(slot)
    }

    /// Returns `None` once it has ended.
    pub fn step(&mut self, host: &mut dyn FeedHost) -> Option<Wait> {
        let replica = &self.node.replica;
        if let Some(slot) = replica.change_slots().iter().find(|it| it.id == self.slot_id)
            && !host.is_stopping()
            && replica.should_probe(slot)
        {
            replica.on_probed(slot, probe(&self.node, host, slot));
        }
        match self.task.as_mut()? {
            Task::Append(appender) => appender.step(host),
            Task::Skip(skipper) => skipper.step(host),
        }
    }
}

/// Checks that some node has the log of a slot. Any reader will do, because no event is used.
fn probe(node: &Node, host: &mut dyn FeedHost, slot: &Slot) -> Result<(), FeedError> {
    let login = find_login(node, host, |login| login.may_run("changes|read"));
    let login = login.ok_or_else(|| FeedError::Unavailable(NO_PROBER.into()))?;
    let logs = host.logs()?;
    // An appender may be in the middle of a read as its own user.
    let before = logs.login().duplicate();
    logs.log_in(&login);
    let result = feed::probe(&node.replica, logs, &slot.cursor);
    logs.log_in(&before);
    result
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
        let was_local = !self.node.replica.lacks_log_of(&self.slot);
        let pattern = self.slot.pattern.as_deref().unwrap_or(b"*");
        let login = reader_of_all(&self.node, host, pattern, was_local);
        self.node.slot_errors.set(self.slot.id, login.is_none().then(|| NO_READER.into()));
        let login = login.ok_or(FeedError::Denied)?;
        let logs = host.logs()?;
        logs.log_in(&login);
        let query = Query { pattern: self.slot.pattern.clone(), count: 1, ..Query::default() };
        let batch = feed::read(&self.node.replica, logs, cursor, &query)?;
        // If a repair has discarded the log meanwhile, another node may have answered, taking the
        // internal login for the default user.
        if !login.is_current(&self.node)
            || (was_local && self.node.replica.lacks_log_of(&self.slot))
        {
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
fn reader_of_all(
    node: &Node,
    host: &dyn FeedHost,
    pattern: &[u8],
    is_local: bool,
) -> Option<Login> {
    if is_local && !node.topology().has_other_logs() {
        let mut login = Login::internal();
        return login.refresh(node).then_some(login);
    }
    find_login(node, host, |login| login.sees_all_changes(pattern))
}

/// A fitting user as which this node can log in to others.
fn find_login(node: &Node, host: &dyn FeedHost, fits: impl Fn(&Login) -> bool) -> Option<Login> {
    let users = node.users();
    let mut logins = users.accounts.keys().filter_map(|name| Login::named(node, name));
    logins.find(|login| fits(login) && host.can_connect_as(login.name()))
}
