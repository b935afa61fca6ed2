//! Tells the leader of another region what is written here: from the log, from where he stands, or all that there is.

use std::collections::VecDeque;

use thiserror::Error;
use trefoil_clock::{Dot, Hlc, Lsn, ShardId, Shards, VersionVector};
use trefoil_log::{Disk, TailError, TailReader, WrittenEnd};
use trefoil_store::crdt::clock_of_bytes;
use trefoil_store::key::STRIPES;
use trefoil_store::record::codec::TABLES;
use trefoil_store::txn::tell_digest;
use trefoil_wire::peer::Listen;

use super::Teller;
use super::merging::begins;
use super::state::{StateTeller, Told, served};
use super::verify::ASKED_MAX;
use crate::data_dir::stream;
use crate::replica::Replica;
use crate::sync::lock;

/// Bytes of log that are looked at before others have their turn.
const READ_MAX: u64 = 1 << 20;
/// Bytes of a state that are sampled at once, about.
const BATCH_LEN: usize = 32 << 10;
/// Fewer records are sooner read than skipped.
const SKIPPED_MIN: u64 = 64;
/// Before this time the last segment of the log begins.
const LAST_SEGMENT: Hlc = Hlc(u64::MAX);
/// So much more log, at least, is worth telling all that there is instead.
const STATE_LEN_MIN: f64 = 64e6;

/// See the module.
pub struct Speaker<D: Disk> {
    disk: D,
    teller: Teller,
    /// What lies with both.
    shards: Shards,
    /// What of that is yet on its way to the listener.
    takes: Shards,
    reader: TailReader<D>,
    /// When the first record was made from which on the log is read. None: nothing was read yet.
    began: Option<Hlc>,
    has_more: bool,
    /// All that there is is told first.
    state: Option<StateTeller>,
    batch_len: usize,
    skipped_min: u64,
    /// The log is needed behind this record until the listener has caught up.
    needed: Option<Lsn>,
    /// Stripes that the listener wants to compare.
    compared: VecDeque<(u8, u16)>,
}

/// The refusal that a receiver gets, and recognizes, if it lacks records that it once had.
pub(super) const LOST_DATA: &str = "this node has lost data that it had written or acknowledged; \
    restore its disk, or add it again under a new name (see docs/regions.md)";

/// How far the log has come.
#[derive(Clone, Copy, Debug)]
pub struct Ends<'e> {
    /// It can be read up to here.
    pub written: &'e WrittenEnd,
    /// Records up to this one may be told.
    pub up_to: Lsn,
    /// No record up to this one is ever lost.
    pub kept: Lsn,
}

impl<D: Disk> Speaker<D> {
    /// For somebody who listens.
    ///
    /// # Errors
    /// He can't be told anything: why, for people.
    pub fn new(node: &Replica, disk: D, listen: &Listen<'_>) -> Result<Speaker<D>, &'static str> {
        let holds = clock_of_bytes(listen.clock)
            .map_err(|_| "the receiver sent an invalid version vector")?;
        let regions = node.regions.as_ref().expect("a node of several regions");
        regions.on_listens(listen);
        let (shards, takes) = (Shards::of_bits(listen.shards), Shards::of_bits(listen.takes));
        let serves = Shards::of_bits(listen.serves);
        // Of its own epoch more may have come since it said what it holds.
        let is_reused = |end: Dot| {
            let (origin, its) = (end.origin, listen.origin);
            origin.region() == its.region() && origin.epoch() > its.epoch()
        };
        if node.keyspace.clock_within(serves).ends().any(is_reused) {
            // What it writes would be taken for what others have heard of it.
            return Err(LOST_DATA);
        }
        // Whoever has nothing yet has lost nothing.
        let is_new = serves == Shards::COMMON
            || (listen.wants_state && begins(listen.region, &holds, &node.keyspace.clock()));
        let known = node.keyspace.held_by_all(serves);
        if !is_new && !holds.includes(&known) {
            // Others rely on it, and take what it writes for written by somebody who knows that.
            return Err(LOST_DATA);
        }
        let wants_state =
            listen.wants_state || is_less_than_log(node, &holds, shards.without(takes));
        // What he takes over and has nothing of.
        let lacks_all = |shard: &ShardId| holds.within((*shard).into()).ends().len() == 0;
        let mut new: Shards = takes.iter().filter(lacks_all).collect();
        let is_divided = regions.map().copies().is_some();
        let is_its = |end: Dot| end.origin.region() == listen.region;
        if is_divided && serves == Shards::COMMON && holds.ends().all(is_its) {
            // Who has no data yet needs what is common to all: next to nothing, and all of the log would have to be read for it.
            new = new.with(Shards::COMMON);
        }
        let teller = Teller::new(listen.origin, listen.relays, holds);
        let mut speaker = Speaker {
            teller: if is_divided { teller.within(shards) } else { teller },
            shards,
            takes,
            reader: reader(node, &disk),
            disk,
            began: None,
            has_more: true,
            state: None,
            batch_len: BATCH_LEN,
            skipped_min: SKIPPED_MIN,
            needed: None,
            compared: VecDeque::new(),
        };
        if wants_state {
            speaker.begin_state(node, shards, if is_new { Shards::ALL } else { takes });
        } else if !new.is_empty() {
            speaker.begin_state(node, new, new);
        }
        Ok(speaker)
    }

    /// A state is sampled in smaller steps, and more can be written in between; the fewest records are skipped. For simulations.
    #[must_use]
    pub fn in_steps_of(mut self, bytes: usize) -> Speaker<D> {
        (self.batch_len, self.skipped_min) = (bytes, 1);
        self.state.iter_mut().for_each(|state| state.batch_len = bytes);
        self
    }

    /// Goes on with what is next. What is to be told goes to `out`.
    ///
    /// # Errors
    /// The log can't be read: why, for people.
    pub fn tell(
        &mut self,
        node: &Replica,
        ends: Ends<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), String> {
        self.tell_next(node, ends, out)?;
        let regions = node.regions.as_ref().expect("a node of several regions");
        while let Some(&(table, stripe)) = self.compared.front() {
            if regions.inside(node, || tell_digest(&node.keyspace, table, stripe, out)).is_none() {
                break;
            }
            self.compared.pop_front();
        }
        Ok(())
    }

    /// Adds what is held here and was not told by itself: to be called behind [`Self::tell`] if anything is said.
    pub fn name(&mut self, out: &mut Vec<u8>) {
        self.teller.name(out);
    }

    /// The listener is to be told the records of these regions only, fewer than before.
    pub fn relay(&mut self, regions: u64) {
        self.teller.relay(regions);
    }

    /// The listener wants to compare these stripes, see [`Message::Compare`].
    ///
    /// [`Message::Compare`]: trefoil_wire::peer::Message::Compare
    pub fn compare(&mut self, stripes: &[u8]) {
        let stripes = stripes.chunks_exact(3).map(|it| (it[0], u16::from_le_bytes([it[1], it[2]])));
        let known = stripes.filter(|&(table, at)| table < TABLES && usize::from(at) < STRIPES);
        self.compared.extend(known.take(ASKED_MAX.saturating_sub(self.compared.len())));
        self.has_more = true;
    }

    fn tell_next(
        &mut self,
        node: &Replica,
        ends: Ends<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), String> {
        let Some(state) = &mut self.state else {
            let read = self.read(node, ends, out);
            let is_gone = matches!(read, Err(Trouble::Gone));
            if is_gone && self.teller.forgoes_kept() {
                (self.reader, self.began) = (reader(node, &self.disk), None);
                self.has_more = true;
                return Ok(());
            }
            let needs_state = if is_gone { self.shards } else { self.teller.needs_state() };
            if !needs_state.is_empty() {
                // Behind what was told of the log until then. Who does not have it any more tells all that he has, to get past that.
                let is_here = !needs_state.among(served(node)).is_empty();
                let shards = if is_here { needs_state } else { self.shards };
                self.begin_state(node, shards, self.takes);
                return Ok(());
            }
            out.extend(self.teller.claim(ends.kept).into_iter().flatten());
            return read.map_err(|trouble| trouble.to_string());
        };
        match state.read(node, ends.kept, out) {
            Told::Part => self.has_more = true,
            Told::Nothing => {
                self.has_more = false;
                node.log.want_sync();
            }
            Told::All => {
                self.teller.goes_on_from(state.clock());
                self.reader = reader(node, &self.disk);
                (self.state, self.began, self.has_more) = (None, None, true);
            }
        }
        Ok(())
    }

    /// All that there is of some shards is to be told instead of the log up to here.
    fn begin_state(&mut self, node: &Replica, shards: Shards, new: Shards) {
        let state = StateTeller::new(node, (shards, new), self.batch_len);
        // What was read of the log and not told is told with that.
        self.teller.goes_on_from(&VersionVector::default());
        let mut holds = self.teller.holds().clone();
        holds.join(state.clock());
        self.needed = node.keyspace.reached_by(&holds, self.shards).map(|lsn| Lsn(lsn.0 - 1));
        (self.state, self.has_more) = (Some(state), true);
    }

    /// Reads on in the log.
    fn read(&mut self, node: &Replica, ends: Ends<'_>, out: &mut Vec<u8>) -> Result<(), Trouble> {
        let Ends { written, up_to, .. } = ends;
        if written.lsn == Lsn::ZERO || up_to == Lsn::ZERO {
            self.has_more = false;
            return Ok(());
        }
        if self.began.is_none() && !self.resume(node, written) {
            self.seek(written, LAST_SEGMENT)?;
        }
        self.skip(node, ends)?;
        let (mut damage, teller) = (None, &mut self.teller);
        let read = self.reader.read(written, up_to, READ_MAX, |run| {
            for record in run.records() {
                let told = record.map_err(|error| error.to_string()).and_then(|record| {
                    let at = (record.lsn, record.hlc);
                    teller.on_record(at, record.effects, out).map_err(|error| error.to_string())
                });
                damage = damage.take().or(told.err());
            }
        });
        if let Some(damage) = damage {
            return Err(Trouble::Other(damage));
        }
        self.has_more = read?.more;
        self.needed.take_if(|_| !self.has_more && self.teller.has_begun());
        if self.teller.begins_again() || !(self.has_more || self.teller.has_begun()) {
            out.clear();
            self.has_more = self.seek(written, self.began.unwrap_or_default())?;
        }
        Ok(())
    }

    /// Goes to the end of the log, if all up to there was merged and has only to be named.
    fn skip(
        &mut self,
        node: &Replica,
        Ends { written, up_to, .. }: Ends<'_>,
    ) -> Result<(), TailError> {
        let after = self.reader.after();
        if up_to < written.lsn || written.lsn.0 < after.0 + self.skipped_min {
            return Ok(());
        }
        let stretch = lock(&node.regions.as_ref().expect("a node of several regions").stretch);
        let skips = stretch.names(after, written.lsn).is_some_and(|names| self.teller.pass(names));
        drop(stretch);
        if skips { self.reader.seek(written, written.lsn) } else { Ok(()) }
    }

    /// Goes to where the listener stands, if that is known. Should he lack something from before all the same, reading begins again.
    fn resume(&mut self, node: &Replica, written: &WrittenEnd) -> bool {
        let reached = node.keyspace.reached_by(self.teller.holds(), self.shards);
        let resumes = reached.is_some_and(|lsn| self.reader.seek(written, Lsn(lsn.0 - 1)).is_ok());
        self.began = resumes.then_some(LAST_SEGMENT);
        resumes
    }

    /// Goes to the segment before. False: this is the first one, and is yet to be written.
    fn seek(&mut self, written: &WrittenEnd, before: Hlc) -> Result<bool, Trouble> {
        let began = self.reader.seek_time(written, before)?;
        Ok(self.began.replace(began) != Some(began))
    }

    /// Whether there is more to be told at once.
    #[must_use]
    pub fn has_more(&self) -> bool {
        self.has_more
    }

    /// Whether the listener was told all that the log had when it was last read.
    #[must_use]
    pub fn is_up_to_date(&self) -> bool {
        !self.has_more && self.compared.is_empty() && self.told() > Lsn::ZERO
    }

    /// Shards that the listener takes over, if he is told all that there is of these now, and of no others.
    #[must_use]
    pub fn copies(&self) -> Option<Shards> {
        let data = self.state.as_ref()?.shards().among(Shards::DATA);
        (!data.is_empty() && self.takes.includes(data)).then_some(data)
    }

    /// What the listener hears of.
    #[must_use]
    pub fn shards(&self) -> Shards {
        self.shards
    }

    /// Whoever listens has enough to do.
    pub fn rest(&mut self) {
        self.has_more = false;
    }

    /// Whether something is to be told once it can't be taken back.
    #[must_use]
    pub fn has_claims(&self) -> bool {
        self.teller.has_claims()
    }

    /// The last record that was read.
    #[must_use]
    pub fn after(&self) -> Lsn {
        self.reader.after()
    }

    /// The last record that the listener has been told of; 0: he is told something else first.
    #[must_use]
    pub fn told(&self) -> Lsn {
        let reads = self.state.is_none() && self.teller.has_begun();
        if reads { self.reader.after() } else { Lsn::ZERO }
    }

    /// The record behind which the log has to be kept, whatever else is.
    #[must_use]
    pub fn needed(&self) -> Option<Lsn> {
        self.needed
    }
}

fn reader<D: Disk>(node: &Replica, disk: &D) -> TailReader<D> {
    TailReader::new(disk.clone(), node.replication.identity(), stream())
}

/// Whether all that there is takes fewer bytes than the records that somebody lacks who holds this.
fn is_less_than_log(node: &Replica, holds: &VersionVector, shards: Shards) -> bool {
    let log = node.log.state();
    let [records, bytes] =
        [log.end.0 - log.floor.0, log.end_bytes - log.floor_bytes].map(|number| number as f64);
    let reached = node.keyspace.reached_by(holds, shards).map_or(log.floor.0, |lsn| lsn.0);
    let lacks = log.end.0.saturating_sub(reached) as f64;
    lacks / records.max(1.0) * bytes > STATE_LEN_MIN + 2.0 * node.keyspace.memory() as f64
}

/// Why the log can't be read from where a region stands.
#[derive(Debug, Error)]
enum Trouble {
    #[error("the requested records are no longer in the log")]
    Gone,
    #[error("cannot read the write-ahead log: {0}")]
    Other(String),
}

impl From<TailError> for Trouble {
    fn from(error: TailError) -> Trouble {
        match error {
            TailError::Gone { .. } => Trouble::Gone,
            other => Trouble::Other(other.to_string()),
        }
    }
}
