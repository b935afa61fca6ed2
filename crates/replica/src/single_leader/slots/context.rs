//! The state that a node's slot drivers share: one seat at the exclusive gate, and its writer.
//!
//! A driver is inside the gate only within one step. Only the exporter asks for exclusive access,
//! and its claim lasts from step to step for as long as it keeps asking.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use trefoil_clock::Lsn;
use trefoil_cluster::sharding::SlotTable;
use trefoil_cluster::state::Migration;
use trefoil_store::record::LogBatch;
use trefoil_store::txn::Writer;

use super::wait::{Halt, POLL_MAX_US, POLL_MIN_US, failed};
use crate::exclusive::{GateHandle, Seat};
use crate::peers::link::Now;
use crate::replica::Replica;
use crate::storage::wal::LogHealth;
use crate::sync::lock;

const STEPPED_DOWN: &str = "a shard's leader has stepped down";

/// A running replica, as its slot drivers see it.
pub struct SlotContext {
    pub(super) replica: Arc<Replica>,
    /// The newest migration that this node has begun to import. None is begun twice.
    pub(super) last_import: AtomicU64,
    gated: Mutex<GatedWriter>,
    is_stopped: AtomicBool,
}

struct GatedWriter {
    gate: GateHandle,
    writer: Writer,
    spare: LogBatch,
    /// The exporter's current step has asked for exclusive access and not got it.
    wants_claim: bool,
}

/// The access to the keyspace that a driver needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Gate {
    Read,
    /// Waits while the leader may not write.
    Write,
    /// Like `Write`, but does not wait for a full log that the write may release.
    Catalog,
    /// Waits until no command is running.
    Exclusive,
}

impl SlotContext {
    /// Creates the context. A replica has at most one.
    #[must_use]
    pub fn new(replica: Arc<Replica>) -> Arc<SlotContext> {
        // The applier, whose counters these are, runs only on followers.
        let writer = Writer::new(replica.applier_seat(), 1);
        let gate = replica.gate_handle(Seat::SlotMigration);
        let gated = GatedWriter { gate, writer, spare: LogBatch::default(), wants_claim: false };
        Arc::new(SlotContext {
            replica,
            last_import: AtomicU64::new(0),
            gated: Mutex::new(gated),
            is_stopped: AtomicBool::new(false),
        })
    }

    /// Ends all drivers. None of them writes to the log or holds the gate after this returns.
    pub fn stop(&self) {
        self.is_stopped.store(true, SeqCst);
        self.leave(&mut lock(&self.gated).gate);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(SeqCst)
    }

    /// The routing table, if it shows this node as the leader of the epoch that it is in.
    pub(super) fn table(&self) -> Result<Arc<SlotTable>, Halt> {
        let replication = &self.replica.replication;
        let is_current = |table: &Arc<SlotTable>| {
            let own = (replication.identity().node, Some(replication.epoch()));
            table.leaders.get(&table.own).is_some_and(|it| (it.node, it.epoch) == own)
        };
        let table = self.replica.sharding.table();
        table
            .filter(|table| !self.is_stopped() && replication.is_leading() && is_current(table))
            .ok_or_else(|| failed(STEPPED_DOWN))
    }

    /// Like [`SlotContext::table`], and fails once the migration is over.
    pub(super) fn table_of(&self, migration: &Migration) -> Result<Arc<SlotTable>, Halt> {
        let table = self.table()?;
        check_running(&table, migration).map(|()| table)
    }

    /// Runs `work` inside the gate, where the role cannot change, and logs what it writes.
    pub(super) fn in_gate<T>(
        &self,
        now: Now,
        access: Gate,
        work: impl FnOnce(&mut Writer, &SlotTable) -> Result<T, Halt>,
    ) -> Result<T, Halt> {
        let (replica, mut gated) = (&*self.replica, lock(&self.gated));
        if self.is_stopped() {
            return Err(failed(STEPPED_DOWN));
        }
        if !gated.enter(replica, access) {
            return Err(Halt::Until(now.uptime_us + POLL_MIN_US));
        }
        let GatedWriter { gate, writer, spare, .. } = &mut *gated;
        let result = self.table().and_then(|table| {
            let may_go_on = match access {
                Gate::Catalog if replica.slots_hold_full_log() => self.is_serving(now),
                Gate::Write | Gate::Catalog => self.may_write(now),
                Gate::Read | Gate::Exclusive => true,
            };
            if !may_go_on {
                return Err(Halt::Until(now.uptime_us + POLL_MAX_US));
            }
            writer.now_ms = now.wall_ms;
            work(writer, &table)
        });
        if !writer.log.is_empty() {
            let is_admitted = matches!(access, Gate::Write | Gate::Catalog);
            assert!(is_admitted, "a slot driver wrote without write admission");
            *spare = replica.log.push(writer.log.take(std::mem::take(spare)));
        }
        writer.arrivals.clear();
        self.leave(gate);
        result
    }

    /// Ends a step of the exporter, and releases a claim that the step no longer asked for.
    pub(super) fn release_unwanted_claim(&self) {
        let mut gated = lock(&self.gated);
        if !std::mem::take(&mut gated.wants_claim) && gated.gate.is_claiming() {
            self.leave(&mut gated.gate);
        }
    }

    fn leave(&self, gate: &mut GateHandle) {
        // `end` reports the threads that an abandoned claim kept out.
        let _ = gate.abandon(&self.replica.exclusive);
        self.replica.wake(gate.end(&self.replica.exclusive));
    }

    pub(super) fn may_write(&self, now: Now) -> bool {
        let log = &self.replica.log;
        self.is_serving(now) && log.health() == LogHealth::Writing && !log.holds_writes()
    }

    fn is_serving(&self, now: Now) -> bool {
        self.replica.held(now.wall_ms).is_none() && self.replica.control_plane.lease.holds()
    }
}

impl GatedWriter {
    fn enter(&mut self, replica: &Replica, access: Gate) -> bool {
        if access == Gate::Exclusive {
            self.wants_claim = !self.gate.try_exclusive(&replica.exclusive);
            return !self.wants_claim;
        }
        // Ending a turn here would release the exporter's claim.
        if self.gate.is_claiming() {
            return false;
        }
        self.gate.begin(&replica.exclusive);
        if !self.gate.is_inside() {
            replica.wake(self.gate.end(&replica.exclusive));
        }
        self.gate.is_inside()
    }
}

pub(super) fn check_running(table: &SlotTable, migration: &Migration) -> Result<(), Halt> {
    match table.migration.as_ref() == Some(migration) {
        true => Ok(()),
        false => Err(failed("the migration was aborted")),
    }
}

/// Whether any next leader has record `lsn`, and has it on disk if `needs_sync`.
pub(super) fn survives_failover(replica: &Replica, lsn: Lsn, needs_sync: bool) -> bool {
    if needs_sync && replica.log.durable() < lsn {
        replica.log.want_sync();
        return false;
    }
    let (view, rows) = (replica.control_plane.view(), replica.replication.followers());
    let has_record = |node| {
        let row = rows.iter().find(|row| row.node == node);
        row.is_some_and(|row| lsn <= if needs_sync { row.flushed } else { row.received })
    };
    let shard =
        view.as_ref().and_then(|view| Some((&view.state, view.state.shards.get(&view.shard)?)));
    replica.released() >= lsn
        && shard.is_some_and(|(state, it)| state.survives_failover(it, has_record))
}
