//! Decides whether a follower serves a read, delays it or forwards it to the leader.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Position;
use trefoil_clock::defect::{Defect, is_planted};
use trefoil_replica::single_leader::sessions::ProbeTicket;
use trefoil_replication::single_leader::{Consistency, Decision, ReadView, SessionClock, decide};
use trefoil_wire::resp::ReplyBuf;

use super::barrier_wait::Barrier;
use super::{Kind, Router};
use crate::session::{Probe, ProbeProgress, Session};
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
        self.executor.set_confirmed_ms(u64::MAX);
        let verdict = match consistency {
            _ if self.executor.slots().lacks_map() => ReadRoute::Forward,
            Consistency::Session | Consistency::Linearizable => {
                self.route_probed_read(session, consistency)
            }
            Consistency::Bounded(bound_ms) => self.route_bounded_read(bound_ms),
            Consistency::Eventual => self.verdict(self.decide(consistency, SessionClock::Unknown)),
        };
        match (verdict, &mut session.freshness) {
            (ReadRoute::Wait, _) => {
                let wait_ms = self.replica.settings.freshness.session_wait_ms.load(Relaxed);
                let round_trip_ms = self.state.probe_progress.answer.round_trip_ms;
                let route = self.wait_or_forward(session, wait_ms.saturating_add(round_trip_ms));
                if route == ReadRoute::Forward {
                    self.state.barrier_wait = None;
                    self.state.overdue = session.read_index();
                }
                route
            }
            (verdict, Some(freshness)) => {
                freshness.waits_since_ms = None;
                verdict
            }
            (verdict, None) => verdict,
        }
    }

    /// A session's first read waits for a probe, and a linearizable one for a probe that was sent
    /// after it arrived (a read index).
    fn route_probed_read(&mut self, session: &mut Session, level: Consistency) -> ReadRoute {
        let seen = match level {
            Consistency::Session => session.seen(self.node, &self.state.follower),
            _ => Position::default(),
        };
        if self.state.follower.has_lost(seen) {
            return ReadRoute::Lost;
        }
        let needs_index = session.is_linearizable(self.node) && !is_planted(Defect::NoReadIndex);
        // Only the leader knows whether a home that has returned is still one. And while this node
        // lags, every read would wait in vain.
        let is_lagging = matches!(self.state.overdue, Probe::Asked(_) | Probe::Behind(_));
        if needs_index && (session.is_homed() || is_lagging) {
            return ReadRoute::Forward;
        }
        let freshness = session.freshness.get_or_insert_default();
        freshness.notice_pushes(self.node);
        let (probes, progress) = (&self.replica.sessions.probes, self.state.probe_progress);
        let probe = match needs_index {
            true => freshness.read_index.advance(probes, progress),
            false => freshness.probe.advance(probes, progress),
        };
        if probe == Probe::Done {
            if needs_index {
                self.executor.set_confirmed_ms(freshness.read_index.clock_ms);
            }
            freshness.probe = Probe::Done;
            return self.verdict(self.decide(level, SessionClock::At(seen)));
        }
        let decision = self.decide(level, SessionClock::Unknown);
        if decision == Decision::Probe {
            self.wait_for(Barrier::ReadIndex(probe));
            if let Probe::Asked(ticket) = probe {
                self.ask_for_probe(ticket);
            }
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
            self.ask_for_probe(self.replica.sessions.probes.draw());
        }
        self.verdict(decision)
    }

    pub(super) fn ask_for_probe(&mut self, ticket: ProbeTicket) {
        self.state.probe_batch.add(ticket);
    }

    /// Ends a turn. Returns whether a probe has to be sent for the waiting reads.
    pub(crate) fn take_due_probe(&mut self) -> bool {
        let probes = &self.replica.sessions.probes;
        self.state.probe_batch.take_due().is_some_and(|ticket| probes.request(ticket))
    }

    /// Whether reads wait for a probe that the next turn may request.
    pub(crate) fn collects_reads(&self) -> bool {
        self.state.probe_batch.is_open()
    }

    /// Call it before the turn reads any other state; see [`ProbeProgress`].
    pub(in crate::worker) fn note_probe_progress(&mut self) {
        self.state.probe_progress = match self.replica.replication.is_leading() {
            true => ProbeProgress::default(),
            false => ProbeProgress {
                answer: self.replica.sessions.probes.answer(),
                applied: self.replica.keyspace.sequencer().last_lsn(),
            },
        };
        self.state.overdue = self.state.overdue.after(self.state.probe_progress);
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
