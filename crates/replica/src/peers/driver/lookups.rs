//! Searches the log for the replies to forwarded commands.
//!
//! After a failover many streams ask about the same records, so one pass serves all lookups that
//! are waiting when it starts.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use trefoil_clock::Lsn;
use trefoil_log::{Disk, FrameSeq, TailReader, WrittenEnd};

use crate::Replica;
use crate::single_leader::completions::{Lookup, Outcome, for_each_completion};
use crate::storage::data_dir::stream;

/// The bytes of log that one step reads.
const STEP_BYTES: u64 = 4 << 20;

/// One pass over the log.
pub(super) struct Pass<D: Disk> {
    /// Created once the log has all the records, and again after each truncation in them, whose
    /// frame it is paired with.
    reader: Option<(TailReader<D>, FrameSeq)>,
    end: Lsn,
    /// By stream, each with its first command of interest.
    lookups: BTreeMap<u64, (Weak<Lookup>, u64, Outcome)>,
}

impl<D: Disk> Pass<D> {
    /// Continues the current pass or starts the next. Call it again soon unless it leaves `None`.
    pub(super) fn step(pass: &mut Option<Pass<D>>, replica: &Replica, disk: &D) {
        if let Some(current) = pass.as_mut() {
            current.lookups.retain(|_, (lookup, ..)| lookup.strong_count() > 0);
            let result = current.read(replica, disk);
            if result != Ok(false) {
                for (lookup, _, outcome) in std::mem::take(&mut current.lookups).into_values() {
                    let result = result.clone().map(|_| outcome);
                    lookup.upgrade().map(|lookup| lookup.result.set(result));
                }
                *pass = None;
                replica.host.wake_waiting();
            }
        }
        if pass.is_none() {
            *pass = Pass::begin(&replica.lookups.take());
        }
    }

    fn begin(waiting: &[Arc<Lookup>]) -> Option<Pass<D>> {
        let entry =
            |it: &Arc<Lookup>| (it.stream, (Arc::downgrade(it), it.first, Outcome::default()));
        let end = waiting.iter().map(|lookup| lookup.end).max()?;
        Some(Pass { reader: None, end, lookups: waiting.iter().map(entry).collect() })
    }

    /// Reads the next part of the log. Returns whether the pass is complete.
    fn read(&mut self, replica: &Replica, disk: &D) -> Result<bool, String> {
        if self.lookups.is_empty() {
            return Ok(true);
        }
        let Some(written) = replica.log.written_end().filter(|it| it.lsn >= self.end) else {
            return Ok(false);
        };
        let after = self.reader.as_ref().map_or_else(|| self.start(&written), |it| it.0.after());
        if after == self.end {
            return Ok(true);
        }
        // This node may have truncated its log as a follower, after it logged the commands.
        let written =
            written.branch_after(&replica.log.changes_hold.layout().voids, stream(), after);
        let failed = |error| {
            replica.on_log_error(&error);
            error.to_string()
        };
        let reader = match &mut self.reader {
            Some((reader, truncate_frame)) if *truncate_frame == written.floor.truncate_frame => {
                reader
            }
            _ => {
                let mut reader =
                    TailReader::new(disk.clone(), replica.replication.identity(), stream());
                reader.seek(&written, after).map_err(failed)?;
                &mut self.reader.insert((reader, written.floor.truncate_frame)).0
            }
        };
        let mut is_intact = true;
        let read = reader.read(&written, self.end, STEP_BYTES, |run| {
            is_intact &= for_each_completion(&run, |completion, provisional| {
                if let Some((_, first, outcome)) = self.lookups.get_mut(&completion.stream) {
                    outcome.add(completion, provisional, *first);
                }
            })
            .is_some();
        });
        read.map_err(failed)?;
        if is_intact { Ok(reader.after() >= self.end) } else { Err("a record is malformed".into()) }
    }

    /// Fails the lookups whose records have left the log, and returns the record after which the
    /// others start.
    fn start(&self, written: &WrittenEnd) -> Lsn {
        let mut start = self.end;
        for lookup in self.lookups.values().filter_map(|(lookup, ..)| lookup.upgrade()) {
            if lookup.after >= lookup.end {
                continue;
            }
            if lookup.after.next() < written.floor.oldest {
                let gone = format!("the records after {} have left the log", lookup.after);
                _ = lookup.result.set(Err(gone));
            } else {
                start = start.min(lookup.after);
            }
        }
        start
    }
}
