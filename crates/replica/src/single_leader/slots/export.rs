//! The source's side of a migration, which takes the [`ExportStep`]s in order.
//!
//! No state is acted on until the link has sent all output and the target has answered the last
//! call. After any failure the source proposes to abort, and keeps its phase until that is applied.

use trefoil_clock::{Epoch, Lsn};
use trefoil_cluster::sharding::{ExportStep, Phase, SlotTable};
use trefoil_cluster::state::Migration;
use trefoil_log::{Disk, WrittenEnd};

use super::catalog;
use super::channel::Channel;
use super::context::{Gate, SlotContext, check_running, survives_failover};
use super::holdings::log_holdings;
use super::message::Message;
use super::transfer::{KEPT_BYTES, Transfer};
use super::wait::{Halt, Proposal, SECOND_US, Timer, failed};
use crate::peers::link::Now;
use crate::replica::Replica;

const BATCH_BYTES: usize = 64 << 10;
/// The slots are frozen after a round of catching up that was this short.
const SHORT_ROUND_US: u64 = 10_000;
const ROUNDS_MAX: usize = 16;
/// The limit on each wait while the slots are frozen.
const FROZEN_TIMEOUT_US: u64 = 2 * SECOND_US;
/// Long enough for an absent follower to leave the electable set.
const EPOCH_TIMEOUT_US: u64 = 5 * SECOND_US;
/// The longest burst under the throttle, and the interval of messages while it holds the copy back.
const THROTTLE_SLICE_US: u64 = 50_000;

/// One outgoing migration.
pub(super) struct Export<D: Disk> {
    pub(super) migration: Migration,
    state: State,
    /// The number of [`ExportStep`]s that have been entered.
    entered: usize,
    transfer: Transfer<D>,
    throttle: Throttle,
    timer: Timer,
    /// Once this is set, it replaces `state`.
    outcome: Option<Proposal>,
}

/// The next action.
#[derive(Clone, Copy)]
enum State {
    /// Wait until any next leader has reached this epoch. One that skipped it could still have
    /// writes that the last failover lost, and would purge them instead of archiving them.
    AwaitEpoch,
    Connect,
    Begin,
    /// Position the log reader after this record.
    Seek(Lsn),
    /// Enter the next [`ExportStep`].
    NextStep,
    Copy,
    /// Read the log up to this record, between two groups.
    CopyLog(Lsn),
    /// Read the log up to `end`, and have the target replicate it.
    CatchUp {
        round: usize,
        begun_us: u64,
        end: Lsn,
    },
    /// The target has replicated this round.
    CaughtUp {
        round: usize,
        begun_us: u64,
    },
    /// Read the log up to the last record before the freeze, and seal the target.
    Seal(Lsn),
    /// Wait until the holdings without the slots, which end at this record, are committed.
    Release(Lsn),
}

/// Limits the copy rate.
#[derive(Default)]
struct Throttle {
    /// Bytes per second, or 0 for no limit.
    limit: u64,
    resume_at_us: u64,
    keepalive_at_us: u64,
}

impl<D: Disk> Export<D> {
    pub(super) fn new(replica: &Replica, disk: D, migration: Migration) -> Export<D> {
        Export {
            transfer: Transfer::new(replica, disk, migration.groups.start),
            migration,
            state: State::AwaitEpoch,
            entered: 0,
            throttle: Throttle::default(),
            timer: Timer::default(),
            outcome: None,
        }
    }

    /// Takes one action, and never fails. `table` shows the migration as running.
    pub(super) fn step(
        &mut self,
        context: &SlotContext,
        now: Now,
        table: &SlotTable,
        channel: &mut Channel,
    ) -> Result<(), Halt> {
        if let Some(outcome) = &mut self.outcome {
            return Err(Halt::Until(outcome.step(&context.replica, now.uptime_us)));
        }
        match self.advance(context, now, table, channel) {
            Ok(state) => self.state = state,
            Err(Halt::Failed(reason)) => {
                self.outcome = Some(Proposal::abort(&self.migration, reason));
            }
            Err(halt) => return Err(halt),
        }
        Ok(())
    }

    fn advance(
        &mut self,
        context: &SlotContext,
        now: Now,
        table: &SlotTable,
        channel: &mut Channel,
    ) -> Result<State, Halt> {
        let (replica, now_us) = (&*context.replica, now.uptime_us);
        channel.ready(now_us)?;
        if self.transfer.batch.len() >= BATCH_BYTES {
            return self.flush(channel).map(|()| self.state);
        }
        Ok(match self.state {
            State::AwaitEpoch => {
                let obstacle = "a follower of the source has missed a failover; start or remove it";
                self.timer.wait_for(is_epoch_final(replica), now_us, EPOCH_TIMEOUT_US, obstacle)?;
                State::Connect
            }
            State::Connect => {
                let target = table.leaders.get(&self.migration.target.0);
                let target = target.ok_or_else(|| failed("the target has no leader"))?;
                catalog::connect(context, now, channel, target.node)?;
                State::Begin
            }
            State::Begin => {
                let (start, (tables, _)) = context.in_gate(now, Gate::Read, |_, _| {
                    Ok((replica.keyspace.sequencer().last_lsn(), replica.keyspace.names()))
                })?;
                channel.call(Message::Begin(self.migration.id, tables))?;
                State::Seek(start)
            }
            State::Seek(start) => {
                let written = self.written(replica, now_us, start, channel.timeout_us)?;
                self.transfer.seek(replica, &written, start)?;
                State::NextStep
            }
            State::NextStep => self.enter_step(context, now, channel)?,
            State::Copy => self.copy(context, now, table, channel)?,
            State::CopyLog(end) | State::CatchUp { end, .. } | State::Seal(end)
                if self.transfer.read_lsn() < end =>
            {
                let written = self.written(replica, now_us, end, channel.timeout_us)?;
                self.transfer.read_log(replica, &written, end)?;
                self.state
            }
            State::CopyLog(_) => {
                self.transfer.release_log();
                State::Copy
            }
            State::CatchUp { round, begun_us, .. } => {
                self.call(channel, Message::Replicate)?;
                State::CaughtUp { round, begun_us }
            }
            State::CaughtUp { round, begun_us } => {
                if round == ROUNDS_MAX || now_us < begun_us + SHORT_ROUND_US {
                    return Ok(State::NextStep);
                }
                State::CatchUp { round: round + 1, begun_us: now_us, end: replica.log.appended() }
            }
            State::Seal(end) => self.call(channel, seal(replica, end)).map(|()| State::NextStep)?,
            State::Release(end) => {
                let obstacle = "the source's followers are not responding";
                let is_released = replica.released() >= end;
                self.timer.wait_for(is_released, now_us, FROZEN_TIMEOUT_US, obstacle)?;
                State::NextStep
            }
        })
    }

    fn enter_step(
        &mut self,
        context: &SlotContext,
        now: Now,
        channel: &mut Channel,
    ) -> Result<State, Halt> {
        let step = ExportStep::ALL[self.entered];
        let is_copy = matches!(step, ExportStep::Copy);
        assert!(is_copy || self.is_copied(), "the copy is complete before any later step");
        let end = match step.enters() {
            Some(phase) => self.enter_phase(context, now, phase)?,
            None => context.replica.log.appended(),
        };
        self.entered += 1;
        Ok(match step {
            ExportStep::Copy => State::Copy,
            ExportStep::CatchUp => State::CatchUp { round: 1, begun_us: now.uptime_us, end },
            ExportStep::Seal => {
                channel.timeout_us = FROZEN_TIMEOUT_US;
                State::Seal(end)
            }
            ExportStep::Release => State::Release(end),
            ExportStep::Commit => {
                assert!(self.transfer.batch.is_empty(), "committing with unsent effects");
                self.outcome = Some(Proposal::commit(&self.migration));
                self.state
            }
        })
    }

    /// Enters a phase, and returns the last record at that point.
    fn enter_phase(&mut self, context: &SlotContext, now: Now, phase: Phase) -> Result<Lsn, Halt> {
        let (replica, migration) = (&context.replica, &self.migration);
        let obstacle = "the source's writes are paused";
        self.timer.wait_for(context.may_write(now), now.uptime_us, FROZEN_TIMEOUT_US, obstacle)?;
        let gate = if phase == Phase::Frozen { Gate::Exclusive } else { Gate::Write };
        context.in_gate(now, gate, |writer, table| {
            check_running(table, migration)?;
            replica.sharding.enter(migration.id, phase);
            let table = context.table_of(migration)?;
            if gate == Gate::Write {
                log_holdings(&replica.keyspace, writer, &table);
            }
            Ok(replica.keyspace.sequencer().last_lsn())
        })
    }

    fn is_copied(&self) -> bool {
        self.transfer.next_group() >= self.migration.groups.end
    }

    fn copy(
        &mut self,
        context: &SlotContext,
        now: Now,
        table: &SlotTable,
        channel: &mut Channel,
    ) -> Result<State, Halt> {
        let now_us = now.uptime_us;
        if self.throttle.is_holding(table.bytes_per_second, now_us) {
            if self.throttle.keepalive_at_us <= now_us {
                self.throttle.keepalive_at_us = now_us + THROTTLE_SLICE_US;
                // This keeps the link alive, even with an empty batch.
                self.flush(channel)?;
            }
            return Err(Halt::Until(self.throttle.resume_at_us.min(self.throttle.keepalive_at_us)));
        }
        if self.is_copied() {
            return self.call(channel, Message::Sync).map(|()| State::NextStep);
        }
        match self.transfer.copy(context, now)? {
            Some(bytes) => self.throttle.on_copied(bytes, now_us),
            None => return Ok(State::CopyLog(context.replica.log.appended())),
        }
        Ok(State::Copy)
    }

    /// Waits until the log files have record `lsn`.
    fn written(
        &mut self,
        replica: &Replica,
        now_us: u64,
        lsn: Lsn,
        timeout_us: u64,
    ) -> Result<WrittenEnd, Halt> {
        let written = replica.log.written_end().filter(|end| end.lsn >= lsn);
        let obstacle = "the source cannot write its log";
        self.timer.wait_for(written.is_some(), now_us, timeout_us, obstacle)?;
        written.ok_or_else(|| failed(obstacle))
    }

    /// Sends the effects so far, and then a message that the target answers.
    fn call(&mut self, channel: &mut Channel, message: Message<'_>) -> Result<(), Halt> {
        self.transfer.release_log();
        self.flush(channel)?;
        channel.call(message)
    }

    fn flush(&mut self, channel: &mut Channel) -> Result<(), Halt> {
        let batch = &mut self.transfer.batch;
        channel.send(Message::Effects(batch))?;
        batch.clear();
        batch.shrink_to(KEPT_BYTES);
        Ok(())
    }
}

/// Whether no election can return to an earlier epoch.
fn is_epoch_final(replica: &Replica) -> bool {
    let current = replica.replication.epochs().last().filter(|it| it.epoch > Epoch(1));
    current.is_none_or(|it| {
        survives_failover(replica, it.first_lsn.min(replica.log.appended()), false)
    })
}

fn seal(replica: &Replica, end: Lsn) -> Message<'static> {
    Message::Seal(replica.replication.position(end))
}

impl Throttle {
    /// Whether the copy must wait. A new limit ends the wait that the old one has caused.
    fn is_holding(&mut self, limit: u64, now_us: u64) -> bool {
        if std::mem::replace(&mut self.limit, limit) != limit {
            self.resume_at_us = now_us;
        }
        now_us < self.resume_at_us
    }

    fn on_copied(&mut self, bytes: usize, now_us: u64) {
        if let Some(cost_us) = (bytes as u64 * SECOND_US).checked_div(self.limit) {
            let earliest_us = now_us.saturating_sub(THROTTLE_SLICE_US);
            self.resume_at_us = self.resume_at_us.max(earliest_us) + cost_us;
        }
    }
}
