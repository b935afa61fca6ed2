//! Writes a source's data to the running leader, in batches behind the exclusive gate.
//!
//! Invariant: a position in the catalog describes exactly the data at that point of the log. A
//! batch first invalidates the position and stores the new one last, so a log that ends inside a
//! batch causes a full sync instead of applying commands twice.

use std::time::{Duration, Instant};
use std::{io, thread};

use trefoil_commands::{Events, Flags, Spec};
use trefoil_replica::export::redis_links::{
    LinkStatus, POSITION, Position, Progress, STOPPED, Source,
};
use trefoil_replica::feed::notify::Deriver;
use trefoil_replica::storage::wal::LogHealth;
use trefoil_replica::{DataOrigin, Replica};
use trefoil_store::catalog::{Change, Namespace};
use trefoil_store::crdt::Basis;
use trefoil_store::record::LogBatch;
use trefoil_store::txn::change_catalog;

use super::cluster::Part;
use crate::clock::wall_ms;
use crate::context::{Context, GateGuard};
use crate::replay::Replayer;
use crate::skips::Skips;
use crate::topology::Address;

/// A batch ends at this many bytes of records.
const BATCH_BYTES: usize = 128 << 10;
/// The time that other links get between two batches.
const BATCH_GAP: Duration = Duration::from_micros(300);
const ADMISSION_POLL: Duration = Duration::from_millis(5);
const WRITE: Spec = Spec { flags: Flags::WRITE, ..Spec::BASE };

pub(super) struct Ingest<'c> {
    pub(super) context: &'c Context,
    pub(super) source: &'c Source,
    /// `None` if the link copies all keys.
    pub(super) part: Option<Part<'c>>,
    pub(super) role_generation: u64,
    /// Used only between [`Ingest::acquire`] and [`Ingest::release`].
    pub(super) replayer: Replayer<'c>,
    gate: Option<GateGuard<'c>>,
    released_at: Instant,
    spare: LogBatch,
}

impl<'c> Ingest<'c> {
    pub(super) fn new(context: &'c Context, source: &'c Source) -> Ingest<'c> {
        let mut replayer =
            Replayer::new(&context.replica.keyspace, Skips::configured(&context.replica.settings));
        // The applier and the merger use this counter slot only inside the gate.
        replayer.writer.worker = context.replica.applier_seat();
        if context.replica.topology().merges() {
            // Other replicas log a record together with the result of merging it.
            replayer.writer.record_len_max /= 3;
        }
        let role_generation = context.replica.replication.role_generation();
        Ingest {
            context,
            source,
            part: None,
            role_generation,
            replayer,
            gate: None,
            released_at: Instant::now(),
            spare: LogBatch::default(),
        }
    }

    pub(super) fn of_part(context: &'c Context, source: &'c Source, part: Part<'c>) -> Ingest<'c> {
        let mut ingest = Ingest::new(context, source);
        ingest.part = Some(part);
        ingest
    }

    /// Fails once this node is no longer the one that follows this source.
    pub(super) fn check_current(&self) -> io::Result<()> {
        self.context.check_leading(self.role_generation)?;
        if let Some(part) = self.part {
            part.plan.check_current(&self.context.replica)?;
        } else if !self.source.is_cluster {
            self.context.check_unsharded()?;
        }
        match self.context.replica.redis_source() {
            Some(source) if source == *self.source => Ok(()),
            _ => Err(io::Error::other("REPLICAOF changed the source")),
        }
    }

    /// Fails if another region is a home. Commands prevent that, unless they are concurrent.
    pub(super) fn check_homes(&self) -> io::Result<()> {
        self.context.replica.check_homes_for_redis().map_err(io::Error::other)
    }

    /// Opens a batch, unless one is open. Waits while the leader may not write.
    pub(super) fn acquire(&mut self) -> io::Result<()> {
        while self.gate.is_none() {
            thread::sleep(BATCH_GAP.saturating_sub(self.released_at.elapsed()));
            let gate = self.context.exclusive()?;
            self.check_current()?;
            self.check_homes()?;
            self.replayer.writer.now_ms = wall_ms();
            self.replayer.feature_level = self.context.replica.feature_level.agreed();
            if may_write(&self.context.replica, self.replayer.writer.now_ms) {
                self.gate = Some(gate);
            } else {
                drop(gate);
                thread::sleep(ADMISSION_POLL);
            }
        }
        Ok(())
    }

    pub(super) fn is_open(&self) -> bool {
        self.gate.is_some()
    }

    pub(super) fn is_full(&self) -> bool {
        self.replayer.writer.log.len() >= BATCH_BYTES
    }

    /// The server at the other end of the link.
    pub(super) fn address(&self) -> Address {
        self.part.map_or_else(|| self.source.into(), |part| part.primary().address.clone())
    }

    /// Reads or updates the link's status.
    pub(super) fn report<T>(&self, change: impl FnOnce(&mut LinkStatus) -> T) -> T {
        let mut status = self.context.replica.redis.status();
        change(&mut status.links[self.part.map_or(0, |part| part.index)])
    }

    /// The position from which a partial resync can continue.
    pub(super) fn position(&self) -> Option<Position> {
        Position::decode(&self.context.replica.redis_entry(&self.position_name())?)
    }

    fn position_name(&self) -> Vec<u8> {
        self.part.map_or_else(|| POSITION.into(), Part::position_name)
    }

    pub(super) fn store(&mut self, progress: Progress<'_>) -> io::Result<()> {
        self.change(&[progress.change(&self.position_name())])
    }

    /// Records for all nodes whether the link has stopped, which prevents a cutover. The links to
    /// a Redis Cluster publish their coverage instead.
    pub(super) fn set_stopped(&mut self, has_stopped: bool) -> io::Result<()> {
        let replica = &self.context.replica;
        let is_marked = has_stopped && self.part.is_none();
        if is_marked == replica.redis_entry(STOPPED).is_some() {
            return Ok(());
        }
        self.change(&[Change { name: STOPPED.into(), value: is_marked.then(|| b"1".into()) }])
    }

    /// Records where the data comes from.
    pub(super) fn set_origin(&mut self, origin: DataOrigin) -> io::Result<()> {
        self.acquire()?;
        let (replica, writer) = (&self.context.replica, &mut self.replayer.writer);
        if replica.data_origin() != origin {
            change_catalog(&replica.keyspace, writer, Namespace::Policies, &[origin.to_change()]);
        }
        Ok(())
    }

    /// Changes entries about the source, in the open batch or a new one.
    pub(super) fn change(&mut self, changes: &[Change]) -> io::Result<()> {
        self.acquire()?;
        let keyspace = &self.context.replica.keyspace;
        change_catalog(keyspace, &mut self.replayer.writer, Namespace::RedisSource, changes);
        Ok(())
    }

    /// Sends keyspace notifications for the batch's records from byte `from` on.
    pub(super) fn notify(&self, from: usize, events: impl Fn() -> Events) {
        let replica = &self.context.replica;
        let classes = replica.notifier.classes();
        if classes == 0 {
            return;
        }
        let deriver = Deriver { classes, keyspace: &replica.keyspace, deadlines: None };
        for (stamp, effects) in self.replayer.writer.log.batch().records_from(from) {
            replica.notify(deriver.of_command(effects, events()), stamp.hlc, Basis::Final);
        }
    }

    /// Hands the open batch to the log and lets clients in again.
    pub(super) fn release(&mut self) {
        let Some(gate) = self.gate.take() else { return };
        let (replica, writer) = (&self.context.replica, &mut self.replayer.writer);
        if !writer.log.is_empty() {
            self.spare = replica.log.push(writer.log.take(std::mem::take(&mut self.spare)));
        }
        drop(gate);
        self.released_at = Instant::now();
        if !writer.arrivals.is_empty() {
            replica.host.on_arrivals(std::mem::take(&mut writer.arrivals));
        }
        if self.replayer.skips.count > 0 {
            self.report(|link| link.skipped = self.replayer.skips.count);
        }
    }
}

/// Whether the leader may log records now.
pub(super) fn may_write(replica: &Replica, now_ms: u64) -> bool {
    replica.held(now_ms).is_none()
        && replica.log.health() == LogHealth::Writing
        && !replica.log.holds_writes()
        && !replica.replication.is_blocked()
        && replica.control_plane.lease.holds()
        && replica.sharding.table().is_none_or(|table| !table.is_holding())
        && replica.home_table().is_none_or(|table| table.key_homes().all(|it| table.serves(it)))
        && replica.merging.refusal(replica, &WRITE).is_none()
}

impl Drop for Ingest<'_> {
    /// A record that has an LSN must reach the log, even after a panic.
    fn drop(&mut self) {
        self.release();
    }
}
