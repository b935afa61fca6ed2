//! The target's side of a migration.
//!
//! The target deletes any keys that it has in the moving slots, logs the source's effects as its
//! own records, and answers each call once those records would survive a failover. After any
//! failure it proposes to abort, and keeps the link open until the migration is over.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Lsn, Position};
use trefoil_cluster::sharding::{Phase, SlotTable};
use trefoil_cluster::state::{Migration, SlotSet};
use trefoil_store::catalog::Namespace;
use trefoil_store::eviction::Pool;
use trefoil_store::record::codec::{TABLES, Table};
use trefoil_store::txn::{Writer, change_catalog, import_effects};

use super::channel::Channel;
use super::context::{Gate, SlotContext, check_running, survives_failover};
use super::holdings::{holdings_change, log_holdings, source_change};
use super::message::Message;
use super::purge::{intersection, purge_slice};
use super::wait::{Halt, Proposal, SECOND_US, Timer, failed};
use crate::peers::link::Now;
use crate::replica::Replica;

/// Shorter than the source's timeout, so that the operator sees this side's reason.
const FOLLOWERS_TIMEOUT_US: u64 = 20 * SECOND_US;
/// A source that fails after the seal is not replaced under manual failover, so the wait is
/// bounded.
const OUTCOME_TIMEOUT_US: u64 = 10 * SECOND_US;
const EVICTION_SAMPLES: usize = 5;

/// One incoming migration.
pub(super) struct Import {
    migration: Migration,
    state: State,
    /// The local table for each of the source's.
    tables: [Table; TABLES as usize],
    /// The keyspace's count of flushes at the start.
    flushes: u64,
    /// The source's last record before the freeze.
    source_end: Option<Position>,
    pool: Pool,
    timer: Timer,
    /// Once this is set, it replaces `state`.
    abort: Option<Proposal>,
}

/// The next action.
#[derive(Clone, Copy)]
enum State {
    /// Delete what an earlier owner or attempt has left in these slots.
    Purge(SlotSet),
    Receive,
    /// Log the holdings, as the call requires.
    LogHoldings(Call),
    /// Answer the call once this record would survive a failover.
    AwaitFollowers(Call, Lsn),
    AwaitOutcome,
}

/// A message of the source that waits for this shard's followers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Call {
    Replicate,
    Sync,
    Seal,
}

impl Import {
    /// `source_tables` has the source's table for each database.
    pub(super) fn new(
        replica: &Replica,
        migration: Migration,
        source_tables: [Table; TABLES as usize],
    ) -> Import {
        let (flushes, mut tables) = (replica.keyspace.flushes(), [0; TABLES as usize]);
        for (db, table) in (0..).zip(source_tables) {
            tables[usize::from(table)] = replica.keyspace.table_of(db);
        }
        Import {
            state: State::Purge(migration.slots()),
            migration,
            tables,
            flushes,
            source_end: None,
            pool: Pool::default(),
            timer: Timer::default(),
            abort: None,
        }
    }

    /// Takes one action, and never fails. Returns whether the migration is over for this node.
    pub(super) fn step(
        &mut self,
        context: &SlotContext,
        now: Now,
        channel: &mut Channel,
    ) -> Result<bool, Halt> {
        if context.table_of(&self.migration).is_err() {
            self.set_state(&context.replica, State::AwaitOutcome);
            return Ok(true);
        }
        if let Some(abort) = &mut self.abort {
            return Err(Halt::Until(abort.step(&context.replica, now.uptime_us)));
        }
        match self.advance(context, now, channel) {
            Ok(state) => self.set_state(&context.replica, state),
            Err(Halt::Failed(reason)) => {
                tracing::debug!("importing slots {} has failed: {reason}", self.migration.slots());
                self.set_state(&context.replica, State::AwaitOutcome);
                self.abort = Some(Proposal::abort(&self.migration, reason));
            }
            Err(halt) => return Err(halt),
        }
        Ok(false)
    }

    /// Followers sync what they receive for as long as a `Sync` call is being answered.
    fn set_state(&mut self, replica: &Replica, state: State) {
        let is_syncing = |state| {
            matches!(state, State::LogHoldings(Call::Sync) | State::AwaitFollowers(Call::Sync, _))
        };
        if is_syncing(std::mem::replace(&mut self.state, state)) != is_syncing(state) {
            replica.sharding.wants_flush.store(is_syncing(state), Relaxed);
        }
    }

    fn advance(
        &mut self,
        context: &SlotContext,
        now: Now,
        channel: &mut Channel,
    ) -> Result<State, Halt> {
        let (replica, now_us) = (&*context.replica, now.uptime_us);
        channel.ready(now_us)?;
        Ok(match self.state {
            State::Purge(left) if left.is_empty() => {
                channel.send(Message::Done)?;
                State::Receive
            }
            State::Purge(left) => State::Purge(self.write(context, now, |_, writer, table| {
                if !intersection(left, table.owned).is_empty() {
                    return Err(failed("the target already owns the slots"));
                }
                log_holdings(&replica.keyspace, writer, table);
                Ok(purge_slice(&replica.keyspace, writer, table, left))
            })?),
            State::Receive => {
                let state = self.on_message(context, now, channel.peek(now_us)?)?;
                channel.consume();
                state
            }
            State::LogHoldings(call) => {
                State::AwaitFollowers(call, self.log_holdings(context, now, call)?)
            }
            State::AwaitFollowers(call, lsn) => {
                let obstacle =
                    "too few of the target's followers are responding; see `trefoil status`";
                // The source is about to delete its copies, so a degraded target has too few.
                let is_safe = survives_failover(replica, lsn, call == Call::Sync)
                    && !replica.replication.is_degraded()
                    || is_planted(Defect::ImportUnreplicated);
                self.timer.wait_for(is_safe, now_us, FOLLOWERS_TIMEOUT_US, obstacle)?;
                channel.send(Message::Done)?;
                if call == Call::Seal { State::AwaitOutcome } else { State::Receive }
            }
            State::AwaitOutcome => {
                let obstacle = "the source has not committed the migration";
                self.timer.wait_for(false, now_us, OUTCOME_TIMEOUT_US, obstacle)?;
                State::AwaitOutcome
            }
        })
    }

    fn on_message(
        &mut self,
        context: &SlotContext,
        now: Now,
        message: Message<'_>,
    ) -> Result<State, Halt> {
        let replica = &context.replica;
        Ok(match message {
            Message::Effects(effects) => {
                self.write(context, now, |import, writer, table| {
                    import.apply(replica, writer, table, effects)
                })?;
                State::Receive
            }
            Message::Replicate => {
                State::AwaitFollowers(Call::Replicate, replica.keyspace.sequencer().last_lsn())
            }
            Message::Sync => State::LogHoldings(Call::Sync),
            Message::Seal(source_end) => {
                self.source_end = Some(source_end);
                State::LogHoldings(Call::Seal)
            }
            _ => return Err(failed("unexpected message")),
        })
    }

    /// Runs a write, unless the migration is over or its keys may have been flushed.
    fn write<T>(
        &mut self,
        context: &SlotContext,
        now: Now,
        work: impl FnOnce(&mut Self, &mut Writer, &SlotTable) -> Result<T, Halt>,
    ) -> Result<T, Halt> {
        context.in_gate(now, Gate::Write, |writer, table| {
            check_running(table, &self.migration)?;
            if context.replica.keyspace.flushes() != self.flushes {
                return Err(failed("a database of the target was flushed"));
            }
            work(self, writer, table)
        })
    }

    fn apply(
        &mut self,
        replica: &Replica,
        writer: &mut Writer,
        table: &SlotTable,
        effects: &[u8],
    ) -> Result<(), Halt> {
        let (keyspace, limit) = (&replica.keyspace, replica.settings.maxmemory.load(Relaxed));
        writer.hidden = Some(SlotSet::ALL.without(table.owned).bits());
        while limit != 0 && keyspace.used_memory() > limit {
            let policy = replica.settings.eviction_policy();
            let keeps = |table, key: &[u8]| replica.is_slot_target(table, key);
            let evict = |it| self.pool.evict_one(keyspace, writer, it, EVICTION_SAMPLES, keeps);
            if !policy.is_some_and(evict) {
                return Err(failed("the target has reached maxmemory"));
            }
        }
        import_effects(keyspace, writer, &self.tables, &self.migration.groups, effects)
            .map_err(failed)
    }

    /// Logs the holdings even if they are unchanged, after sealing if asked. Returns that record.
    fn log_holdings(&mut self, context: &SlotContext, now: Now, call: Call) -> Result<Lsn, Halt> {
        self.write(context, now, |import, writer, _| {
            let replica = &context.replica;
            if call == Call::Seal {
                replica.sharding.enter(import.migration.id, Phase::Sealed);
            }
            let change = holdings_change(Some(context.table_of(&import.migration)?.holdings()));
            let source = import.source_end.map(|end| source_change(import.migration.source.0, end));
            let changes: Vec<_> = source.into_iter().chain([change]).collect();
            Ok(change_catalog(&replica.keyspace, writer, Namespace::Slots, &changes).depends_on)
        })
    }
}
