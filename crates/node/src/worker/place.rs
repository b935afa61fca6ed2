//! Routing under partial replication: a command on keys that this node does not store goes to a node that stores them
//! all.
//!
//! Invariants: a command runs here only if all its keys are stored here. Replies keep the order of the commands.

use std::sync::Arc;

use trefoil_clock::{NodeId, Shards};
use trefoil_commands::{Flags, parse_u64};
use trefoil_config::settings::FollowerWrites;
use trefoil_replica::leaderless::NoRoute;
use trefoil_replica::regions::Home;
use trefoil_store::key::shard_of_slot;
use trefoil_store::slot::slot_of;
use trefoil_store::walk::shard_of_cursor;
use trefoil_wire::Args;
use trefoil_wire::resp::ReplyBuf;

use super::errors::wrong_arity;
use super::quorum::WATCH;
use super::role::Kind;
use super::slots::has_foreign_pattern;
use super::{Ran, Worker};
use crate::fan_out::{Merge, Part, ScatterGather, is_incomplete};
use crate::node::Node;
use crate::session::transaction::Queue;
use crate::session::{ForwardedRequest, Restrictions, Session};
use crate::table::Entry;
use crate::worker::Flow;

const APART: &str = "CROSSSLOT Keys in request are not stored on the same node: give them a common {tag}, or \
     use separate commands";
pub(super) const AWAY: &str = "NOQUORUM no replica of this key is reachable; nothing was done";

impl Worker {
    /// Returns the command's outcome if it was forwarded, delayed or refused, or `None` if it runs here.
    pub(super) fn admit_by_place(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        args: Args<'_>,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        let node = Arc::clone(&self.node);
        let regions = node.regions.as_ref().filter(|regions| regions.map().copies().is_some())?;
        let is_queued = session.restrictions.has(Restrictions::IN_MULTI)
            && !entry.spec.flags.has(Flags::NOT_QUEUED);
        let kind = Kind::of(entry);
        self.writer.within = session.freshness.as_ref().and_then(|freshness| freshness.within);
        let policy = entry.spec.tips.iter().find_map(|tip| tip.strip_prefix("request_policy:"));
        let is_about_all = policy == Some("all_shards")
            && !entry.spec.flags.has(Flags::CATALOG)
            && !session.is_peer();
        let (shards, shows_all) = match kind {
            _ if is_queued || self.is_in_exec() => return None,
            Kind::Read | Kind::Write if is_about_all => (Shards::DATA, false),
            Kind::Read | Kind::Write | Kind::Scan => (shards_of(entry, args), false),
            Kind::End if entry.spec.name == "exec" => shards_of_queue(session),
            Kind::Watch if session.term().is_some() => (shards_of(entry, args), false),
            Kind::Watch => return Some(self.reject(session, WATCH, out)),
            _ => {
                session.freshness.iter_mut().for_each(|freshness| freshness.shards = None);
                return None;
            }
        };
        if regions.quorum.served().includes(shards) {
            // A script may use undeclared keys in any shard if this node stores them all.
            let runs_script =
                entry.runs_script() || session.queue().is_some_and(Queue::runs_script);
            let shows_all =
                shows_all || (runs_script && regions.quorum.served().includes(Shards::DATA));
            let is_known = !shows_all && !shards.is_empty();
            session.freshness.get_or_insert_default().shards = is_known.then_some(shards);
            return None;
        }
        if session.is_peer() {
            return Some(self.send_peer_away(session, out));
        }
        let now_ms = self.writer.now_ms;
        let (at, lot) = preferred(session, &node, shards, now_ms);
        let may_spread = is_about_all || policy == Some("multi_shard");
        let found = regions
            .home_of((shards, may_spread), (at, lot), |node| session.is_backing_off(node, now_ms));
        let home = match found {
            Ok(home) => home,
            Err(NoRoute::Scattered) if may_spread => {
                return Some(self.spread(session, entry, args, shards, out));
            }
            Err(NoRoute::Scattered) => {
                return Some(self.turn_down_or_abort(session, entry, APART, out));
            }
            Err(NoRoute::Unreachable) if self.awaits_first_links() => {
                return Some(Ran::independent(Flow::Retry));
            }
            Err(NoRoute::Unreachable) => {
                return Some(self.turn_down_or_abort(session, entry, AWAY, out));
            }
        };
        if node.settings.freshness.follower_writes() == FollowerWrites::Moved && kind != Kind::End {
            let key = entry.key_indexes(args).next();
            let slot = key.map_or(0, |at| slot_of(args.get(at)));
            let text = format!("MOVED {slot} {}:{}", home.host, home.port);
            return Some(self.turn_down(session, entry, &text, out));
        }
        Some(self.send_to(session, entry, kind, (home.node, Some(home))))
    }

    /// Splits a command whose keys are stored on several nodes.
    fn spread(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        args: Args<'_>,
        shards: Shards,
        out: &mut ReplyBuf,
    ) -> Ran {
        if session.restrictions.has(Restrictions::IN_FLIGHT) {
            return Ran::independent(Flow::Retry);
        }
        let node = Arc::clone(&self.node);
        let homes = node.regions.as_ref().and_then(|regions| regions.spread(shards));
        let Some(homes) = homes else { return self.turn_down(session, entry, AWAY, out) };
        let keys: Vec<usize> = entry.key_indexes(args).collect();
        if keys.first().is_some_and(|first| *first != 1) {
            // The arguments before the first key apply to all keys, so the command cannot be split.
            return self.turn_down(session, entry, APART, out);
        }
        if is_incomplete(args, &keys) {
            return self.turn_down(session, entry, &wrong_arity(&entry.full_name), out);
        }
        let part = |(home, within): (Arc<Home>, Shards)| {
            Part::of(args, &keys, (home, within), |key| within.has(shard_of_slot(slot_of(key))))
        };
        self.send_parts(session, entry, homes.into_iter().map(part).collect())
    }

    /// Whether this node stores only some of the keys: in leaderless mode with `n`, or with shards.
    pub(super) fn is_partitioned(&self) -> bool {
        self.slots.table.is_some()
            || self.node.regions.as_ref().is_some_and(|regions| regions.map().copies().is_some())
    }

    /// Forwards the parts of a split command. The session has nothing in flight.
    pub(super) fn send_parts(
        &mut self,
        session: &mut Session,
        entry: &Entry,
        parts: Vec<Part>,
    ) -> Ran {
        if parts.iter().any(|part| session.is_backing_off(part.home.node, self.writer.now_ms)) {
            self.expect_change();
            self.puts_off = true;
            return Ran::independent(Flow::Retry);
        }
        let first = &parts[0].home;
        let forwarded = ForwardedRequest {
            to: first.node,
            home: Some(Arc::clone(first)),
            heard: true,
            writes: entry.spec.flags.has(Flags::WRITE),
            patient: entry.spec.flags.has(Flags::BLOCKING),
            queue: None,
            watched: false,
            selects: None,
            spread: Some(Box::new(ScatterGather::new(parts, Merge::of(entry.spec.tips)))),
        };
        session.freshness.get_or_insert_default().forwarded = Some(forwarded);
        Ran::independent(Flow::Forward)
    }
}

/// Returns the node that the session should stay with, if any, and a tie-breaker among equivalent nodes.
fn preferred(session: &Session, node: &Node, shards: Shards, now_ms: u64) -> (Option<NodeId>, u64) {
    let quorums = session.quorums(node);
    let replicas = node.regions.as_ref().map_or(0, |regions| regions.quorum.replicas());
    let sees_all =
        !quorums.are_local() && usize::from(quorums.reads) + usize::from(quorums.writes) > replicas;
    // Switching nodes would have to wait for the commands in flight.
    let is_free = !session.is_pipelined && !session.restrictions.has(Restrictions::IN_FLIGHT);
    if sees_all && is_free && !session.stays(now_ms) {
        // Sending all of a shard's commands to one replica lets it keep its read lease.
        return (None, shards.bits().trailing_zeros().into());
    }
    // A zone-local quorum must be coordinated within the zone.
    let at = session.freshness.as_ref().and_then(|freshness| freshness.at);
    (at.filter(|_| !quorums.are_local()), session.address.id)
}

/// The shards of a transaction's keys, and whether one of its commands may touch any local key.
pub(super) fn shards_of_queue(session: &Session) -> (Shards, bool) {
    let calls = session.queue().into_iter().flat_map(|queue| queue.calls());
    calls.fold((Shards::NONE, false), |(all, shows_all), call| {
        let shards = shards_of(call.entry, call.args);
        let is_data = matches!(Kind::of(call.entry), Kind::Read | Kind::Write);
        (all.with(shards), shows_all || (is_data && shards.is_empty()))
    })
}

/// The shards of the keys that a command may use; empty if it names none.
pub(super) fn shards_of(entry: &Entry, args: Args<'_>) -> Shards {
    if Kind::of(entry) == Kind::Scan {
        return parse_u64(args.get(1)).map_or(Shards::NONE, |it| shard_of_cursor(it).into());
    }
    if has_foreign_pattern(entry, args) {
        return Shards::DATA;
    }
    let shard_of = |at| shard_of_slot(slot_of(args.get(at)));
    entry.key_indexes(args).map(shard_of).collect::<Shards>()
}
