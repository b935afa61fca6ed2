//! Streams a consistent copy of the data for a base backup: a fresh snapshot, and the log records
//! that were written while it was taken.
//!
//! Invariant: no byte leaves before every record in the copy is committed.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::Ordering::Relaxed;

use thiserror::Error;
use trefoil_clock::{Hlc, Lsn, Position, Shards, SortedMap};
use trefoil_cluster::sharding::Holdings;
use trefoil_cluster::state::SlotSet;
use trefoil_config::region_map::Participation;
use trefoil_log::{
    Disk as _, DiskFile as _, SnapshotReader, list_snapshots, put_run, read_full_at,
};

use crate::Replica;
use crate::export::state::{Export, ExportFiles};
use crate::single_leader::slots::stored_holdings;
use crate::storage::committed_log::{self, Reach, Reader};
use crate::sync::lock;

const PIECE_BYTES: usize = 256 << 10;
/// When another export begins, the one that has been idle for longest is cancelled.
const EXPORTS_MAX: usize = 4;
const IDLE_TIMEOUT_MS: u64 = 300_000;
const COMMIT_TIMEOUT_MS: u64 = 60_000;

/// The next part of an export. The log comes first, so that the node need not hold it for long.
#[derive(Debug)]
pub enum Piece {
    /// The snapshot is not finished or not committed yet.
    Wait,
    /// The next bytes of the encoded runs.
    Log(Vec<u8>),
    /// The next bytes of the snapshot file.
    Snapshot {
        /// The bytes.
        bytes: Vec<u8>,
        /// The size of the file.
        total: u64,
    },
    /// The export is complete.
    End {
        /// Its last record.
        position: Position,
        /// That record's timestamp.
        hlc: Hlc,
        /// Keys in the snapshot.
        keys: u64,
    },
}

/// Why a file of this node's keys would lack some that its reader expects.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum Incomplete {
    /// A leaderless node with partial copies.
    #[error("this node stores only some of the keys; use trefoil backup or trefoil export")]
    PartialCopy,
    /// A region or leaderless node that is not a full member.
    #[error("this node is joining, has been removed or has lost data; use another member")]
    NotAMember,
    /// Some stripes have records from a state transfer that others lack.
    #[error("this node is copying data from another member; try again")]
    Transferring,
    /// The slot map and the data disagree.
    #[error("slots are moving to or from this shard, or are being restored; try again")]
    SlotsMoving,
}

/// Checks that the data has all keys, or all those of its shard. Returns the shard's slots, if the
/// cluster is sharded. The answer applies to the last record while no other can be applied.
///
/// # Errors
/// Keys may be missing.
pub fn complete_slots(replica: &Replica) -> Result<Option<SlotSet>, Incomplete> {
    let keyspace = &replica.keyspace;
    let topology = replica.topology();
    if topology.merges() {
        let is_member = matches!(
            replica.members().participation(),
            Participation::Active | Participation::Leaving
        );
        let has_all = || keyspace.holdings().is_some_and(|it| it.serves.includes(Shards::DATA));
        return match () {
            () if !is_member || replica.merging.is_incomplete(replica) => {
                Err(Incomplete::NotAMember)
            }
            () if topology.has_partitions() && !has_all() => Err(Incomplete::PartialCopy),
            () if keyspace.is_ahead() => Err(Incomplete::Transferring),
            () => Ok(None),
        };
    }
    // The slot map can reach a follower earlier or later than the keys do.
    let stored = stored_holdings(keyspace);
    let Some(table) = replica.sharding.table() else {
        let lacks_map =
            replica.topology().is_managed() && stored.is_some_and(|it| it.slots != SlotSet::ALL);
        return if lacks_map { Err(Incomplete::SlotsMoving) } else { Ok(None) };
    };
    let holdings = stored.unwrap_or(Holdings::initial(table.own));
    let usable = table.readable(holdings).without(table.closed.unwrap_or(SlotSet::NONE));
    let is_complete = holdings.slots == table.owned && usable == table.owned;
    if is_complete { Ok(Some(table.owned)) } else { Err(Incomplete::SlotsMoving) }
}

/// Identifies this replica's log. All nodes of a shard or of a region share it.
#[must_use]
pub fn stream_id(replica: &Replica) -> String {
    format!("{}-{}", replica.replication.cluster(), replica.log_id())
}

/// The id that all shards, regions and leaderless nodes with live membership have in common.
#[must_use]
pub fn cluster_id(replica: &Replica) -> String {
    let table = replica.control_plane.live.view().map(|view| view.table.cluster);
    table.unwrap_or_else(|| replica.replication.cluster()).to_string()
}

/// This member's name and the names of all members; empty in single-leader mode.
#[must_use]
pub fn member_names(replica: &Replica) -> (String, Vec<String>) {
    if !replica.topology().merges() {
        return Default::default();
    }
    let map = replica.members();
    let names = map.names().split(',').map(|name| name.trim_end_matches('=').into()).collect();
    (map.name(map.own()).into(), names)
}

/// Starts an export for a client that includes at least the record `at_least`.
///
/// # Errors
/// The node has no valid data.
pub fn begin(replica: &Replica, client: u64, at_least: Lsn, now_ms: u64) -> io::Result<()> {
    let role_generation = replica.replication.role_generation();
    committed_log::end(replica)
        .ok_or_else(|| io::Error::other("this node has no committed data now"))?;
    let export = Export {
        disk: crate::single_leader::diverged::disk(&replica.settings).map_err(io::Error::other)?,
        role_generation,
        from: replica.keyspace.sequencer().last_lsn(),
        end: at_least,
        snapshots_saved: replica.log.integrity.lock().snapshots_saved,
        has_requested_snapshot: false,
        used_ms: now_ms,
        files: None,
    };
    with_exports(replica, |exports| {
        let idlest = exports.iter().min_by_key(|(_, it)| it.used_ms).map(|(client, _)| *client);
        if let Some(idlest) = idlest.filter(|_| exports.len() >= EXPORTS_MAX) {
            exports.remove(&idlest);
        }
        exports.insert(client, export);
    });
    Ok(())
}

/// Returns the next piece of a client's export.
///
/// # Errors
/// The export has failed and is closed.
pub fn next(replica: &Replica, client: u64, now_ms: u64) -> io::Result<Piece> {
    with_exports(replica, |exports| {
        let unknown = || io::Error::other("this connection has no backup in progress");
        let mut export = exports.remove(&client).ok_or_else(unknown)?;
        export.used_ms = now_ms;
        let piece = export.next(replica);
        let epochs = replica.replication.epochs();
        let is_cut =
            |files: &ExportFiles| epochs.position(files.snapshot_end.lsn) != files.snapshot_end;
        if replica.replication.role_generation() != export.role_generation
            || export.files.as_ref().is_some_and(is_cut)
        {
            return Err(io::Error::other("the node's role changed during the backup; try again"));
        }
        if !matches!(piece, Err(_) | Ok(Piece::End { .. })) {
            exports.insert(client, export);
        }
        piece
    })
}

/// Closes the exports of clients that have gone away.
pub fn expire(replica: &Replica, now_ms: u64) {
    with_exports(replica, |exports| exports.retain(|_, it| now_ms < it.used_ms + IDLE_TIMEOUT_MS));
}

fn with_exports<T>(replica: &Replica, change: impl FnOnce(&mut SortedMap<u64, Export>) -> T) -> T {
    let mut exports = lock(&replica.backup.exports);
    let result = change(&mut exports);
    assert!(exports.len() <= EXPORTS_MAX, "the number of exports is bounded");
    let needs_log = |export: &&Export| export.files.as_ref().is_none_or(|files| files.offset == 0);
    let hold = &replica.log.backup_hold;
    hold.set_bytes_max(replica.settings.replication.max_retained_log.load(Relaxed));
    hold.set_exported(exports.values().filter(needs_log).map(|export| export.from).min());
    result
}

impl Export {
    fn next(&mut self, replica: &Replica) -> io::Result<Piece> {
        let Some(files) = &mut self.files else {
            self.await_snapshot(replica)?;
            return Ok(Piece::Wait);
        };
        let is_committed = committed_log::end(replica).is_some_and(|lsn| lsn >= self.end);
        let may_start = is_committed && replica.log.written_end().is_some();
        if files.log.is_none() && !may_start {
            if self.used_ms < files.opened_ms + COMMIT_TIMEOUT_MS {
                return Ok(Piece::Wait);
            }
            let text = format!("record {} is not committed; check `trefoil status`", self.end);
            return Err(io::Error::other(text));
        }
        let Some(log) = &mut files.log else {
            let mut log = Reader::new(self.disk.clone(), Reach::SinceTruncation);
            log.seek(replica, self.from).map_err(io::Error::other)?;
            files.log = Some(log);
            return Ok(Piece::Log(Vec::new()));
        };
        if files.pending.is_empty() && log.position() < self.end {
            let mut runs = Vec::new();
            let read = log.read(replica, self.end, PIECE_BYTES as u64, |run| {
                files.last_hlc =
                    run.records().flatten().fold(files.last_hlc, |max, it| max.max(it.hlc));
                put_run(&run, &mut runs);
            });
            read.map_err(io::Error::other)?;
            files.pending = runs.into();
        }
        if !files.pending.is_empty() || log.position() < self.end {
            return Ok(Piece::Log(
                files.pending.drain(..files.pending.len().min(PIECE_BYTES)).collect(),
            ));
        }
        let mut bytes = vec![0; PIECE_BYTES];
        let count = read_full_at(&files.snapshot, &mut bytes, files.offset)
            .inspect_err(|_| replica.suspect_file(&files.snapshot_name))?;
        if count == 0 {
            let position = replica.replication.position(self.end);
            // The snapshot's timestamp may be that of a record that a failover has removed.
            let hlc =
                crate::export::fingerprint::timestamp(replica, self.end).unwrap_or(files.last_hlc);
            return Ok(Piece::End { position, hlc, keys: files.keys });
        }
        bytes.truncate(count);
        files.offset += count as u64;
        Ok(Piece::Snapshot { bytes, total: files.snapshot.size()? })
    }

    fn await_snapshot(&mut self, replica: &Replica) -> io::Result<()> {
        let status = &replica.snapshots;
        let was_idle = !status.in_progress();
        let is_fresh = replica.log.integrity.lock().snapshots_saved > self.snapshots_saved;
        if is_fresh && status.covered() >= self.from {
            // This fails if a newer snapshot replaces the file meanwhile. The next call finds that.
            self.files = self.open_snapshot(replica);
        }
        if self.files.is_none() && was_idle {
            if self.has_requested_snapshot && status.last_failed() {
                return Err(io::Error::other("the snapshot failed; see the server log"));
            }
            let _ = status.ask();
        }
        self.has_requested_snapshot = true;
        Ok(())
    }

    fn open_snapshot(&mut self, replica: &Replica) -> Option<ExportFiles> {
        let name = list_snapshots(&self.disk).ok()?.into_iter().next()?.name;
        let reader = SnapshotReader::open(&self.disk, &name).ok()?;
        let snapshot = self.disk.open(&name).ok()?;
        let footer = reader.footer();
        // A snapshot with the same end can replace this one between the two opens, with a later
        // start. The log is therefore exported from `from`, which is not after either start.
        if reader.header().start_lsn < self.from {
            return None;
        }
        self.end = self.end.max(footer.end.lsn);
        Some(ExportFiles {
            snapshot,
            snapshot_name: name,
            snapshot_end: replica.replication.position(footer.end.lsn),
            offset: 0,
            keys: footer.records,
            opened_ms: self.used_ms,
            log: None,
            pending: VecDeque::new(),
            last_hlc: footer.end.hlc,
        })
    }
}
