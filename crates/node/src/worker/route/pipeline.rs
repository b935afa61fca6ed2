//! Lets a node or a proxy have one client's pipeline in flight on several shards or partitions.
//!
//! A session normally uses one node at a time. For plain commands on keys it only keeps each shard
//! on one node; see [`crate::session::Routes`].

use std::sync::Arc;

use trefoil_clock::{NodeId, Shards};
use trefoil_commands::Flags;
use trefoil_replica::merging::state::Endpoint;
use trefoil_replication::multi_leader::homes::HomeTable;
use trefoil_store::key::shard_of_slot;
use trefoil_store::slot::slot_of;
use trefoil_wire::resp::ReplyBuf;
use trefoil_wire::{Args, Span};

use super::apply::{has_room, send, set_scope};
use super::{Command, Kind, Route, Router, Target};
use crate::session::{Session, Silence};
use crate::table::Run;
use crate::worker::{Flow, Prepared, Ran, Worker};

/// A longer transaction waits for the commands in flight. This is below any
/// `client-query-buffer-limit`, whose error could not wait for them.
const PIPELINED_QUEUE_BYTES_MAX: usize = 64 << 10;

impl Router<'_> {
    /// Whether MULTI, a command after it, or EXEC may proceed while the session has commands in
    /// flight. They must all be on one other replica, so that they can be retried in order.
    pub(super) fn may_pipeline_transaction(
        &self,
        session: &mut Session,
        command: Command<'_>,
    ) -> bool {
        let bytes = || command.args.iter().map(|it| it.len() + size_of::<Span>()).sum::<usize>();
        let fits = session.queue().is_none_or(|queue| {
            command.is_exec()
                || (command.is_queued && queue.memory() + bytes() <= PIPELINED_QUEUE_BYTES_MAX)
        });
        fits && self.state.queues_reply
            && self.replica.replication.is_leading()
            && self.executor.homes().table.as_deref().is_none_or(HomeTable::is_empty)
            && session.freshness.as_ref().is_none_or(|it| it.at_home.is_none())
            && session.silence == Silence::None
            && session.journal.is_none()
            && has_room(session)
            && !session.routes().is_split()
            && !session.routes().may_change_db
    }

    /// The shards of a command that need not be ordered against commands on other shards.
    pub(super) fn independent_shards(
        &self,
        session: &mut Session,
        Command { entry, args, kind, .. }: Command<'_>,
    ) -> Option<Shards> {
        if !self.executor.is_partitioned() {
            return None;
        }
        let is_plain = matches!(kind, Kind::Read | Kind::Write)
            && !entry.spec.flags.has(Flags::BLOCKING)
            && !entry.unwrapped(args).0.runs_script();
        let is_ordered = session.is_tracking()
            || session.needs_leader()
            || session.leaves_zone()
            || session.watched() > 0
            || session.routes().is_sequential;
        let shards: Shards =
            entry.key_indexes(args).map(|at| shard_of_slot(slot_of(args.get(at)))).collect();
        let fans_out = self.replica.replication.is_leading()
            || self.node.topology().is_proxy()
            || self.follower_fans_out(session);
        (is_plain && !is_ordered && !shards.is_empty() && fans_out).then_some(shards)
    }

    /// Whether a shard's follower spreads the session's pipeline. Its leader then serves the reads,
    /// and after a failure a session with default settings does. Both must suit the client.
    fn follower_fans_out(&self, session: &Session) -> bool {
        self.executor.is_following()
            && self.executor.slots().table.is_some()
            && session.is_linearizable(self.node)
            && !(session.is_peer() || session.has_own_consistency() || session.claim().is_some())
    }

    /// Forwards a command although other nodes have not answered earlier ones. Returns `None` if it
    /// runs here and now.
    pub(super) fn fan_out(
        &mut self,
        session: &mut Session,
        command: Command<'_>,
        shards: Shards,
    ) -> Option<Flow> {
        // Commands from before this node had a slot map are not pinned, and may be on any shard.
        if self.executor.slots().table.is_some() && session.routes().node_of(Shards::ALL).is_none()
        {
            return Some(Flow::Retry);
        }
        let pinned = session.routes().node_of(shards);
        let is_free = self.state.merges() && pinned.is_none_or(|it| it == self.node.id);
        let preferred = pinned.or(command.preferred);
        let route =
            self.route(session, Command { preferred, follows_forwarded: !is_free, ..command });
        let target = match route {
            Route::Forward(target) => Some(target),
            Route::Local(_) if is_free => {
                let may_run = self.state.queues_reply
                    && matches!(command.entry.run, Run::Data(..))
                    && has_room(session)
                    && session.routes().try_pin(self.node.id, shards);
                set_scope(session, &route);
                return (!may_run).then_some(Flow::Retry);
            }
            // A shard's leader forwards to itself, so that the outcome can be recovered if it is
            // deposed.
            _ => self.own_endpoint(command).map(|endpoint| Target {
                node: endpoint.node,
                endpoint: Some(endpoint),
                home: None,
                kind: command.kind,
            }),
        };
        let target = target.filter(|target| {
            self.may_send(session, target)
                && self.pin(session, target.node, target.endpoint.is_some(), shards)
        });
        let Some(target) = target else { return Some(Flow::Retry) };
        let freshness = session.freshness.get_or_insert_default();
        freshness.forwarded_shards = Some(shards);
        if target.node != self.node.id {
            freshness.at = Some(target.node);
        }
        Some(send(self.node, session, command.entry, target))
    }

    /// This node's address, if it leads the shard of the command's keys.
    fn own_endpoint(&self, command: Command<'_>) -> Option<Arc<Endpoint>> {
        let table = self.executor.slots().table.as_ref()?;
        let endpoint = self
            .executor
            .slots()
            .endpoints
            .get(&table.own)
            .filter(|it| it.node == self.node.id && self.replica.replication.is_leading());
        endpoint.filter(|_| self.executor.slots().serves_keys(command.entry, command.args)).cloned()
    }

    /// Records the target of a command that has been forwarded behind all of the session's others.
    pub(super) fn pin_in_order(&self, session: &mut Session, command: Command<'_>) {
        if !command.follows_forwarded {
            session.routes().clear();
        }
        let shards = self.independent_shards(session, command).unwrap_or(Shards::ALL);
        let request = session.freshness.as_ref().and_then(|it| it.forwarded.as_ref());
        if let Some((to, is_replica)) =
            request.map(|it| (it.to, it.endpoint.is_some() || it.home.is_some()))
        {
            self.pin(session, to, is_replica, shards);
        }
    }

    /// Records a command's target. Returns false if another node has commands on its shards.
    fn pin(&self, session: &mut Session, to: NodeId, is_replica: bool, shards: Shards) -> bool {
        let shares_keys = is_replica
            && to != self.node.id
            && self.state.merges()
            && !self.replica.merging.shards().among(shards).is_empty();
        let routes = session.routes();
        routes.follows_local_writes |= shares_keys;
        routes.try_pin(to, shards)
    }
}

impl Worker {
    /// Like [`Worker::run`], for a session with forwarded commands in flight. The caller delivers
    /// `out` after their replies, so a leaderless node need not wait for them to run a command on
    /// its own shards.
    pub fn run_behind_others(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        prepared: &Prepared,
        out: &mut ReplyBuf,
    ) -> Ran {
        self.routing.queues_reply = true;
        let ran = self.run(session, args, prepared, out);
        self.routing.queues_reply = false;
        ran
    }
}
