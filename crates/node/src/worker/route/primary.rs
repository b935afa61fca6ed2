//! Sends conditional commands to their shard's primary in leaderless mode.
//!
//! From WATCH to EXEC, all of a session's commands on the watched shard go there too, so that it
//! reads the versions that it watches. If the primary changes meanwhile, EXEC returns nil.
//!
//! A command from a follower, a proxy or a member that has lost the primary is forwarded again.

use trefoil_clock::Shards;
use trefoil_config::region_map::Participation;
use trefoil_config::settings::FollowerWrites;
use trefoil_replica::multi_leader;
use trefoil_replica::regions::Regions;
use trefoil_replication::leaderless::PrimaryRoute;

use super::conditional::{is_conditional, may_claim_token};
use super::replicas::{AWAY, shards_of, shards_of_queue};
use super::{Command, Kind, LOCAL, Route, Scope};
use crate::mail::Mail;
use crate::node::Node;
use crate::session::Session;
use crate::session::transaction::Queue;
use crate::waiters::{State, Waiter};
use crate::worker::Router;

const CROSS_SHARD: &str =
    "CROSSSLOT WATCH and its transaction must use keys of one shard: give them a common {tag}";
const NO_PRIMARY: &str = "NOQUORUM a majority of the replicas did not confirm a primary for this \
    conditional command in time; nothing was done";

impl Router<'_> {
    /// Finds the primary, if the command needs one. A local route then has its term.
    pub(super) fn route_to_primary(
        &mut self,
        session: &mut Session,
        command: Command<'_>,
    ) -> Route {
        let Command { entry, args, kind, .. } = command;
        let is_routed = !self.executor.is_nested() && !command.is_queued;
        let Some(regions) = self.replica.regions.as_ref().filter(|_| is_routed) else {
            return LOCAL;
        };
        let watched = session.watched_shards().map(|(shards, _)| shards);
        let needs_primary = match (kind, session.queue()) {
            // A replica refuses an `mg` that turns out to need a token, unless it is the primary.
            (Kind::Read, _) => {
                session.stays(self.executor.now_ms())
                    && may_claim_token(entry, args)
                    && !regions.quorum.served().includes(shards_of(entry, args))
            }
            (Kind::Write, _) => is_conditional(entry, args),
            (Kind::Watch, None) => true,
            (Kind::End, Some(queue)) if command.is_exec() && !queue.is_broken() => {
                watched.is_some() || queue.calls().any(|call| is_conditional(call.entry, call.args))
            }
            (Kind::End, Some(_)) | (Kind::Unwatch, _) if !command.follows_forwarded => {
                session.abandon_leader();
                return LOCAL;
            }
            _ => return LOCAL,
        };
        if watched.is_none()
            && !(needs_primary && regions.serializes(self.replica, session.quorums(self.node)))
        {
            return LOCAL;
        }
        let mut shards = fenced_shards(regions, session, command);
        let has_one_primary = |it: Shards| it.len() <= 1 || regions.map().is_fully_replicated();
        if kind == Kind::Watch || (kind == Kind::End && watched.is_some()) {
            shards = shards.with(watched.unwrap_or_default());
            if !has_one_primary(shards) {
                return Route::refuse(CROSS_SHARD);
            }
        }
        if shards.is_empty() || !has_one_primary(shards) {
            return LOCAL;
        }
        let is_redirected = self.replica.settings.freshness.follower_writes()
            == FollowerWrites::Moved
            && kind == Kind::Write
            && !regions.quorum.served().includes(shards);
        let is_watched = watched.is_some_and(|it| !it.among(shards).is_empty());
        if !is_watched && (!needs_primary || is_redirected) {
            return LOCAL;
        }
        if session.is_peer() && session.routes().is_recovered_by_follower {
            // The default quorums have changed, so the follower's next stream is not recorded.
            return Route::Dismiss;
        }
        self.find_primary(session, command, shards)
    }

    fn find_primary(
        &mut self,
        session: &mut Session,
        command: Command<'_>,
        shards: Shards,
    ) -> Route {
        let (node, kind) = (self.node, command.kind);
        let regions = node.replica.regions.as_ref().expect("only leaderless nodes have primaries");
        if regions.quorum.served().includes(shards)
            && let Some(lack) = regions.quorum.unavailable(session.quorums(node), shards)
        {
            return match self.awaits_first_links() {
                true => Route::Wait,
                false => Route::refuse(format!("NOQUORUM {lack}; nothing was done")),
            };
        }
        let route = regions.route_conditional(&node.replica, shards, !session.is_from_member());
        let (primary, term) = match route {
            PrimaryRoute::Local(term) => (regions.map().own(), Some(term)),
            PrimaryRoute::Remote(peer) | PrimaryRoute::Relay(peer) => (peer, None),
            PrimaryRoute::Electing if self.waits_for_others(session) => return Route::Wait,
            PrimaryRoute::Electing => return Route::refuse(NO_PRIMARY),
            PrimaryRoute::Unreachable => return Route::refuse(AWAY),
        };
        let is_relayed = matches!(route, PrimaryRoute::Relay(_));
        if term.is_none() && session.hops_left() > 0 && !session.try_set_relayed(is_relayed) {
            return Route::Wait;
        }
        let has_moved = session
            .watched_shards()
            .is_some_and(|(it, at)| !it.among(shards).is_empty() && at != primary);
        if kind == Kind::End
            && (has_moved || session.has_lost_watch(node.replica.replication.role_generation()))
        {
            return Route::AbortWatched;
        }
        if has_moved {
            if command.follows_forwarded {
                return Route::Wait;
            }
            session.abandon_leader();
            session.unwatch();
            session.lose_watch();
        }
        let freshness = session.freshness.get_or_insert_default();
        if kind == Kind::Watch {
            freshness.watched_shards = Some((shards, primary));
        }
        if term.is_some() {
            return Route::Local(Scope { shards: None, term });
        }
        freshness.waits_since_ms = None;
        if session.hops_left() == 0 {
            return Route::Dismiss;
        }
        regions.member_home(primary).map_or(Route::refuse(AWAY), |it| Route::to_home(it, kind))
    }

    /// After a step-down, sends the clients that are blocked here to the new primary. On a member
    /// that is leaving, ends their wait.
    pub(in crate::worker) fn reroute_blocked_clients(&mut self) {
        let Some(regions) = &self.replica.regions else { return };
        let step_downs = regions.quorum_core().primaries.step_downs();
        let is_leaving = matches!(
            regions.map().participation(),
            Participation::Leaving | Participation::Removed
        );
        if std::mem::replace(&mut self.state.step_downs, step_downs) != step_downs || is_leaving {
            self.node
                .waiters
                .all()
                .iter()
                .for_each(|waiter| withdraw_if_deposed(self.node, waiter));
        }
    }
}

/// The shards whose primary has to run a command. Without `n`, all keys are in the common shard.
fn fenced_shards(regions: &Regions, session: &Session, command: Command<'_>) -> Shards {
    let Command { entry, args, kind, .. } = command;
    let runs_script =
        entry.unwrapped(args).0.runs_script() || session.queue().is_some_and(Queue::runs_script);
    match kind {
        _ if regions.quorum.replication_factor().is_none() => Shards::COMMON,
        // A script may use keys that it has not declared.
        _ if runs_script && regions.map().is_fully_replicated() => Shards::DATA,
        Kind::End => shards_of_queue(session).0,
        _ => shards_of(entry, args),
    }
}

/// Makes a blocked client run its command again if its term is over or this member now refuses the
/// command. Serving it would remove an element without the other replicas ever confirming that.
pub(in crate::worker) fn withdraw_if_deposed(node: &Node, waiter: &Waiter) {
    let Some(regions) = &node.replica.regions else { return };
    let is_deposed = waiter.term.is_some_and(|it| !regions.quorum_core().primaries.is_active(it));
    let is_refused =
        multi_leader::refusal(&node.replica, regions, &waiter.request.entry.spec).is_some();
    if (is_deposed || is_refused) && waiter.claim(State::Withdrawn) {
        node.post.post(waiter.address.worker, Mail::Resume(waiter.address));
    }
}
