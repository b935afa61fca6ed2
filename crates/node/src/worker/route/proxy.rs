//! Routing on a proxy, where it differs from a follower's: the proxy has no data to read, and no
//! cluster state to report or change.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Lsn, Shards};
use trefoil_commands::{ChannelUse, Flags, Traits};
use trefoil_config::event_classes;
use trefoil_replication::single_leader::{Consistency, Token};
use trefoil_wire::refusal::Refusal;

use super::Steps;
use super::{Command, Kind, LOCAL, Route, Target, needs_leader};
use crate::node::Proxy;
use crate::session::{Restrictions, Session};
use crate::table::{Entry, Run};
use crate::worker::ReadRoute;
use crate::worker::Router;

/// How long INFO waits for the nodes' figures, before it uses their last ones.
const FIGURES_WAIT_MS: u64 = 500;
const FOREIGN_TOKEN: &str =
    "ERR the session token is from another cluster or region, which a proxy cannot wait for";

impl Router<'_> {
    /// Delays a command while the proxy moves to another cluster, and then moves the session.
    pub(super) fn cutover_obstacle(
        &mut self,
        session: &mut Session,
        entry: &Entry,
    ) -> Option<Route> {
        // In this order: the pause begins before a move is counted.
        let (proxy, moves) = (&self.node.proxy, self.node.proxy_moves());
        if self.state.changes_before >= proxy.routes_from.load(SeqCst) {
            if session.proxy_moves() != moves {
                if session.restrictions.has(Restrictions::IN_FLIGHT) {
                    return Some(Route::Wait);
                }
                session.on_proxy_moved(self.node, moves);
            }
            return None;
        }
        let publishes = entry.spec.flags.has(Flags::MAY_REPLICATE) && !session.queues(entry);
        let uses_token = matches!(&*entry.full_name, "session|token" | "session|resume");
        if !needs_leader(session, entry) && !publishes && !uses_token {
            return None;
        }
        let wait_ms = self.replica.settings.freshness.leader_wait_ms.load(Relaxed);
        if let Some((since_ms, error)) = &proxy.view().pause
            && self.replica.control_plane.lease.now_ms() >= since_ms.saturating_add(wait_ms)
        {
            return Some(Route::refuse(error.clone()));
        }
        self.retry_later();
        Some(Route::Wait)
    }

    /// Returns `None` if the command is routed as on a follower.
    pub(super) fn route_on_proxy(
        &mut self,
        session: &mut Session,
        command @ Command { entry, kind, .. }: Command<'_>,
    ) -> Option<Route> {
        let proxy = &self.node.proxy;
        if session.queue().is_none() && self.is_about_own_event_flags(command) {
            return Some(if command.follows_forwarded { Route::Wait } else { LOCAL });
        }
        // The proxy reroutes the commands of a failed lane through a stream to itself.
        let sets_up_stream = session.names.is_stream()
            && entry.has(Traits::SETS_STREAM_CONTEXT)
            && !is_planted(Defect::ProxyLosesReplies);
        if kind == Kind::Local && !sets_up_stream && !entry.spec.is_available_on_proxy() {
            return Some(Route::refuse(Refusal::NotOnProxy.with(&[&entry.full_name])));
        }
        if self.executor.slots().table.is_some() {
            // Commands and watches from before the cluster was sharded are on another stream.
            if command.follows_forwarded && session.routes().node_of(Shards::ALL).is_none() {
                return Some(Route::Wait);
            }
            if session.slot_watch().is_none() {
                session.abandon_leader();
            }
        }
        if session.queue().is_some() {
            return None;
        }
        if matches!(entry.spec.channels, ChannelUse::Subscribes | ChannelUse::SubscribesToPatterns)
        {
            if command.follows_forwarded {
                return Some(Route::Wait);
            }
            return Some(self.await_feeds(proxy, session));
        }
        if entry.full_name == "session|token" {
            session.on_token_command();
        }
        if entry.full_name == "session|resume" {
            if self.node.topology().is_leaderless() {
                return Some(self.resume_on_member(command));
            }
            if is_of_other_region(proxy, command.args.get(2)) {
                return Some(self.resume_on_member(command));
            }
            if self.is_foreign_token(proxy, command.args.get(2)) {
                return Some(Route::refuse(FOREIGN_TOKEN));
            }
            if let Some(route) = self.resume_on_leader(proxy, session, command) {
                return Some(route);
            }
        }
        if entry.has(Traits::PROXY_ASKS_LEADER) && !asks_for_zone(command) {
            return Some(self.ask_leader(proxy));
        }
        let version = self.executor.homes().version;
        if version != 0
            && !command.follows_forwarded
            && std::mem::replace(&mut session.routes().homes.version, version) != version
        {
            // The follower may lack the session's writes in a former home.
            session.probe_again();
        }
        if !self.may_read_from_follower(session, command) {
            return None;
        }
        let node = proxy.view().replica?;
        let is_in_order = !command.follows_forwarded || command.preferred == Some(node);
        is_in_order.then_some(Route::Forward(Target::new(node, Kind::FollowerRead)))
    }

    /// After `leader-wait` of an outage, such commands fail at once. A monitoring agent sends
    /// several in a row, and would time out before it reported the outage.
    fn ask_leader(&mut self, proxy: &Proxy) -> Route {
        let wait_ms = self.replica.settings.freshness.leader_wait_ms.load(Relaxed);
        let unled_since_ms = proxy.view().unled_since_ms;
        match unled_since_ms.map(|since_ms| since_ms.saturating_add(wait_ms)) {
            Some(due_ms) if self.replica.control_plane.lease.now_ms() >= due_ms => {
                Route::refuse(Refusal::CannotForward.with(&[&"leader", &"it is not responding"]))
            }
            _ => self.route_to_leader(Kind::Asks),
        }
    }

    /// A region or leaderless node waits until it has the token's writes. It would close the stream
    /// after a malformed token, so that gets its error here.
    fn resume_on_member(&mut self, command: Command<'_>) -> Route {
        match Token::decode(command.args.get(2)) {
            Ok(token) if token.clock.ends().len() > 0 => self.route_to_leader(Kind::Asks),
            Ok(token) if token.position.lsn > Lsn::ZERO => Route::refuse(FOREIGN_TOKEN),
            _ if command.follows_forwarded => Route::Wait,
            _ => LOCAL,
        }
    }

    /// Only a node can tell that the cluster has returned to an older copy of its data, from a
    /// token's timestamp or version vector. Returns `None` if the proxy checks the position itself.
    fn resume_on_leader(
        &mut self,
        proxy: &Proxy,
        session: &mut Session,
        command: Command<'_>,
    ) -> Option<Route> {
        let token = Token::decode(command.args.get(2)).ok()?;
        self.refresh_follower();
        if (token.stamp.is_none() && token.clock.ends().len() == 0)
            || proxy.view().unled_since_ms.is_some()
            || self.state.follower.has_lost(token.position)
        {
            return None;
        }
        if command.follows_forwarded {
            return Some(Route::Wait);
        }
        // If the leader accepts the token, the session restarts at the leader's position.
        session.on_token_command();
        Some(self.route_to_leader(Kind::Asks))
    }

    /// On a proxy, asks the nodes for the figures of INFO. Returns true while the command must be
    /// retried to wait for them.
    pub fn awaits_figures(&mut self, session: &mut Session) -> bool {
        if self.state.steps != Steps::Proxy {
            return false;
        }
        let proxy = &self.node.proxy;
        let now_ms = self.replica.control_plane.lease.now_ms();
        // An older request belongs to a command that was refused or held while it waited.
        let pending =
            session.routes().figures.take_if(|(_, at_ms)| now_ms < *at_ms + 2 * FIGURES_WAIT_MS);
        let (ticket, at_ms) = pending.unwrap_or_else(|| (proxy.request_figures(), now_ms));
        let waits = now_ms < at_ms + FIGURES_WAIT_MS && proxy.view().figures.awaits(ticket);
        session.routes().figures = waits.then_some((ticket, at_ms));
        if waits {
            self.retry_later();
        }
        waits
    }

    /// Whether a CONFIG command names only `notify-keyspace-events`, which a proxy keeps for its
    /// own subscribers. Until it has flags, the leader's apply.
    fn is_about_own_event_flags(&self, Command { entry, args, kind, .. }: Command<'_>) -> bool {
        let settings = &self.replica.settings;
        let is_it = |name: &[u8]| name.eq_ignore_ascii_case(event_classes::PARAMETER.as_bytes());
        let matches_only_it = |pattern| {
            let found = trefoil_config::get(settings, pattern);
            matches!(found[..], [(name, _)] if is_it(name.as_bytes()))
        };
        kind == Kind::Local
            && match &*entry.full_name {
                "config|set" => args.skip(2).iter().step_by(2).all(is_it),
                "config|get" => {
                    settings.notify.load(Relaxed) != 0 && args.skip(2).iter().all(matches_only_it)
                }
                _ => false,
            }
    }

    /// Delays a subscription until the leaders send their messages, so that it misses none.
    fn await_feeds(&mut self, proxy: &Proxy, session: &mut Session) -> Route {
        proxy.wants_messages.store(true, Relaxed);
        let view = proxy.view();
        if view.publishers().all(|node| view.feeds.contains(&node)) {
            session.freshness.iter_mut().for_each(|freshness| freshness.waits_since_ms = None);
            return LOCAL;
        }
        drop(view);
        let timeout_ms = self.replica.settings.freshness.leader_wait_ms.load(Relaxed);
        if self.wait_or_forward(session, timeout_ms) != ReadRoute::Wait {
            return Route::refuse(Refusal::ProxyLacksMessages);
        }
        self.retry_later();
        Route::Wait
    }

    fn is_foreign_token(&self, proxy: &Proxy, token: &[u8]) -> bool {
        Token::decode(token).is_ok_and(|token| {
            let is_empty = token.position.lsn == Lsn::ZERO && token.clock.ends().len() == 0;
            let own = (self.replica.replication.cluster(), proxy.view().region);
            (token.cluster, token.region) != own && !is_empty
        })
    }

    fn may_read_from_follower(&self, session: &Session, command: Command<'_>) -> bool {
        let (Command { entry, kind, .. }, settings) = (command, &self.replica.settings);
        settings.proxy.reads_from_replica()
            && kind == Kind::Read
            && matches!(entry.run, Run::Data(..))
            && !entry.spec.flags.has(Flags::BLOCKING)
            // The leader invalidates a key before its write commits, so no follower may have that
            // yet, and the client can read the key again on any connection.
            && !self.replica.keyspace.observer().is_enabled()
            && !session.needs_leader()
            && !self.reads_from_replicas(session)
            // The follower may lack writes that the session has made through another region.
            && (!session.is_homed() || session.reads_copies(settings))
            // Only the leader can verify a token.
            && session.claim().is_none()
            && !session.stays(self.executor.now_ms())
            && match session.consistency(settings) {
                // The first command learns what the leader had acknowledged when the client
                // connected.
                Consistency::Session => session.is_probe_done(),
                Consistency::Eventual => true,
                Consistency::Bounded(_) | Consistency::Linearizable => false,
            }
    }
}

/// Whether a token is from the second region of a proxy, which may have issued it before a move.
fn is_of_other_region(proxy: &Proxy, token: &[u8]) -> bool {
    Token::decode(token).is_ok_and(|it| proxy.view().other_region == Some((it.cluster, it.region)))
}

/// Whether the command is a CONFIG GET of only the zone, which is the proxy's own.
fn asks_for_zone(Command { entry, args, .. }: Command<'_>) -> bool {
    let is_zone = |name| {
        trefoil_config::find(name).is_some_and(|it| matches!(it.name, "zone" | "availability-zone"))
    };
    entry.full_name == "config|get" && args.iter().skip(2).all(is_zone)
}
