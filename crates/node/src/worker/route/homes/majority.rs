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
use crate::worker::route::{Route, Router, Scope};

impl Router<'_> {
    /// Routes a command on the leader of the region that the table names as its home.
    pub(in crate::worker::route) fn route_in_majority_home(
        &mut self,
        session: &mut Session,
    ) -> Route {
        let route = self.state.clearance.route_conditional(self.replica, Shards::COMMON, false);
        let caller = session.routes().homes.caller;
        let claim = caller.and_then(|region| self.replica.merging.claim_for(region));
        // The table follows a change of primary within milliseconds, unless the log is held up.
        let PrimaryRoute::Local(term) = route else { return self.await_majority_home(session) };
        if claim.is_none() && !self.executor.may_log_fence() {
            return self.await_majority_home(session);
        }
        let state = &mut session.routes().homes;
        state.unconfirmed_claim = state.unconfirmed_claim.or(claim);
        let freshness = session.freshness.get_or_insert_default();
        freshness.waits_since_ms = None;
        freshness.term_check =
            if claim.is_some() { TermCheck::ByCaller } else { TermCheck::Record };
        Route::Local(Scope { partitions: None, term: Some(term) })
    }

    fn await_majority_home(&mut self, session: &mut Session) -> Route {
        if !self.waits_for_others(session) {
            return Route::refuse(Refusal::NoPrimary);
        }
        self.retry_later();
        Route::Wait
    }
}
