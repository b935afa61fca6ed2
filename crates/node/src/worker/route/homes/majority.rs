//! Runs the commands of majority rules in the primary's term (ADR 88).
//!
//! They need no read barrier: the causal handoff has brought the client's earlier writes, and the
//! election those of earlier primaries. Instead each reply waits until a majority has confirmed the
//! term after the command arrived, even if the command has written nothing.

use trefoil_clock::Shards;
use trefoil_replica::TermCheck;
use trefoil_replication::leaderless::PrimaryRoute;
use trefoil_wire::refusal::Refusal;

use crate::session::Session;
use crate::worker::route::{Command, Kind, Route, Router, Scope};

impl Router<'_> {
    /// Routes a command on this region's leader, if it has to run in the term of a majority home.
    #[inline]
    pub(in crate::worker::route) fn route_in_majority_home(
        &mut self,
        session: &mut Session,
        command: Command<'_>,
    ) -> Option<Route> {
        if session.has_majority_home() {
            // The table follows a change of primary within milliseconds, unless the log is held up.
            return Some(self.enter_term(session).unwrap_or_else(|| self.await_term(session)));
        }
        // This write's record will hold earlier replies of the stream, which a successor has to be
        // able to void with it. Without a term, a new stream has no such replies.
        let may_write = command.kind == Kind::Write || command.is_exec();
        if may_write && session.has_replies_in_term() {
            session.set_majority_home(true);
            return Some(self.enter_term(session).unwrap_or(Route::DismissToOwner));
        }
        None
    }

    fn enter_term(&mut self, session: &mut Session) -> Option<Route> {
        let route = self.state.clearance.route_conditional(self.replica, Shards::COMMON, false);
        let PrimaryRoute::Local(term) = route else { return None };
        let state = &mut session.routes().homes;
        let claim = state.caller.and_then(|region| self.replica.merging.claim_for(region));
        if claim.is_none() && !self.executor.may_log_fence() {
            return None;
        }
        state.unconfirmed_claim = state.unconfirmed_claim.or(claim);
        let freshness = session.freshness.get_or_insert_default();
        freshness.waits_since_ms = None;
        freshness.term_check =
            if claim.is_some() { TermCheck::ByCaller } else { TermCheck::Record };
        Some(Route::Local(Scope { partitions: None, term: Some(term) }))
    }

    fn await_term(&mut self, session: &mut Session) -> Route {
        if !self.waits_for_others(session) {
            return Route::refuse(Refusal::NoPrimary);
        }
        self.retry_later();
        Route::Wait
    }
}
