//! Loads one stream's state at a restore point into memory.
//!
//! In multi-leader and leaderless modes, a write that another member accepted before the restore
//! point may reach this stream's log after it. Merging such late arrivals gives every stream the
//! same cut: the writes whose original timestamp is not after the point. Hybrid logical clocks
//! respect causality, so that cut is causally consistent, across shards too.

use std::ffi::OsString;
use std::fs;
use std::ops::ControlFlow;
use std::path::Path;

use trefoil_clock::{Hlc, Identity, Lsn};
use trefoil_log::{FsDisk, WriterOptions};
use trefoil_replica::storage::recovery::{StartOptions, load_into};
use trefoil_store::crdt::clock_of_bytes;
use trefoil_store::record::{Effect, LogBatch, Note};
use trefoil_store::txn::{Foreign, Merged, Writer, merge};
use trefoil_store::{KeyHasher, Keyspace, Sequencer};

use super::unpack::Purpose;
use super::{Member, Restore, files, new_identity};
use crate::error::{Error, Result};
use crate::point::Point;
use crate::timeline::{END_OF_TIME, Plan, Timeline};

/// How far past the restore point the log is searched for late arrivals.
const LATE_ARRIVAL_MS: u64 = 60_000;

impl Restore<'_> {
    /// Unpacks the plan into a temporary folder below `scratch`, and recovers from that.
    pub(super) fn load(
        &self,
        timeline: &Timeline<'_>,
        plan: &Plan<'_>,
        scratch: &Path,
    ) -> Result<(Keyspace, Point)> {
        let folder = tempfile::tempdir_in(scratch).map_err(Error::rebuild)?;
        let disk = FsDisk::open(folder.path()).map_err(Error::rebuild)?;
        let (options, mut keyspace) = prepare_recovery(new_identity());
        let mut end = self.unpack(plan, &disk, options.identity, Purpose::Load)?.end;
        if timeline.source.is_crdt() {
            keyspace = Member::of_source(timeline.source)?.prepare(keyspace);
        }
        load_into(&keyspace, disk, &options).map_err(Error::rebuild)?;
        if timeline.source.is_crdt() && plan.until != END_OF_TIME {
            end.hlc = self.merge_late_arrivals(timeline, &keyspace, end, plan.until)?;
        }
        Ok((keyspace, end))
    }

    /// Returns the timestamp of the newest write in the keyspace.
    fn merge_late_arrivals(
        &self,
        timeline: &Timeline<'_>,
        keyspace: &Keyspace,
        end: Point,
        until: Hlc,
    ) -> Result<Hlc> {
        let (mut segments, mut at) = (Vec::new(), end.position);
        for segment in timeline.segments_from(end.position) {
            if segment.continues(at)
                && segment.first_hlc.millis() <= until.millis() + LATE_ARRIVAL_MS
            {
                segments.push(segment);
                at = segment.end();
            }
        }
        let stream = &timeline.source.stream;
        let names: Vec<String> = segments.iter().map(|segment| segment.path(stream)).collect();
        let (mut writer, mut newest) = (Writer::new(0, 1), end.hlc);
        writer.now_ms = end.hlc.millis();
        self.location.read_each(&names, &mut |index, content| {
            for run in segments[index].decode(stream, &content?)?.1 {
                for record in run.records().flatten().filter(|it| it.lsn > end.position.lsn) {
                    let merged = merge_if_early(keyspace, &mut writer, record.effects, until);
                    newest = newest.max(merged.map_err(Error::rebuild)?.unwrap_or_default());
                }
            }
            drop(writer.log.take(LogBatch::default()));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(newest)
    }
}

/// Loads a copy of the files of a single-leader directory, except those in `skipped`. Recovery
/// writes to them.
pub(super) fn load_copy(
    disk: &FsDisk,
    identity: Identity,
    skipped: &[OsString],
) -> Result<Keyspace> {
    let originals: Vec<_> =
        files(disk.dir()).filter(|it| !skipped.contains(&it.file_name())).collect();
    let folder = tempfile::tempdir_in(disk.dir()).map_err(Error::rebuild)?;
    for file in originals {
        fs::copy(file.path(), folder.path().join(file.file_name())).map_err(Error::rebuild)?;
    }
    let (options, keyspace) = prepare_recovery(identity);
    let copy = FsDisk::open(folder.path()).map_err(Error::rebuild)?;
    load_into(&keyspace, copy, &options).map_err(Error::rebuild)?;
    Ok(keyspace)
}

/// The options of a recovery outside a server, and an empty keyspace for it.
#[must_use]
pub fn prepare_recovery(identity: Identity) -> (StartOptions, Keyspace) {
    let options = StartOptions {
        identity,
        hasher: KeyHasher::new(rand::random()),
        tallies: std::thread::available_parallelism().map_or(1, usize::from) + 1,
        log: WriterOptions::default(),
    };
    let sequencer = Sequencer::starting_after(Lsn::ZERO, Hlc::default());
    let keyspace = Keyspace::new(options.hasher, sequencer, options.tallies);
    (options, keyspace)
}

/// Merges a replicated write that was made up to `until`, and returns its timestamp.
fn merge_if_early(
    keyspace: &Keyspace,
    writer: &mut Writer,
    mut record: &[u8],
    until: Hlc,
) -> std::result::Result<Option<Hlc>, Box<dyn std::error::Error + Send + Sync>> {
    if record.is_empty() {
        return Ok(None);
    }
    let Effect::Note(Note::Merged { dot, others, clock, effects }) = Effect::decode(&mut record)?
    else {
        return Ok(None);
    };
    let write = Foreign { dot, others, clock: &clock_of_bytes(clock)?, effects };
    if dot.stamp > until || !write.fit(keyspace).is_ready {
        return Ok(None);
    }
    if merge(keyspace, writer, &write, true)? == Merged::NeedsState {
        return Err("a string had conflicting edits at that time; choose a later time".into());
    }
    Ok(Some(dot.stamp))
}
