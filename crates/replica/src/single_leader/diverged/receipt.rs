//! Receipts record what a log truncation lost and how much of it had been acknowledged.
//!
//! A receipt is a text file of names and values, written atomically next to its archive with the
//! suffix `.receipt`. It stays when the archive is dropped.

use std::collections::HashSet;
use std::io;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Lsn;
use trefoil_log::{
    Disk, DiskFile, DivergedName, DivergedReader, create_temporary, read_full_at, write_all_at,
};
use trefoil_replication::single_leader::{AckPolicy, Acks};
use trefoil_store::record::Effect;

use super::show::quoted;
use super::{DivergedError, id};
use crate::replica::Replica;

/// The maximum number of keys that a receipt lists.
pub const KEYS_NAMED_MAX: usize = 100;

/// The circumstances of a truncation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cut {
    /// The approximate time in Unix milliseconds, taken from the newest timestamp seen.
    pub at_ms: u64,
    /// The acknowledgement policy at the time.
    pub policy: AckPolicy,
    /// Records up to this one had been acknowledged to clients.
    pub acknowledged: Lsn,
    /// It is proven that none of the records was acknowledged, if they were all written at or after
    /// this Unix time in milliseconds.
    pub lossless_from_ms: Option<u64>,
}

impl Cut {
    /// Captures them. All records that this node wrote as a leader without waiting for followers
    /// count as acknowledged; others count up to the commit position.
    pub(crate) fn now(replica: &Replica, archive: &DivergedName) -> Cut {
        let (replication, policy) = (&replica.replication, replica.settings.policy());
        let led = replication.epochs().entry_of(archive.last).is_some_and(|entry| {
            entry.epoch == archive.epoch && entry.leader == replication.identity().node
        });
        let was_alone = policy.acks == Acks::Async || replication.is_degraded();
        let acknowledged = if led && was_alone { archive.last } else { replication.commit() };
        let at_ms = replica.keyspace.sequencer().last().hlc.millis().max(replication.stream_ms());
        Cut { at_ms, policy, acknowledged, lossless_from_ms: lossless_from_ms(replica, archive) }
    }
}

/// See [`Cut::lossless_from_ms`].
///
/// A lossless election takes each node's word that it has all records that it acknowledged. A node
/// that runs from an older copy of its directory says so too, and nothing in the directory shows
/// the difference. The proof therefore covers only records that were written after the latest start
/// of every other data node, or by this process, which knows what it has acknowledged. A generation
/// is at least the time of its start.
fn lossless_from_ms(replica: &Replica, archive: &DivergedName) -> Option<u64> {
    let (replication, view) = (&replica.replication, replica.control_plane.view()?);
    let (state, first) = (&view.state, replication.epochs().entry_of(archive.first)?);
    // The epochs of a node that brings its own data into a cluster are not the cluster's.
    let is_lossless = state.cluster == replication.cluster()
        && !replication.is_cut_by_rollback.load(Relaxed)
        && state.shards.get(&view.shard)?.epoch > archive.epoch
        && state.has_all_writes_since(view.shard, first.epoch);
    let started_ms = |node| Some(state.members.get(&node)?.generation);
    let others = state.nodes_of(view.shard).filter(|node| *node != view.own);
    let wrote_all = (first.leader, first.epoch) == (view.own, archive.epoch);
    let own_ms = started_ms(view.own).filter(|_| wrote_all);
    others.filter_map(started_ms).max().into_iter().chain(own_ms).min().filter(|_| is_lossless)
}

/// A summary of the records lost in a truncation.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Receipt {
    /// The archive's id.
    pub id: String,
    /// The time of the truncation, in Unix milliseconds.
    pub cut_at_ms: u64,
    /// The `acks` policy at that time.
    pub acks: String,
    /// The acknowledgement level at that time.
    pub ack_level: String,
    /// Records lost, including empty ones.
    pub records: u64,
    /// How many of them had been acknowledged to clients.
    pub acknowledged: u64,
    /// It is certain that none of them was. `acknowledged` alone is a lower bound after a restart.
    pub is_lossless: bool,
    /// The number of keys that the lost records changed.
    pub keys: u64,
    /// The size of their changes in bytes.
    pub bytes: u64,
    /// The names of the first few of those keys, quoted.
    pub keys_named: Vec<String>,
    /// When the archive was dropped, or 0 if it was not.
    pub dropped_at_ms: u64,
}

const SUFFIX: &str = ".receipt";
const PART: &str = "receipt.part";
/// The read limit. Receipts stay below it because their keys are truncated.
const BYTES_MAX: u64 = 1 << 20;

/// Writes the receipt for a newly created archive. Reads the whole archive.
pub fn file_receipt<D: Disk>(
    disk: &D,
    archive: &DivergedName,
    cut: Cut,
) -> Result<Receipt, DivergedError> {
    let acknowledged = cut.acknowledged.min(archive.last).0.saturating_sub(archive.first.0 - 1);
    let mut receipt = Receipt {
        id: id(&archive.name),
        cut_at_ms: cut.at_ms,
        acks: cut.policy.acks.to_string(),
        ack_level: cut.policy.level.name().to_string(),
        records: archive.last.0 + 1 - archive.first.0,
        acknowledged,
        ..Receipt::default()
    };
    let first_ms = sum_up(disk, archive, &mut receipt)?;
    receipt.is_lossless =
        acknowledged == 0 && cut.lossless_from_ms.is_some_and(|it| it <= first_ms);
    write(disk, &archive.name, &receipt)?;
    Ok(receipt)
}

/// Counts the archive's keys and bytes, and returns the Unix time of its first record.
fn sum_up<D: Disk>(
    disk: &D,
    archive: &DivergedName,
    receipt: &mut Receipt,
) -> Result<u64, DivergedError> {
    let (mut reader, mut first_ms) = (DivergedReader::open(disk, archive)?, None);
    let mut keys: HashSet<(u8, Vec<u8>)> = HashSet::new();
    while let Some(run) = reader.next()? {
        for record in run.records() {
            let record = record?;
            first_ms.get_or_insert(record.hlc.millis());
            let mut effects = record.effects;
            receipt.bytes += effects.len() as u64;
            while !effects.is_empty() {
                let Some((table, key)) = Effect::decode(&mut effects)?.key() else { continue };
                if keys.insert((table, key.to_vec())) && receipt.keys_named.len() < KEYS_NAMED_MAX {
                    receipt.keys_named.push(quoted(key));
                }
            }
        }
    }
    receipt.keys = keys.len() as u64;
    Ok(first_ms.unwrap_or(0))
}

fn write<D: Disk>(disk: &D, archive: &str, receipt: &Receipt) -> io::Result<()> {
    let mut text = format!(
        "cut-at-ms {}\nacks {}\nack-level {}\nrecords {}\nacknowledged {}\nkeys {}\nbytes {}\n\
         dropped-at-ms {}\n",
        receipt.cut_at_ms,
        receipt.acks,
        receipt.ack_level,
        receipt.records,
        receipt.acknowledged,
        receipt.keys,
        receipt.bytes,
        receipt.dropped_at_ms
    );
    if receipt.is_lossless {
        text.push_str("lossless yes\n");
    }
    for key in &receipt.keys_named {
        text.push_str(&format!("key {key}\n"));
    }
    let file = create_temporary(disk, PART)?;
    write_all_at(&file, text.as_bytes(), 0).map_err(|partial| partial.source)?;
    file.sync_data()?;
    disk.rename(PART, &format!("{archive}{SUFFIX}"))?;
    disk.sync_dir()
}

fn read<D: Disk>(disk: &D, name: &str) -> io::Result<String> {
    let file = disk.open(name)?;
    let len = usize::try_from(file.size()?.min(BYTES_MAX)).unwrap_or(0);
    let mut bytes = vec![0; len];
    let filled = read_full_at(&file, &mut bytes, 0)?;
    Ok(String::from_utf8_lossy(&bytes[..filled]).into_owned())
}

/// Records in the receipt that its archive was dropped. Does nothing if there is no receipt.
pub fn mark_dropped<D: Disk>(disk: &D, archive: &DivergedName, now_ms: u64) -> io::Result<()> {
    let text = match read(disk, &format!("{}{SUFFIX}", archive.name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read?,
    };
    let receipt = Receipt { dropped_at_ms: now_ms, ..parse(id(&archive.name), &text) };
    write(disk, &archive.name, &receipt)
}

/// All receipts, ordered by archive name.
pub fn receipts<D: Disk>(disk: &D) -> io::Result<Vec<Receipt>> {
    let mut found = Vec::new();
    for name in disk.list()? {
        if let Some(archive) =
            name.strip_suffix(SUFFIX).filter(|name| name.starts_with("diverged-"))
        {
            found.push(parse(id(archive), &read(disk, &name)?));
        }
    }
    Ok(found)
}

/// Parses a receipt. Unknown lines are skipped, because a newer release may have written them.
fn parse(id: String, text: &str) -> Receipt {
    let mut receipt = Receipt { id, ..Receipt::default() };
    for (name, value) in text.lines().filter_map(|line| line.split_once(' ')) {
        let number = || value.parse().unwrap_or(0);
        match name {
            "cut-at-ms" => receipt.cut_at_ms = number(),
            "acks" => receipt.acks = value.to_string(),
            "ack-level" => receipt.ack_level = value.to_string(),
            "records" => receipt.records = number(),
            "acknowledged" => receipt.acknowledged = number(),
            "lossless" => receipt.is_lossless = value == "yes",
            "keys" => receipt.keys = number(),
            "bytes" => receipt.bytes = number(),
            "dropped-at-ms" => receipt.dropped_at_ms = number(),
            "key" => receipt.keys_named.push(value.to_string()),
            _ => {}
        }
    }
    receipt
}
