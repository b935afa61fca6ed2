//! Memory and disk against their limits, and the warnings that precede running out of them.
//!
//! The snapshot thread measures the disk, because that can block. The watchdog tracks the growth.
//! Both are awake anyway, and a report only reads their results.

mod trend;

use std::sync::atomic::Ordering::Relaxed;

use trefoil_log::{Disk, DiskSpace};
use trefoil_store::record::codec::TABLES;

use crate::health::{Cause, Growth, Problem, Readings, bytes, span};
use crate::replica::Replica;
use crate::sync::lock;
use trend::{Trend, time_to_fill_ms};

const SAMPLE_MS: u64 = 500;
/// The directory is measured less often, because that takes a system call for each file.
const DIRECTORY_MS: u64 = 10_000;
/// Sustained growth is a problem if it reaches the limit within this time.
const WARNING_MS: u64 = 3_600_000;
/// The same for CRDT metadata. Its remedy, to repair or remove a member, takes longer.
const METADATA_WARNING_MS: u64 = 12 * 3_600_000;
/// The free space that the log needs, however little data there is.
const DISK_RESERVE: u64 = 1_000_000_000;
/// A `volatile-*` policy counts as evicting if one in this many keys has an expiry.
const EXPIRING_ONE_IN: u64 = 10;

/// The snapshot thread's part: when it has last measured the file system and the directory.
#[derive(Default)]
pub(crate) struct DiskMeter {
    space_ms: u64,
    directory_ms: u64,
}

impl DiskMeter {
    pub(crate) fn measure(&mut self, replica: &Replica, disk: &impl Disk, now_ms: u64) {
        if now_ms.abs_diff(self.space_ms) < SAMPLE_MS {
            return;
        }
        self.space_ms = now_ms;
        let space = disk.space();
        lock(&replica.vitals.capacity).space = space;
        if now_ms.abs_diff(self.directory_ms) < DIRECTORY_MS || replica.snapshots.in_progress() {
            return;
        }
        self.directory_ms = now_ms;
        let tail = replica.log.bytes_logged().saturating_sub(replica.snapshots.covered_log_bytes());
        let passing = if replica.settings.snapshots.load(Relaxed) { tail } else { 0 };
        let lasting = disk.file_bytes().map(|bytes| bytes.saturating_sub(passing));
        lock(&replica.vitals.capacity).lasting_bytes = lasting;
    }
}

/// The watchdog's part.
#[derive(Default)]
pub(crate) struct GrowthMeter {
    due_ms: u64,
    memory: Trend,
    metadata: Trend,
    disk: Trend,
}

impl GrowthMeter {
    pub(crate) fn sample(&mut self, replica: &Replica, now_ms: u64) {
        if now_ms < self.due_ms {
            return;
        }
        self.due_ms = now_ms + SAMPLE_MS;
        let memory_growth = self.memory.sample(now_ms, replica.keyspace.used_memory());
        let metadata_growth = self.metadata.sample(now_ms, replica.keyspace.metadata_memory());
        let mut readings = lock(&replica.vitals.capacity);
        readings.memory_growth = memory_growth;
        readings.metadata_growth = metadata_growth;
        if let Some(bytes) = readings.lasting_bytes {
            readings.disk_growth = self.disk.sample(now_ms, bytes);
        }
    }
}

/// The use of memory or of the disk.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    /// The bytes in use.
    pub used: u64,
    /// The bytes that may be used.
    pub limit: Option<u64>,
    /// Keys are evicted at the limit, so reaching it is no problem.
    pub evicts: bool,
    growth: Growth,
}

impl Usage {
    /// The data against `maxmemory`, or else resident memory against the cgroup's ceiling.
    #[must_use]
    pub fn of_memory(replica: &Replica) -> Usage {
        let (settings, data) = (&replica.settings, replica.keyspace.used_memory());
        let ceiling = settings.limits.ceiling.load(Relaxed);
        let (used, limit) = match settings.maxmemory.load(Relaxed) {
            0 if ceiling == 0 => (data, None),
            0 => (replica.vitals.resident_bytes.load(Relaxed), Some(ceiling)),
            maxmemory => (data, Some(maxmemory)),
        };
        let evicts = settings.evicts()
            && (settings.hard_memory_limit().is_none() || has_expiring_keys(replica));
        Usage { used, limit, evicts, growth: lock(&replica.vitals.capacity).memory_growth }
    }

    /// The file system of the data directory, if the node has one.
    #[must_use]
    pub fn of_disk(replica: &Replica) -> Option<Usage> {
        let Readings { space, disk_growth: growth, .. } = *lock(&replica.vitals.capacity);
        let DiskSpace { used, available } = space?;
        Some(Usage { used, limit: Some(used.saturating_add(available)), evicts: false, growth })
    }

    /// The time until writes are refused, if usage is growing steadily.
    #[must_use]
    pub fn left_ms(&self) -> Option<u64> {
        let limit = self.limit.filter(|_| !self.evicts)?;
        time_to_fill_ms(limit.saturating_sub(self.used), self.growth.current)
    }

    fn is_nearly_full_without(&self, bytes: u64) -> bool {
        self.limit.is_some_and(|limit| self.used.saturating_sub(bytes) > limit - limit / 10)
    }

    /// Describes the usage if less than `reserve` is free, or if it soon reaches the limit.
    fn shortage(&self, reserve: u64, limit_name: &str) -> Option<String> {
        let limit = self.limit.filter(|_| !self.evicts)?;
        let room = limit.saturating_sub(self.used);
        let is_filling = room <= limit / 2
            && time_to_fill_ms(room, self.growth.sustained).is_some_and(|ms| ms < WARNING_MS);
        (room < reserve || is_filling).then(|| {
            let outlook = match self.left_ms() {
                Some(ms) => format!("full in about {} at the current growth", span(ms)),
                None => format!("{} left, and its data is not growing steadily", bytes(room)),
            };
            let percent = self.used.saturating_mul(100) / limit.max(1);
            format!(
                "{percent}% of {limit_name} is used ({} of {}); {outlook}",
                bytes(self.used),
                bytes(limit)
            )
        })
    }
}

fn has_expiring_keys(replica: &Replica) -> bool {
    let (mut keys, mut expiring) = (0, 0);
    for db in 0..TABLES {
        keys += replica.keyspace.len(db);
        expiring += replica.keyspace.deadlines(db);
    }
    expiring * EXPIRING_ONE_IN >= keys
}

/// Adds the warnings about the resources that no problem in `found` says are exhausted.
pub(crate) fn add_warnings(replica: &Replica, now_ms: u64, found: &mut Vec<Problem>) {
    use Cause::{LogFailed, MemoryPressure, OutOfMemory, SourceTooLarge};
    let (usage, metadata) = (Usage::of_memory(replica), replica.keyspace.metadata_memory());
    let growth = lock(&replica.vitals.capacity).metadata_growth;
    let retained = metadata_outlook(usage, metadata, growth).and_then(|outlook| {
        let text = format!("{}; {outlook}", retained_metadata(replica, now_ms)?);
        Some(Cause::MetadataRetained.because(text))
    });
    // The advice to delete keys is right only if the data by itself is near the limit.
    let is_explained = retained.is_some() && !usage.is_nearly_full_without(metadata);
    found.extend(retained);
    if !is_explained
        && !found.iter().any(|it| matches!(it.cause, OutOfMemory | MemoryPressure | SourceTooLarge))
    {
        found.extend(memory_low(replica));
    }
    if !found.iter().any(|it| it.cause == LogFailed) {
        let files = lock(&replica.vitals.capacity).lasting_bytes.unwrap_or(0);
        let data = replica.keyspace.memory();
        found.extend(Usage::of_disk(replica).and_then(|it| disk_low(it, data, files)));
    }
}

/// Describes a leader's CRDT metadata and what it waits for, if that is an outage.
pub(super) fn retained_metadata(replica: &Replica, now_ms: u64) -> Option<String> {
    let size = replica.keyspace.metadata_memory();
    let is_retained = size > 0 && replica.replication.is_leading();
    let reason = is_retained.then(|| replica.merging.retained_for(&replica.keyspace, now_ms))??;
    Some(format!("{} of CRDT metadata are kept for {reason}", bytes(size)))
}

/// Says when writes will be refused, if `metadata` bytes with this growth make that a concern.
fn metadata_outlook(usage: Usage, metadata: u64, growth: Growth) -> Option<String> {
    let limit = usage.limit?;
    let (room, rate) = match usage.evicts {
        // Eviction makes room for metadata until that has half of the limit.
        true => (limit.saturating_sub(usage.used).max((limit / 2).saturating_sub(metadata)), 0),
        false => (limit.saturating_sub(usage.used), usage.growth.sustained),
    };
    let left_ms = (growth.sustained > 0)
        .then(|| time_to_fill_ms(room, growth.sustained.max(rate)))
        .flatten()
        .filter(|ms| *ms < METADATA_WARNING_MS);
    match left_ms {
        _ if room == 0 && metadata > 0 => Some("no memory is left for writes".into()),
        Some(ms) => Some(format!("writes are refused in about {} at its growth", span(ms))),
        None => (room < limit / 10 && metadata >= room)
            .then(|| format!("{} of {} are left for writes", bytes(room), bytes(limit))),
    }
}

fn memory_low(replica: &Replica) -> Option<Problem> {
    let limit_name = match replica.settings.maxmemory.load(Relaxed) {
        0 => "the memory that its cgroup allows",
        _ if replica.replication.is_leading() => "maxmemory",
        // A follower applies its leader's writes whatever its own maxmemory is.
        _ => return None,
    };
    let usage = Usage::of_memory(replica);
    let mut text = usage.shortage(usage.limit? / 10, limit_name)?;
    if replica.settings.evicts() {
        text.push_str("; the policy evicts only keys with an expiry, and few have one");
    } else if replica.settings.withholds_eviction() {
        text.push_str("; the policy evicts nothing until you set maxmemory");
    }
    Some(Cause::MemoryLow.because(text))
}

/// The next snapshot needs about the size of the data. A percentage alone would warn about a large
/// disk that has ample room for this node.
fn disk_low(usage: Usage, data_bytes: u64, file_bytes: u64) -> Option<Problem> {
    let reserve = data_bytes.max(DISK_RESERVE).min(usage.limit? / 5);
    // More than that is needed only if the last snapshot shows that the data does not compress.
    let reserve = reserve.max(data_bytes.min(file_bytes));
    Some(Cause::DiskLow.because(usage.shortage(reserve, "the disk")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    #[test]
    fn growing_metadata_is_reported_hours_ahead() {
        let outlook = |[used, metadata, hourly]: [u64; 3], evicts| {
            let growth = Growth { current: hourly * MB, sustained: hourly * MB };
            let usage = Usage { used: used * MB, limit: Some(4_000 * MB), evicts, growth };
            metadata_outlook(usage, metadata * MB, growth)
        };
        for (case, megabytes, evicts, is_reported) in [
            ("ten hours left", [1_000, 100, 300], false, true),
            ("a day left", [1_000, 100, 125], false, false),
            ("much, but constant", [3_000, 2_000, 0], false, false),
            ("nearly full", [3_700, 2_000, 0], false, true),
            ("nearly full of data", [3_700, 1, 0], false, false),
            ("a full cache", [4_000, 100, 0], true, false),
            ("a cache with ten hours left", [4_000, 100, 190], true, true),
            ("a cache that is half metadata", [4_000, 2_000, 0], true, true),
        ] {
            assert_eq!(outlook(megabytes, evicts).is_some(), is_reported, "{case}");
        }
    }

    #[test]
    fn a_disk_is_low_if_this_node_lacks_room() {
        let warning = |[used, limit, data, current, sustained]: [u64; 5]| {
            let growth = Growth { current: current * MB, sustained: sustained * MB };
            let usage = Usage { used: used * MB, limit: Some(limit * MB), evicts: false, growth };
            disk_low(usage, data * MB, used * MB).map(|it| it.text)
        };
        for (case, megabytes, is_low) in [
            ("a large, shared disk", [97_000, 100_000, 10, 0, 0], false),
            ("a burst", [97_000, 100_000, 10, 900_000, 0], false),
            ("slow growth", [97_000, 100_000, 10, 100, 100], false),
            ("no room for a snapshot", [97_000, 100_000, 4_000, 0, 0], true),
            ("a large snapshot", [75_000, 100_000, 40_000, 0, 0], true),
            ("no room for the log", [99_500, 100_000, 10, 0, 0], true),
            ("a small volume", [300, 500, 10, 0, 0], false),
            ("a first load", [10_000, 100_000, 10, 900_000, 900_000], false),
        ] {
            assert_eq!(warning(megabytes).is_some(), is_low, "{case}");
        }
        assert_eq!(
            warning([60_000, 100_000, 10, 80_000, 80_000]).expect("a warning"),
            "60% of the disk is used (55.9 GiB of 93.1 GiB); full in about 30 min at the current \
             growth"
        );
    }
}
