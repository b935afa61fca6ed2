//! Metrics of the keyspace, its memory, the log and snapshots.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_config::settings::Fsync;
use trefoil_replica::storage::snapshot::changes_since;
use trefoil_replica::storage::wal::LogHealth;
use trefoil_store::Keyspace;
use trefoil_store::record::codec::TABLES;

use super::metric::{Metric, Samples, Seen, counter, gauge, seconds};

pub(super) const METRICS: &[Metric] = &[
    gauge("trefoil_keys", "Keys, by database; empty databases are not shown.", |seen, out| {
        by_database(seen, out, Keyspace::len)
    })
    .labels(&["db"]),
    gauge("trefoil_keys_expiring", "Keys that have a time to live, by database.", |seen, out| {
        by_database(seen, out, Keyspace::deadlines)
    })
    .labels(&["db"]),
    counter("trefoil_keys_expired", "Keys deleted because they expired.", |seen, out| {
        out.put(seen.node.replica.keyspace.sum(|tally| &tally.expired))
    }),
    counter("trefoil_keys_evicted", "Keys deleted to stay below maxmemory.", |seen, out| {
        out.put(seen.node.replica.keyspace.sum(|tally| &tally.evicted))
    }),
    gauge(
        "trefoil_large_documents",
        "Documents that were edited here in the last hour while above half of their size limit.",
        |seen, out| out.put(seen.node.replica.keyspace.large_documents().count() as u64),
    ),
    counter("trefoil_keyspace_hits", "Key lookups that found the key.", |seen, out| {
        out.put(seen.node.replica.keyspace.sum(|tally| &tally.hits))
    }),
    counter("trefoil_keyspace_misses", "Key lookups that missed.", |seen, out| {
        out.put(seen.node.replica.keyspace.sum(|tally| &tally.misses))
    }),
    gauge(
        "trefoil_memory_used",
        "Memory of data and CRDT metadata, limited by maxmemory.",
        |seen, out| out.put(seen.node.replica.keyspace.used_memory()),
    )
    .bytes(),
    gauge("trefoil_memory_crdt_metadata", "Memory of CRDT metadata.", |seen, out| {
        out.put(seen.node.replica.keyspace.metadata_memory())
    })
    .bytes(),
    gauge("trefoil_memory_used_peak", "Peak memory of data and CRDT metadata.", |seen, out| {
        out.put(seen.node.counters.memory_peak().max(seen.node.replica.keyspace.used_memory()))
    })
    .bytes(),
    gauge("trefoil_memory_max", "The maxmemory limit; 0 means no limit.", |seen, out| {
        out.put(seen.node.replica.settings.maxmemory.load(Relaxed))
    })
    .bytes(),
    gauge(
        "trefoil_memory_allocator",
        "The allocator's memory; each state includes the one before: allocated, active, resident.",
        |seen, out| {
            let stats = seen.node.memory.allocator_stats();
            out.put_for(&["allocated"], stats.allocated)?;
            out.put_for(&["active"], stats.active)?;
            out.put_for(&["resident"], stats.resident)
        },
    )
    .bytes()
    .labels(&["state"]),
    counter(
        "trefoil_memory_defrag_moves",
        "Allocations that defragmentation has moved.",
        |seen, out| out.put(seen.node.memory.defrag_hits.load(Relaxed)),
    ),
    gauge(
        "trefoil_memory_eviction_backlog",
        "Data above the limit that is yet to be evicted.",
        |seen, out| out.put(seen.node.eviction_backlog()),
    )
    .bytes(),
    gauge(
        "trefoil_memory_expired_ratio",
        "Estimated share of expiring keys that wait to be deleted.",
        |seen, out| out.put(seen.node.memory.expired_ratio()),
    ),
    gauge(
        "trefoil_memory_lazyfree_pending",
        "Deleted keys and values that wait to be freed.",
        |seen, out| out.put(seen.node.replica.keyspace.lazy_free().pending.load(Relaxed)),
    ),
    gauge("trefoil_memory_system", "RAM of the host.", |_, out| {
        out.put(trefoil_platform::machine_bytes())
    })
    .bytes(),
    counter("trefoil_log_records", "Records appended to the write-ahead log.", |seen, out| {
        out.put(seen.node.replica.keyspace.sum(|tally| &tally.records))
    }),
    counter(
        "trefoil_log_written",
        "Bytes of write-ahead log since the snapshot loaded at startup.",
        |seen, out| out.put(seen.node.replica.log.bytes_logged()),
    )
    .bytes(),
    gauge("trefoil_log_queued", "Bytes queued for the write-ahead log.", |seen, out| {
        out.put(seen.node.replica.log.bytes())
    })
    .bytes(),
    counter("trefoil_log_syncs", "Syncs of the write-ahead log.", |seen, out| {
        out.put(seen.node.replica.log.syncs.count())
    }),
    counter("trefoil_log_sync", "Time spent in completed syncs of the log.", |seen, out| {
        out.put(seen.node.replica.log.syncs.total().as_secs_f64())
    })
    .seconds(),
    gauge("trefoil_log_last_sync", "Duration of the last sync of the log.", |seen, out| {
        out.put(seen.node.replica.log.syncs.last().as_secs_f64())
    })
    .seconds(),
    gauge(
        "trefoil_log_unsynced_age",
        "Age of the oldest record that is not synced.",
        |seen, out| out.put(seen.node.replica.log.syncs.unsynced_age().as_secs_f64()),
    )
    .seconds(),
    counter(
        "trefoil_log_sync_holds",
        "Times that fsync everysec held writes because a sync was overdue.",
        |seen, out| out.put(seen.node.replica.log.syncs.holds()),
    ),
    gauge("trefoil_log_last_lsn", "Highest log sequence number (LSN) assigned.", |seen, out| {
        out.put(seen.node.replica.keyspace.sequencer().last_lsn().0)
    }),
    gauge(
        "trefoil_log_written_lsn",
        "Highest LSN written to the operating system.",
        |seen, out| out.put(seen.node.replica.log.appended().0),
    ),
    gauge("trefoil_log_durable_lsn", "Highest LSN synced to disk.", |seen, out| {
        out.put(seen.node.replica.log.durable().0)
    }),
    gauge("trefoil_log_healthy", "1 if the log can be written.", |seen, out| {
        out.put(seen.node.replica.log.health() == LogHealth::Writing)
    }),
    gauge("trefoil_log_fsync", "1 for the current fsync policy.", |seen, out| {
        let all = [Fsync::Always, Fsync::Everysec, Fsync::No].map(Fsync::name);
        out.put_state(&[], &all, seen.node.replica.log.fsync().name())
    })
    .labels(&["policy"]),
    gauge("trefoil_snapshot_in_progress", "1 while a snapshot is in progress.", |seen, out| {
        out.put(seen.node.replica.snapshots.in_progress())
    }),
    gauge("trefoil_snapshot_failed", "1 if the last attempt at a snapshot failed.", |seen, out| {
        out.put(seen.node.replica.snapshots.last_failed())
    }),
    gauge(
        "trefoil_snapshot_last_success_time",
        "Unix time of the last successful snapshot; 0 if there has been none since startup.",
        |seen, out| out.put(seen.node.replica.snapshots.last_success_s()),
    )
    .seconds(),
    gauge(
        "trefoil_snapshot_last_duration",
        "Duration of the last snapshot; absent until one has been taken.",
        |seen, out| match seen.node.replica.snapshots.last_duration_ms() {
            Some(millis) => out.put(seconds(millis)),
            None => Ok(()),
        },
    )
    .seconds(),
    gauge("trefoil_snapshot_changes_since", "Records since the last snapshot.", |seen, out| {
        out.put(changes_since(&seen.node.replica))
    }),
];

fn by_database(
    seen: &Seen<'_>,
    out: &mut Samples<'_>,
    count: fn(&Keyspace, u8) -> u64,
) -> fmt::Result {
    let keyspace = &seen.node.replica.keyspace;
    for db in (0..TABLES).filter(|&db| keyspace.len(db) > 0) {
        out.put_for(&[&db.to_string()], count(keyspace, db))?;
    }
    Ok(())
}
