//! The leader's operations: proposals, membership changes, leadership transfer and stepping down.

use trefoil_clock::NodeId;

use super::confirmation::Confirmation;
use super::{ProgressRow, Raft};
use crate::action::{Action, Refused};
use crate::config::Config;
use crate::engine::Input;
use crate::entry::{Index, Term};
use crate::message::CallId;

/// A leader steps down when one sync takes this many election timeouts.
const HUNG_DISK_TIMEOUTS: u64 = 4;

/// The state of one term as leader.
pub(super) struct Leadership {
    term: Term,
    since_ms: u64,
    heartbeat_at_ms: u64,
    /// The number of heartbeat rounds so far.
    rounds: u64,
    /// One row for every other member.
    pub(super) progress: Vec<ProgressRow>,
    /// The target of a leadership transfer, and when it began.
    pub(super) transfer: Option<(NodeId, u64)>,
    /// The change of voters that is waiting for their responses.
    pub(super) confirmation: Option<Confirmation>,
}

impl Leadership {
    pub(super) fn deadline(&self) -> Option<u64> {
        (!self.progress.is_empty()).then_some(self.heartbeat_at_ms)
    }
}

impl Raft {
    /// Appends a command. It is committed when it appears in [`Action::Commit`], and may be lost if
    /// this node stops leading first.
    ///
    /// # Errors
    /// The command was not appended.
    pub fn propose(
        &mut self,
        now_ms: u64,
        command: Vec<u8>,
        out: &mut Vec<Action>,
    ) -> Result<Index, Refused> {
        self.set_time(now_ms);
        self.check_leading()?;
        if command.len() > self.options.command_bytes_max {
            return Err(Refused::TooLarge);
        }
        if self.last().0 - self.committed().0 >= self.options.uncommitted_max {
            return Err(Refused::Full);
        }
        self.append(Input::Propose(command), out)
    }

    /// Starts a membership change and returns the index of its first entry.
    ///
    /// Any number of voters can change at once, through joint consensus. Once the first entry is
    /// committed, this leader or a later one completes the change. Voters that leave become
    /// learners, so removing them entirely takes a second call.
    ///
    /// A change of voters is [`Refused::Unconfirmed`] until a majority of the new ones has
    /// responded since the first call. Repeat the call after each message while it is wanted.
    ///
    /// # Errors
    /// The membership is unchanged.
    pub fn change_config(
        &mut self,
        now_ms: u64,
        mut config: Config,
        out: &mut Vec<Action>,
    ) -> Result<Index, Refused> {
        self.set_time(now_ms);
        self.check_leading()?;
        self.check_config(&config)?;
        if config.voters != self.config.voters {
            self.confirm_voters(&config, out)?;
            config.outgoing.clone_from(&self.config.voters);
            config.learners = &config.learners - &config.outgoing;
        }
        self.append(Input::Reconfigure(config), out)
    }

    /// Transfers leadership to another voter. If the target has not taken over within the election
    /// timeout, this node steps down and an ordinary election follows.
    ///
    /// # Errors
    /// No transfer was started.
    pub fn transfer(
        &mut self,
        now_ms: u64,
        to: NodeId,
        out: &mut Vec<Action>,
    ) -> Result<(), Refused> {
        self.set_time(now_ms);
        self.check_leading()?;
        if to == self.options.node || !self.config.voters.contains(&to) {
            return Err(Refused::NotVoter);
        }
        if !self.has_caught_up(to) {
            return Err(Refused::NotCaughtUp(to));
        }
        if let Some(leadership) = &mut self.leadership {
            leadership.transfer = Some((to, self.now_ms));
        }
        self.submit(Input::Transfer(to));
        self.run(out);
        Ok(())
    }

    fn check_leading(&self) -> Result<(), Refused> {
        match &self.leadership {
            None => Err(Refused::NotLeader),
            Some(Leadership { transfer: Some(_), .. }) => Err(Refused::Transferring),
            Some(_) => Ok(()),
        }
    }

    fn check_config(&self, config: &Config) -> Result<(), Refused> {
        if !self.is_ready() || !self.is_config_committed() || !self.config.is_voter(self.node()) {
            return Err(Refused::Pending);
        }
        if !config.is_well_formed() || !config.outgoing.is_empty() {
            return Err(Refused::BadConfig);
        }
        if *config == self.config {
            return Err(Refused::Unchanged);
        }
        let mut added = config.voters.difference(&self.config.voters);
        if let Some(&node) = added.find(|&&node| !self.has_caught_up(node)) {
            return Err(Refused::NotCaughtUp(node));
        }
        if config.quorum().is_met(|node| self.is_reachable(node)) {
            Ok(())
        } else {
            Err(Refused::NoQuorum)
        }
    }

    /// A leader never waits for the disk before appending, so the outcome is known after one run.
    fn append(&mut self, input: Input, out: &mut Vec<Action>) -> Result<Index, Refused> {
        let index = self.last().next();
        self.submit(input);
        self.run(out);
        if self.last() == index {
            return Ok(index);
        }
        // openraft also refuses if the responses arrive, and take longer than its timeouts.
        if self.is_ready() && self.quorum.is_met(|node| self.is_reachable(node)) {
            let since_ms = self.now_ms.saturating_sub(self.stretched(self.options.election_max_ms));
            self.pacing.back_off_unless_since(self.now_ms, since_ms);
        }
        Err(Refused::NoQuorum)
    }

    /// Leaves a committed joint configuration, and then hands over if this node no longer votes.
    /// A refused step is retried after the next response.
    pub(super) fn complete_config_change(&mut self, out: &mut Vec<Action>) {
        if !self.is_ready() || !self.is_config_applied || self.check_leading().is_err() {
            return;
        }
        let Config { voters, learners, outgoing } = &self.config;
        if !outgoing.is_empty() {
            let config = Config::new(voters.clone(), learners | &(outgoing - voters));
            let _ = self.append(Input::Reconfigure(config), out);
        } else if !voters.contains(&self.options.node)
            && let Some(&to) = voters.iter().find(|&&node| self.has_caught_up(node))
        {
            let _ = self.transfer(self.now_ms, to, out);
        }
    }

    fn row(&self, node: NodeId) -> Option<&ProgressRow> {
        self.progress().iter().find(|row| row.node == node)
    }

    pub(super) fn is_recent(&self, at_ms: u64) -> bool {
        self.now_ms - at_ms < self.stretched(self.options.election_max_ms)
    }

    fn is_reachable(&self, node: NodeId) -> bool {
        let heard_ms = self.row(node).and_then(|row| row.heard_ms);
        node == self.options.node || heard_ms.is_some_and(|at_ms| self.is_recent(at_ms))
    }

    fn has_caught_up(&self, node: NodeId) -> bool {
        let needed = self.last().0.saturating_sub(self.options.caught_up_entries).max(1);
        self.is_reachable(node) && self.row(node).is_some_and(|row| row.matched.0 >= needed)
    }

    pub(super) fn note_response(&mut self, from: NodeId, call: CallId) {
        if let Some(leadership) = self.leadership.as_mut().filter(|it| it.term == call.term)
            && let Some(row) = leadership.progress.iter_mut().find(|row| row.node == from)
        {
            row.heard_ms = Some(self.now_ms);
            if let Some(confirmation) = &mut leadership.confirmation {
                confirmation.on_response(from, call);
            }
        }
    }

    /// Whether this leader's heartbeats only keep the other voters from electing one that can
    /// commit.
    fn is_disk_hung(&self) -> bool {
        let limit_ms = self.stretched(HUNG_DISK_TIMEOUTS * self.options.election_max_ms);
        self.unsynced_ms(self.now_ms) >= limit_ms
            && self.quorum.is_met(|node| node != self.options.node && self.is_reachable(node))
    }

    pub(super) fn on_leader_timeout(&mut self) {
        let Some(leadership) = &self.leadership else { return };
        let has_quorum = self.is_recent(leadership.since_ms)
            || self.quorum.is_met(|node| self.is_reachable(node));
        let is_transfer_over = leadership.transfer.is_some_and(|(_, at_ms)| !self.is_recent(at_ms));
        self.pacing.on_leading(self.now_ms);
        let is_disk_hung = self.is_disk_hung();
        if !has_quorum || is_disk_hung {
            // The followers or the disk may only be slow.
            self.pacing.back_off(self.now_ms);
        }
        if !has_quorum || is_transfer_over || is_disk_hung {
            // An openraft leader neither steps down nor cancels a transfer. Restarting the engine
            // does both, and is as safe as restarting the process.
            self.engine = None;
        } else if let Some(leadership) = &mut self.leadership
            && leadership.heartbeat_at_ms <= self.now_ms
        {
            // In step with the node's other timers, so that they share a wake-up.
            leadership.heartbeat_at_ms =
                (self.now_ms + 1).next_multiple_of(self.options.heartbeat_ms);
            leadership.rounds += 1;
            let round = leadership.rounds;
            let only = (!self.includes_learners(round)).then(|| self.quorum.clone());
            self.submit(Input::Heartbeat { only });
        }
    }

    /// Updates `leadership` from the engine.
    pub(super) fn track_leadership(&mut self) {
        let (own, term) = (self.options.node, self.term());
        // The engine's metrics are stale while it waits for a vote to be synced.
        let is_elected = self.log.borrow().elected() == Some(own);
        let Some(engine) = self.engine.as_ref().filter(|it| is_elected && it.is_leader()) else {
            if self.leadership.take().is_some() {
                self.reset_election_timer();
            }
            return;
        };
        let leadership = self.leadership.get_or_insert(Leadership {
            term,
            since_ms: self.now_ms,
            heartbeat_at_ms: self.now_ms + self.options.heartbeat_ms,
            rounds: 0,
            progress: Vec::new(),
            transfer: None,
            confirmation: None,
        });
        let rows = &mut leadership.progress;
        let others = || self.config.members().filter(|&node| node != own);
        if !others().eq(rows.iter().map(|row| row.node)) {
            let row = |node| {
                let heard_ms =
                    rows.iter().find(|row| row.node == node).and_then(|row| row.heard_ms);
                ProgressRow { node, is_voter: false, matched: Index::ZERO, heard_ms }
            };
            *rows = others().map(row).collect();
        }
        for row in rows {
            row.is_voter = self.quorum.contains(row.node);
            row.matched = engine.matched(row.node);
        }
    }
}
