//! Writes a source's data to the running leader, in batches behind the exclusive gate.
//!
//! Invariant: a position in the catalog describes exactly the data at that point of the log. A batch
//! first invalidates the position and stores the new one last, so a log that ends inside a batch
//! causes a full sync instead of applying commands twice.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use std::{io, thread};

use trefoil_commands::{Events, Flags, Spec};
use trefoil_replica::outbox::Kind;
use trefoil_replica::redis_links::{Progress, Source};
use trefoil_replica::wal::LogHealth;
use trefoil_replica::{multi_leader, notify};
use trefoil_store::catalog::Namespace;
use trefoil_store::record::LogBatch;
use trefoil_store::txn::change_catalog;

use crate::clock::wall_ms;
use crate::context::{Context, GateGuard};
use crate::error::Skips;
use crate::replay::Replayer;

/// A batch ends at this many bytes of records.
const BATCH_BYTES: usize = 128 << 10;
/// The time that clients get between two batches.
const BATCH_GAP: Duration = Duration::from_micros(300);
const ADMISSION_POLL: Duration = Duration::from_millis(5);
const WRITE: Spec = Spec { flags: Flags::WRITE, ..Spec::BASE };

pub(super) struct Ingest<'c> {
    pub(super) context: &'c Context,
    pub(super) source: &'c Source,
    pub(super) role_generation: u64,
    /// Used only between [`Ingest::acquire`] and [`Ingest::release`].
    pub(super) replayer: Replayer<'c>,
    gate: Option<GateGuard<'c>>,
    released_at: Instant,
    spare: LogBatch,
}

impl<'c> Ingest<'c> {
    pub(super) fn new(context: &'c Context, source: &'c Source) -> Ingest<'c> {
        let mut replayer = Replayer::new(&context.replica.keyspace, Skips::logged(false));
        // The applier and the merger use this counter slot only inside the gate.
        replayer.writer.worker = context.replica.applier_seat();
        if context.replica.regions.is_some() {
            // Other replicas log a record together with the result of merging it.
            replayer.writer.record_len_max /= 3;
        }
        let role_generation = context.replica.replication.role_generation();
        Ingest {
            context,
            source,
            role_generation,
            replayer,
            gate: None,
            released_at: Instant::now(),
            spare: LogBatch::default(),
        }
    }

    /// Fails once this node is no longer the one that follows this source.
    pub(super) fn check_current(&self) -> io::Result<()> {
        self.context.check_leading(self.role_generation)?;
        match self.context.replica.redis_source() {
            Some(source) if source == *self.source => Ok(()),
            _ => Err(io::Error::other("REPLICAOF changed the source")),
        }
    }

    /// Opens a batch, unless one is open. Waits while the leader may not write.
    pub(super) fn acquire(&mut self) -> io::Result<()> {
        while self.gate.is_none() {
            thread::sleep(BATCH_GAP.saturating_sub(self.released_at.elapsed()));
            let gate = self.context.exclusive()?;
            self.check_current()?;
            self.replayer.writer.now_ms = wall_ms();
            if self.may_write() {
                self.gate = Some(gate);
            } else {
                drop(gate);
                thread::sleep(ADMISSION_POLL);
            }
        }
        Ok(())
    }

    fn may_write(&self) -> bool {
        let replica = &*self.context.replica;
        replica.held(self.replayer.writer.now_ms).is_none()
            && replica.log.health() == LogHealth::Writing
            && !replica.log.holds_writes()
            && !replica.replication.is_blocked()
            && replica.control_plane.lease.holds()
            && replica
                .regions
                .as_ref()
                .is_none_or(|it| multi_leader::refusal(replica, it, &WRITE).is_none())
    }

    pub(super) fn is_open(&self) -> bool {
        self.gate.is_some()
    }

    pub(super) fn is_full(&self) -> bool {
        self.replayer.writer.log.len() >= BATCH_BYTES
    }

    pub(super) fn store(&mut self, progress: Progress<'_>) -> io::Result<()> {
        self.acquire()?;
        let keyspace = &self.context.replica.keyspace;
        change_catalog(
            keyspace,
            &mut self.replayer.writer,
            Namespace::RedisSource,
            &[progress.change()],
        );
        Ok(())
    }

    /// Sends keyspace notifications for the batch's records from byte `from` on.
    pub(super) fn notify(&self, from: usize, events: impl Fn() -> Events) {
        let replica = &self.context.replica;
        let classes = replica.settings.notify.load(Relaxed);
        if !trefoil_config::event_classes::is_on(classes) {
            return;
        }
        for effects in self.replayer.writer.log.batch().effects_from(from) {
            let db_of = |table| Some(replica.keyspace.db_of(table));
            for (channel, payload) in notify::messages(classes, effects, events(), db_of) {
                replica.tell(Kind::Plain, &channel, &payload);
            }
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
        replica.redis.status().skipped = self.replayer.skips.count;
    }
}

impl Drop for Ingest<'_> {
    /// A record that has an LSN must reach the log, even after a panic.
    fn drop(&mut self) {
        self.release();
    }
}
