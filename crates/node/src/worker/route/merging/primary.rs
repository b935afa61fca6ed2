//! Sends the writes that `ordered-writes` covers to their partition's primary in leaderless mode.
//!
//! From WATCH to EXEC, all of a session's commands on the watched partition go there too, so that
//! it reads the versions that it watches. If the primary changes meanwhile, EXEC returns nil.
//!
//! With more than `n` nodes, each partition has its own primary, so none could order a command on
//! several of them. Such a command is split by key. Otherwise it runs on any replica if its writes
//! merge, and is refused if they are ordered. That goes by hash slots, as on shards, so that no
//! application depends on keys sharing a partition by chance.
//!
//! A command from a follower, a proxy or a member that has lost the primary is forwarded again.

use trefoil_clock::{RegionId, Shards, SortedMap};
use trefoil_commands::Flags;
use trefoil_config::region_map::Participation;
use trefoil_replica::merging::state::Merging;
use trefoil_replication::leaderless::PrimaryRoute;
use trefoil_wire::refusal::Refusal;

use super::conditional::{Need, Ordered, may_claim_token};
use super::replicas::{partitions_of, partitions_of_queue, split};
use crate::mail::Mail;
use crate::node::Node;
use crate::session::transaction::Queue;
use crate::session::{Restrictions, Session};
use crate::table::Run;
use crate::waiters::{State, Waiter};
use crate::worker::Router;
use crate::worker::route::slots::{CROSS_SLOT, has_foreign_pattern, spans_slots, splits_by_key};
use crate::worker::route::{Command, Kind, LOCAL, Route, Scope};

const CROSS_SHARD: &str =
    "CROSSSLOT WATCH and its transaction must use keys of one shard: give them a common {tag}";

/// At most this many plain commands in a row follow an ordered one to a primary. A connection that
/// always has commands in flight would otherwise never return to its own node.
const PLAIN_BEHIND_MAX: u8 = 16;

impl Router<'_> {
    /// Finds the primary, if the command needs one. A local route then has its term.
    pub(super) fn route_to_primary(
        &mut self,
        session: &mut Session,
        command: Command<'_>,
    ) -> Route {
        if self.executor.is_nested() || command.is_queued {
            return LOCAL;
        }
        if let Some(route) = self.route_in_majority_home(session, command) {
            return route;
        }
        if session.is_homed() {
            return LOCAL;
        }
        let merging = &self.replica.merging;
        let mut ordered = self.state.clearance.ordered(self.replica);
        let is_zonal = session.orders_across_zones(self.node);
        if ordered == Ordered::All && !self.serializes(merging, session) {
            ordered = if is_zonal { Ordered::Declared } else { Ordered::Conditional };
        }
        let Some(mut need) = self.need_of(merging, session, command, ordered) else {
            return LOCAL;
        };
        if need == Need::Weak && merges_across_slots(merging, session, command) {
            need = Need::None;
        }
        if need == Need::None && is_zonal {
            let Some(uses_lock) = self.uses_lock(session, command) else { return Route::Wait };
            if uses_lock && has_one_primary(merging, fenced_partitions(merging, session, command)) {
                need =
                    if merges_across_slots(merging, session, command) { need } else { Need::Weak };
            }
        }
        if let Some((watched, _)) = session.watched_partitions() {
            return self.route_while_watching(merging, session, command, need, watched);
        }
        if need != Need::None && self.has_primaries(merging, session) {
            return self.route_ordered(merging, session, command);
        }
        self.route_behind_ordered(merging, session, command, ordered).unwrap_or(LOCAL)
    }

    /// Routes a command that has to run on the primary of its keys.
    fn route_ordered(
        &mut self,
        merging: &Merging,
        session: &mut Session,
        command: Command<'_>,
    ) -> Route {
        if is_cross_slot(merging, session, command) {
            return CROSS_SLOT;
        }
        let partitions = fenced_partitions(merging, session, command);
        if !has_one_primary(merging, partitions) {
            // The parts would keep the session's quorums.
            if session.orders_across_zones(self.node) {
                return CROSS_SLOT;
            }
            return self.split_by_primary(merging, session, command, partitions);
        }
        // A script that gets here without a partition may use no key. The next step sends MOVED.
        let is_moved = command.kind == Kind::Write && self.is_moved(merging, session, partitions);
        if partitions.is_empty() || is_moved {
            return LOCAL;
        }
        self.find_primary(session, command, partitions)
    }

    /// Routes a command between WATCH and the end of its transaction.
    fn route_while_watching(
        &mut self,
        merging: &Merging,
        session: &mut Session,
        command: Command<'_>,
        need: Need,
        watched: Shards,
    ) -> Route {
        if need != Need::None && is_cross_slot(merging, session, command) {
            return CROSS_SLOT;
        }
        let partitions = fenced_partitions(merging, session, command);
        if matches!(command.kind, Kind::Watch | Kind::End) {
            let all = partitions.with(watched);
            if !has_one_primary(merging, all) {
                return Route::refuse(CROSS_SHARD);
            }
            return self.find_primary(session, command, all);
        }
        if has_one_primary(merging, partitions) && !partitions.among(watched).is_empty() {
            return self.find_primary(session, command, partitions);
        }
        if need == Need::None { LOCAL } else { self.route_ordered(merging, session, command) }
    }

    /// A command's need for a primary. Returns `None` if it does not go to the primary even while
    /// the session watches keys.
    fn need_of(
        &self,
        merging: &Merging,
        session: &mut Session,
        command @ Command { entry, args, kind, .. }: Command<'_>,
        ordered: Ordered,
    ) -> Option<Need> {
        Some(match (kind, session.queue()) {
            // A replica refuses an `mg` that turns out to need a token, unless it is the primary.
            (Kind::Read, _)
                if session.stays(self.executor.now_ms())
                    && may_claim_token(entry, args)
                    && !merging.quorum_marks().served().includes(partitions_of(entry, args)) =>
            {
                Need::Always
            }
            (Kind::Read, _) => Need::None,
            (Kind::Write, _) => ordered.need_of(entry, args),
            (Kind::Watch, None) => Need::Always,
            (Kind::End, Some(queue)) if command.is_exec() && !queue.is_broken() => {
                if session.watched_partitions().is_none() {
                    if !self.has_primaries(merging, session) {
                        return None;
                    }
                    return Some(ordered.need_of_queue(queue));
                }
                Need::Always
            }
            (Kind::End, Some(_)) | (Kind::Unwatch, _) if !command.follows_forwarded => {
                session.abandon_leader();
                return None;
            }
            _ => return None,
        })
    }

    fn serializes(&self, merging: &Merging, session: &Session) -> bool {
        merging.serializes(self.replica, session.quorums(self.node))
    }

    /// Whether the session's ordered commands run on primaries.
    fn has_primaries(&self, merging: &Merging, session: &Session) -> bool {
        self.serializes(merging, session) || session.orders_across_zones(self.node)
    }

    /// Whether a client gets MOVED for a command on these partitions.
    fn is_moved(&self, merging: &Merging, session: &Session, partitions: Shards) -> bool {
        session.redirects_to_replicas(&self.replica.settings)
            && !merging.quorum_marks().served().includes(partitions)
    }

    /// Sends a plain command after the session's ordered ones that are in flight. Here it would
    /// wait for their replies, and the next ordered command would wait for its quorum.
    ///
    /// A session with no ordered command in flight never gets such a route, so a failed primary
    /// cannot delay its reads and blind writes.
    fn route_behind_ordered(
        &self,
        merging: &Merging,
        session: &mut Session,
        command: Command<'_>,
        ordered: Ordered,
    ) -> Option<Route> {
        // A region's plain writes must not depend on another region's health.
        if !self.state.topology.is_leaderless() {
            return None;
        }
        if !session.restrictions.has(Restrictions::IN_FLIGHT) {
            session.routes().plain_left = 0;
            return None;
        }
        // Under `ordered-writes all`, the pipeline's next write to any partition is likely to need
        // the primary, and would stall behind a command that had run elsewhere.
        let may_go_first = ordered == Ordered::All;
        if !command.follows_forwarded && !may_go_first {
            return None;
        }
        let left = &mut session.routes().plain_left;
        *left = left.checked_sub(1)?;
        if !self.serializes(merging, session) && !session.leaves_zone() {
            return None;
        }
        let route = self.route_along(merging, session, command)?;
        let is_in_order =
            matches!(&route, Route::Forward(to) if Some(to.node) == command.preferred);
        if is_in_order || may_go_first { Some(route) } else { None }
    }

    /// Forwards a command that does not need its primary there anyway, if any node can run it.
    fn route_along(
        &self,
        merging: &Merging,
        session: &Session,
        command @ Command { entry, kind, .. }: Command<'_>,
    ) -> Option<Route> {
        let may_move = matches!(kind, Kind::Read | Kind::Write)
            && matches!(entry.run, Run::Data(..))
            && !entry.spec.keys.is_empty()
            && !entry.spec.flags.has(Flags::BLOCKING)
            && !session.is_tracking();
        let partitions = may_move.then(|| fenced_partitions(merging, session, command))?;
        if !has_one_primary(merging, partitions) || self.is_moved(merging, session, partitions) {
            return None;
        }
        let node = merging.preferred_node(self.replica, partitions);
        let node = node.filter(|it| *it != merging.map().own() || session.leaves_zone())?;
        let endpoint = merging.endpoint(node)?;
        Some(Route::to_endpoint(endpoint, kind))
    }

    /// Sends each key of a command such as DEL to its own primary.
    fn split_by_primary(
        &mut self,
        merging: &Merging,
        session: &mut Session,
        command: Command<'_>,
        partitions: Shards,
    ) -> Route {
        let (own, is_first) = (merging.map().own(), !session.is_from_member());
        let (mut primaries, mut is_relayed) = (SortedMap::<RegionId, Shards>::new(), false);
        for partition in partitions.iter().map(Shards::from) {
            let route = merging.route_conditional(self.replica, partition, is_first);
            is_relayed |= matches!(route, PrimaryRoute::Relay(_));
            let primary = match route {
                PrimaryRoute::Local(_) | PrimaryRoute::Electing => own,
                PrimaryRoute::Remote(peer) | PrimaryRoute::Relay(peer) => peer,
                PrimaryRoute::Unreachable => return self.route_without_replicas(),
            };
            let part = primaries.entry(primary).or_default();
            *part = part.with(partition);
        }
        if primaries.keys().eq([&own]) {
            return self.find_primary(session, command, partitions);
        }
        if session.hops_left() == 0 {
            return Route::Dismiss;
        }
        if !session.try_set_relayed(is_relayed) {
            return Route::Wait;
        }
        let endpoints = primaries.into_iter().map(|(it, part)| Some((merging.endpoint(it)?, part)));
        match endpoints.collect::<Option<Vec<_>>>() {
            Some(mut endpoints) if endpoints.len() == 1 => {
                Route::to_endpoint(endpoints.remove(0).0, command.kind)
            }
            Some(endpoints) => split(command, endpoints),
            None => Route::refuse(Refusal::NoReplicaReachable),
        }
    }

    fn route_without_replicas(&mut self) -> Route {
        if self.awaits_first_links() {
            Route::Wait
        } else {
            Route::refuse(Refusal::NoReplicaReachable)
        }
    }

    /// Refuses or delays a command for a primary, if this node can tell that it lacks a majority.
    fn route_without_majority(&mut self, session: &Session, partitions: Shards) -> Option<Route> {
        let merging = &self.replica.merging;
        let marks = merging.quorum_marks();
        // A command that leaves its zone first exchanges the writes to all partitions.
        let (quorums, used) = match session.orders_across_zones(self.node) {
            true => (merging.majorities(), marks.served()),
            false => (session.quorums(self.node), partitions),
        };
        if !marks.served().includes(used) {
            return None;
        }
        let lack = self.state.clearance.unavailable(marks, (quorums, true), used)?;
        Some(match self.awaits_first_links() {
            true => Route::Wait,
            false => Route::refuse(Refusal::NoQuorum.with(&[&lack])),
        })
    }

    fn find_primary(
        &mut self,
        session: &mut Session,
        command: Command<'_>,
        partitions: Shards,
    ) -> Route {
        if session.is_peer() && session.routes().is_recovered_by_follower {
            // The default quorums have changed, so the follower's next stream is not recorded.
            return Route::Dismiss;
        }
        let (node, kind) = (self.node, command.kind);
        let merging = &node.replica.merging;
        if let Some(route) = self.route_without_majority(session, partitions) {
            return route;
        }
        let (is_zonal, clearance) = (session.orders_across_zones(node), &mut self.state.clearance);
        let route =
            clearance.route_conditional(&node.replica, partitions, !session.is_from_member());
        // Even if this node is the primary, such a command is forwarded, to get that exchange.
        let (primary, term) = match route {
            PrimaryRoute::Local(term) => (merging.map().own(), (!is_zonal).then_some(term)),
            PrimaryRoute::Remote(peer) | PrimaryRoute::Relay(peer) => (peer, None),
            PrimaryRoute::Electing if self.waits_for_others(session) => return Route::Wait,
            PrimaryRoute::Electing => return Route::refuse(Refusal::NoPrimary),
            PrimaryRoute::Unreachable => return self.route_without_replicas(),
        };
        let is_relayed = is_zonal || matches!(route, PrimaryRoute::Relay(_));
        if term.is_none() && session.hops_left() > 0 && !session.try_set_relayed(is_relayed) {
            return Route::Wait;
        }
        let has_moved = session
            .watched_partitions()
            .is_some_and(|(it, at)| !it.among(partitions).is_empty() && at != primary);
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
            freshness.watched_partitions = Some((partitions, primary));
        }
        if term.is_some() {
            return Route::Local(Scope { partitions: None, term });
        }
        freshness.waits_since_ms = None;
        if session.hops_left() == 0 {
            return Route::Dismiss;
        }
        session.routes().plain_left = PLAIN_BEHIND_MAX;
        merging
            .endpoint(primary)
            .map_or(Route::refuse(Refusal::NoReplicaReachable), |it| Route::to_endpoint(it, kind))
    }

    /// After a step-down, sends the clients that are blocked here to the new primary. On a member
    /// that is leaving or fenced, ends their wait.
    pub(in crate::worker) fn reroute_blocked_clients(&mut self) {
        if self.replica.is_fenced() || self.replica.is_importing() {
            self.executor.withdraw_unserved_clients();
        }
        let merging = &self.replica.merging;
        let step_downs = merging.step_downs();
        let is_leaving = matches!(
            merging.map().participation(),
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

fn has_one_primary(merging: &Merging, partitions: Shards) -> bool {
    partitions.len() <= 1 || merging.map().is_fully_replicated()
}

/// Whether an ordered command has to be refused, because the cluster is partitioned and the command
/// can use keys of several slots together.
fn is_cross_slot(merging: &Merging, session: &Session, command: Command<'_>) -> bool {
    let Command { entry, args, kind, .. } = command;
    if merging.map().is_fully_replicated() {
        return false;
    }
    match session.queue().filter(|_| kind == Kind::End) {
        Some(queue) => {
            queue.calls().any(|call| has_foreign_pattern(call.entry, call.args))
                || spans_slots(queue.calls().map(|call| (call.entry, call.args)))
        }
        None if kind == Kind::Write && splits_by_key(entry, args) => false,
        None => has_foreign_pattern(entry, args) || spans_slots([(entry, args)]),
    }
}

/// Whether a command has only merging and blind writes, and no one primary could run it. It loses
/// no write by merging, so it runs on any replica instead of being refused.
fn merges_across_slots(merging: &Merging, session: &Session, command: Command<'_>) -> bool {
    if !is_cross_slot(merging, session, command) {
        return false;
    }
    let need = match (command.kind, session.queue()) {
        (Kind::End, Some(queue)) => Ordered::Declared.need_of_calls(queue),
        _ => Ordered::Declared.need_of(command.entry, command.args),
    };
    need == Need::None
}

/// The partitions whose primary has to run a command. Without `n`, all keys are in the common
/// partition.
fn fenced_partitions(merging: &Merging, session: &Session, command: Command<'_>) -> Shards {
    let Command { entry, args, kind, .. } = command;
    let runs_script =
        entry.unwrapped(args).0.runs_script() || session.queue().is_some_and(Queue::runs_script);
    let declared = match kind {
        _ if merging.quorum_marks().replication_factor().is_none() => return Shards::COMMON,
        Kind::End => partitions_of_queue(session).0,
        _ => partitions_of(entry, args),
    };
    // A script may use keys that it has not declared, but only on a node that serves all
    // partitions. While a cluster shrinks to `n` nodes, there is none at first.
    let may_use_all = runs_script
        && merging.map().is_fully_replicated()
        && (declared.among(Shards::DATA).is_empty()
            || merging.quorum_marks().served().includes(Shards::DATA));
    if may_use_all { Shards::DATA } else { declared }
}

/// Makes a blocked client run its command again if its term is over or this member now refuses the
/// command. Serving it would remove an element without the other replicas ever confirming that.
pub(in crate::worker) fn withdraw_if_deposed(node: &Node, waiter: &Waiter) {
    let merging = &node.replica.merging;
    let is_deposed = waiter.term.is_some_and(|it| !merging.is_active(it));
    let is_refused = merging.refusal(&node.replica, &waiter.request.entry.spec).is_some();
    if (is_deposed || is_refused) && waiter.claim(State::Withdrawn) {
        node.post.post(waiter.address.worker, Mail::Resume(waiter.address));
    }
}
