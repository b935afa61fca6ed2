//! Routing in a sharded single-leader cluster: a command runs in the shard that owns its slot.
//! Otherwise it is redirected with MOVED, forwarded, or held until a migration ends.
//!
//! Invariant: a command runs under the table that admitted it. A freeze takes the exclusive gate,
//! and the worker reloads its table whenever it has been outside the gate.

mod cache;
mod keys;
mod scatter;
mod transaction;

use std::sync::Arc;

use trefoil_clock::{NodeId, ShardId};
use trefoil_cluster::sharding::{Access, SlotTable};
use trefoil_commands::{Flags, parse_u64};
use trefoil_store::walk::slot_of_cursor;
use trefoil_wire::Args;
use trefoil_wire::resp::ReplyBuf;

use super::role::{Kind, LAPSED};
use super::{Flow, Ran, Worker};
use crate::session::{Restrictions, Session};
use crate::table::Entry;
pub(super) use cache::SlotCache;
pub(super) use keys::has_foreign_pattern;
use keys::{Span, request_policy, slots, span};

const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// A command on its way through routing.
#[derive(Clone, Copy)]
struct Routed<'a> {
    table: &'a SlotTable,
    entry: &'static Entry,
    args: Args<'a>,
    kind: Kind,
    /// The session wants other shards' commands forwarded instead of redirected.
    forwards: bool,
}

impl Worker {
    /// Returns the command's outcome, or `None` if this node's shard handles it.
    pub(super) fn admit_by_slot(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        args: Args<'_>,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        let table = Arc::clone(self.slots.table.as_ref()?);
        let (kind, forwards) = (Kind::of(entry), session.choose_routing(&self.node.settings));
        let call = Routed { table: &table, entry, args, kind, forwards };
        let is_queued = session.restrictions.has(Restrictions::IN_MULTI)
            && !entry.spec.flags.has(Flags::NOT_QUEUED);
        self.writer.scans_all_shards = forwards && kind == Kind::Scan && !is_queued;
        if let Some(text) = keys::refusal(entry, args) {
            return Some(self.turn_down(session, entry, text, out));
        }
        if matches!(kind, Kind::End | Kind::Unwatch) && !is_queued {
            return self.route_end_of_transaction(session, call, out);
        }
        let may_split = forwards && !is_queued && request_policy(entry) == Some("multi_shard");
        let slot = match span(slots(entry, args)) {
            Span::None if self.writer.scans_all_shards => slot_of_cursor(parse_u64(args.get(1))?),
            Span::None if is_queued => return None,
            Span::None => return self.route_keyless(session, call, out),
            Span::One(slot) => slot,
            Span::Several if may_split => return self.route_several(session, call, out),
            Span::Several => return Some(self.turn_down(session, entry, CROSS_SLOT, out)),
        };
        if is_queued {
            // EXEC decides where the transaction runs.
            let shard = self.redirect_target(session, call, slot)?;
            return Some(self.redirect(session, call, (slot, shard), out));
        }
        if kind == Kind::Watch
            && let Some(ran) = self.note_watch(session, call, slot, out)
        {
            return Some(ran);
        }
        self.route_slot(session, call, slot, out)
    }

    fn route_slot(
        &mut self,
        session: &mut Session,
        call: Routed<'_>,
        slot: u16,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        if let Some(shard) = self.redirect_target(session, call, slot) {
            return Some(self.redirect(session, call, (slot, shard), out));
        }
        match call.table.access(slot) {
            Access::Serve if self.slots.readable.has_slot(slot) => None,
            Access::Serve => self.read_on_leader(session, call, out),
            Access::Hold => Some(self.hold(session, call.entry, out)),
            Access::Moved(_) if session.is_peer() => Some(self.send_peer_to_owner(session, out)),
            Access::Moved(shard) => Some(self.forward_to_shard(session, call, shard)),
        }
    }

    /// The shard whose leader the client has to be sent to, if any. As in Redis Cluster, a follower
    /// redirects everything but the reads of a READONLY connection.
    fn redirect_target(&self, session: &Session, call: Routed<'_>, slot: u16) -> Option<ShardId> {
        let Routed { table, entry, kind, forwards, .. } = call;
        // A subscription cannot be forwarded.
        let redirects = !forwards || entry.spec.name == "ssubscribe";
        if !redirects || session.is_peer() || session.relay().is_some() {
            return None;
        }
        if let Access::Moved(shard) = table.access(slot) {
            return Some(shard).filter(|shard| table.leaders.contains_key(shard));
        }
        let writes = match session.queue().filter(|_| kind == Kind::End) {
            Some(queue) => queue.flags().has(Flags::WRITE),
            None => kind == Kind::Write,
        };
        let needs_leader = kind != Kind::Local && (writes || !session.is_readonly());
        let leader = table.leaders.get(&table.own)?;
        let is_elsewhere = leader.epoch.is_some() && leader.node != self.node.id;
        (needs_leader && is_elsewhere).then_some(table.own)
    }

    fn redirect(
        &mut self,
        session: &mut Session,
        call: Routed<'_>,
        (slot, shard): (u16, ShardId),
        out: &mut ReplyBuf,
    ) -> Ran {
        let addresses = &call.table.leaders[&shard].addresses;
        let port = match self.node.is_tls_client(session.record.local) {
            true => addresses.port_for_tls_clients(),
            false => addresses.client_port,
        };
        self.refuse_routed(
            session,
            call,
            &format!("MOVED {slot} {}:{port}", addresses.client_host),
            out,
        )
    }

    /// Refuses a command. As in Redis Cluster, a refused EXEC ends its transaction with the bare error.
    fn refuse_routed(
        &mut self,
        session: &mut Session,
        call: Routed<'_>,
        text: &str,
        out: &mut ReplyBuf,
    ) -> Ran {
        if call.kind == Kind::End && !session.restrictions.has(Restrictions::IN_FLIGHT) {
            session.abandon_leader();
            session.reset_transaction();
        }
        self.turn_down(session, call.entry, text, out)
    }

    /// The slot map is ahead of this follower's data, or behind it.
    fn read_on_leader(
        &mut self,
        session: &mut Session,
        call: Routed<'_>,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        let is_script_or_read =
            call.entry.runs_script() || !matches!(call.kind, Kind::Write | Kind::Local);
        is_script_or_read.then(|| self.forward(session, call.entry, call.kind, out))
    }

    /// Delays a command until the migration's outcome is known, which needs a majority of the voters.
    fn hold(&mut self, session: &mut Session, entry: &Entry, out: &mut ReplyBuf) -> Ran {
        let has_lapsed = self.node.control_plane.lease.expired_for_ms().is_some();
        if has_lapsed
            && !session.restrictions.has(Restrictions::IN_FLIGHT)
            && !self.may_wait_for_leader()
        {
            return self.turn_down_or_abort(session, entry, LAPSED, out);
        }
        self.expect_change();
        Ran::independent(Flow::Retry)
    }

    fn forward_to_shard(&mut self, session: &mut Session, call: Routed<'_>, shard: ShardId) -> Ran {
        let home = Arc::clone(&self.slots.homes[&shard]);
        self.note_remote_read(session);
        // SPUBLISH has no effect on the data, but must not be repeated either.
        let kind = if call.kind == Kind::Local { Kind::Write } else { call.kind };
        self.send_to(session, call.entry, kind, (home.node, Some(home)))
    }

    /// Starts the invalidation feeds from the other shards, if the client caches what it reads.
    fn note_remote_read(&self, session: &Session) {
        if session.is_tracking() {
            self.node
                .sharding
                .tracks_other_shards
                .store(true, std::sync::atomic::Ordering::Relaxed);
        }
    }

    /// The node that runs the commands on a slot, unless that is this one.
    fn runner(&self, table: &SlotTable, slot: u16) -> Option<NodeId> {
        match table.owner(slot) {
            shard if shard != table.own => table.leaders.get(&shard).map(|leader| leader.node),
            _ => self.follower.leader.filter(|_| self.writer.following_ms.is_some()),
        }
    }

    /// Whether this node may access all keys of a command now. True in an unsharded cluster.
    pub(super) fn serves_keys(&self, entry: &Entry, args: Args<'_>) -> bool {
        self.slots.table.as_ref().is_none_or(|table| {
            slots(entry, args).all(|slot| table.serves(slot) && self.slots.readable.has_slot(slot))
        })
    }

    /// Why a script may not call a command in a sharded cluster.
    pub(super) fn refusal_in_shard(&self, entry: &Entry, args: Args<'_>) -> Option<&'static str> {
        let table = self.slots.table.as_ref()?;
        if entry.spec.keys.is_empty() && entry.spec.flags.has(Flags::WRITE) && table.is_holding() {
            return Some("TRYAGAIN slots are moving between shards");
        }
        let foreign = (!self.serves_keys(entry, args)).then_some(super::script::NOT_LOCAL);
        keys::refusal(entry, args).or(foreign)
    }
}
