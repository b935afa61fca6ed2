//! `maxmemory`: keys are evicted, or writes refused, before a command takes its locks.
//!
//! CRDT metadata counts too (see `merging::state::pressure`). Eviction can't free all of it, so it
//! may displace data only down to half of `maxmemory`.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::CommandError;
use trefoil_replica::feed::change_slots::Checkpoint;
use trefoil_replica::merging::state::Metadata;
use trefoil_telemetry::timing::Event;
use trefoil_wire::Args;

use super::{Executor, Memory};

const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// How long an unused cache stays, normally and when memory is nearly full.
const CACHE_IDLE_MS: u64 = 10_000;
const TIGHT_CACHE_IDLE_MS: u64 = 500;
/// Freeing this much takes a few milliseconds.
const CACHE_BYTES_PER_TICK: u64 = 16 << 20;

/// Whether there is memory for a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Room {
    /// There is enough memory, or eviction is making room.
    Enough,
    /// CRDT metadata is about to be dropped, or eviction lags: a write should be retried in a later
    /// turn.
    Soon,
    /// Memory is full and nothing may be evicted.
    None,
}

impl Executor {
    /// Evicts keys while more than `limit` bytes are in use. Only outside of any transaction.
    pub(super) fn make_room(&mut self, limit: u64) -> Room {
        let room = self.free_memory(limit);
        let is_at_ceiling = self.replica.keyspace.headroom() == 0 && !self.is_following();
        let room = if is_at_ceiling { Room::None } else { room };
        self.replica.vitals.set_out_of_memory(room == Room::None);
        room
    }

    /// Whether there is memory for a write, after evicting what the policy allows.
    pub(super) fn room(&mut self) -> Room {
        let limit = self.replica.settings.data_limit();
        if limit != 0 && self.gate.is_inside() { self.make_room(limit) } else { Room::Enough }
    }

    #[cold]
    pub(super) fn room_without_eviction(&mut self, limit: u64) -> Room {
        let is_full = self.memory() + self.replica.keyspace.metadata_memory() > limit;
        if is_full { Room::None } else { Room::Enough }
    }

    /// How `maxmemory` applies to CHANGES.APPEND. A slot without MAXLEN evicts nothing. Each
    /// eviction would add an entry to its stream, which would cause further evictions until no
    /// other key is left.
    #[cold]
    pub(super) fn memory_for_changes(&self, args: Args<'_>) -> Memory {
        let (checkpoint, len_max, has_entries) = (args.get(4), args.get(5), args.len() > 6);
        if len_max != b"0" || self.replica.settings.eviction_policy().is_none() {
            return Memory::Required;
        }
        let stages = || Checkpoint::decode(checkpoint).is_some_and(|it| it.staged.is_some());
        if has_entries || stages() { Memory::RequiredWithoutEviction } else { Memory::Ignored }
    }

    fn free_memory(&mut self, limit: u64) -> Room {
        let data = self.memory();
        if !self.replica.topology().merges() {
            return self.shrink_data(limit);
        }
        let pressure = self.replica.merging.pressure();
        let (metadata, now_ms) = (self.replica.keyspace.metadata_memory(), self.writer.now_ms);
        if data + metadata <= limit || self.is_following() {
            pressure.on_room(now_ms);
            return Room::Enough;
        }
        match pressure.on_excess(metadata, limit, now_ms) {
            Metadata::Tolerated => self.shrink_data(limit),
            Metadata::Draining => match self.shrink_data(limit) {
                Room::None => Room::None,
                Room::Enough | Room::Soon => Room::Soon,
            },
            Metadata::Retained if self.replica.keyspace.compact_metadata(0) => {
                self.shrink_data(limit)
            }
            Metadata::Retained if metadata > limit / 2 => Room::None,
            Metadata::Retained => self.shrink_data(limit - metadata),
        }
    }

    /// The error for [`Room::None`]. If CRDT metadata is the cause, it names the replicas at fault.
    #[cold]
    pub(super) fn out_of_memory_error(&self) -> CommandError {
        let (keyspace, limit) =
            (&self.replica.keyspace, self.replica.settings.maxmemory.load(Relaxed));
        let bytes = keyspace.metadata_memory();
        match () {
            () if keyspace.headroom() == 0 || self.replica.settings.data_limit() != limit => {
                CommandError::Detailed(format!(
                    "{OUT_OF_MEMORY} The process has reached its memory limit."
                ))
            }
            () if bytes > 0 && keyspace.memory() <= limit => {
                let reason = self.replica.merging.retention_reason(keyspace, self.writer.now_ms);
                CommandError::Detailed(format!(
                    "{OUT_OF_MEMORY} {bytes} bytes of CRDT metadata are kept {reason}"
                ))
            }
            () => match self.replica.unevicted_home() {
                Some(home) => CommandError::Detailed(format!(
                    "{OUT_OF_MEMORY} Only a home evicts its keys, and {home}."
                )),
                None => CommandError::Other(OUT_OF_MEMORY),
            },
        }
    }

    /// Evicts keys while there is more data than `limit`.
    fn shrink_data(&mut self, limit: u64) -> Room {
        let excess = self.memory().saturating_sub(limit);
        if excess == 0 {
            return Room::Enough;
        }
        // A cache can be rebuilt, so it goes before any key does and before a write is refused.
        let caches = self.replica.keyspace.caches();
        if caches.memory() > 0 {
            caches.shed(excess);
            if self.memory() <= limit {
                return Room::Enough;
            }
        }
        let begun = self.stopwatch.now();
        let room = self.evict(limit);
        self.replica.timing.on_event(Event::EvictionCycle, self.stopwatch.since(begun));
        room
    }

    /// The bytes of data in use: this worker's current count, plus the other workers' counts, which
    /// are read once per turn.
    pub(super) fn memory(&mut self) -> u64 {
        let own = self.own_bytes();
        let node = &self.replica;
        let others = *self
            .eviction
            .others_bytes
            .get_or_insert_with(|| node.keyspace.sum(|tally| &tally.bytes) - own);
        u64::try_from(own + others).unwrap_or(0) + node.keyspace.caches().memory()
    }

    /// Logs each document once when it passes half of its size limit.
    pub(in crate::worker) fn report_large_documents(&self) {
        for key in self.replica.keyspace.large_documents().take_new(self.writer.now_ms) {
            tracing::warn!(
                "document \"{}\" has passed half of its size limit, and will take only deletions \
                 at the limit; DOC.REBUILD drops its history",
                key.escape_ascii()
            );
        }
    }

    /// Drops the decoded documents that no command has needed lately, and allows the others what
    /// the data leaves of `maxmemory`.
    pub(in crate::worker) fn limit_caches(&self) {
        let (keyspace, limit) =
            (&self.replica.keyspace, self.replica.settings.maxmemory.load(Relaxed));
        let used = keyspace.memory() + keyspace.caches().memory();
        let is_tight = limit != 0 && used > limit / 10 * 9;
        let idle_ms = if is_tight { TIGHT_CACHE_IDLE_MS } else { CACHE_IDLE_MS };
        keyspace.caches().drop_idle(self.writer.now_ms, idle_ms, CACHE_BYTES_PER_TICK);
        keyspace.caches().set_allowance(match limit {
            0 => u64::MAX,
            limit => limit.saturating_sub(keyspace.used_memory()),
        });
    }
}
