//! Searches the log for the replies to the commands of a forwarding stream that has failed (ADR 50).
//!
//! Workers request lookups, and the peer thread reads the log for them. After a failover many streams ask about the
//! same records, so one pass serves all lookups that are waiting when it starts.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use trefoil_clock::Lsn;
use trefoil_log::{Disk, Run, TailReader, WrittenEnd};
use trefoil_store::record::{Completion, Effect, take_reply};

use crate::Replica;
use crate::data_dir::stream;
use crate::sync::lock;

/// The bytes of log that one step reads.
const STEP_BYTES: u64 = 4 << 20;
/// One lookup returns at most this many bytes of replies. The others count as lost.
const OUTCOME_BYTES_MAX: usize = 64 << 20;

/// A question about one stream, which has ended.
pub struct Lookup {
    /// The stream's id.
    pub stream: u64,
    /// The number of its first command of interest.
    pub first: u64,
    /// The commands of interest have no record up to this one.
    pub after: Lsn,
    /// The stream has no record after this one.
    pub end: Lsn,
    /// The answer, or the reason why the log cannot give one.
    pub result: OnceLock<Result<Outcome, String>>,
}

/// What the log holds of a stream.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct Outcome {
    /// The commands before this number have run, and the later ones have left no record.
    pub next: u64,
    /// The replies that were logged, by command number.
    pub replies: BTreeMap<u64, Vec<u8>>,
    bytes: usize,
}

/// The lookups that wait for a pass. Dropping a lookup cancels it.
#[derive(Default)]
pub struct Lookups {
    waiting: Mutex<Vec<Weak<Lookup>>>,
    has_waiting: AtomicBool,
}

impl Replica {
    /// Requests a lookup. The workers are woken when its result is set.
    pub fn look_up(&self, lookup: &Arc<Lookup>) {
        lock(&self.lookups.waiting).push(Arc::downgrade(lookup));
        self.lookups.has_waiting.store(true, SeqCst);
        self.host.wake_peers();
    }
}

impl Outcome {
    fn add(&mut self, Completion { number, mut replies, .. }: Completion<'_>, first: u64) {
        self.next = self.next.max(number.saturating_add(1));
        while let Ok((number, reply)) = take_reply(&mut replies) {
            if number >= first && self.bytes + reply.len() <= OUTCOME_BYTES_MAX {
                self.bytes += reply.len();
                self.replies.insert(number, reply.to_vec());
            }
        }
    }
}

/// One pass over the log.
pub(crate) struct Pass<D: Disk> {
    /// Created once the log has all the records.
    reader: Option<TailReader<D>>,
    end: Lsn,
    /// By stream. A repeated question about a stream waits for the next pass.
    lookups: BTreeMap<u64, (Weak<Lookup>, u64, Outcome)>,
}

impl<D: Disk> Pass<D> {
    /// Continues the current pass or starts the next. Call it again soon unless it leaves `None`.
    pub(crate) fn step(pass: &mut Option<Pass<D>>, replica: &Replica, disk: &D) {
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
        if pass.is_none() && replica.lookups.has_waiting.swap(false, SeqCst) {
            *pass = Some(Pass::begin(&replica.lookups));
        }
    }

    fn begin(waiting: &Lookups) -> Pass<D> {
        let mut pass = Pass { reader: None, end: Lsn::ZERO, lookups: BTreeMap::new() };
        lock(&waiting.waiting).retain(|weak| {
            let Some(lookup) = weak.upgrade() else { return false };
            if pass.lookups.contains_key(&lookup.stream) {
                waiting.has_waiting.store(true, SeqCst);
                return true;
            }
            pass.end = pass.end.max(lookup.end);
            pass.lookups.insert(lookup.stream, (weak.clone(), lookup.first, Outcome::default()));
            false
        });
        pass
    }

    /// Reads the next part of the log. Returns whether the pass is complete.
    fn read(&mut self, replica: &Replica, disk: &D) -> Result<bool, String> {
        if self.lookups.is_empty() {
            return Ok(true);
        }
        let Some(written) = replica.log.written_end().filter(|it| it.lsn >= self.end) else {
            return Ok(false);
        };
        let reader = match &mut self.reader {
            Some(reader) => reader,
            None => {
                let after = self.start(&written);
                if after == self.end {
                    return Ok(true);
                }
                let mut reader =
                    TailReader::new(disk.clone(), replica.replication.identity(), stream());
                reader.seek(&written, after).map_err(|error| error.to_string())?;
                self.reader.insert(reader)
            }
        };
        let mut is_intact = true;
        let read = reader.read(&written, self.end, STEP_BYTES, |run| {
            is_intact &= for_each_completion(&run, |completion| {
                if let Some((_, first, outcome)) = self.lookups.get_mut(&completion.stream) {
                    outcome.add(completion, *first);
                }
            })
            .is_some();
        });
        read.map_err(|error| error.to_string())?;
        if is_intact { Ok(reader.after() >= self.end) } else { Err("a record is malformed".into()) }
    }

    /// Fails the lookups whose records have left the log, and returns the record after which the others start.
    fn start(&self, written: &WrittenEnd) -> Lsn {
        let mut start = self.end;
        for lookup in self.lookups.values().filter_map(|(lookup, ..)| lookup.upgrade()) {
            if lookup.after >= lookup.end {
                continue;
            }
            if lookup.after.next() < written.floor.lsn {
                let gone = format!("the records after {} have left the log", lookup.after);
                _ = lookup.result.set(Err(gone));
            } else {
                start = start.min(lookup.after);
            }
        }
        start
    }
}

/// Visits the completions in a run. Returns `None` if the run is malformed.
pub(crate) fn for_each_completion(
    run: &Run<'_>,
    mut visit: impl FnMut(Completion<'_>),
) -> Option<()> {
    for record in run.records() {
        let mut effects = record.ok()?.effects;
        while !effects.is_empty() {
            Effect::decode(&mut effects).ok()?.completion().into_iter().for_each(&mut visit);
        }
    }
    Some(())
}
