//! Transactions on a follower. They are queued locally and forwarded whole at EXEC, so a leader
//! change before EXEC does not affect them.
//!
//! Only WATCH is forwarded at once. If the session's forwarding stream is lost after that, EXEC
//! aborts as if a watched key had changed.

use trefoil_commands::{Flags, RouteClass};
use trefoil_config::settings::FollowerWrites;
use trefoil_wire::refusal::Refusal;

use super::kind::is_node_transaction;
use super::{Command, Kind, LOCAL, Route, is_about_connection};
use crate::session::Session;
use crate::worker::ReadRoute;
use crate::worker::Router;

const NOT_FORWARDABLE: &str =
    "ERR it runs on the leader, but has a command that acts on this node or connection";

impl Router<'_> {
    /// Routes a command inside a locally queued transaction.
    pub(super) fn route_in_transaction(
        &mut self,
        session: &mut Session,
        Command { entry, kind, .. }: Command<'_>,
    ) -> Route {
        let forwards = self.replica.settings.freshness.follower_writes() == FollowerWrites::Forward;
        match entry.spec.route {
            RouteClass::Exec => self.route_exec(session, forwards),
            RouteClass::Discard => {
                session.abandon_leader();
                LOCAL
            }
            _ if entry.spec.flags.has_any(Flags::NO_MULTI | Flags::NOT_QUEUED) => LOCAL,
            _ if kind == Kind::Write && !forwards && !entry.runs_script() => {
                Route::refuse(Refusal::ReadOnly)
            }
            _ => LOCAL,
        }
    }

    /// Routes EXEC. A transaction that has failed is local, and EXEC reports that.
    fn route_exec(&mut self, session: &mut Session, forwards: bool) -> Route {
        let Some(queue) = session.queue().filter(|queue| !queue.is_broken()) else {
            session.abandon_leader();
            return LOCAL;
        };
        if is_node_transaction(session) && !self.node.topology().is_proxy() {
            return LOCAL;
        }
        let writes = queue.surely_writes();
        let has_local_command = queue.calls().any(|call| is_about_connection(call.entry));
        let role_generation = self.replica.replication.role_generation();
        if session.has_lost_watch(role_generation) || (forwards && session.watched() > 0) {
            return Route::AbortWatched;
        }
        if forwards || session.needs_leader() {
            if !has_local_command {
                return self.route_to_leader(Kind::End);
            }
            session.abandon_leader();
            return Route::refuse(NOT_FORWARDABLE);
        }
        if !writes {
            match self.route_read(session) {
                ReadRoute::Serve => return LOCAL,
                ReadRoute::Wait => {
                    self.expect_change();
                    return Route::Wait;
                }
                ReadRoute::Forward if !has_local_command && session.is_linearizable(self.node) => {
                    return self.route_to_leader(Kind::End);
                }
                ReadRoute::Lost | ReadRoute::Forward => {}
            }
        }
        session.break_transaction();
        LOCAL
    }
}
