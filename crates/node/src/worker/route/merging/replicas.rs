//! Routing under partial replication: a command on keys that this node does not store goes to a
//! node that stores them all.
//!
//! Invariants: a command runs here only if all its keys are stored here. Replies keep the order of
//! the commands.

use std::sync::Arc;

use trefoil_clock::{NodeId, Shards};
use trefoil_commands::{Flags, parse_u64};
use trefoil_replica::merging::leaderless::NoRoute;
use trefoil_replica::merging::state::{Endpoint, Merging};
use trefoil_replication::leaderless::Term;
use trefoil_store::key::shard_of_slot;
use trefoil_store::slot::slot_of;
use trefoil_store::walk::shard_of_cursor;
use trefoil_wire::Args;
use trefoil_wire::refusal::Refusal;

use super::quorum::WATCH;
use crate::fan_out::{Part, is_incomplete};
use crate::session::Session;
use crate::session::transaction::Queue;
use crate::table::Entry;
use crate::worker::Router;
use crate::worker::errors::wrong_arity;
use crate::worker::route::follower::first_slot;
use crate::worker::route::kind::needs_leader;
use crate::worker::route::slots::{has_foreign_pattern, request_policy};
use crate::worker::route::{Command, Kind, Route, Scope};

const SCATTERED_KEYS: &str = "CROSSSLOT Keys in request are not stored on the same node: give them a common {tag}, or \
     use separate commands";

impl Router<'_> {
    /// Finds a node that stores the command's keys. `term` is set if this node is their primary.
    pub(super) fn route_to_replica(
        &mut self,
        session: &mut Session,
        command: Command<'_>,
        term: Option<Term>,
    ) -> Route {
        let Command { entry, args, kind, .. } = command;
        let local = |partitions| Route::Local(Scope { partitions, term });
        if !self.state.topology.has_partitions() {
            return local(None);
        }
        let merging = &self.replica.merging;
        self.executor.set_within(session.freshness.as_ref().and_then(|freshness| freshness.within));
        let policy = request_policy(entry);
        let is_about_all = policy == Some("all_shards")
            && !entry.spec.flags.has(Flags::CATALOG)
            && !session.is_from_member();
        let (partitions, shows_all) = match kind {
            _ if command.is_queued || self.executor.is_nested() => return local(None),
            Kind::Read | Kind::Write if is_about_all => (Shards::DATA, false),
            Kind::Asks if is_about_all && self.awaits_remote_writes(session, entry) => {
                (Shards::DATA, false)
            }
            Kind::Read | Kind::Write | Kind::Scan => (partitions_of(entry, args), false),
            // A transaction that has failed aborts here.
            Kind::End if needs_leader(session, entry) => partitions_of_queue(session),
            Kind::Watch if term.is_some() => (partitions_of(entry, args), false),
            Kind::Watch => return Route::refuse(WATCH),
            _ => return local(None),
        };
        if merging.quorum_marks().served().includes(partitions) {
            let shows_all =
                shows_all || self.has_unconfined_script(session, command, partitions, term);
            return local((!shows_all && !partitions.is_empty()).then_some(partitions));
        }
        if session.is_from_member() {
            return Route::Dismiss;
        }
        let may_split = is_about_all || policy == Some("multi_shard");
        let is_avoided = |node| session.is_backing_off(node, self.executor.now_ms());
        let preferred = self.preference(session, command, merging);
        // A client follows MOVED by the slot of a key, so a command without one is forwarded.
        let redirects = session.redirects_to_replicas(&self.replica.settings)
            && !is_about_all
            && !matches!(kind, Kind::End | Kind::Asks | Kind::Scan);
        match merging.endpoint_of(partitions, may_split, preferred, is_avoided) {
            Ok(endpoint) if redirects => {
                Route::moved(first_slot(command), &endpoint.host, endpoint.port)
            }
            Ok(endpoint) => Route::to_endpoint(endpoint, kind),
            Err(NoRoute::Scattered) if may_split => merging
                .spread(partitions, self.avoided_member(session))
                .map_or(Route::refuse(Refusal::NoReplicaReachable), |endpoints| {
                    split(command, endpoints)
                }),
            Err(NoRoute::Scattered) => Route::refuse(SCATTERED_KEYS),
            Err(NoRoute::Unreachable) if self.awaits_first_links() => Route::Wait,
            Err(NoRoute::Unreachable) => Route::refuse(Refusal::NoReplicaReachable),
        }
    }

    /// Whether a script may use undeclared keys in any partition, as this node stores them all.
    fn has_unconfined_script(
        &self,
        session: &Session,
        Command { entry, args, .. }: Command<'_>,
        partitions: Shards,
        term: Option<Term>,
    ) -> bool {
        let merging = &self.replica.merging;
        let runs_script = entry.unwrapped(args).0.runs_script()
            || session.queue().is_some_and(Queue::runs_script);
        // The last partition may have arrived after the term was chosen for only the declared keys.
        let lacks_terms = merging.map().is_fully_replicated()
            && term.is_some_and(|it| {
                it.shards.includes(partitions) && !it.shards.includes(Shards::DATA)
            });
        runs_script && !lacks_terms && merging.quorum_marks().served().includes(Shards::DATA)
    }

    /// The node that the session should stay with, if any.
    fn preference(
        &self,
        session: &Session,
        command: Command<'_>,
        merging: &Merging,
    ) -> Option<NodeId> {
        let quorums = session.quorums(self.node);
        // A zone-local quorum must be coordinated within the zone.
        if quorums.are_local() {
            return None;
        }
        let sees_all = usize::from(quorums.reads) + usize::from(quorums.writes)
            > merging.quorum_marks().replicas();
        // Switching nodes would have to wait for the commands in flight.
        let is_free =
            sees_all && !command.follows_forwarded && !session.stays(self.executor.now_ms());
        command.preferred.filter(|_| !is_free)
    }
}

/// Splits a command among nodes, each of which gets the keys in its partitions.
pub(super) fn split(
    Command { entry, args, .. }: Command<'_>,
    endpoints: Vec<(Arc<Endpoint>, Shards)>,
) -> Route {
    let keys: Vec<usize> = entry.key_indexes(args).collect();
    if keys.first().is_some_and(|first| *first != 1) {
        // The arguments before the first key apply to all keys, so the command cannot be split.
        return Route::refuse(SCATTERED_KEYS);
    }
    if is_incomplete(entry, args, &keys) {
        return Route::refuse(wrong_arity(&entry.full_name));
    }
    let part = |(endpoint, within): (Arc<Endpoint>, Shards)| {
        Part::of((entry, args), &keys, (endpoint, within), |key| {
            within.has(shard_of_slot(slot_of(key)))
        })
    };
    Route::Split(endpoints.into_iter().map(part).collect())
}

/// The partitions of a transaction's keys, and whether one of its commands may touch any local key.
pub(super) fn partitions_of_queue(session: &Session) -> (Shards, bool) {
    let calls = session.queue().into_iter().flat_map(|queue| queue.calls());
    calls.fold((Shards::NONE, false), |(all, shows_all), call| {
        let partitions = partitions_of(call.entry, call.args);
        let is_data = matches!(Kind::of(call.entry), Kind::Read | Kind::Write);
        (all.with(partitions), shows_all || (is_data && partitions.is_empty()))
    })
}

/// The partitions of the keys that a command may use; empty if it names none.
pub(in crate::worker) fn partitions_of(entry: &Entry, args: Args<'_>) -> Shards {
    if Kind::of(entry) == Kind::Scan {
        return parse_u64(args.get(1)).map_or(Shards::NONE, |it| shard_of_cursor(it).into());
    }
    if has_foreign_pattern(entry, args) {
        return Shards::DATA;
    }
    let shard_of = |at| shard_of_slot(slot_of(args.get(at)));
    entry.key_indexes(args).map(shard_of).collect::<Shards>()
}
