//! A connection's session clock: the log positions that its reads must reflect.
//!
//! Invariant: the clock that connections share holds only positions that are known to exist. A
//! position from a token stays with the connection that presented it until it has been verified.

use std::sync::Arc;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Epoch, Lsn, Position, ShardId};
use trefoil_config::settings::Settings;
use trefoil_replica::single_leader::follower_view::FollowerView;
use trefoil_replica::single_leader::sessions::{
    Clock, Key, ProbeState, ProbeTicket, Probes, Reload,
};
use trefoil_replication::single_leader::{Observed, Token};

use crate::node::Node;
use crate::session::Session;

/// A position that every log has lost.
const DISCARDED: Position = Position { epoch: Epoch(0), lsn: Lsn(u64::MAX) };

/// The positions that one connection depends on.
#[derive(Default)]
pub(super) struct ConnectionClock {
    /// The session's clock. It is looked up on first use.
    shared: Option<Arc<Clock>>,
    /// The session's clock under the connection's previous name.
    former: Option<Arc<Clock>>,
    /// Positions that must not spread to other connections, because they may have been lost.
    own: Observed,
    /// The position of a resumed token that has not been verified.
    claim: Option<Position>,
    /// The shard of that token. A node that is starting takes itself for a member of the first
    /// shard.
    claim_shard: Option<ShardId>,
    /// The probe that verifies this position.
    verification: Option<(Position, ProbeTicket)>,
}

/// Lets a connection notice role changes and reloads of the data, without a clock of its own.
#[derive(Default)]
pub(crate) struct HistoryMarks {
    /// The low bits of the role generation in which this node, as the leader, found the session
    /// intact.
    pub(crate) checked_generation: u16,
    /// The connection has used this node's data, so it may have observed any record that was
    /// visible.
    pub(crate) has_used_data: bool,
    /// The connection has asked for a token or presented one.
    pub(super) uses_tokens: bool,
    /// The number of reloads that the connection has been told about.
    reloads: u32,
}

impl Session {
    fn clock(&mut self) -> &mut ConnectionClock {
        &mut self.freshness.get_or_insert_default().clock
    }

    /// Accounts for the reloads of the data, or a change of shard, since the connection's last
    /// command.
    pub(crate) fn notice_reloads(&mut self, node: &Node) {
        if self.claim().is_some() && self.clock().claim_shard != Some(node.replica.sharding.shard())
        {
            self.drop_claim();
            self.probe_again();
        }
        let reloads = node.replica.sessions.reloads();
        let known = std::mem::replace(&mut self.history.reloads, reloads);
        if known == reloads {
            return;
        }
        match node.replica.sessions.reload_after(known) {
            Some(Reload::SameCluster(shown)) if self.history.has_used_data => {
                self.clock().own.raise(shown);
            }
            Some(Reload::OtherBranch(fork)) if self.has_clock() => self.on_other_branch(fork),
            Some(Reload::OtherCluster) => {
                self.history.has_used_data = false;
                self.probe_again();
                self.freshness.iter_mut().for_each(|it| it.clock = ConnectionClock::default());
            }
            _ => {}
        }
    }

    /// The positions after `fork` may name other records now, so they cannot stay in any clock.
    fn on_other_branch(&mut self, fork: Lsn) {
        let ConnectionClock { shared, former, own, .. } = self.clock();
        let is_cut_off = |observed: &Observed| observed.positions().any(|it| it.lsn > fork);
        if is_cut_off(own) || shared.iter().chain(&*former).any(|it| is_cut_off(&it.observed())) {
            *self.clock() = ConnectionClock::default();
            self.clock().own.raise(DISCARDED);
        } else {
            // The session has a new shared clock, as after a change of name.
            self.on_renamed();
        }
    }

    /// Whether the connection depends on any position. On a leader, most connections do not.
    pub(crate) fn has_clock(&self) -> bool {
        self.freshness.as_ref().is_some_and(|freshness| {
            let ConnectionClock { shared, former, own, claim, .. } = &freshness.clock;
            shared.is_some() || former.is_some() || claim.is_some() || own.positions().count() > 0
        })
    }

    /// A position of the session that `view` has lost, or else the newest one. It leaves out an
    /// unverified token.
    pub(crate) fn observed(&mut self, node: &Node, view: &FollowerView) -> Position {
        self.notice_reloads(node);
        if !view.is_ready && self.history.has_used_data && !node.replica.replication.is_leading() {
            // The hidden data may be about to be discarded, and the leader answers reads meanwhile.
            self.clock().own.raise(view.epochs.position(node.replica.replication.shown()));
        }
        let own = self.clock().own.check(&view.epochs);
        let shared = self.shared_clock(node, view).observed().check(&view.epochs);
        decisive(own, shared, view)
    }

    /// The position that a read must reflect. If `view` has lost any of the session's positions, it
    /// is one of those.
    pub fn seen(&mut self, node: &Node, view: &FollowerView) -> Position {
        let observed = self.observed(node, view);
        self.claim().map_or(observed, |claim| decisive(claim, observed, view))
    }

    fn shared_clock(&mut self, node: &Node, view: &FollowerView) -> &Clock {
        let key =
            if self.clock().shared.is_none() { self.key(&node.replica.settings) } else { None };
        let ConnectionClock { shared, former, own, .. } = self.clock();
        shared.get_or_insert_with(|| {
            let clock =
                key.map_or_else(Arc::default, |key| node.replica.sessions.clock(key, &view.epochs));
            let mut before = former.take().map(|it| it.observed().clone()).unwrap_or_default();
            if view.has_lost(before.check(&view.epochs)) {
                before.positions().for_each(|position| own.raise(position));
            } else {
                before.positions().for_each(|position| clock.observed().raise(position));
            }
            clock
        })
    }

    /// The key under which connections share a session clock, or `None` for a private clock.
    fn key(&self, settings: &Settings) -> Option<Key> {
        if settings.freshness.is_scope_connection() || self.names.is_stream() {
            return None;
        }
        Some(self.record.with_labels(|labels| match &labels.name[..] {
            [] => Key::Host(self.record.peer.ip()),
            name => {
                let digest = ring::digest::digest(&ring::digest::SHA256, name);
                Key::Name(u128::from_le_bytes(std::array::from_fn(|at| digest.as_ref()[at])))
            }
        }))
    }

    /// Merges the session clock with that of the connection's new name.
    pub fn on_renamed(&mut self) {
        if let Some(freshness) = &mut self.freshness
            && let Some(clock) = freshness.clock.shared.take()
        {
            freshness.clock.former = Some(clock);
        }
    }

    /// Prepares for SESSION RESUME: drops an earlier token and the positions that `view` has lost.
    pub fn restart(&mut self, node: &Node, view: &FollowerView) {
        self.notice_reloads(node);
        if !self.has_clock() {
            return;
        }
        self.clock().claim = None;
        let observed = self.observed(node, view);
        if view.has_lost(observed) {
            *self.clock() = ConnectionClock::default();
            self.history.has_used_data = false;
        }
    }

    /// Notes a SESSION TOKEN or SESSION RESUME.
    pub fn on_token_command(&mut self) {
        self.history.uses_tokens = true;
    }

    /// Whether the client has shown that it knows about sessions, and so can start a new one.
    pub(crate) fn is_explicit(&self) -> bool {
        self.history.uses_tokens || self.has_own_consistency()
    }

    /// Continues from a position that is known to exist.
    pub fn resume(&mut self, node: &Node, view: &FollowerView, at: Position) {
        if node.replica.replication.is_leading() {
            // A leader's replies reflect the position for as long as it keeps its data.
            self.history.has_used_data = true;
        } else {
            if !is_planted(Defect::SessionForgotten) {
                self.shared_clock(node, view).observed().raise(at);
            }
            // The token covers everything that the session has observed.
            self.skip_probe();
        }
    }

    /// Continues from a token's position that could not be verified. Only this connection waits for
    /// it.
    pub fn resume_unverified(&mut self, shard: ShardId, at: Position) {
        self.clock().claim_shard = Some(shard);
        self.clock().claim = (!is_planted(Defect::SessionForgotten)).then_some(at);
        self.skip_probe();
    }

    /// The position of the unverified token, if there is one.
    pub(crate) fn claim(&self) -> Option<Position> {
        self.freshness.as_ref()?.clock.claim
    }

    /// Forgets the unverified token.
    pub fn drop_claim(&mut self) {
        self.clock().claim = None;
        self.freshness.iter_mut().for_each(|freshness| freshness.waits_since_ms = None);
        self.end_verification();
    }

    /// The state of a probe that was requested after `position` was presented.
    pub(crate) fn verification(&mut self, position: Position, probes: &Probes) -> ProbeState {
        let verification = &mut self.clock().verification;
        verification.take_if(|(known, _)| *known != position);
        probes.state(verification.get_or_insert_with(|| (position, probes.draw())).1)
    }

    /// Forgets the probe, whose answer would be out of date for a later token.
    pub(crate) fn end_verification(&mut self) {
        self.clock().verification = None;
    }

    /// The tokens that the leader has to accept before it runs the current command. It may be in an
    /// epoch that this node does not know yet. A stream ends with its leader's epoch, so verified
    /// positions are sent only once.
    #[must_use]
    pub fn tokens_for_leader(&self, node: &Node, is_first: bool) -> Vec<Token> {
        let Some(clock) = self.freshness.as_ref().map(|freshness| &freshness.clock) else {
            return Vec::new();
        };
        let mut observed = Observed::default();
        if is_first {
            observed = clock.shared.as_ref().map(|it| it.observed().clone()).unwrap_or_default();
            clock.own.positions().for_each(|position| observed.raise(position));
        }
        let claim = clock.claim.filter(|claim| claim.lsn > Lsn::ZERO);
        observed.positions().chain(claim).map(|position| node.token_for(position)).collect()
    }

    /// Advances the session to the leader's position after a forwarded command.
    pub fn on_leader_position(&mut self, node: &Node, at: Position) {
        if self.login.changes_users {
            node.await_users(at.lsn);
        }
        let mut view = FollowerView::default();
        if self.clock().shared.is_none() {
            view.refresh(&node.replica);
        }
        self.notice_reloads(node);
        let (moves, clock) = (self.proxy_moves(), self.shared_clock(node, &view));
        // Checked after the lookup, so that a former cluster's position never enters a new clock.
        if moves != node.proxy_moves() {
            return;
        }
        clock.observed().raise(at);
        self.clock().claim.take_if(|claim| claim.epoch == at.epoch && claim.lsn <= at.lsn);
        self.skip_probe();
    }
}

/// The lost one of two positions, or else the newer one.
fn decisive(one: Position, other: Position, view: &FollowerView) -> Position {
    if view.has_lost(one.min(other)) { one.min(other) } else { one.max(other) }
}
