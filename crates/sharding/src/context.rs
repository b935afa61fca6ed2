//! The resources that the sharding threads share: one seat at the exclusive gate, and the control plane.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{io, thread};

use trefoil_clock::NodeId;
use trefoil_cluster::control::Request;
use trefoil_cluster::sharding::SlotTable;
use trefoil_cluster::state::{Migration, ShardCommand};
use trefoil_log::FsDisk;
use trefoil_replica::Replica;
use trefoil_replica::exclusive::GateHandle;
use trefoil_replica::wal::LogHealth;
use trefoil_store::record::LogBatch;
use trefoil_store::txn::Writer;

use crate::link::Link;

/// The interval at which a thread checks for the gate, the log or its followers.
pub(crate) const SHORT_POLL: Duration = Duration::from_micros(200);
const ADMISSION_POLL: Duration = Duration::from_millis(5);
const OUTCOME_POLL: Duration = Duration::from_millis(100);

/// Connects to the leader of another shard.
pub type Dial = Box<dyn Fn(NodeId) -> io::Result<Link> + Send + Sync>;

/// A running replica, as the sharding threads see it.
pub struct Context {
    pub(crate) replica: Arc<Replica>,
    pub(crate) disk: FsDisk,
    pub(crate) dial: Dial,
    /// The newest migration that this node has begun to import. None is begun twice.
    pub(crate) last_import: AtomicU64,
    wall_ms: fn() -> u64,
    seat: Mutex<Seat>,
    is_stopped: AtomicBool,
}

struct Seat {
    pass: GateHandle,
    writer: Writer,
    spare: LogBatch,
}

/// What a thread needs the gate for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Gate {
    Read,
    /// Waits while the leader may not write.
    Write,
    /// No command is running.
    Alone,
}

impl Context {
    /// `wall_ms` returns the Unix time in milliseconds.
    #[must_use]
    pub fn new(replica: Arc<Replica>, disk: FsDisk, dial: Dial, wall_ms: fn() -> u64) -> Context {
        // The applier, whose counters these are, runs only on followers.
        let writer = Writer::new(replica.applier_seat(), 1);
        let pass = GateHandle::new(replica.sharding_seat());
        let seat = Mutex::new(Seat { pass, writer, spare: LogBatch::default() });
        let (last_import, is_stopped) = Default::default();
        Context { replica, disk, dial, last_import, wall_ms, seat, is_stopped }
    }

    /// Ends all work. No thread writes to the log after this returns.
    pub fn stop(&self) {
        self.is_stopped.store(true, SeqCst);
        drop(self.seat.lock());
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.load(SeqCst)
    }

    /// The routing table, if it shows this node as the leader of the epoch that it is in.
    pub(crate) fn table(&self) -> io::Result<Arc<SlotTable>> {
        let replication = &self.replica.replication;
        let is_current = |table: &Arc<SlotTable>| {
            let own = (replication.identity().node, Some(replication.epoch()));
            table.leaders.get(&table.own).is_some_and(|it| (it.node, it.epoch) == own)
        };
        let table = self.replica.sharding.table();
        table
            .filter(|table| !self.is_stopped() && replication.is_leading() && is_current(table))
            .ok_or_else(|| io::Error::other("a shard's leader has stepped down"))
    }

    /// Like [`Context::table`], and fails once the migration is over.
    pub(crate) fn table_of(&self, migration: &Migration) -> io::Result<Arc<SlotTable>> {
        let table = self.table()?;
        check_running(&table, migration).map(|()| table)
    }

    /// Runs `work` inside the gate, where the role cannot change, and logs what it writes.
    pub(crate) fn in_gate<T>(
        &self,
        gate: Gate,
        work: impl FnOnce(&mut Writer, &SlotTable) -> io::Result<T>,
    ) -> io::Result<T> {
        let (replica, exclusive) = (&*self.replica, &self.replica.exclusive);
        loop {
            let mut seat = self.seat.lock().unwrap_or_else(PoisonError::into_inner);
            let Seat { pass, writer, spare } = &mut *seat;
            while !self.is_stopped() && !enter(replica, pass, gate) {
                thread::sleep(SHORT_POLL);
            }
            let leave = |pass: &mut GateHandle| {
                // `end` reports the threads that an abandoned claim kept out.
                let _ = pass.abandon(exclusive);
                replica.wake(pass.end(exclusive));
            };
            let table = self.table().inspect_err(|_| leave(pass))?;
            writer.now_ms = (self.wall_ms)();
            if gate != Gate::Write || self.may_write(writer.now_ms) {
                let result = work(writer, &table);
                if !writer.log.is_empty() {
                    *spare = replica.log.push(writer.log.take(std::mem::take(spare)));
                }
                writer.arrivals.clear();
                leave(pass);
                return result;
            }
            leave(pass);
            drop(seat);
            thread::sleep(ADMISSION_POLL);
        }
    }

    fn may_write(&self, now_ms: u64) -> bool {
        let Replica { log, control_plane, .. } = &*self.replica;
        self.replica.held(now_ms).is_none()
            && log.health() == LogHealth::Writing
            && !log.is_behind()
            && control_plane.lease.holds()
    }

    pub(crate) fn is_writable(&self) -> bool {
        self.may_write((self.wall_ms)())
    }

    /// Waits until this leader may write, for at most `timeout`.
    pub(crate) fn await_writable(
        &self,
        migration: &Migration,
        timeout: Duration,
    ) -> io::Result<()> {
        let limit = (timeout, "the source's writes are paused");
        self.await_within(migration, limit, || self.is_writable())
    }

    /// Polls until `is_done`. Fails with `obstacle` after `timeout`, or when the migration ends.
    pub(crate) fn await_within(
        &self,
        migration: &Migration,
        (timeout, obstacle): (Duration, &str),
        mut is_done: impl FnMut() -> bool,
    ) -> io::Result<()> {
        let begun = Instant::now();
        while !is_done() {
            self.table_of(migration)?;
            if begun.elapsed() >= timeout {
                return Err(io::Error::other(obstacle));
            }
            thread::sleep(SHORT_POLL.max(begun.elapsed() / 16).min(ADMISSION_POLL));
        }
        Ok(())
    }

    /// Proposes the outcome of a migration until this node has applied one, or no longer leads.
    pub(crate) fn conclude(&self, migration: &Migration, outcome: &ShardCommand) {
        let Replica { control_plane, sharding, host, .. } = &*self.replica;
        let mut asked = None;
        loop {
            let seen = sharding.version();
            if self.table_of(migration).is_err() {
                return;
            }
            if asked.is_none_or(|id| control_plane.requests.fetch(id).is_some()) {
                asked = control_plane.requests.ask(Request::Shards(outcome.clone()));
                host.wake_control();
            }
            sharding.wait(seen, OUTCOME_POLL);
        }
    }
}

pub(crate) fn check_running(table: &SlotTable, migration: &Migration) -> io::Result<()> {
    match table.migration.as_ref() == Some(migration) {
        true => Ok(()),
        false => Err(io::Error::other("the migration was aborted")),
    }
}

fn enter(replica: &Replica, pass: &mut GateHandle, gate: Gate) -> bool {
    if gate == Gate::Alone {
        return pass.try_exclusive(&replica.exclusive);
    }
    replica.wake(pass.end(&replica.exclusive));
    pass.begin(&replica.exclusive);
    pass.is_inside()
}
