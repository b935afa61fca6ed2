//! The routing steps of a region or a leaderless node.
//!
//! A leader finds the [`primary`] of a [`conditional`] command and the [`replicas`] of its keys,
//! and then waits for its [`quorum`]. A [`plain`] command needs only the last step. A follower or a
//! proxy leaves all that to its leader ([`coordinator`]). With zone-local quorums, only ordered
//! commands leave the zone ([`zones`]).

mod clearance;
mod conditional;
mod coordinator;
mod correcting;
mod in_doubt;
mod plain;
mod primary;
mod quorum;
mod replicas;
mod zones;

use trefoil_clock::Shards;
use trefoil_commands::RouteClass;
use trefoil_replica::TermCheck;
use trefoil_store::txn::WriteOrder;
use trefoil_wire::Args;
use trefoil_wire::resp::ReplyBuf;

use super::{Command, Kind, Route, Router, Scope};
use crate::session::Session;
use crate::session::transaction::QueuedCall;
use crate::table::Entry;
use crate::worker::{Flow, Worker};
pub(in crate::worker) use clearance::Clearance;
pub(super) use conditional::{Need, Ordered, may_claim_token};
pub(in crate::worker) use in_doubt::check_edit;
pub(in crate::worker) use primary::withdraw_if_deposed;
pub(super) use quorum::QuorumWait;
pub(in crate::worker) use replicas::partitions_of;
pub use zones::ZoneStep;

impl Router<'_> {
    /// Chooses the member that runs a command which has reached this leader.
    pub(super) fn route_to_member(&mut self, session: &mut Session, command: Command<'_>) -> Route {
        let route = self.route_to_primary(session, command);
        let is_for_primary = matches!(route, Route::Forward(_));
        let route = match route {
            Route::Local(Scope { term, .. }) => self.route_to_replica(session, command, term),
            route => route,
        };
        let route = match route {
            Route::Local(Scope { partitions, term: None }) if self.is_impaired() => {
                self.route_around_correction(session, command, partitions).unwrap_or(route)
            }
            route => route,
        };
        if !matches!(route, Route::Forward(_) | Route::Split(_)) {
            return route;
        }
        let is_zonal = session.orders_across_zones(self.node);
        // The replica may find that the key is a lock, and then needs the hop to its primary.
        let lacks_hops = is_zonal && session.hops_left() > 0 && !session.try_set_relayed(true);
        if lacks_hops || !session.try_set_leaves_zone(is_zonal && is_for_primary) {
            return Route::Wait;
        }
        if matches!(command.kind, Kind::Write | Kind::End) {
            session.routes().has_remote_writes = true;
        }
        route
    }

    /// Whether a command is a new WAIT or WAITAOF that covers writes on other members. It is then
    /// routed like a read of all keys, so that the logs which it waits for have those writes.
    #[inline]
    fn awaits_remote_writes(&self, session: &Session, entry: &Entry) -> bool {
        // Without followers, WAIT counts none in any case.
        let may_count =
            || entry.spec.name != "wait" || !self.replica.replication.followers().is_empty();
        entry.spec.route == RouteClass::CountsReplicas
            && session.waiting.is_none()
            && session.may_have_remote_writes()
            && may_count()
    }
}

impl Worker {
    /// Drops the batch's routing decisions if they may be outdated.
    #[inline]
    pub(in crate::worker) fn revalidate_clearance(&mut self) {
        let step_downs = self.replica.merging.step_downs();
        self.routing.clearance.revalidate(self.executor.gate_entries(), step_downs);
    }

    /// Returns the outcome of a command that lacks a quorum or a read barrier.
    pub(in crate::worker) fn await_quorum(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        out: &mut ReplyBuf,
    ) -> Option<Flow> {
        let route = self.router().quorum_obstacle(session, entry)?;
        self.apply(session, entry, route, out)
    }

    /// Gives the writes of a conditional command their term, and reserves its ONCE ids. An edit
    /// without a majority may have to wait for a record [`in_doubt`].
    pub(in crate::worker) fn prepare_on_primary(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        args: Args<'_>,
        out: &mut ReplyBuf,
    ) -> Option<Flow> {
        if self.is_in_exec() {
            return None;
        }
        let call = QueuedCall { entry, db: session.db, args };
        let lacks_majority = session.lacks_majority(&self.node, entry);
        if lacks_majority && let Some(route) = self.router().await_confirmation(session, &call) {
            return self.apply(session, entry, route, out);
        }
        let term = session.term();
        self.executor.set_order(WriteOrder {
            terms: term.map(|_| self.routing.clearance.won_terms(&self.replica)),
            led: term.map_or(Shards::NONE, |term| term.shards),
            lacks_majority,
            is_ordered: (term.is_some() && !session.has_majority_home())
                || session.is_ordered_by_home(),
        });
        match self.reserve_ids(session, term?, call) {
            Ok(true) => {
                if let Some(freshness) = &mut session.freshness
                    && freshness.term_check == TermCheck::Record
                {
                    freshness.fence = self.executor.request_fence();
                }
                None
            }
            Ok(false) => Some(Flow::Retry),
            Err(error) => Some(self.refuse_or_abort(session, entry, error.into(), out)),
        }
    }
}
