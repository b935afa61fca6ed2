//! The control log: Raft's votes, entries and snapshots on disk.
//!
//! The server calls [`ControlStorage::execute`] on its own thread, so that a slow sync delays no
//! lease.
//!
//! Invariants: writes are synced in the order of their tickets, and reported only then; after an
//! error from `execute`, the node must stop.

use std::io;
use std::sync::{Arc, OnceLock};

use rustix::io::Errno;
use trefoil_clock::NodeId;
use trefoil_cluster::control::{Control, ControlWrite, Ticket};
use trefoil_cluster::raft::{Start, StartError, v1};
use trefoil_log::control::{
    CONTROL_LOG, CONTROL_LOG_VERSION, ControlLog, ControlLogError, ControlLogOptions,
    ControlRecord, Mirrored, Recovered,
};
use trefoil_log::mirror::{self, Scrubbed};
use trefoil_log::{Disk, read_small_file};

use crate::control::removal::{self, mark_removed};
use crate::storage::data_dir::save_generation;
use crate::storage::wal::{LogQueue, OTHERS_FILES, check_directory};

/// How long to wait after [`Outcome::RetryLater`].
pub const RETRY_MS: u64 = 250;

/// Marks the directory of a node that a recovery has excluded.
pub(crate) const FENCED_FILE: &str = "node.fenced";

const LAST_RESORT: &str = "If the other members have no majority, run `trefoil cluster recover` on \
    one of them. If no other member is left, run `rm -f control.log* node.generation*` in the data \
    directory, and start this node without --join; it keeps its data";

type Log<D> = ControlLog<Mirrored<D>>;

/// Why the control log cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// A forced recovery has excluded this node.
    #[error(
        "this node is fenced: `trefoil cluster recover` was run on another member. Its data is \
         unchanged. To rejoin, start it with an empty data directory and --join"
    )]
    Fenced,
    /// The node was removed before this start, and has `rejoin-after-removal`.
    #[error("this node was removed from the cluster; start it again to join as a new node")]
    Removed,
    /// The node has started before, but has no control log.
    #[error(
        "{CONTROL_LOG} is missing from the data directory, so this node has lost its Raft votes. \
         Remove it from its cluster and join it again with an empty data directory. {LAST_RESORT}"
    )]
    Missing,
    /// Neither the control log nor its copy is usable.
    #[error("{0}. {LAST_RESORT}")]
    Damaged(ControlLogError),
    /// The file cannot be opened for writing.
    #[error("cannot use {CONTROL_LOG}")]
    Open(#[source] ControlLogError),
    /// The file cannot be inspected.
    #[error("cannot read {CONTROL_LOG}")]
    Read(#[source] ControlLogError),
    /// A record has an unknown encoding.
    #[error("{CONTROL_LOG} contains entries that this release cannot read")]
    Decode(#[source] trefoil_cluster::raft::DecodeError),
    /// The records contradict each other.
    #[error("cannot use {CONTROL_LOG}: {0}")]
    Inconsistent(StartError),
    /// The file cannot be replaced.
    #[error("cannot rewrite {CONTROL_LOG}")]
    Rewrite(#[source] ControlLogError),
    /// A write failed and left the file in an unknown state.
    #[error("the Raft state cannot be saved: {0}")]
    Write(ControlLogError),
    /// A marker file cannot be read, written or removed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl StorageError {
    /// Whether the control log and its copy are both lost, so that the node has forgotten votes.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Missing | Self::Damaged(_) | Self::Inconsistent(_))
    }
}

/// A write that the control driver has asked for.
#[expect(clippy::large_enum_variant, reason = "nearly every value is the large variant")]
pub enum StorageJob {
    /// Changes the Raft state. The ticket is returned once the change is durable.
    Write(Ticket, ControlWrite),
    /// Saves a generation number that gossip has raised.
    Generation(u64),
    /// Checks the log and its copy, rewrites them if necessary, and stores the result.
    Scrub(Arc<OnceLock<Scrubbed>>, Arc<LogQueue>),
    /// Marks the directory as fenced, and fails with [`StorageError::Fenced`].
    Fence,
    /// Marks the directory as that of a removed node.
    MarkRemoved {
        /// Whether to fail with [`StorageError::Removed`] afterwards.
        stops: bool,
    },
}

/// The result of executing a batch of jobs.
#[derive(PartialEq, Eq, Debug)]
pub enum Outcome {
    /// All writes so far are durable. These tickets have not been returned before.
    Persisted(Vec<Ticket>),
    /// The disk refused the writes. They are kept, and the next call tries again.
    RetryLater,
}

/// Whether a node is starting for the first time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FirstStart {
    /// Its control log may be created.
    Yes,
    /// Its control log must exist.
    No,
}

/// The writer of a running node's control log.
pub struct ControlStorage<D: Disk> {
    disk: D,
    log: Log<D>,
    /// Records that are not durable yet, and the tickets that wait for them.
    records: Vec<ControlRecord>,
    tickets: Vec<Ticket>,
    /// The last write was refused, and that has been logged.
    is_retrying: bool,
}

impl<D: Disk> ControlStorage<D> {
    /// Opens the control log and returns its contents, which are empty at the first start.
    ///
    /// # Errors
    /// The node is fenced, or the log is missing or damaged.
    pub fn open(disk: &D, node: NodeId, first: FirstStart) -> Result<(Self, Start), StorageError> {
        if read_small_file(disk, FENCED_FILE)?.is_some() {
            return Err(StorageError::Fenced);
        }
        let (mut log, recovered) = open_log(disk, node, first)?;
        let start = decode(&recovered).map_err(StorageError::Decode)?;
        start.check().map_err(StorageError::Inconsistent)?;
        if recovered.version < CONTROL_LOG_VERSION {
            log = replace(log, &start)?;
            tracing::info!("upgraded {CONTROL_LOG} to format {CONTROL_LOG_VERSION}");
        }
        let storage = ControlStorage {
            disk: disk.clone(),
            log,
            records: Vec::new(),
            tickets: Vec::new(),
            is_retrying: false,
        };
        Ok((storage, start))
    }

    /// Executes `jobs`, after any writes that are left from earlier calls, as one batch.
    ///
    /// # Errors
    /// The node is fenced, or the log can no longer be trusted. The node must stop.
    pub fn execute(
        &mut self,
        jobs: impl IntoIterator<Item = StorageJob>,
    ) -> Result<Outcome, StorageError> {
        for job in jobs {
            match job {
                StorageJob::Write(ticket, write) => {
                    self.records.extend(records(&write));
                    self.tickets.push(ticket);
                }
                StorageJob::Generation(generation) => self.save_generation(generation),
                // Other files may have taken the place of the node's since the request.
                StorageJob::Scrub(result, log) if !check_directory(&log, &self.disk) => {
                    _ = result
                        .set(Scrubbed { was_damaged: false, error: Some(OTHERS_FILES.into()) });
                }
                StorageJob::Scrub(result, _) => {
                    _ = result.set(self.log.scrub().map_err(StorageError::Write)?);
                }
                StorageJob::Fence => return Err(self.fence()),
                StorageJob::MarkRemoved { stops } => {
                    mark_removed(&self.disk)?;
                    if stops {
                        return Err(StorageError::Removed);
                    }
                }
            }
        }
        if !self.records.is_empty()
            && let Err(error) = self.log.write(&self.records)
        {
            if !is_transient(&error) {
                return Err(StorageError::Write(error));
            }
            if !std::mem::replace(&mut self.is_retrying, true) {
                tracing::error!("cannot write {CONTROL_LOG}, retrying: {error}");
            }
            return Ok(Outcome::RetryLater);
        }
        if std::mem::take(&mut self.is_retrying) {
            tracing::info!("{CONTROL_LOG} is writable again");
        }
        self.records.clear();
        Ok(Outcome::Persisted(std::mem::take(&mut self.tickets)))
    }

    fn fence(&self) -> StorageError {
        if let Err(error) = mirror::write(&self.disk, FENCED_FILE, b"fenced\n") {
            tracing::error!("cannot write {FENCED_FILE}: {error}");
        }
        StorageError::Fenced
    }

    /// A failure is not fatal: gossip notices a reused number and raises it again.
    fn save_generation(&self, generation: u64) {
        if let Err(error) = save_generation(&self.disk, generation) {
            tracing::error!("cannot save the node's generation number: {error}");
        }
    }
}

/// Reads the control log without changing it.
///
/// # Errors
/// The log is missing, damaged or from a newer release.
pub fn read<D: Disk>(disk: &D, node: NodeId) -> Result<Start, StorageError> {
    let recovered = Mirrored(disk.clone()).inspect(node);
    let recovered = recovered.map_err(|error| classify(error, StorageError::Read))?;
    decode(&recovered).map_err(StorageError::Decode)
}

/// Installs the control log of a recovery, and clears the mark of a fenced or removed node.
pub(super) fn install<D: Disk>(disk: &D, node: NodeId, start: &Start) -> Result<(), StorageError> {
    replace(open_log(disk, node, FirstStart::No)?.0, start)?;
    mirror::remove_copy(disk, FENCED_FILE)?;
    for marker in [FENCED_FILE, removal::MARKER] {
        if read_small_file(disk, marker)?.is_some() {
            disk.remove(marker)?;
            disk.sync_dir()?;
        }
    }
    Ok(())
}

/// The values of `region` that a node has run with, as far as its control log is readable.
pub(crate) fn recorded_regions<D: Disk>(disk: &D, node: NodeId) -> Vec<String> {
    let members = Control::recorded_members(&read(disk, node).unwrap_or_default()).into_iter();
    members.filter(|member| member.node == node).map(|member| member.location.region).collect()
}

/// Restores the log or its copy if necessary, and opens them.
fn open_log<D: Disk>(
    disk: &D,
    node: NodeId,
    first: FirstStart,
) -> Result<(Log<D>, Recovered), StorageError> {
    let disk = Mirrored(disk.clone());
    if disk.exists()? {
        let restored = disk.restore(node).map_err(|error| classify(error, StorageError::Open))?;
        if let Some(name) = restored {
            tracing::warn!("`{name}` was damaged, missing or outdated; restored it from its copy");
        }
    } else if first == FirstStart::No {
        return Err(StorageError::Missing);
    }
    ControlLog::open(&disk, node, ControlLogOptions::default()).map_err(StorageError::Open)
}

fn classify(error: ControlLogError, other: fn(ControlLogError) -> StorageError) -> StorageError {
    match &error {
        ControlLogError::Damaged { .. } => StorageError::Damaged(error),
        ControlLogError::Io { source } if Errno::from_io_error(source) == Some(Errno::IO) => {
            StorageError::Damaged(error)
        }
        _ => other(error),
    }
}

fn replace<D: Disk>(log: Log<D>, start: &Start) -> Result<Log<D>, StorageError> {
    log.replace(records(&ControlWrite::Raft(start.write()))).map_err(StorageError::Rewrite)
}

/// Whether the failed write left the file unchanged, so that it can be retried.
fn is_transient(error: &ControlLogError) -> bool {
    matches!(error, ControlLogError::Io { .. } | ControlLogError::NoSpace)
}

/// Encodes a write as records of the control log.
fn records(write: &ControlWrite) -> Vec<ControlRecord> {
    let ControlWrite::Raft(write) = write else { return vec![ControlRecord::Reset] };
    let mut records = Vec::new();
    if let Some(hard) = &write.hard {
        records.push(ControlRecord::Hard(encode(hard)));
    }
    if let Some(snapshot) = &write.snapshot {
        let index = snapshot.index.0;
        let keep_from = index + 1;
        records.push(ControlRecord::Snapshot { index, keep_from, bytes: encode(snapshot) });
    }
    if let Some(from) = write.truncate_from {
        records.push(ControlRecord::Truncate { from: from.0 });
    }
    records.extend(
        write
            .entries
            .iter()
            .map(|entry| ControlRecord::Entry { index: entry.index.0, bytes: encode(entry) }),
    );
    records
}

fn encode<T: serde::Serialize>(value: &T) -> Vec<u8> {
    postcard::to_vec(value).expect("the Raft state is plain data")
}

/// Decodes the state that the log holds.
fn decode(recovered: &Recovered) -> Result<Start, trefoil_cluster::raft::DecodeError> {
    let is_v1 = recovered.version == 1;
    let hard = recovered.hard.as_deref().map(postcard::from_bytes).transpose()?;
    let snapshot = recovered
        .snapshot
        .as_ref()
        .map(|(_, bytes)| if is_v1 { v1::snapshot(bytes) } else { postcard::from_bytes(bytes) });
    let entries = recovered
        .entries
        .iter()
        .map(|(_, bytes)| if is_v1 { v1::entry(bytes) } else { postcard::from_bytes(bytes) });
    let entries = entries.collect::<Result<_, _>>()?;
    Ok(Start { hard: hard.unwrap_or_default(), snapshot: snapshot.transpose()?, entries })
}

#[cfg(test)]
mod tests {
    use trefoil_cluster::raft::{
        Config, Entry, Index, LogPosition, Payload, Snapshot, Term, Write,
    };
    use trefoil_log::FaultDisk;

    use super::*;

    fn entry(index: u64, bytes: u8) -> Entry {
        Entry { index: Index(index), term: Term(1), payload: Payload::Command(vec![bytes]) }
    }

    #[test]
    fn a_restart_finds_the_written_state() {
        let disk = FaultDisk::new();
        let node = NodeId(7);
        let (mut storage, start) =
            ControlStorage::open(&disk, node, FirstStart::Yes).expect("a new store");
        assert_eq!(start, Start::default());
        let founding = Start::founding(node, b"state".to_vec());
        let snapshot = Snapshot {
            index: Index(3),
            term: Term(1),
            config: Config::of_one(node),
            config_at: LogPosition { term: Term(1), index: Index(1) },
            data: b"later".to_vec(),
        };
        let writes = [
            founding.write(),
            Write { entries: vec![entry(2, 1), entry(3, 2), entry(4, 3)], ..Write::default() },
            Write { truncate_from: Some(Index(4)), entries: vec![entry(4, 9)], ..Write::default() },
            Write { snapshot: Some(snapshot), ..Write::default() },
        ];
        let mut expected = Start::default();
        for write in writes {
            storage.log.write(&records(&ControlWrite::Raft(write.clone()))).expect("there is room");
            expected.apply(write);
        }
        drop(storage);
        let (mut storage, found) =
            ControlStorage::open(&disk, node, FirstStart::No).expect("it is whole");
        assert_eq!(found, expected);
        storage.log.write(&records(&ControlWrite::Reset)).expect("there is room");
        drop(storage);
        let (_, found) = ControlStorage::open(&disk, node, FirstStart::No).expect("it is whole");
        assert_eq!(found, Start::default());
    }

    #[test]
    fn a_node_that_has_lost_its_votes_does_not_start() {
        let disk = FaultDisk::new();
        for _ in 0..2 {
            let opened = ControlStorage::open(&disk, NodeId(7), FirstStart::No);
            assert!(opened.is_err_and(|error| error.is_damage()));
        }
    }
}
