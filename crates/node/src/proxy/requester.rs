//! A proxy's end of one link: it polls a node, or receives a leader's published messages.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use trefoil_clock::NodeId;
use trefoil_cluster::state::PeerAddress;
use trefoil_replica::sync::lock;

use super::link::{Action, FIGURES, LinkEnd, MESSAGES, OWN_MESSAGES, POLL};
use super::report::{ControlUpdate, History, Report};
use super::tracker::{Contact, Poll, Tracker};
use crate::node::Node;
use crate::node::pubsub::batches;

/// The pause after a failed poll. A feed is retried sooner, because its messages are being lost.
const RETRY_MS: u64 = 250;
/// Figures are refreshed this often without any INFO, so that an outage finds recent ones.
const FIGURES_MS: u64 = 10_000;

/// One attempt to reach a contact. The contact is not dialed again until this is dropped.
pub struct Requester {
    node: Arc<Node>,
    tracker: Arc<Mutex<Tracker>>,
    contact: Contact,
    /// The peer address of a polled node.
    address: Option<PeerAddress>,
    /// The `cluster-name` in that node's handshake.
    cluster_name: String,
    /// When the unanswered request was sent.
    asked_us: Option<u64>,
    /// When the next poll or, after a failure, the next dial is due.
    due_ms: u64,
    shortest_round_trip_us: u64,
    /// The leader's history, which later reports leave out until it changes.
    history: Option<History>,
    /// Likewise the cluster's state, while the proxy has yet to move to that cluster.
    control: Option<ControlUpdate>,
    /// The polled node, once it has reported.
    source: Option<NodeId>,
    /// The ticket of the last request for figures, and whether that request is unanswered.
    ticket: u64,
    awaits_figures: bool,
    figures_due_ms: u64,
    /// Keeps the link registered with [`crate::node::Proxy`].
    wake: Option<Arc<dyn Fn() + Send + Sync>>,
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
            cluster_name: String::new(),
            asked_us: None,
            due_ms: 0,
            shortest_round_trip_us: u64::MAX,
            history: None,
            control: None,
            source: None,
            ticket: 0,
            awaits_figures: false,
            figures_due_ms: 0,
            wake: None,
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

    /// Whether the contact is in a migration's target, which may have another cluster name.
    #[must_use]
    pub fn is_for_target(&self) -> bool {
        lock(&self.tracker).is_target(&self.contact)
    }

    /// Records the cluster name that the polled node has presented.
    pub fn set_cluster_name(&mut self, name: String) {
        self.cluster_name = name;
    }

    /// Lets INFO end the carrier's [`Action::Sleep`] with `wake`.
    pub fn set_waker(&mut self, wake: Arc<dyn Fn() + Send + Sync>) {
        self.node.proxy.add_poller(&wake);
        self.wake = Some(wake);
    }

    /// Records that the dial or the link has failed.
    pub fn on_failure(&mut self, error: String, now_ms: u64) {
        let Contact::Feed(leader) = self.contact else {
            self.due_ms = now_ms + RETRY_MS;
            return lock(&self.tracker).on_failure(&self.contact, error);
        };
        if self.node.proxy.view().feeds.contains(&leader) {
            tracing::warn!("subscribers may miss messages from node {leader}: {error}");
        }
    }

    fn on_report(&mut self, bytes: &[u8], now_us: u64) -> Option<()> {
        let (mut report, asked_us) = (Report::decode(bytes)?, self.asked_us.take()?);
        self.shortest_round_trip_us = self.shortest_round_trip_us.min(now_us - asked_us);
        if let Some(history) = report.leading.as_mut().and_then(|it| it.history.take()) {
            self.history = Some(history);
        }
        report.control = report.control.or(self.control.take());
        self.source = Some(report.node);
        let figures = report.appendix.figures.take();
        let mut tracker = lock(&self.tracker);
        self.due_ms = now_us / 1_000 + tracker.poll_interval_ms(report.node);
        if tracker.has_fallback() {
            // The proxy may leave this region, and needs the state again when it returns.
            self.control.clone_from(&report.control);
        }
        let poll = Poll {
            report,
            address: self.address.clone()?,
            at_ms: asked_us / 1_000,
            round_trip_us: self.shortest_round_trip_us,
        };
        if tracker.is_on_standby(&self.contact) {
            tracker.on_standby_report(&self.contact, poll);
            return Some(());
        }
        if !tracker.admit(&self.node, &self.contact, &poll, &self.cluster_name) {
            self.control = poll.report.control;
            return Some(());
        }
        tracker.on_report(&self.node, &self.contact, poll, self.history.as_ref());
        if let (true, Some(source)) = (std::mem::take(&mut self.awaits_figures), self.source) {
            if figures.is_some() {
                self.figures_due_ms = now_us / 1_000 + FIGURES_MS;
            }
            let answer = figures.map(|figures| (figures, asked_us / 1_000));
            self.node.proxy.view().figures.on_answer(source, self.ticket, answer);
            self.node.replica.note_answer();
        }
        Some(())
    }

    /// The ticket for a request for figures, if INFO describes the polled node.
    fn current_ticket(&self) -> Option<u64> {
        let (proxy, source) = (&self.node.proxy, self.source?);
        let is_source = proxy.view().figures.sources.iter().any(|(node, _)| *node == source);
        is_source.then(|| proxy.figures_ticket.load(Relaxed))
    }

    fn next_request(&mut self, now_ms: u64) -> &'static [u8] {
        let is_due = |ticket: &u64| *ticket > self.ticket || now_ms >= self.figures_due_ms;
        match (&self.contact, self.current_ticket().filter(is_due)) {
            (Contact::Feed(node), _) if lock(&self.tracker).is_leaderless(*node) => OWN_MESSAGES,
            (Contact::Feed(_), _) => MESSAGES,
            (_, Some(ticket)) => {
                self.ticket = ticket;
                self.awaits_figures = true;
                FIGURES
            }
            (_, None) => POLL,
        }
    }

    fn on_piece(&mut self, leader: NodeId, piece: &[u8]) -> Option<()> {
        self.node.proxy.view().feeds.insert(leader);
        self.input.extend_from_slice(piece);
        batches::deliver(&self.node, &mut self.input)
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
        } else if now_ms < self.due_ms && self.current_ticket().is_none_or(|it| it <= self.ticket) {
            Action::Sleep(self.due_ms - now_ms)
        } else {
            self.asked_us = Some(now_us);
            Action::Send(self.next_request(now_ms).to_vec())
        })
    }
}

impl Drop for Requester {
    fn drop(&mut self) {
        if let Contact::Feed(leader) = &self.contact {
            self.node.proxy.view().feeds.remove(leader);
        }
        lock(&self.tracker).on_closed(&self.contact, self.due_ms);
    }
}
