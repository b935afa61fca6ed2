//! Routing in a sharded single-leader cluster: a command runs in the shard that owns its slot.
//! Otherwise it is redirected with MOVED, forwarded, or held until a migration ends.
//!
//! Invariant: a command runs under the table that admitted it. A freeze takes the exclusive gate,
//! and the worker reloads its table whenever it has been outside the gate.

mod cross_slot;
mod keys;
mod scatter;
mod transaction;

use std::borrow::Cow;
use std::sync::Arc;

use trefoil_clock::NodeId;
use trefoil_cluster::sharding::{Access, SlotTable};
use trefoil_commands::{Flags, Traits, parse_u64};
use trefoil_replica::single_leader::slots::has_logged_holdings;
use trefoil_store::walk::slot_of_cursor;
use trefoil_wire::Args;
use trefoil_wire::refusal::Refusal;

use super::{Command, Kind, Route};
use crate::session::Session;
use crate::table::Entry;
use crate::worker::Router;
use crate::worker::executor::slots;
use crate::worker::script::NOT_LOCAL;
use keys::{Span, span};
pub(super) use keys::{has_foreign_pattern, request_policy, spans_slots, splits_by_key};

pub(super) const CROSS_SLOT: Route =
    Route::Redirect(Cow::Borrowed("CROSSSLOT Keys in request don't hash to the same slot"));

/// The slot map, and how the session wants it used.
#[derive(Clone, Copy)]
struct Map<'a> {
    table: &'a SlotTable,
    /// Other shards' commands are forwarded instead of redirected.
    forwards: bool,
}

impl Router<'_> {
    /// Returns `None` if this node's shard handles the command.
    pub(super) fn route_by_slot(
        &mut self,
        session: &mut Session,
        command: Command<'_>,
    ) -> Option<Route> {
        let Command { entry, args, kind, is_queued, .. } = command;
        let table = Arc::clone(self.executor.slots().table.as_ref()?);
        let map = Map { table: &table, forwards: session.choose_routing(&self.replica.settings) };
        let scans_all_shards = map.forwards && kind == Kind::Scan && !is_queued;
        self.executor.set_scans_all_shards(scans_all_shards);
        if let Some(error) = keys::refusal(entry, args) {
            return Some(Route::refuse(error));
        }
        if let Some(refusal) = closed(&table, entry, args) {
            return Some(Route::refuse(refusal));
        }
        if matches!(kind, Kind::End | Kind::Unwatch) && !is_queued {
            return self.route_end_of_transaction(session, command, map);
        }
        let may_split = map.forwards && !is_queued && request_policy(entry) == Some("multi_shard");
        let slot = match span(slots(entry, args)) {
            Span::None if scans_all_shards => slot_of_cursor(parse_u64(args.get(1))?),
            Span::None if is_queued => return None,
            Span::None => return self.route_keyless(session, command, map),
            Span::One(slot) => slot,
            Span::Several if may_split => return self.route_several(session, command, map),
            Span::Several => return Some(CROSS_SLOT),
        };
        let redirect = self.redirect(session, command, map, slot);
        // EXEC decides where a transaction runs.
        if is_queued || redirect.is_some() {
            return redirect;
        }
        let refusal = (kind == Kind::Watch).then(|| self.note_watch(session, &table, slot));
        refusal.flatten().or_else(|| self.route_slot(session, command, &table, slot))
    }

    /// Routes a command that is not redirected.
    fn route_slot(
        &mut self,
        session: &Session,
        command: Command<'_>,
        table: &SlotTable,
        slot: u16,
    ) -> Option<Route> {
        match table.access(slot) {
            Access::Serve if self.executor.slots().readable.has_slot(slot) => None,
            Access::Serve => self.read_on_leader(command),
            Access::Hold => Some(self.hold(command)),
            Access::Moved(_) if session.is_peer() => Some(Route::DismissToOwner),
            Access::Moved(shard) => {
                self.note_remote_read(session);
                // SPUBLISH has no effect on the data, but must not be repeated either.
                let kind = if command.kind == Kind::Local { Kind::Write } else { command.kind };
                Some(Route::to_endpoint(Arc::clone(&self.executor.slots().endpoints[&shard]), kind))
            }
        }
    }

    /// Sends the client to a shard's leader, if it has to go there. As in Redis Cluster, a follower
    /// redirects everything but the reads of a READONLY connection.
    fn redirect(
        &self,
        session: &Session,
        Command { entry, kind, .. }: Command<'_>,
        Map { table, forwards }: Map<'_>,
        slot: u16,
    ) -> Option<Route> {
        // A subscription cannot be forwarded.
        let redirects = !forwards || entry.has(Traits::NEVER_FORWARDED);
        if !redirects || session.is_peer() || session.relay().is_some() {
            return None;
        }
        let leader = if let Access::Moved(shard) = table.access(slot) {
            table.leaders.get(&shard)?
        } else {
            let writes = match session.queue().filter(|_| kind == Kind::End) {
                Some(queue) => queue.flags().has(Flags::WRITE),
                None => kind == Kind::Write,
            };
            let needs_leader = kind != Kind::Local && (writes || !session.is_readonly());
            let leader = table.leaders.get(&table.own).filter(|_| needs_leader);
            leader.filter(|it| it.epoch.is_some() && it.node != self.node.id)?
        };
        let port = match self.replica.is_tls_client(session.record.local) {
            true => leader.addresses.port_for_tls_clients(),
            false => leader.addresses.client_port,
        };
        Some(Route::moved(slot, &leader.addresses.client_host, port))
    }

    /// The slot map is ahead of this follower's data, or behind it.
    fn read_on_leader(&mut self, Command { entry, kind, .. }: Command<'_>) -> Option<Route> {
        let is_script_or_read = entry.runs_script() || !matches!(kind, Kind::Write | Kind::Local);
        is_script_or_read.then(|| self.route_to_leader(kind))
    }

    /// Whether a command that may empty a database has to wait for a migration.
    fn is_moving(&self, table: &SlotTable) -> bool {
        let is_leading = self.replica.replication.is_leading();
        table.is_holding() || (is_leading && !has_logged_holdings(&self.replica.keyspace, table))
    }

    /// Delays a command until the migration's outcome is known, which needs a majority of the
    /// voters.
    fn hold(&mut self, command: Command<'_>) -> Route {
        // Logging the holdings wakes no worker.
        match self.executor.slots().table.as_ref().is_some_and(|table| table.is_holding()) {
            true => self.expect_change(),
            false => self.retry_later(),
        }
        match self.replica.control_plane.lease.expired_for_ms() {
            Some(_) if !command.follows_forwarded => self.wait_for_leader(Refusal::LeaseExpired),
            _ => Route::Wait,
        }
    }

    /// Starts the invalidation feeds from the other shards, if the client caches what it reads.
    fn note_remote_read(&self, session: &Session) {
        if session.is_tracking() {
            self.replica
                .sharding
                .tracks_other_shards
                .store(true, std::sync::atomic::Ordering::Relaxed);
        }
    }

    /// The node that runs the commands on a slot, unless that is this one.
    fn runner(&self, table: &SlotTable, slot: u16) -> Option<NodeId> {
        match table.owner(slot) {
            shard if shard != table.own => table.leaders.get(&shard).map(|leader| leader.node),
            _ => self.state.follower.leader.filter(|_| self.executor.is_following()),
        }
    }

    /// Why a script may not call a command in a sharded cluster.
    pub(in crate::worker) fn refusal_in_shard(
        &self,
        entry: &Entry,
        args: Args<'_>,
    ) -> Option<&'static str> {
        let table = self.executor.slots().table.as_ref()?;
        if entry.spec.keys.is_empty() && entry.spec.flags.has(Flags::WRITE) && self.is_moving(table)
        {
            return Some(Refusal::SlotsMoving.text());
        }
        let foreign = (!self.executor.slots().serves_keys(entry, args)).then_some(NOT_LOCAL);
        keys::refusal(entry, args)
            .or(foreign)
            .or_else(|| closed(table, entry, args).map(Refusal::text))
    }
}

/// Refuses a command on slots that are being restored, which would see only a part of their keys.
fn closed(table: &SlotTable, entry: &Entry, args: Args<'_>) -> Option<Refusal> {
    let closed = table.closed.as_ref().filter(|_| !entry.has(Traits::RESTORES_SLOTS))?;
    let is_closed = slots(entry, args).any(|slot| closed.has_slot(slot));
    is_closed.then_some(Refusal::SlotRestoring)
}
