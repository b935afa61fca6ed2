//! Routing on a node that follows no leader: it leads, waits for an election, or cannot serve data.
//!
//! While there is no leader with a lease and enough followers, data commands wait for a limited
//! time.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::Flags;
use trefoil_replica::single_leader::replication::Role;
use trefoil_wire::refusal::{ErrorReply, Refusal};

use super::{Command, Kind, LOCAL, Route, needs_leader};
use crate::session::Session;
use crate::worker::Router;

impl Router<'_> {
    /// The reason, if any, why this leader cannot run a command now.
    pub(super) fn leader_obstacle(
        &mut self,
        session: &mut Session,
        command: Command<'_>,
    ) -> Option<Route> {
        if command.follows_forwarded {
            return Some(Route::Wait);
        }
        if session.watched_partitions().is_none()
            && session.slot_watch().is_none()
            && !session.watches_other_region()
        {
            session.abandon_leader();
        }
        let has_expired = self.replica.control_plane.lease.expired_for_ms().is_some();
        if has_expired && needs_leader(session, command.entry) {
            return Some(self.wait_for_leader(Refusal::LeaseExpired));
        }
        let queue = session.queue().filter(|_| command.is_exec());
        let refusal = self.executor.check_followers().err()?;
        // A new leader's followers are about to connect.
        if queue.map_or(command.entry.surely_writes(), |it| it.surely_writes()) {
            return Some(self.wait_for_leader(self.executor.error(refusal)));
        }
        // A script in a transaction cannot start to wait once it runs.
        let may_write = queue.is_some_and(|it| it.flags().has(Flags::WRITE));
        (may_write && self.may_wait_for_leader()).then_some(Route::Wait)
    }

    /// Routes a command while a leader is being elected.
    pub(super) fn route_without_leader(
        &mut self,
        session: &mut Session,
        command: Command<'_>,
    ) -> Route {
        if command.follows_forwarded {
            return Route::Wait;
        }
        session.abandon_leader();
        if needs_leader(session, command.entry) {
            self.wait_for_leader(Refusal::NoLeader)
        } else {
            LOCAL
        }
    }

    /// Delays a command, or refuses it once the wait has been too long.
    pub(super) fn wait_for_leader(&mut self, error: impl Into<ErrorReply>) -> Route {
        if self.may_wait_for_leader() { Route::Wait } else { Route::refuse(error) }
    }

    /// Whether a command may keep waiting for a leader, or for the leader's followers.
    pub(in crate::worker) fn may_wait_for_leader(&mut self) -> bool {
        if !self.replica.topology().is_managed() {
            return false;
        }
        let now_ms = self.executor.now_ms();
        let since_ms = *self.state.unled_since_ms.get_or_insert(now_ms);
        self.expect_change();
        let wait_ms = self.replica.settings.freshness.leader_wait_ms.load(Relaxed);
        now_ms.saturating_sub(since_ms) < wait_ms
    }

    /// Resets the no-leader timer once there is a leader.
    #[cold]
    pub(super) fn notice_leader(&mut self) {
        let led = match self.replica.replication.role() {
            Role::Leading => {
                let has_expired = self.replica.control_plane.lease.expired_for_ms().is_some();
                !has_expired && !self.replica.replication.is_blocked()
            }
            Role::Following => self.state.follower.leader.is_some(),
            Role::Recovering | Role::Loading | Role::Deposed => false,
        };
        if led {
            self.state.unled_since_ms = None;
        }
    }
}

/// Runs only connection and server commands, and refuses the others.
pub(super) fn route_idle(session: &mut Session, command: Command<'_>, refusal: Refusal) -> Route {
    if command.follows_forwarded {
        return Route::Wait;
    }
    session.abandon_leader();
    // An outage must not look like an error in the transaction, so that a consumer waits it out.
    if command.is_exec() && needs_leader(session, command.entry) {
        return Route::refuse(refusal);
    }
    if matches!(command.kind, Kind::Local | Kind::Multi | Kind::End | Kind::Unwatch) {
        return LOCAL;
    }
    session.break_transaction();
    Route::refuse(refusal)
}
