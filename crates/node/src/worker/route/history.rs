//! Stops a session whose writes a failover has lost, in every role, and verifies the positions in
//! tokens.
//!
//! A follower checks a session before each data command. A leader's history cannot change, so it
//! checks each connection once per role generation.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Lsn, Position};
use trefoil_replica::single_leader::sessions::ProbeState;
use trefoil_replication::single_leader::{Consistency, History, Verdict};
use trefoil_wire::refusal::Refusal;

use super::follower_read::ReadRoute;
use super::{Kind, Route, Router, needs_leader};
use crate::session::{Restrictions, Session};
use crate::table::Entry;

impl Router<'_> {
    /// Refuses or delays a data command if the session's history is lost or in doubt.
    pub(super) fn history_obstacle(
        &mut self,
        session: &mut Session,
        entry: &Entry,
    ) -> Option<Route> {
        if self.state.has_checked(session) {
            return None;
        }
        session.notice_reloads(self.node);
        let replication = &self.replica.replication;
        // Read before the role, so that a follower's generation is never recorded.
        let generation = replication.role_generation();
        let is_leading = replication.is_leading();
        let is_guarded = Kind::of(entry) != Kind::Asks
            && needs_leader(session, entry)
            && session.consistency(&self.replica.settings) == Consistency::Session;
        if !is_leading && !is_guarded {
            return None;
        }
        let is_in_flight = session.restrictions.has(Restrictions::IN_FLIGHT);
        let Err(refusal) = self.check_session(session) else {
            // The reply to a forwarded command can still advance the session.
            if is_leading
                && !is_in_flight
                && self.replica.replication.role_generation() == generation
            {
                session.history.checked_generation = generation as u16;
            }
            return None;
        };
        if !is_guarded {
            return None;
        }
        let timeout_ms = self.replica.settings.freshness.leader_wait_ms.load(Relaxed);
        if refusal == Refusal::HistoryUndecided
            && !is_leading
            && self.will_decide(session)
            && self.wait_or_forward(session, timeout_ms) == ReadRoute::Wait
        {
            self.expect_change();
            return Some(Route::Wait);
        }
        let awaits_election = refusal == Refusal::HistoryUndecided
            && !is_leading
            && self.state.follower.leader.is_none();
        if is_in_flight || (awaits_election && self.may_wait_for_leader()) {
            return Some(Route::Wait);
        }
        if refusal == Refusal::HistoryLost && !session.is_explicit() {
            // An unmodified client would keep this connection in its pool, and fail for ever.
            session.restart(self.node, &self.state.follower);
            // Like a new connection, it must still see its writes that survived.
            session.probe_again();
        }
        if entry.is_exec() {
            session.abandon_leader();
        }
        Some(Route::refuse(refusal))
    }

    /// Whether the answer to a probe, or the commit of the leader's branch, will end the doubt.
    fn will_decide(&self, session: &Session) -> bool {
        let is_unconfirmed = |claim| self.history(None).verify(claim) == Verdict::Unconfirmed;
        self.state.follower.is_linked
            && (session.claim().is_some_and(is_unconfirmed) || !self.replica.is_branch_committed())
    }

    /// Checks that this node's history includes the session's positions, as far as the node can
    /// tell.
    ///
    /// # Errors
    /// [`Refusal::HistoryLost`], [`Refusal::HistoryUndecided`], or [`Refusal::TokenBeyondLog`] for
    /// an unverified token, which is then forgotten.
    pub fn check_session(&mut self, session: &mut Session) -> Result<(), Refusal> {
        let is_leading = self.replica.replication.is_leading();
        session.notice_reloads(self.node);
        if is_leading && !session.has_clock() {
            return Ok(());
        }
        if is_leading || !self.executor.is_following() {
            self.refresh_follower();
        }
        if let Some(claim) = session.claim() {
            match self.verify_position(session, claim) {
                Verdict::Exists => {
                    session.drop_claim();
                    session.resume(self.node, &self.state.follower, claim);
                }
                Verdict::Unconfirmed => {}
                Verdict::BeyondLog => {
                    session.drop_claim();
                    return Err(Refusal::TokenBeyondLog);
                }
                Verdict::Lost => return Err(Refusal::HistoryLost),
                Verdict::Undecided => return Err(Refusal::HistoryUndecided),
            }
        }
        let observed = session.observed(self.node, &self.state.follower);
        // A follower that lags behind the session waits for it, or forwards.
        if !is_leading && !self.state.follower.has_lost(observed) {
            return Ok(());
        }
        match self.verify(observed, None) {
            Verdict::Exists => Ok(()),
            Verdict::Lost | Verdict::BeyondLog => Err(Refusal::HistoryLost),
            Verdict::Unconfirmed | Verdict::Undecided => Err(Refusal::HistoryUndecided),
        }
    }

    /// Verifies a token's position. A follower probes its leader if necessary; call this again
    /// after a wakeup.
    pub fn verify_position(&mut self, session: &mut Session, position: Position) -> Verdict {
        if self.replica.replication.is_leading() {
            self.refresh_follower();
            return self.verify(position, None);
        }
        let probe = session.verification(position, &self.replica.sessions.probes);
        // The epoch table must be at least as new as the probe's answer.
        self.refresh_follower();
        let answer = if let ProbeState::Answered(end) = probe { Some(end) } else { None };
        let verdict = self.verify(position, answer);
        if verdict != Verdict::Unconfirmed {
            session.end_verification();
        } else if probe == ProbeState::Wanted && self.state.follower.is_linked {
            self.ask_for_probe(self.replica.sessions.probes.draw());
        }
        verdict
    }

    /// Checks a position against this node's history, which rules it out only once it is committed.
    fn verify(&self, position: Position, probe_answer: Option<Lsn>) -> Verdict {
        match self.history(probe_answer).verify(position) {
            Verdict::Lost | Verdict::BeyondLog if !self.replica.is_branch_committed() => {
                Verdict::Undecided
            }
            verdict => verdict,
        }
    }

    fn history(&self, probe_answer: Option<Lsn>) -> History<'_> {
        let view = &self.state.follower;
        let (epochs, visible) = (&view.epochs, view.applied);
        if self.replica.replication.is_leading() {
            let is_current = self.replica.control_plane.lease.expired_for_ms().is_none();
            return History { epochs, visible, is_current, leader_end: Some(visible) };
        }
        let visible = if view.is_ready { visible } else { Lsn::ZERO };
        History { epochs, visible, is_current: view.is_linked, leader_end: probe_answer }
    }
}
