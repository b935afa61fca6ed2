//! A proxy's end of one link: it polls a node, or receives a leader's published messages.

use std::sync::{Arc, Mutex};

use trefoil_clock::NodeId;
use trefoil_cluster::state::PeerAddress;
use trefoil_replica::sync::lock;

use super::feed;
use super::link::{Action, LinkEnd, MESSAGES, POLL};
use super::report::{History, Report};
use super::tracker::{Contact, Poll, Tracker};
use crate::node::Node;

/// The pause after a failed poll. A feed is retried sooner, because its messages are being lost.
const RETRY_MS: u64 = 250;

/// One attempt to reach a contact. The contact is not dialed again until this is dropped.
pub struct Requester {
    node: Arc<Node>,
    tracker: Arc<Mutex<Tracker>>,
    contact: Contact,
    /// The peer address of a polled node.
    address: Option<PeerAddress>,
    /// When the unanswered request was sent.
    asked_us: Option<u64>,
    /// When the next poll or, after a failure, the next dial is due.
    due_ms: u64,
    shortest_round_trip_us: u64,
    /// The leader's history, which later reports leave out until it changes.
    history: Option<History>,
    /// The incomplete message at the end of a feed.
    input: Vec<u8>,
}

impl Requester {
    pub(super) fn new(node: &Arc<Node>, tracker: &Arc<Mutex<Tracker>>, contact: Contact) -> Self {
        Requester {
            node: Arc::clone(node),
            tracker: Arc::clone(tracker),
            contact,
            address: None,
            asked_us: None,
            due_ms: 0,
            shortest_round_trip_us: u64::MAX,
            history: None,
            input: Vec::new(),
        }
    }

    /// The node to dial.
    #[must_use]
    pub fn contact(&self) -> &Contact {
        &self.contact
    }

    /// Records the peer address that was dialed. A polling link needs it before its first step.
    pub fn set_address(&mut self, address: PeerAddress) {
        self.address = Some(address);
    }

    /// Records that the dial or the link has failed.
    pub fn on_failure(&mut self, error: String, now_ms: u64) {
        let Contact::Feed(leader) = self.contact else {
            self.due_ms = now_ms + RETRY_MS;
            return lock(&self.tracker).on_failure(&self.contact, error);
        };
        if self.node.proxy.get().is_some_and(|proxy| proxy.view().feeds.contains(&leader)) {
            tracing::warn!("subscribers may miss messages from node {leader}: {error}");
        }
    }

    fn on_report(&mut self, bytes: &[u8], now_us: u64) -> Option<()> {
        let (mut report, asked_us) = (Report::decode(bytes)?, self.asked_us.take()?);
        self.shortest_round_trip_us = self.shortest_round_trip_us.min(now_us - asked_us);
        if let Some(history) = report.leading.as_mut().and_then(|it| it.history.take()) {
            self.history = Some(history);
        }
        let mut tracker = lock(&self.tracker);
        self.due_ms = now_us / 1_000 + tracker.poll_interval_ms(report.node);
        let poll = Poll {
            report,
            address: self.address.clone()?,
            at_ms: asked_us / 1_000,
            round_trip_us: self.shortest_round_trip_us,
        };
        tracker.on_report(&self.node, &self.contact, poll, self.history.as_ref());
        Some(())
    }

    fn on_piece(&mut self, leader: NodeId, piece: &[u8]) -> Option<()> {
        self.node.proxy.get()?.view().feeds.insert(leader);
        self.input.extend_from_slice(piece);
        feed::deliver(&self.node, &mut self.input)
    }
}

impl LinkEnd for Requester {
    fn step(&mut self, now_us: u64, received: Option<&[u8]>) -> Result<Action, String> {
        match (received, &self.contact) {
            (Some(piece), &Contact::Feed(leader)) => {
                self.on_piece(leader, piece).ok_or("its messages are malformed")?;
            }
            (Some(report), _) => self.on_report(report, now_us).ok_or("its report is malformed")?,
            (None, _) => {}
        }
        let now_ms = now_us / 1_000;
        Ok(if !lock(&self.tracker).wants(&self.contact) {
            Action::Close
        } else if self.asked_us.is_some() {
            Action::Receive
        } else if now_ms < self.due_ms {
            Action::Sleep(self.due_ms - now_ms)
        } else {
            self.asked_us = Some(now_us);
            let request = if matches!(self.contact, Contact::Feed(_)) { MESSAGES } else { POLL };
            Action::Send(request.to_vec())
        })
    }
}

impl Drop for Requester {
    fn drop(&mut self) {
        if let (Contact::Feed(leader), Some(proxy)) = (&self.contact, self.node.proxy.get()) {
            proxy.view().feeds.remove(leader);
        }
        lock(&self.tracker).on_closed(&self.contact, self.due_ms);
    }
}
