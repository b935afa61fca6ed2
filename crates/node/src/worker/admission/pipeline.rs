//! Lets a leaderless node, or a shard's leader, have one client's pipeline in flight on several nodes.
//!
//! Routing by itself uses one node at a time. This layer lifts that limit for plain commands on
//! keys, and keeps each shard on one node instead; see [`crate::session::Routes`].

use trefoil_clock::Shards;
use trefoil_commands::Flags;
use trefoil_store::key::shard_of_slot;
use trefoil_store::slot::slot_of;
use trefoil_wire::Args;
use trefoil_wire::resp::ReplyBuf;

use crate::session::{Restrictions, Session};
use crate::table::Entry;
use crate::worker::role::Kind;
use crate::worker::{Flow, Ran, Worker};

/// The commands that one client may have in flight on all nodes together.
const FAN_OUT_MAX: u32 = 1_024;

impl Worker {
    /// Routes a command. Returns `None` if it runs here and now.
    pub(super) fn route(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        args: Args<'_>,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        let is_in_flight = session.restrictions.has(Restrictions::IN_FLIGHT);
        let has_peers = self.node.regions.is_some() || self.slots.table.is_some();
        if is_in_flight && has_peers {
            if let Some(shards) = self.independent_shards(session, entry, args) {
                return Some(self.fan_out(session, entry, args, shards, out));
            }
            if session.routes().is_split() {
                return Some(Ran::independent(Flow::Retry));
            }
        }
        let ran = self.admit_by_role(session, entry, args, out)?;
        if ran.flow == Flow::Forward && has_peers {
            if !is_in_flight {
                session.routes().clear();
            }
            let shards = self.independent_shards(session, entry, args);
            self.pin(session, shards.unwrap_or(Shards::ALL));
        }
        Some(ran)
    }

    /// The shards of a command that need not be ordered against commands on other shards.
    fn independent_shards(
        &self,
        session: &mut Session,
        entry: &Entry,
        args: Args<'_>,
    ) -> Option<Shards> {
        if self.slots.table.is_none() {
            self.node.regions.as_ref()?.quorum.replication_factor()?;
        }
        let is_plain = matches!(Kind::of(entry), Kind::Read | Kind::Write)
            && !entry.spec.flags.has(Flags::BLOCKING)
            && !entry.runs_script();
        let is_ordered = session.is_tracking()
            || session.needs_leader()
            || session.watched() > 0
            || session.routes().is_sequential;
        let shards: Shards =
            entry.key_indexes(args).map(|at| shard_of_slot(slot_of(args.get(at)))).collect();
        (is_plain && !is_ordered && !shards.is_empty() && self.node.replication.is_leading())
            .then_some(shards)
    }

    /// Forwards a command although other nodes have not answered earlier ones.
    fn fan_out(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        args: Args<'_>,
        shards: Shards,
        out: &mut ReplyBuf,
    ) -> Ran {
        let retry = Ran::independent(Flow::Retry);
        let pinned = session.routes().node_of(shards);
        let freshness = session.freshness.get_or_insert_default();
        let (in_flight, last) = (freshness.in_flight, freshness.at);
        if in_flight >= FAN_OUT_MAX {
            return retry;
        }
        // Routing then prefers the shard's current node, and doesn't wait for any other.
        (freshness.in_flight, freshness.at) = (0, pinned.or(last));
        let routed =
            self.admit_by_role(session, entry, args, out).filter(|ran| ran.flow == Flow::Forward);
        let is_remote = routed.is_some();
        let ran = routed.or_else(|| self.send_to_self(session, (entry, args), shards));
        let ran = ran.filter(|ran| ran.flow == Flow::Forward && self.pin(session, shards));
        let freshness = session.freshness.get_or_insert_default();
        freshness.in_flight = in_flight;
        if !is_remote || ran.is_none() {
            freshness.at = last;
        }
        if ran.is_none() {
            freshness.forwarded = None;
        }
        ran.unwrap_or(retry)
    }

    /// Queues a local command among the forwarded ones, so that the rest of the pipeline need not
    /// wait for their replies.
    fn send_to_self(
        &mut self,
        session: &mut Session,
        (entry, args): (&'static Entry, Args<'_>),
        shards: Shards,
    ) -> Option<Ran> {
        let home = if let Some(table) = &self.slots.table {
            let home = self.slots.homes.get(&table.own).filter(|home| home.node == self.node.id);
            home.filter(|_| self.serves_keys(entry, args))?.clone()
        } else {
            let regions =
                self.node.regions.as_ref().filter(|it| it.quorum.served().includes(shards))?;
            regions.member_home(regions.map().own())?
        };
        Some(self.send_to(session, entry, Kind::of(entry), (home.node, Some(home))))
    }

    /// Records the target of the command that is about to be forwarded. Returns false if another
    /// node has commands on its shards.
    fn pin(&self, session: &mut Session, shards: Shards) -> bool {
        let request = session.freshness.as_ref().and_then(|it| it.forwarded.as_ref());
        let Some(request) = request else { return false };
        let to = request.to;
        let shares_keys = request.home.is_some()
            && to != self.node.id
            && self.node.regions.as_ref().is_some_and(|it| !it.shards().among(shards).is_empty());
        let routes = session.routes();
        routes.follows_local_writes |= shares_keys;
        routes.try_pin(to, shards)
    }
}
