//! Routing on a follower: it forwards writes and transactions to the leader, and serves reads once
//! it is fresh enough.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::types::may_block;
use trefoil_commands::{RouteClass, Traits};
use trefoil_config::settings::FollowerWrites;
use trefoil_replica::control::policy;
use trefoil_store::slot::slot_of;
use trefoil_wire::Args;
use trefoil_wire::refusal::Refusal;

use super::{Command, Kind, LOCAL, Route, Steps, Target};
use crate::session::{Restrictions, Session};
use crate::table::Entry;
use crate::worker::ReadRoute;
use crate::worker::Router;

impl Router<'_> {
    pub(super) fn route_following(&mut self, session: &mut Session, command: Command<'_>) -> Route {
        let Command { entry, args, kind, .. } = command;
        if command.follows_forwarded {
            return self.route_after_forwarded(session, kind);
        }
        // With shards or homes, EXEC checks that it goes where the watches are.
        if self.state.follower.leader.is_some_and(|leader| command.preferred != Some(leader))
            && session.slot_watch().is_none()
            && !session.watches_other_region()
        {
            session.abandon_leader();
        }
        if let Some(redirect) = self.redirect_to_leader(session, command) {
            return redirect;
        }
        if session.restrictions.has(Restrictions::IN_MULTI) {
            return self.route_in_transaction(session, command);
        }
        let writes = self.replica.settings.freshness.follower_writes();
        let (forwards, watches) = (writes == FollowerWrites::Forward, session.needs_leader());
        match kind {
            Kind::Local if self.alters_shared_policy(entry, args) => {
                self.route_to_leader(Kind::Write)
            }
            Kind::Local | Kind::Multi | Kind::End => LOCAL,
            // As on a Redis replica, the script runs until it tries to write.
            Kind::Write if writes == FollowerWrites::Readonly && entry.runs_script() => {
                self.route_follower_read(session, Kind::Read)
            }
            Kind::Write if !forwards => self.refuse_write(session, command, writes),
            // Only the leader wakes blocked clients, so XREAD BLOCK waits there. The feed polls.
            Kind::Read if may_block(&entry.spec, args) && !entry.has(Traits::POLLS) => {
                self.route_to_leader(kind)
            }
            Kind::Read | Kind::Scan if !watches && !self.reads_from_replicas(session) => {
                self.route_follower_read(session, kind)
            }
            Kind::Unwatch if !watches => LOCAL,
            Kind::Watch if !forwards && !watches => LOCAL,
            // Counting the replicas of lost writes would be meaningless.
            Kind::Asks if entry.spec.route != RouteClass::FindsReplicas => {
                match self.check_session(session) {
                    Ok(()) => self.route_to_leader(kind),
                    Err(error) => Route::refuse(error),
                }
            }
            _ => self.route_to_leader(kind),
        }
    }

    /// A read-only follower redirects a client that has sent CLIENT CAPA REDIRECT, as a Valkey
    /// replica does.
    fn redirect_to_leader(&self, session: &Session, command: Command<'_>) -> Option<Route> {
        let is_redirected = session.record.follows_redirects.load(Relaxed)
            && self.replica.settings.freshness.follower_writes() == FollowerWrites::Readonly
            && self.executor.slots().table.is_none()
            && match command.kind {
                Kind::Write if !command.entry.runs_script() => true,
                Kind::Write | Kind::Read | Kind::Scan => !session.is_readonly(),
                _ => false,
            };
        let link = is_redirected.then(|| self.replica.replication.leader())??;
        let port = self.replica.leader_port_for_client(&link, session.record.local);
        Some(Route::Redirect(format!("REDIRECT {}:{port}", link.host).into()))
    }

    /// Routes a read, which this follower serves itself if it can.
    fn route_follower_read(&mut self, session: &mut Session, kind: Kind) -> Route {
        if self.node.topology().is_proxy() {
            return self.route_to_leader(kind);
        }
        let settings = &self.replica.settings;
        if !self.state.follower.is_linked && !settings.replication.serve_stale_data.load(Relaxed) {
            return Route::refuse(Refusal::StaleData);
        }
        match self.route_read(session) {
            ReadRoute::Serve => LOCAL,
            ReadRoute::Wait => {
                self.expect_change();
                Route::Wait
            }
            ReadRoute::Lost => Route::refuse(Refusal::HistoryLost),
            ReadRoute::Forward => self.route_to_leader(kind),
        }
    }

    /// A command after forwarded ones is forwarded too, or waits for their replies.
    fn route_after_forwarded(&mut self, session: &Session, kind: Kind) -> Route {
        let writes = self.replica.settings.freshness.follower_writes();
        let goes = match kind {
            Kind::Read | Kind::FollowerRead | Kind::Asks => true,
            Kind::Write | Kind::Watch => writes == FollowerWrites::Forward,
            Kind::Unwatch => session.needs_leader(),
            Kind::Multi | Kind::Scan | Kind::End | Kind::Local => false,
        };
        if goes && self.state.follower.leader.is_some() {
            self.route_to_leader(kind)
        } else {
            Route::Wait
        }
    }

    pub(super) fn route_to_leader(&mut self, kind: Kind) -> Route {
        // A proxy has one stream per shard, which keeps keyless commands in order with the others.
        if let (Steps::Proxy, Some(table)) = (self.state.steps, &self.executor.slots().table) {
            return Route::to_endpoint(
                Arc::clone(&self.executor.slots().endpoints[&table.owner(0)]),
                kind,
            );
        }
        match self.state.follower.leader {
            Some(node) => Route::Forward(Target::new(node, kind)),
            None => self.wait_for_leader(Refusal::LeaderNotKnown),
        }
    }

    /// Whether this is a KEYSPACE ALTER that writes to the catalog, and so needs the leader. Other
    /// forms stay local: they have to work while there is no leader.
    fn alters_shared_policy(&self, entry: &Entry, args: Args<'_>) -> bool {
        entry.full_name == "keyspace|alter"
            && policy::is_shared(self.replica)
            && args.iter().skip(3).step_by(2).any(|name| policy::replicated(name).is_some())
    }

    fn refuse_write(
        &self,
        session: &Session,
        command: Command<'_>,
        writes: FollowerWrites,
    ) -> Route {
        match self.replica.replication.leader() {
            Some(link) if writes == FollowerWrites::Moved => {
                let port = self.replica.leader_port_for_client(&link, session.record.local);
                Route::moved(first_slot(command), &link.host, port)
            }
            _ => Route::refuse(Refusal::ReadOnly),
        }
    }
}

/// The slot of a command's first key, or 0.
pub(super) fn first_slot(Command { entry, args, .. }: Command<'_>) -> u16 {
    entry.key_indexes(args).next().map_or(0, |at| slot_of(args.get(at)))
}
