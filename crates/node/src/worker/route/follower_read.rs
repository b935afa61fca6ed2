//! Decides whether a follower serves a read, delays it or forwards it to the leader.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_replica::single_leader::replication::PeerCommand;
use trefoil_replication::single_leader::{Consistency, Decision, ReadView, SessionClock, decide};
use trefoil_wire::resp::ReplyBuf;

use super::{Kind, Router};
use crate::session::Session;
use crate::table::TABLE;
use crate::worker::{Flow, Worker};

/// How a read is handled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadRoute {
    /// This follower serves the read.
    Serve,
    /// The read is retried when more records have been applied.
    Wait,
    /// The read is forwarded to the leader.
    Forward,
    /// The session observed writes that a failover lost.
    Lost,
}

impl Router<'_> {
    /// Routes a read. Call it within a turn.
    pub(crate) fn route_read(&mut self, session: &mut Session) -> ReadRoute {
        let consistency = session.consistency(&self.replica.settings);
        let verdict = match consistency {
            _ if self.executor.slots().lacks_map() => ReadRoute::Forward,
            Consistency::Session => self.route_session_read(session),
            Consistency::Bounded(bound_ms) => self.route_bounded_read(bound_ms),
            other => self.verdict(self.decide(other, SessionClock::Unknown)),
        };
        match (verdict, &mut session.freshness) {
            (ReadRoute::Wait, _) => {
                let timeout_ms = self.replica.settings.freshness.session_wait_ms.load(Relaxed);
                self.wait_or_forward(session, timeout_ms)
            }
            (verdict, Some(freshness)) => {
                freshness.waits_since_ms = None;
                verdict
            }
            (verdict, None) => verdict,
        }
    }

    fn route_session_read(&mut self, session: &mut Session) -> ReadRoute {
        let seen = session.seen(self.node, &self.state.follower);
        if self.state.follower.has_lost(seen) {
            return ReadRoute::Lost;
        }
        let freshness = session.freshness.get_or_insert_default();
        let probed =
            freshness.is_probed(&self.replica.sessions.probes, self.state.follower.applied);
        let clock = match probed {
            Some(true) => SessionClock::At(seen),
            _ => SessionClock::Unknown,
        };
        let decision = self.decide(Consistency::Session, clock);
        if decision == Decision::Probe && probed.is_none() {
            self.ask_for_probe();
        }
        self.verdict(decision)
    }

    /// Routes a bounded-staleness read. A follower that may be too stale probes the leader, and one
    /// that lags beyond the configured limit does not serve the read.
    fn route_bounded_read(&mut self, bound_ms: u64) -> ReadRoute {
        let limits = self.replica.settings.replication.lag_limits();
        let behind = self.state.follower.leader_end.0.saturating_sub(self.state.follower.applied.0);
        if limits.records != 0 && behind > limits.records {
            return ReadRoute::Forward;
        }
        let bound_ms = if limits.millis == 0 { bound_ms } else { bound_ms.min(limits.millis) };
        let decision = self.decide(Consistency::Bounded(bound_ms), SessionClock::Unknown);
        if decision == Decision::Probe {
            self.ask_for_probe();
        }
        self.verdict(decision)
    }

    pub(super) fn ask_for_probe(&self) {
        self.replica.replication.orders.put(PeerCommand::Probe);
        self.node.post.wake_peers();
    }

    fn decide(&self, consistency: Consistency, clock: SessionClock) -> Decision {
        let follower = &self.state.follower;
        let view = ReadView {
            epochs: &follower.epochs,
            applied: follower.applied,
            ready: follower.is_ready,
            attached: follower.leader.is_some(),
            fresh_at: (follower.fresh_at_ms > 0).then_some(follower.fresh_at_ms),
        };
        // Only a bounded read needs a time. It is the monotonic one, which never steps.
        let is_bounded = matches!(consistency, Consistency::Bounded(_));
        let now_ms = if is_bounded { self.replica.control_plane.lease.now_ms() } else { 0 };
        decide(consistency, clock, &view, now_ms)
    }

    fn verdict(&self, decision: Decision) -> ReadRoute {
        match decision {
            Decision::Serve => ReadRoute::Serve,
            Decision::Wait | Decision::Probe => ReadRoute::Wait,
            Decision::Forward => ReadRoute::Forward,
            Decision::LostBranch => ReadRoute::Lost,
        }
    }

    /// Delays the read until the timeout, and then forwards it to the leader.
    pub fn wait_or_forward(&self, session: &mut Session, timeout_ms: u64) -> ReadRoute {
        let freshness = session.freshness.get_or_insert_default();
        let since_ms = *freshness.waits_since_ms.get_or_insert(self.executor.now_ms());
        // A clock that steps back must not extend the wait.
        if self.executor.now_ms() >= since_ms && self.executor.now_ms() - since_ms < timeout_ms {
            return ReadRoute::Wait;
        }
        freshness.waits_since_ms = None;
        ReadRoute::Forward
    }
}

impl Worker {
    /// Delays or forwards SESSION TOKEN on a follower until it covers as much as a first read
    /// would.
    pub fn route_token(&mut self, session: &mut Session, out: &mut ReplyBuf) -> Option<Flow> {
        if session.is_probe_done()
            || session.consistency(&self.replica.settings) != Consistency::Session
        {
            return None;
        }
        match self.router().route_read(session) {
            ReadRoute::Wait => {
                self.router().expect_change();
                Some(Flow::Retry)
            }
            ReadRoute::Forward if session.is_behind_probe() && self.follower().leader.is_some() => {
                Some(self.forward(session, TABLE.by_id(session.command)?, Kind::Asks, out))
            }
            ReadRoute::Serve | ReadRoute::Forward | ReadRoute::Lost => None,
        }
    }
}
