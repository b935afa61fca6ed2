//! What consensus remembers, on disk: written by a thread of its own, so that a slow sync delays no lease.
//!
//! Invariants: writes are synced in the order of their tickets, and told only then; a store that can't
//! be relied on any more ends the process.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use trefoil_clock::NodeId;
use trefoil_cluster::control::{Control, ControlWrite, Ticket};
use trefoil_cluster::raft::{Start, v1};
use trefoil_log::control::{
    CONTROL_LOG, CONTROL_LOG_VERSION, ControlLog, ControlLogError, ControlLogOptions,
    ControlRecord, Recovered,
};
use trefoil_log::{Disk as _, FsDisk, read_small_file, replace_small_file};
use trefoil_replica::data_dir::save_generation;

use super::mailbox::ControlMailbox;

/// While the disk is full, it is tried again after this time.
const FULL_WAIT: Duration = Duration::from_millis(250);

/// Marks the directory of a node that a recovery has excluded.
const FENCED_FILE: &str = "node.fenced";
const FENCED: &str = "this node is fenced: `trefoil cluster recover` was run on another member. Its \
                      data is unchanged. To rejoin, start it with an empty data directory and --join";

/// A write that waits.
#[expect(clippy::large_enum_variant, reason = "nearly every value is the large variant")]
pub(super) enum Job {
    /// Of what consensus remembers; its end is told.
    Write(Ticket, ControlWrite),
    /// Of the number of this node's life.
    Generation(u64),
    /// Marks the directory as fenced and ends the process.
    Fence,
}

/// See the module.
pub(crate) struct Storage {
    disk: FsDisk,
    log: ControlLog<FsDisk>,
}

impl Storage {
    /// Opens the store, and says what it remembers; nothing if the node starts for the first time.
    pub(crate) fn open(disk: &FsDisk, node: NodeId, first: First) -> Result<(Storage, Start)> {
        if read_small_file(disk, FENCED_FILE)?.is_some() {
            bail!(FENCED);
        }
        let opened = ControlLog::open(disk, node, ControlLogOptions::default());
        let (mut log, recovered) = opened.with_context(|| format!("cannot use {CONTROL_LOG}"))?;
        if recovered.created && first == First::No {
            bail!(
                "{CONTROL_LOG} is missing from the data directory, so this node has lost its \
                 Raft votes. Remove it from its cluster and join it again with an empty data \
                 directory. If it was the only member, delete node.generation as well to start \
                 with its data"
            );
        }
        let start = decode(&recovered).with_context(|| {
            format!("{CONTROL_LOG} contains entries that this release cannot read")
        })?;
        start.check().map_err(|error| anyhow!("cannot use {CONTROL_LOG}: {error}"))?;
        if recovered.version < CONTROL_LOG_VERSION {
            log = replace(log, &start)?;
            tracing::info!("upgraded {CONTROL_LOG} to format {CONTROL_LOG_VERSION}");
        }
        Ok((Storage { disk: disk.clone(), log }, start))
    }

    /// Where jobs are put, and the thread that does them.
    pub(super) fn split(self, mailbox: Arc<ControlMailbox>) -> (Sender<Job>, StorageThread) {
        let (jobs, taken) = channel();
        (jobs, StorageThread { disk: self.disk, log: self.log, taken, mailbox })
    }
}

/// Reads the control log without changing it.
pub(crate) fn read(disk: &FsDisk, node: NodeId) -> Result<Start> {
    let unreadable = || format!("cannot read {CONTROL_LOG}");
    decode(&ControlLog::inspect(disk, node).with_context(unreadable)?).with_context(unreadable)
}

/// Installs the control log of a recovery, and lifts the fence if this node had one.
pub(crate) fn recover(disk: &FsDisk, node: NodeId, start: &Start) -> Result<()> {
    replace(ControlLog::open(disk, node, ControlLogOptions::default())?.0, start)?;
    if read_small_file(disk, FENCED_FILE)?.is_some() {
        disk.remove(FENCED_FILE)?;
        disk.sync_dir()?;
    }
    Ok(())
}

fn replace(log: ControlLog<FsDisk>, start: &Start) -> Result<ControlLog<FsDisk>> {
    log.replace(records(&ControlWrite::Raft(start.write())))
        .with_context(|| format!("cannot rewrite {CONTROL_LOG}"))
}

/// The values of `region` that a node has run with, as far as its control log is readable.
pub(crate) fn recorded_regions(disk: &FsDisk, node: NodeId) -> Vec<String> {
    let members = Control::recorded_members(&read(disk, node).unwrap_or_default()).into_iter();
    members.filter(|member| member.node == node).map(|member| member.place.region).collect()
}

/// Whether a node has never started before.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum First {
    /// It has not.
    Yes,
    /// It has.
    No,
}

/// See the module.
pub(super) struct StorageThread {
    disk: FsDisk,
    log: ControlLog<FsDisk>,
    taken: Receiver<Job>,
    mailbox: Arc<ControlMailbox>,
}

impl StorageThread {
    /// Runs until nobody gives jobs any more.
    pub(super) fn run(mut self) {
        while let Ok(first) = self.taken.recv() {
            let jobs: Vec<Job> = std::iter::once(first).chain(self.taken.try_iter()).collect();
            let (mut written, mut tickets) = (Vec::new(), Vec::new());
            for job in jobs {
                match job {
                    Job::Write(ticket, write) => {
                        written.extend(records(&write));
                        tickets.push(ticket);
                    }
                    Job::Generation(generation) => self.keep_generation(generation),
                    Job::Fence => self.fence(),
                }
            }
            if !written.is_empty() {
                self.write(&written);
            }
            for ticket in tickets {
                self.mailbox.on_persisted(ticket);
            }
        }
    }

    fn fence(&self) -> ! {
        if let Err(error) = replace_small_file(&self.disk, FENCED_FILE, b"fenced\n") {
            tracing::error!("cannot write {FENCED_FILE}: {error}");
        }
        tracing::error!("stopping because {FENCED}");
        std::process::exit(1);
    }

    /// If it is lost, the others find the number used twice, and it is raised again.
    fn keep_generation(&self, generation: u64) {
        if let Err(error) = save_generation(&self.disk, generation) {
            tracing::error!("cannot save the node's generation number: {error}");
        }
    }

    fn write(&mut self, records: &[ControlRecord]) {
        let mut told = false;
        while let Err(error) = self.log.write(records) {
            if !is_transient(&error) {
                tracing::error!("stopping because the Raft state cannot be saved: {error}");
                std::process::exit(1);
            }
            if !std::mem::replace(&mut told, true) {
                tracing::error!("cannot write {CONTROL_LOG}, retrying: {error}");
            }
            sleep(FULL_WAIT);
        }
        if told {
            tracing::info!("{CONTROL_LOG} is writable again");
        }
    }
}

/// Whether nothing was changed, and it may go well next time.
fn is_transient(error: &ControlLogError) -> bool {
    matches!(error, ControlLogError::Io { .. } | ControlLogError::NoSpace)
}

/// As the store keeps it.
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
    postcard::to_allocvec(value).expect("what consensus remembers can be encoded")
}

/// The sum of what was written.
fn decode(recovered: &Recovered) -> Result<Start, postcard::Error> {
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
    use trefoil_clock::NodeId;
    use trefoil_cluster::raft::{
        Config, Entry, Index, LogPosition, Payload, Snapshot, Term, Write,
    };

    use super::*;

    fn entry(index: u64, bytes: u8) -> Entry {
        Entry { index: Index(index), term: Term(1), payload: Payload::Command(vec![bytes]) }
    }

    #[test]
    fn what_was_written_is_what_a_start_finds() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let disk = FsDisk::open(dir.path()).expect("a folder");
        let node = NodeId(7);
        let (mut storage, start) = Storage::open(&disk, node, First::Yes).expect("a new store");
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
        let (mut storage, found) = Storage::open(&disk, node, First::No).expect("it is whole");
        assert_eq!(found, expected);
        storage.log.write(&records(&ControlWrite::Reset)).expect("there is room");
        drop(storage);
        let (_, found) = Storage::open(&disk, node, First::No).expect("it is whole");
        assert_eq!(found, Start::default());
    }

    #[test]
    fn a_node_that_has_lost_its_votes_does_not_start() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let disk = FsDisk::open(dir.path()).expect("a folder");
        assert!(Storage::open(&disk, NodeId(7), First::No).is_err());
    }
}
