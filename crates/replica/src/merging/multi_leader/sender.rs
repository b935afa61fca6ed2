//! The WAL sender: reads the log for one peer, and falls back to a state transfer.

use std::sync::atomic::Ordering::Relaxed;

use thiserror::Error;
use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Dot, Hlc, Lsn, Shards, VersionVector};
use trefoil_log::{Disk, TailError, TailRead, TailReader, WrittenEnd};
use trefoil_replication::multi_leader::{LogFilter, Refusal, SenderView, TransferPlan};
use trefoil_store::crdt::clock_of_bytes;
use trefoil_store::record::DecodeError;
use trefoil_store::txn::{KeyRequest, OutgoingSample};
use trefoil_wire::peer::Subscribe;

use super::recent::RecentRecords;
use super::start_search::StartSearch;
use super::state_transfer::{Sent, StateTransfer, served};
use crate::replica::Replica;
use crate::storage::data_dir::stream;
use crate::sync::lock;

/// Bytes of log read per step.
pub(super) const READ_MAX: u64 = 256 << 10;
/// Bytes of state sampled per step.
const BATCH_LEN: usize = 32 << 10;
/// Bytes of a large value per step, when a peer corrects its key.
const PIECE_LEN: usize = 64 << 10;
/// The part of [`READ_MAX`] that opening an earlier segment counts for.
const REWIND_BYTES: u64 = 4 << 10;
/// The log must exceed the state by this many bytes to justify a transfer.
const STATE_LEN_MIN: f64 = 64e6;

/// Produces the records for one outbound link.
pub struct WalSender<D: Disk> {
    disk: D,
    filter: LogFilter,
    /// The subscribed shards, and those that the receiver is importing.
    shards: Shards,
    takes: Shards,
    reader: TailReader<D>,
    /// The last record that was filtered, while the link takes its records from memory. The reader
    /// then has no position.
    in_memory: Option<Lsn>,
    /// Whether the reader has been given a position.
    is_positioned: bool,
    /// The search for a starting point, if the receiver's position is not in the index.
    search: Option<StartSearch>,
    has_more: bool,
    /// A running transfer, which pauses the log stream.
    state: Option<StateTransfer>,
    batch_len: usize,
    /// The log after this record must be retained until the receiver has caught up.
    needed: Option<Lsn>,
    /// The newest progress report when the log last failed to reach back far enough.
    report_when_gone: Option<Lsn>,
    /// The keys that the receiver has requested.
    wanted: Option<KeyRequest>,
    /// Their state. The log stream pauses at its record until all of it is sent.
    sample: Option<OutgoingSample>,
}

/// The limits on what a sender may read.
#[derive(Clone, Copy, Debug)]
pub struct LogBounds<'e> {
    /// The end of the log's files.
    pub written: &'e WrittenEnd,
    /// The newest record that may be sent.
    pub up_to: Lsn,
    /// The newest record that no crash or failover can lose.
    pub durable: Lsn,
}

impl<D: Disk> WalSender<D> {
    /// Accepts a subscription.
    ///
    /// # Errors
    /// It is malformed, or either end has lost data.
    pub fn new(
        replica: &Replica,
        disk: D,
        listen: &Subscribe<'_>,
    ) -> Result<WalSender<D>, Refusal> {
        let mut theirs = clock_of_bytes(listen.clock).map_err(|_| Refusal::InvalidClock)?;
        let merging = &replica.merging;
        let (map, peer) = (merging.map(), listen.region);
        if replica.has_lost_own_writes(&theirs) {
            // The local version vector covers those writes, so a state transfer would hide the gap.
            merging.is_rolled_back.store(true, Relaxed);
            return Err(Refusal::SenderLostData);
        }
        merging.merger().orphans.on_subscriber_clock(peer, theirs.clone());
        merging.compare_members(&mut merging.merger(), peer, listen.origin, listen.names.into());
        let (shards, takes) = (Shards::of_bits(listen.shards), Shards::of_bits(listen.acquiring));
        let view = SenderView {
            clock: &replica.keyspace.clock(),
            acknowledged: &replica.keyspace.held_by_all(Shards::of_bits(listen.serves)),
            is_sharded: map.copies().is_some(),
            is_state_smaller: is_state_smaller(replica, &theirs, shards.without(takes)),
        };
        let transfer = view.on_subscribe(listen, &theirs)?;
        if is_planted(Defect::ResumesTooLate) {
            for end in theirs.clone().ends().filter(|end| end.origin.region() == map.own()) {
                theirs.advance(Dot { stamp: Hlc::from_millis(end.stamp.millis() + 100), ..end });
            }
        }
        // A simulation has little data. Samples cannot be tiny, because most stripes are empty.
        let shift = replica.replication.transfer_shift.load(Relaxed);
        let mut filter = LogFilter::new(listen.origin, listen.relays, theirs);
        filter.relay_retired(map.retired_in(listen.names));
        let mut sender = WalSender {
            filter: if view.is_sharded { filter.within(shards) } else { filter },
            shards,
            takes,
            reader: reader(replica, &disk),
            disk,
            in_memory: None,
            is_positioned: false,
            search: None,
            has_more: true,
            state: None,
            batch_len: BATCH_LEN >> shift.min(2),
            needed: None,
            report_when_gone: None,
            wanted: None,
            sample: None,
        };
        if let Some(plan) = transfer {
            sender.begin_transfer(replica, plan);
        }
        Ok(sender)
    }

    /// Appends the next records or state to `out`.
    ///
    /// # Errors
    /// The log can't be read.
    pub(super) fn poll(
        &mut self,
        replica: &Replica,
        (mut bounds, recent): (LogBounds<'_>, &mut RecentRecords),
        out: &mut Vec<u8>,
    ) -> Result<(), SendError> {
        let merging = &replica.merging;
        if let Some(request) = self.wanted.as_ref().filter(|_| self.sent() > Lsn::ZERO)
            && let Some(sample) = merging.sample_keys(replica, request, piece_len(replica))
        {
            self.sample = Some(sample);
            self.wanted = None;
        }
        if let Some(sample) = &self.sample {
            bounds.up_to = bounds.up_to.min(sample.lsn);
        }
        self.poll_stream(replica, (bounds, recent), out)?;
        if cfg!(debug_assertions) {
            self.filter.validate();
        }
        self.poll_sample(out);
        Ok(())
    }

    /// Appends the next note of the sample, once the stream has reached its record.
    fn poll_sample(&mut self, out: &mut Vec<u8>) {
        let sent = self.sent();
        let Some(sample) = &mut self.sample else { return };
        if sent == Lsn::ZERO {
            // A state transfer has begun, which gives the receiver later records.
            self.sample = None;
            self.has_more = true;
        } else if sample.lsn <= sent {
            self.filter.flush_dots(out);
            if !sample.encode_next(out) {
                self.sample = None;
            }
            self.has_more = true;
        }
    }

    /// Appends the dots of skipped records. Every message must end with them.
    pub fn flush_dots(&mut self, out: &mut Vec<u8>) {
        self.filter.flush_dots(out);
    }

    /// Stops relaying for all but these members.
    pub fn relay(&mut self, regions: u64) {
        self.filter.relay(regions);
    }

    /// Queues a request for the state of keys, in place of any earlier one.
    pub fn want_keys(&mut self, request: KeyRequest) {
        self.wanted = Some(request);
        self.has_more = true;
    }

    fn poll_stream(
        &mut self,
        replica: &Replica,
        (bounds, recent): (LogBounds<'_>, &mut RecentRecords),
        out: &mut Vec<u8>,
    ) -> Result<(), SendError> {
        let Some(state) = &mut self.state else {
            let read = self.read(replica, (bounds, recent), out);
            if let Err(SendError::Read(error)) = &read {
                replica.on_log_error(error);
            }
            let is_gone = matches!(read, Err(SendError::Read(TailError::Gone { .. })));
            if is_gone && self.filter.abandon_hints() {
                self.restart_reader(replica);
                return Ok(());
            }
            if is_gone {
                let merging = &replica.merging;
                // The stream continues from a report, and the log may have none left. Until there
                // is a new one, a second transfer would end like the first.
                merging.merger().stability.repeat_report();
                let newest = replica.keyspace.stood_before(0).unwrap_or_default();
                if self.report_when_gone.replace(newest) == Some(newest) {
                    self.has_more = false;
                    return Ok(());
                }
            }
            let needs_state = if is_gone { self.shards } else { self.filter.needs_state() };
            if !needs_state.is_empty() {
                // If those shards were dropped, only a full transfer gets the stream past them.
                let is_here = !needs_state.among(served(replica)).is_empty();
                let shards = if is_here { needs_state } else { self.shards };
                self.begin_transfer(replica, TransferPlan { shards, new: self.takes });
                return Ok(());
            }
            out.extend(self.filter.take_report(bounds.durable).into_iter().flatten());
            return read;
        };
        match state.read(replica, bounds.durable, out) {
            Sent::Part => self.has_more = true,
            Sent::Nothing => {
                self.has_more = false;
                replica.log.want_sync();
            }
            Sent::All => {
                self.filter.restart_from(state.clock());
                self.state = None;
                self.restart_reader(replica);
            }
        }
        Ok(())
    }

    fn restart_reader(&mut self, replica: &Replica) {
        self.reader = reader(replica, &self.disk);
        self.in_memory = None;
        self.is_positioned = false;
        self.search = None;
        self.has_more = true;
    }

    fn begin_transfer(&mut self, replica: &Replica, plan: TransferPlan) {
        let state = StateTransfer::new(replica, plan, self.batch_len);
        // The transfer also covers whatever the filter has read but not sent.
        self.filter.restart_from(&VersionVector::default());
        let mut receiver_clock = self.filter.receiver_clock().clone();
        receiver_clock.join(state.clock());
        self.needed =
            replica.keyspace.reached_by(&receiver_clock, self.shards).map(|lsn| Lsn(lsn.0 - 1));
        self.state = Some(state);
        self.has_more = true;
    }

    fn read(
        &mut self,
        replica: &Replica,
        (bounds, recent): (LogBounds<'_>, &mut RecentRecords),
        out: &mut Vec<u8>,
    ) -> Result<(), SendError> {
        let LogBounds { written, up_to, .. } = bounds;
        if written.lsn == Lsn::ZERO || up_to == Lsn::ZERO {
            self.has_more = false;
            return Ok(());
        }
        if !self.filter.has_started() && !self.find_start(replica, bounds, out)? {
            return Ok(());
        }
        self.skip(replica, bounds);
        let (up_to, start) = (up_to.min(written.lsn), out.len());
        let has_room = |out: &Vec<u8>| ((out.len() - start) as u64) < READ_MAX;
        while let after = self.after()
            && after < up_to
            && has_room(out)
            && let Some(last) = recent.send(&mut self.filter, (after, up_to), out)?
        {
            self.leave_log(replica, last);
        }
        self.has_more = self.after() < up_to;
        if self.has_more && out.len() == start {
            if let Some(after) = self.in_memory {
                self.reader.seek(written, after)?;
                self.in_memory = None;
            }
            self.has_more = self.filter_records(written, up_to, READ_MAX, out)?.more;
        }
        self.needed.take_if(|_| !self.has_more);
        Ok(())
    }

    /// Looks for a progress report before which the receiver lacks nothing, for one step. Returns
    /// whether the stream has started there.
    fn find_start(
        &mut self,
        replica: &Replica,
        LogBounds { written, up_to, .. }: LogBounds<'_>,
        out: &mut Vec<u8>,
    ) -> Result<bool, SendError> {
        if !self.is_positioned && !self.resume(replica, written) {
            self.step_back(written)?;
        }
        self.is_positioned = true;
        self.has_more = true;
        let mut bytes = 0;
        while self.has_more && bytes < READ_MAX {
            let end = self.search.as_ref().map_or(up_to, |search| search.end().min(up_to));
            // One run at a time, because nothing after an unsuitable report is of use.
            let read = self.filter_records(written, end, 1, out)?;
            if self.filter.has_started() {
                self.search = None;
                return Ok(true);
            }
            bytes += read.bytes;
            if self.filter.take_rewind() || !read.more {
                self.has_more = self.step_back(written)?;
                bytes += REWIND_BYTES;
            } else if read.runs == 0 {
                // The reader has reached its own limit.
                break;
            }
        }
        Ok(false)
    }

    fn filter_records(
        &mut self,
        written: &WrittenEnd,
        up_to: Lsn,
        bytes_max: u64,
        out: &mut Vec<u8>,
    ) -> Result<TailRead, SendError> {
        let (mut damage, filter) = (None, &mut self.filter);
        let read = self.reader.read(written, up_to, bytes_max, |run| {
            for record in run.records() {
                let result = record
                    .map_err(|error| SendError::Frame(error.into()))
                    .inspect(|it| debug_assert!(it.lsn <= up_to, "no record is sent too early"))
                    .and_then(|it| Ok(filter.on_record((it.lsn, it.hlc), it.effects, out)?));
                damage = damage.take().or(result.err());
            }
        });
        match damage {
            Some(damage) => Err(damage),
            None => Ok(read?),
        }
    }

    /// Continues after `after` without the reader, which closes its segment.
    fn leave_log(&mut self, replica: &Replica, after: Lsn) {
        if self.in_memory.replace(after).is_none() {
            self.reader = reader(replica, &self.disk);
        }
    }

    /// Moves to the end of the log if only the dots of the remaining records are needed.
    fn skip(&mut self, replica: &Replica, LogBounds { written, up_to, .. }: LogBounds<'_>) {
        let after = self.after();
        if up_to < written.lsn || written.lsn <= after {
            return;
        }
        let dots = lock(&replica.merging.remote_run).dots(after, written.lsn);
        if dots.is_some_and(|dots| self.filter.skip_remote(&dots)) {
            self.leave_log(replica, written.lsn);
        }
    }

    /// Seeks to the receiver's position, if it is known. The filter rewinds if that is too late.
    fn resume(&mut self, replica: &Replica, written: &WrittenEnd) -> bool {
        let reached = replica.keyspace.reached_by(self.filter.receiver_clock(), self.shards);
        reached.is_some_and(|lsn| self.reader.seek(written, Lsn(lsn.0 - 1)).is_ok())
    }

    /// Seeks to the last segment, and then to each earlier one. Returns false if there is none.
    fn step_back(&mut self, written: &WrittenEnd) -> Result<bool, TailError> {
        if let Some(search) = &mut self.search {
            return search.step_back(&mut self.reader, written);
        }
        self.search = Some(StartSearch::begin(&mut self.reader, written)?);
        Ok(true)
    }

    /// Whether another poll would make progress now.
    #[must_use]
    pub fn has_more(&self) -> bool {
        self.has_more
    }

    /// Whether the last poll reached the end of the log.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        !self.has_more && self.sent() > Lsn::ZERO
    }

    /// The shards of the running transfer, if it serves only the receiver's import.
    #[must_use]
    pub fn imported_shards(&self) -> Option<Shards> {
        let data = self.state.as_ref()?.shards().among(Shards::DATA);
        (!data.is_empty() && self.takes.includes(data)).then_some(data)
    }

    /// The subscribed shards.
    #[must_use]
    pub fn shards(&self) -> Shards {
        self.shards
    }

    /// The socket is full, so no poll is due until it drains.
    pub fn on_backpressure(&mut self) {
        self.has_more = false;
    }

    /// Whether a progress report is waiting for a sync.
    #[must_use]
    pub fn has_pending_report(&self) -> bool {
        self.filter.has_pending_report()
    }

    /// The last record read.
    #[must_use]
    pub fn after(&self) -> Lsn {
        self.in_memory.unwrap_or_else(|| self.reader.after())
    }

    /// The last record sent; 0 until the log stream starts, and during a state transfer.
    #[must_use]
    pub fn sent(&self) -> Lsn {
        let reads = self.state.is_none() && self.filter.has_started();
        if reads { self.after() } else { Lsn::ZERO }
    }

    /// The record after which the log must be retained, regardless of size limits.
    #[must_use]
    pub fn needed(&self) -> Option<Lsn> {
        self.needed
    }
}

/// A simulation has only small values, so it cuts them into tiny pieces.
fn piece_len(replica: &Replica) -> usize {
    PIECE_LEN >> replica.replication.transfer_shift.load(Relaxed)
}

fn reader<D: Disk>(replica: &Replica, disk: &D) -> TailReader<D> {
    TailReader::new(disk.clone(), replica.replication.identity(), stream())
}

/// Estimates whether the state is much smaller than the log that the receiver lacks.
fn is_state_smaller(replica: &Replica, receiver_clock: &VersionVector, shards: Shards) -> bool {
    let log = replica.log.state();
    let [records, bytes] =
        [log.end.0 - log.floor.0, log.end_bytes - log.floor_bytes].map(|number| number as f64);
    let reached =
        replica.keyspace.reached_by(receiver_clock, shards).map_or(log.floor.0, |lsn| lsn.0);
    let lacks = log.end.0.saturating_sub(reached) as f64;
    lacks / records.max(1.0) * bytes > STATE_LEN_MIN + 2.0 * replica.keyspace.memory() as f64
}

/// Why a sender can't continue.
#[derive(Debug, Error)]
pub enum SendError {
    /// A segment can't be read.
    #[error("cannot read the write-ahead log: {0}")]
    Read(#[from] TailError),
    /// A frame does not divide into records.
    #[error("cannot read the write-ahead log: {0}")]
    Frame(Box<dyn std::error::Error>),
    /// A record's effects are malformed.
    #[error("cannot read the write-ahead log: {0}")]
    Record(#[from] DecodeError),
    /// The link in the other direction has timed out.
    #[error("no message has arrived within repl-timeout")]
    Timeout,
}
