//! The events-in, actions-out driver. It owns the election and heartbeat timers, which only affect
//! liveness. openraft decides everything that safety depends on.

mod confirmation;
mod leader;
mod learners;
mod pacing;
mod rivals;
mod status;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::rc::Rc;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use trefoil_clock::NodeId;

use self::leader::Leadership;
use self::pacing::Pacing;
use self::rivals::Rival;
use crate::action::{Action, Refused, Role, Ticket};
use crate::config::{Config, Quorum};
use crate::engine::{Engine, Input, Log};
use crate::entry::{Index, Term};
use crate::message::{Body, Message, Request, Response};
use crate::options::Options;
use crate::start::{Start, StartError};

pub use self::status::ProgressRow;

/// One Raft node. It stays on the thread that created it.
pub struct Raft {
    options: Options,
    now_ms: u64,
    rng: Xoshiro256PlusPlus,
    log: Rc<RefCell<Log>>,
    /// `None` after a leader has stepped down, until its writes are synced.
    engine: Option<Engine>,
    /// The newest membership in the log, committed or not.
    config: Config,
    quorum: Quorum,
    /// The number of times that `config` has changed.
    config_changes: u64,
    is_config_applied: bool,
    leadership: Option<Leadership>,
    /// The leader that last reset the election timer, and its term.
    followed: Option<(Term, NodeId)>,
    rival: Option<Rival>,
    election_at_ms: u64,
    pacing: Pacing,
    /// The engine has been given responses, and has not run since.
    has_queued_responses: bool,
    /// The term and role last reported to the caller.
    reported: (Term, Role),
}

impl Raft {
    /// Starts a follower. The only voter of a cluster elects itself at its first timeout.
    ///
    /// # Errors
    /// `start` is not a valid log.
    pub fn new(options: Options, start: Start, now_ms: u64) -> Result<Raft, StartError> {
        start.check()?;
        let reported = (start.hard.term, Role::Follower { leader: None });
        let mut raft = Raft {
            options,
            now_ms,
            rng: Xoshiro256PlusPlus::seed_from_u64(options.seed),
            log: Rc::new(RefCell::new(Log::new(options.node, start))),
            engine: None,
            config: Config::default(),
            quorum: Quorum::default(),
            config_changes: 0,
            is_config_applied: true,
            leadership: None,
            followed: None,
            rival: None,
            election_at_ms: now_ms,
            pacing: Pacing::new(),
            has_queued_responses: false,
            reported,
        };
        raft.load_config();
        raft.start_engine();
        if !raft.is_sole_voter() {
            raft.reset_election_timer();
        }
        Ok(raft)
    }

    /// Handles a peer's message. Malformed messages are dropped, and so are a rival's requests.
    ///
    /// A run of the leader's engine takes time in proportion to the number of members. If there are
    /// many learners, their responses are therefore queued, and the deadline is immediate. A caller
    /// that passes in all its messages before it checks the deadline handles them in one run.
    pub fn on_message(
        &mut self,
        now_ms: u64,
        from: NodeId,
        message: Message,
        out: &mut Vec<Action>,
    ) {
        if from == self.options.node || !message.is_well_formed() {
            return;
        }
        self.set_time(now_ms);
        let Some(Message { call, body }) = self.admit(from, message) else { return };
        match &body {
            Body::Request(Request::Append { .. } | Request::Snapshot(_))
                if call.term >= self.term() =>
            {
                self.followed = Some((call.term, from));
                self.pacing.on_following();
                self.reset_election_timer();
            }
            Body::Request(_) => {}
            Body::Response(Response::Voted { granted: true, .. }) => {
                self.pacing.on_granted(from);
                self.note_response(from, call);
            }
            Body::Response(_) => self.note_response(from, call),
        }
        let is_queued = matches!(body, Body::Response(_))
            && self.is_leader()
            && self.learner_rounds() > 1
            && !self.quorum.contains(from);
        match (&mut self.engine, body) {
            (Some(engine), Body::Request(request)) => engine.on_request(from, call, request),
            (Some(engine), Body::Response(response)) => engine.on_response(from, call, response),
            (None, _) => {}
        }
        if is_queued {
            self.has_queued_responses = true;
            return;
        }
        self.run(out);
        self.complete_config_change(out);
    }

    /// Reports that all writes up to `ticket` are synced.
    pub fn on_persisted(&mut self, now_ms: u64, ticket: Ticket, out: &mut Vec<Action>) {
        self.set_time(now_ms);
        self.pacing.on_persisted(self.now_ms, ticket);
        if !self.log.borrow().is_vote_synced() {
            // The vote only leaves now, so the election needs a full timeout from here.
            self.reset_election_timer();
        }
        self.log.borrow_mut().on_persisted(ticket);
        self.run(out);
        self.complete_config_change(out);
    }

    /// Handles the timers that have expired. Calling it early is harmless.
    pub fn on_timeout(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        self.set_time(now_ms);
        if self.deadline().is_none_or(|at_ms| at_ms > self.now_ms) {
            return;
        }
        if self.is_leader() {
            self.on_leader_timeout();
        } else if self.leader_lost_at_ms() <= self.now_ms {
            self.followed = None;
            self.pacing.on_election_timeout(self.now_ms, self.options.node, &self.quorum);
            self.reset_election_timer();
            if self.log.borrow().is_vote_synced() {
                // openraft ignores this on a learner.
                self.submit(Input::Campaign);
            }
        }
        self.run(out);
    }

    /// When to call [`Raft::on_timeout`]. An idle cluster of one has no deadline.
    #[must_use]
    pub fn deadline(&self) -> Option<u64> {
        let timer_ms = match &self.leadership {
            _ if self.has_queued_responses => Some(self.now_ms),
            Some(leadership) => leadership.deadline(),
            None => Some(self.leader_lost_at_ms()),
        };
        timer_ms.into_iter().chain(self.engine.as_ref().and_then(Engine::deadline)).min()
    }

    /// Replaces the entries up to `index` by `data`, the caller's state after applying them.
    ///
    /// # Errors
    /// `index` is not [`Raft::committed`], is already compacted, or `data` is too large.
    pub fn compact(
        &mut self,
        index: Index,
        data: Vec<u8>,
        out: &mut Vec<Action>,
    ) -> Result<(), Refused> {
        if index != self.committed() || index <= self.snapshot_index() {
            return Err(Refused::Stale);
        }
        if data.len() > self.options.snapshot_bytes_max {
            return Err(Refused::TooLarge);
        }
        self.log.borrow_mut().compact(data);
        self.submit(Input::Compacted);
        self.run(out);
        Ok(())
    }

    /// Multiplies the election timeouts by `percent` / 100, for voters that are far apart.
    pub fn stretch_timeouts(&mut self, percent: u64) {
        self.pacing.set_percent(percent);
    }

    fn stretched(&self, ms: u64) -> u64 {
        ms * self.pacing.percent(self.options.election_min_ms) / 100
    }

    fn set_time(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
    }

    fn submit(&mut self, input: Input) {
        if let Some(engine) = &mut self.engine {
            engine.submit(input);
        }
    }

    fn start_engine(&mut self) {
        let options = Options { seed: self.rng.random(), ..self.options };
        self.engine = Some(Engine::start(self.now_ms, &options, &self.log));
    }

    /// Runs the engine until it is idle, and reports what changed.
    fn run(&mut self, out: &mut Vec<Action>) {
        if self.engine.is_none() && self.log.borrow().is_synced() {
            self.start_engine();
        }
        self.has_queued_responses = false;
        let percent = self.stretched(100);
        if let Some(engine) = &mut self.engine {
            engine.run(self.now_ms, percent, out);
        }
        let before = out.len();
        if self.log.borrow_mut().drain(out) {
            self.pacing.note_writes(self.now_ms, &out[before..]);
            self.load_config();
        }
        self.track_leadership();
        let term = self.term();
        let leader = self.followed.filter(|&(of, _)| of == term).map(|(_, node)| node);
        let role = if self.is_leader() { Role::Leader } else { Role::Follower { leader } };
        if self.reported != (term, role) {
            self.reported = (term, role);
            out.push(Action::Role(role));
        }
    }

    /// Reads the membership from the log, not from openraft, whose view can be ahead of the entries
    /// that the caller has seen.
    fn load_config(&mut self) {
        let log = self.log.borrow();
        let pending = log.pending_config();
        self.is_config_applied = pending.is_none();
        let newest = pending.or(log.applied_config.as_ref().map(|(_, config)| config));
        if let Some(config) = newest.filter(|&config| *config != self.config) {
            self.config = config.clone();
            self.quorum = config.quorum();
            self.config_changes += 1;
        }
    }

    fn reset_election_timer(&mut self) {
        let timeout_ms = self.options.election_min_ms..=self.options.election_max_ms;
        let timeout_ms = self.rng.random_range(timeout_ms);
        self.election_at_ms = self.now_ms.saturating_add(self.stretched(timeout_ms));
    }
}
