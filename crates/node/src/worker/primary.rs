//! Sends conditional commands to their shard's primary in leaderless mode.
//!
//! From WATCH to EXEC, all of a session's commands on the watched shard go there too, so that it
//! reads the versions that it watches. If the primary changes meanwhile, EXEC returns nil.

use std::sync::Arc;

use trefoil_clock::Shards;
use trefoil_commands::Flags;
use trefoil_config::region_map::Participation;
use trefoil_config::settings::FollowerWrites;
use trefoil_replica::multi_leader;
use trefoil_replica::regions::Regions;
use trefoil_replication::leaderless::PrimaryRoute;
use trefoil_wire::Args;
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::conditional::{is_conditional, may_claim_token};
use super::place::{AWAY, shards_of, shards_of_queue};
use super::role::Kind;
use super::{Flow, Ran, Worker};
use crate::mail::Mail;
use crate::node::Node;
use crate::session::transaction::Queue;
use crate::session::{Restrictions, Session};
use crate::table::Entry;
use crate::waiters::{State, Waiter};

const CROSS_SHARD: &str =
    "CROSSSLOT WATCH and its transaction must use keys of one shard: give them a common {tag}";
const NO_PRIMARY: &str = "NOQUORUM a majority of the replicas did not confirm a primary for this \
    conditional command in time; nothing was done";

impl Worker {
    /// Forwards, delays or refuses a conditional command, or records the term in which it runs
    /// here.
    pub(super) fn admit_by_primary(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        args: Args<'_>,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        let regions = self.node.regions.as_ref().filter(|_| !self.is_in_exec())?;
        session.freshness.iter_mut().for_each(|freshness| freshness.term = None);
        if session.restrictions.has(Restrictions::IN_MULTI)
            && !entry.spec.flags.has(Flags::NOT_QUEUED)
        {
            return None;
        }
        let (kind, watched) = (Kind::of(entry), session.watched_shards().map(|(shards, _)| shards));
        let needs_primary = match (kind, session.queue()) {
            // A replica refuses an `mg` that turns out to need a token, unless it is the primary.
            (Kind::Read, _) => {
                session.stays(self.writer.now_ms)
                    && may_claim_token(entry, args)
                    && !regions.quorum.served().includes(shards_of(entry, args))
            }
            (Kind::Write, _) => is_conditional(entry, args),
            (Kind::Watch, None) => true,
            (Kind::End, Some(queue)) if entry.spec.name == "exec" && !queue.is_broken() => {
                watched.is_some() || queue.calls().any(|call| is_conditional(call.entry, call.args))
            }
            (Kind::End, Some(_)) | (Kind::Unwatch, _)
                if !session.restrictions.has(Restrictions::IN_FLIGHT) =>
            {
                session.abandon_leader();
                return None;
            }
            _ => return None,
        };
        if watched.is_none()
            && !(needs_primary && regions.serializes(&self.node, session.quorums(&self.node)))
        {
            return None;
        }
        let mut shards = fenced_shards(regions, session, entry, args);
        let has_one_primary = |it: Shards| it.len() <= 1 || regions.map().is_fully_replicated();
        if kind == Kind::Watch || (kind == Kind::End && watched.is_some()) {
            shards = shards.with(watched.unwrap_or_default());
            if !has_one_primary(shards) {
                return Some(self.refuse_conditional(session, entry, CROSS_SHARD, out));
            }
        }
        if shards.is_empty() || !has_one_primary(shards) {
            return None;
        }
        let is_redirected = self.node.settings.freshness.follower_writes() == FollowerWrites::Moved
            && kind == Kind::Write
            && !regions.quorum.served().includes(shards);
        let is_watched = watched.is_some_and(|it| !it.among(shards).is_empty());
        if !is_watched && (!needs_primary || is_redirected) {
            return None;
        }
        let node = Arc::clone(&self.node);
        self.route_to_primary(node.regions.as_ref()?, session, entry, shards, out)
    }

    fn route_to_primary(
        &mut self,
        regions: &Regions,
        session: &mut Session,
        entry: &'static Entry,
        shards: Shards,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        if regions.quorum.served().includes(shards)
            && let Some(lack) = regions.quorum.unavailable(session.quorums(&self.node), shards)
        {
            if self.awaits_first_links() {
                return Some(Ran::independent(Flow::Retry));
            }
            let text = format!("NOQUORUM {lack}; nothing was done");
            return Some(self.refuse_conditional(session, entry, &text, out));
        }
        let (kind, route) = (Kind::of(entry), regions.route_conditional(&self.node, shards));
        let primary = match route {
            PrimaryRoute::Local(_) => regions.map().own(),
            PrimaryRoute::Remote(peer) => peer,
            PrimaryRoute::Electing if self.waits_for_others(session) => {
                return Some(Ran::independent(Flow::Retry));
            }
            PrimaryRoute::Electing => {
                return Some(self.refuse_conditional(session, entry, NO_PRIMARY, out));
            }
            PrimaryRoute::Unreachable => {
                return Some(self.refuse_conditional(session, entry, AWAY, out));
            }
        };
        let has_moved = session
            .watched_shards()
            .is_some_and(|(it, at)| !it.among(shards).is_empty() && at != primary);
        if has_moved
            || (kind == Kind::End
                && session.has_lost_watch(self.node.replication.role_generation()))
        {
            if session.restrictions.has(Restrictions::IN_FLIGHT) {
                return Some(Ran::independent(Flow::Retry));
            }
            session.abandon_leader();
            session.unwatch();
            session.lose_watch();
            if kind == Kind::End {
                session.reset_transaction();
                Reply::new(out, session.protocol).null_array();
                return Some(Ran::independent(Flow::Continue));
            }
        }
        let freshness = session.freshness.get_or_insert_default();
        if kind == Kind::Watch {
            freshness.watched_shards = Some((shards, primary));
        }
        if let PrimaryRoute::Local(term) = route {
            freshness.term = Some(term);
            return None;
        }
        freshness.waits_since_ms = None;
        if session.is_peer() {
            // A follower can only forward to its own region's leader, so its command runs here.
            let (origin, followers) = (session.routes().origin, self.node.replication.followers());
            let is_follower = followers.iter().any(|it| origin.is_none_or(|node| node == it.node));
            return (!is_follower).then(|| self.send_peer_away(session, out));
        }
        Some(match regions.member_home(primary) {
            Some(home) => self.send_to(session, entry, kind, (home.node, Some(home))),
            None => self.refuse_conditional(session, entry, AWAY, out),
        })
    }

    fn refuse_conditional(
        &mut self,
        session: &mut Session,
        entry: &Entry,
        text: &str,
        out: &mut ReplyBuf,
    ) -> Ran {
        if session.restrictions.has(Restrictions::IN_FLIGHT) {
            return Ran::independent(Flow::Retry);
        }
        if Kind::of(entry) == Kind::End {
            session.abandon_leader();
        }
        self.turn_down_or_abort(session, entry, text, out)
    }

    /// After a step-down, sends the clients that are blocked here to the new primary. On a member
    /// that is leaving, ends their wait.
    pub(super) fn reroute_blocked_clients(&mut self) {
        let Some(regions) = &self.node.regions else { return };
        let step_downs = regions.quorum_core().primaries.step_downs();
        let is_leaving = matches!(
            regions.map().participation(),
            Participation::Leaving | Participation::Removed
        );
        if std::mem::replace(&mut self.step_downs, step_downs) != step_downs || is_leaving {
            self.node
                .waiters
                .all()
                .iter()
                .for_each(|waiter| withdraw_if_deposed(&self.node, waiter));
        }
    }
}

/// The shards whose primary has to run a command. Without `n`, all keys are in the common shard.
fn fenced_shards(regions: &Regions, session: &Session, entry: &Entry, args: Args<'_>) -> Shards {
    let runs_script = entry.runs_script() || session.queue().is_some_and(Queue::runs_script);
    match Kind::of(entry) {
        _ if regions.quorum.replication_factor().is_none() => Shards::COMMON,
        // A script may use keys that it has not declared.
        _ if runs_script && regions.map().is_fully_replicated() => Shards::DATA,
        Kind::End => shards_of_queue(session).0,
        _ => shards_of(entry, args),
    }
}

/// Makes a blocked client run its command again if its term is over or this member now refuses the
/// command. Serving it would remove an element without the other replicas ever confirming that.
pub(super) fn withdraw_if_deposed(node: &Node, waiter: &Waiter) {
    let Some(regions) = &node.regions else { return };
    let is_deposed = waiter.term.is_some_and(|it| !regions.quorum_core().primaries.is_active(it));
    let is_refused = multi_leader::refusal(node, regions, &waiter.request.entry.spec).is_some();
    if (is_deposed || is_refused) && waiter.claim(State::Withdrawn) {
        node.post.post(waiter.address.worker, Mail::Resume(waiter.address));
    }
}
