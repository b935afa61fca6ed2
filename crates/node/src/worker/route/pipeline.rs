//! Lets a leaderless node, a shard's leader or a proxy have one client's pipeline in flight on several nodes.
//!
//! A session normally uses one node at a time. For plain commands on keys it only keeps each shard on one node; see
//! [`crate::session::Routes`].

use std::sync::Arc;

use trefoil_clock::{NodeId, Shards};
use trefoil_commands::Flags;
use trefoil_replica::regions::Home;
use trefoil_store::key::shard_of_slot;
use trefoil_store::slot::slot_of;

use super::apply::send;
use super::{Command, Kind, Route, Target};
use crate::session::Session;
use crate::worker::{Flow, Ran, Worker};

impl Worker {
    /// The shards of a command that need not be ordered against commands on other shards.
    pub(super) fn independent_shards(
        &self,
        session: &mut Session,
        Command { entry, args, kind, .. }: Command<'_>,
    ) -> Option<Shards> {
        if self.slots.table.is_none() {
            self.node.regions.as_ref()?.quorum.replication_factor()?;
        }
        let is_plain = matches!(kind, Kind::Read | Kind::Write)
            && !entry.spec.flags.has(Flags::BLOCKING)
            && !entry.unwrapped(args).0.runs_script();
        let is_ordered = session.is_tracking()
            || session.needs_leader()
            || session.watched() > 0
            || session.routes().is_sequential;
        let shards: Shards =
            entry.key_indexes(args).map(|at| shard_of_slot(slot_of(args.get(at)))).collect();
        let fans_out = self.node.replication.is_leading() || self.node.proxy.get().is_some();
        (is_plain && !is_ordered && !shards.is_empty() && fans_out).then_some(shards)
    }

    /// Forwards a command although other nodes have not answered earlier ones.
    pub(super) fn fan_out(
        &mut self,
        session: &mut Session,
        command: Command<'_>,
        shards: Shards,
    ) -> Ran {
        let preferred = session.routes().node_of(shards).or(command.preferred);
        let target = match self.route(session, Command { preferred, ..command }) {
            Route::Forward(target) => Some(target),
            // A local command is queued among the forwarded ones, so that the rest of the pipeline need not wait.
            _ => self.own_home(command, shards).map(|home| Target {
                node: home.node,
                home: Some(home),
                kind: command.kind,
            }),
        };
        let target = target.filter(|target| {
            self.may_send(session, target)
                && self.pin(session, target.node, target.home.is_some(), shards)
        });
        let Some(target) = target else { return Ran::independent(Flow::Retry) };
        if target.node != self.node.id {
            session.freshness.get_or_insert_default().at = Some(target.node);
        }
        send(session, command.entry, target)
    }

    /// This node's address, if it stores the command's keys.
    fn own_home(&self, command: Command<'_>, shards: Shards) -> Option<Arc<Home>> {
        if let Some(table) = &self.slots.table {
            let home = self.slots.homes.get(&table.own).filter(|home| home.node == self.node.id);
            return home.filter(|_| self.serves_keys(command.entry, command.args)).cloned();
        }
        let regions =
            self.node.regions.as_ref().filter(|it| it.quorum.served().includes(shards))?;
        regions.member_home(regions.map().own())
    }

    /// Records the target of a command that has been forwarded behind all of the session's others.
    pub(super) fn pin_in_order(&self, session: &mut Session, command: Command<'_>) {
        if !command.is_behind_others {
            session.routes().clear();
        }
        let shards = self.independent_shards(session, command).unwrap_or(Shards::ALL);
        let request = session.freshness.as_ref().and_then(|it| it.forwarded.as_ref());
        if let Some((to, is_replica)) = request.map(|it| (it.to, it.home.is_some())) {
            self.pin(session, to, is_replica, shards);
        }
    }

    /// Records a command's target. Returns false if another node has commands on its shards.
    fn pin(&self, session: &mut Session, to: NodeId, is_replica: bool, shards: Shards) -> bool {
        let shares_keys = is_replica
            && to != self.node.id
            && self.node.regions.as_ref().is_some_and(|it| !it.shards().among(shards).is_empty());
        let routes = session.routes();
        routes.follows_local_writes |= shares_keys;
        routes.try_pin(to, shards)
    }
}
