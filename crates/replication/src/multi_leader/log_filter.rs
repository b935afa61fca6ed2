//! Selects the parts of the local log that one peer receives.
//!
//! Log records go in, in order, and encoded notes come out:
//!
//! | Note | Meaning |
//! |---|---|
//! | first progress report | the sender's origin and version vector where the stream starts |
//! | later progress reports | input to causal stability, sent once they are durable |
//! | record without a clock | a local write, which depends on everything sent before it |
//! | record with a clock | a remote write, relayed because the receiver can't reach its writer |
//! | dot alone | a dependency of later records, which the receiver gets elsewhere |
//!
//! Invariants: the output keeps log order, which is a causal order. It starts at a progress report
//! before which the receiver lacks nothing. A record is one note, with all its subscribed shards.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Dot, Hlc, Lsn, Origin, RegionId, SHARDS, ShardId, Shards, VersionVector};
use trefoil_store::crdt::{ShardOwnership, clock_of_bytes, clock_to_bytes};

use trefoil_store::record::{DecodeError, Effect, Note};

use super::framing::{FramedRecords, Part};
use super::split::{effects_within, split_local};

/// The sending side's filter for one link.
#[derive(Clone, PartialEq, Eq)]
pub struct LogFilter {
    /// The receiver's current origin.
    origin: Origin,
    /// A bit for each member whose records are sent in full.
    relayed: u64,
    /// Members that the receiver has retired. Their records are sent in full too.
    retired: Vec<RegionId>,
    /// The subscribed shards; `None` unless the data is sharded.
    shards: Option<Shards>,
    /// The shards stored locally at the current log position.
    stored: Shards,
    /// The part of `stored` that consists of hints.
    hinted: Shards,
    sends_hints: bool,
    /// The records that the receiver had or has been sent. It only grows.
    receiver_clock: VersionVector,
    /// The newest timestamp that the receiver has got otherwise than as a record on this link.
    received_to: Hlc,
    /// The origin of local writes at the current position; `None` until the stream starts.
    local_origin: Option<Origin>,
    /// Skipped records whose dots must precede the next output.
    unsent_dots: VersionVector,
    /// The oldest and the newest progress report that are not durable yet.
    reports: [Option<Report>; 2],
    /// The receiver lacks records from before the first report that was read.
    must_rewind: bool,
    /// Shards that need a state transfer. The output pauses until it is done.
    needs_state: Shards,
}

/// An encoded progress report and its position.
type Report = (Lsn, Vec<u8>);

impl LogFilter {
    /// A filter for a receiver that writes as `origin` and wants the `relayed` members' records.
    #[must_use]
    pub fn new(origin: Origin, relayed: u64, receiver_clock: VersionVector) -> LogFilter {
        LogFilter {
            origin,
            relayed,
            shards: None,
            retired: Vec::new(),
            stored: Shards::NONE,
            hinted: Shards::NONE,
            sends_hints: true,
            received_to: newest(&receiver_clock),
            receiver_clock,
            local_origin: None,
            unsent_dots: VersionVector::default(),
            reports: [None, None],
            must_rewind: false,
            needs_state: Shards::NONE,
        }
    }

    /// Restricts the output to `shards`.
    #[must_use]
    pub fn within(self, shards: Shards) -> LogFilter {
        LogFilter { shards: Some(shards), ..self }
    }

    /// Also relays the records of these retired members, for as long as the link lasts.
    pub fn relay_retired(&mut self, members: Vec<RegionId>) {
        self.retired = members;
    }

    /// Stops relaying for all but these members.
    pub fn relay(&mut self, members: u64) {
        self.relayed &= members;
    }

    /// Resets the filter after a state transfer that gave the receiver `clock`.
    pub fn restart_from(&mut self, clock: &VersionVector) {
        self.receiver_clock.join(clock);
        self.received_to = newest(&self.receiver_clock);
        self.local_origin = None;
        self.unsent_dots = VersionVector::default();
        self.reports = [None, None];
        self.must_rewind = false;
        self.needs_state = Shards::NONE;
    }

    /// The records that the receiver had or has been sent.
    #[must_use]
    pub fn receiver_clock(&self) -> &VersionVector {
        &self.receiver_clock
    }

    /// The shards in which the receiver lacks writes that the log does not contain.
    #[must_use]
    pub fn needs_state(&self) -> Shards {
        self.needs_state
    }

    /// Stops sending hints because the log does not reach back far enough. Returns whether that may
    /// help, in which case the caller reads the log again.
    #[must_use]
    pub fn abandon_hints(&mut self) -> bool {
        let may_abandon =
            self.shards.is_some() && !self.has_started() && self.needs_state.is_empty();
        may_abandon && std::mem::take(&mut self.sends_hints)
    }

    /// Whether a starting point has been found.
    #[must_use]
    pub fn has_started(&self) -> bool {
        self.local_origin.is_some()
    }

    /// Returns and clears the request to read from an earlier position.
    #[must_use]
    pub fn take_rewind(&mut self) -> bool {
        std::mem::take(&mut self.must_rewind)
    }

    /// Filters the next log record into `out`.
    ///
    /// # Errors
    /// The record is malformed.
    pub fn on_record(
        &mut self,
        (lsn, hlc): (Lsn, Hlc),
        effects: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), DecodeError> {
        if effects.is_empty() || self.must_rewind || !self.needs_state.is_empty() {
            return Ok(());
        }
        let mut rest = effects;
        match (Effect::decode(&mut rest)?, self.local_origin) {
            (Effect::Note(Note::Progress { origin, clock, holdings, .. }), local_origin) => {
                self.on_ownership(holdings, clock)?;
                if local_origin.is_none() {
                    self.must_rewind = !self.lacks(&clock_of_bytes(clock)?).is_empty();
                    if self.must_rewind {
                        return Ok(());
                    }
                    out.extend_from_slice(effects);
                }
                self.local_origin = Some(origin);
                let slot = usize::from(self.reports[0].is_some());
                self.reports[slot] = Some((lsn, effects.to_vec()));
            }
            (_, None) | (Effect::Note(Note::State { .. }), _) => {}
            (Effect::Note(Note::Holds { clock }), _) => self.on_transfer(&clock_of_bytes(clock)?),
            (
                Effect::Note(
                    Note::Merged { dot, others, clock, effects }
                    | Note::Kept { dot, others, clock, effects },
                ),
                _,
            ) => self.on_remote((dot, others), clock, effects, out)?,
            (first, Some(origin)) => {
                let dot = Dot { stamp: hlc, origin };
                if let Effect::Note(Note::Spans { shards }) = first
                    && self.try_send_whole(dot, shards, rest, out)?
                {
                    return Ok(());
                }
                split_local(effects, (&first, rest), self.shards.is_some(), |shard, effects| {
                    self.send_local(dot.in_shard(shard), effects, out);
                })?;
            }
        }
        Ok(())
    }

    /// Relays a remote record in the shards in which the receiver needs that.
    fn on_remote(
        &mut self,
        (dot, others): (Dot, Shards),
        clock: &[u8],
        effects: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), DecodeError> {
        let relayed = self.choose_shards(dot.and_in(others), LogFilter::relays);
        if relayed == others.with(dot.origin.shard().into()) {
            self.send(dot, relayed, clock, effects, out);
        } else if !relayed.is_empty() {
            let clock = clock_of_bytes(clock)?.within(relayed.with(Shards::COMMON));
            let effects = effects_within(effects, relayed)?.ok_or(DecodeError::NotAValue)?;
            self.send(dot, relayed, &clock_to_bytes(&clock), &effects, out);
        }
        Ok(())
    }

    /// Sends a local record that spans `shards` as one note. Returns false if it must go in parts.
    fn try_send_whole(
        &mut self,
        dot: Dot,
        shards: Shards,
        effects: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<bool, DecodeError> {
        if shards.len() < 2 || is_planted(Defect::RecordSentInParts) {
            return Ok(false);
        }
        let dots = shards.iter().map(|shard| dot.in_shard(shard));
        let lacked = self.choose_shards(dots, |filter, dot| !filter.receiver_clock.covers(dot));
        if !lacked.is_empty() {
            let Some(effects) = effects_within(effects, lacked)? else { return Ok(false) };
            self.send(dot, lacked, &[], &effects, out);
        }
        Ok(true)
    }

    /// The shards of the subscribed `dots` that are to be sent. The others are only announced.
    fn choose_shards(
        &mut self,
        dots: impl Iterator<Item = Dot>,
        is_sent: impl Fn(&LogFilter, Dot) -> bool,
    ) -> Shards {
        let mut shards = Shards::NONE;
        for dot in dots {
            match self.is_subscribed(dot.origin) {
                true if is_sent(self, dot) => shards = shards.with(dot.origin.shard().into()),
                true => self.unsent_dots.advance(dot),
                false => {}
            }
        }
        shards
    }

    /// Begins to frame the records after `after`, which is this filter's position.
    #[must_use]
    pub fn begin_framing(&self, after: Lsn) -> Option<FramedRecords> {
        Some(FramedRecords::new(after, self.local_origin?, self.shards.is_some()))
    }

    /// Whether [`LogFilter::on_framed`] can take the next records: the receiver has none of the
    /// local ones, and needs none of the remote ones.
    #[must_use]
    pub fn accepts(&self, framed: &FramedRecords) -> bool {
        self.has_started()
            && (framed.origin, framed.is_sharded) == (self.local_origin, self.shards.is_some())
            && framed.first_stamp > self.received_to
            && !framed.remote.ends().any(|end| self.relays(end))
    }

    /// Like [`LogFilter::on_record`] for each of some records that it [accepts](Self::accepts).
    ///
    /// # Errors
    /// A record is malformed.
    pub fn on_framed(
        &mut self,
        framed: &FramedRecords,
        out: &mut Vec<u8>,
    ) -> Result<(), DecodeError> {
        let mut parts = framed.parts.iter().peekable();
        while let Some(origin) = self.local_origin.filter(|_| self.needs_state.is_empty()) {
            let subscribed = self.subscribed();
            let (mut sent, mut stamps) = (Shards::NONE, [Hlc(0); SHARDS as usize + 1]);
            let mut unsent = 0..0;
            while let Some(part) = parts.next_if(|it| !matches!(it, Part::Other(..))) {
                match *part {
                    Part::Local(shard, stamp, ref bytes) if subscribed.has(shard) => {
                        if unsent.end != bytes.start || self.unsent_dots.ends().len() > 0 {
                            out.extend_from_slice(&framed.bytes[unsent]);
                            self.flush_dots(out);
                            unsent = bytes.clone();
                        }
                        unsent.end = bytes.end;
                        sent = sent.with(shard.into());
                        stamps[shard.0 as usize] = stamp;
                    }
                    Part::Remote(ref dots) => {
                        let dots = dots.ends().filter(|end| subscribed.has(end.origin.shard()));
                        dots.for_each(|end| self.unsent_dots.advance(end));
                    }
                    _ => {}
                }
            }
            out.extend_from_slice(&framed.bytes[unsent]);
            for shard in sent.iter() {
                let stamp = stamps[shard.0 as usize];
                self.receiver_clock.advance(Dot { stamp, origin: origin.in_shard(shard) });
            }
            let Some(Part::Other(at, effects)) = parts.next() else { break };
            self.on_record(*at, &framed.bytes[effects.clone()], out)?;
        }
        Ok(())
    }

    /// Skips a run of remote records that ends in `dots`. Returns false if one must be relayed.
    #[must_use]
    pub fn skip_remote(&mut self, dots: &VersionVector) -> bool {
        let dots = dots.within(self.subscribed());
        let skips = self.has_started()
            && self.needs_state.is_empty()
            && !dots.ends().any(|end| self.relays(end));
        if skips {
            self.unsent_dots.join(&dots);
        }
        skips
    }

    fn relays(&self, dot: Dot) -> bool {
        self.wants(dot.origin) && !self.is_receiver(dot.origin) && !self.receiver_clock.covers(dot)
    }

    /// Follows a change in the locally stored shards.
    fn on_ownership(&mut self, holdings: ShardOwnership, clock: &[u8]) -> Result<(), DecodeError> {
        let hinted = if self.sends_hints { holdings.keeps } else { Shards::NONE };
        self.hinted = hinted;
        let stored = holdings.serves.with(hinted).with(Shards::COMMON);
        let new = stored.without(std::mem::replace(&mut self.stored, stored));
        if self.has_started() && !new.is_empty() {
            // Later writes depend on the imported state, which this link has not carried.
            let clock = clock_of_bytes(clock)?.within(new);
            self.needs_state = self.lacks(&clock).without(hinted);
            self.unsent_dots.join(&clock.within(self.shards.unwrap_or_default()));
        }
        Ok(())
    }

    /// Follows an inbound state transfer, whose writes can't be sent on as records.
    fn on_transfer(&mut self, clock: &VersionVector) {
        let lacks = self.lacks(clock);
        self.needs_state = lacks.without(self.hinted);
        if !lacks.is_empty() {
            // Hints have no state to transfer, so the receiver must get it from a replica.
            self.stored = self.stored.without(std::mem::take(&mut self.hinted));
            self.sends_hints = false;
        }
        self.unsent_dots.join(&clock.within(self.subscribed()));
    }

    fn send_local(&mut self, dot: Dot, effects: &[u8], out: &mut Vec<u8>) {
        let lacked =
            self.choose_shards([dot].into_iter(), |filter, dot| !filter.receiver_clock.covers(dot));
        if !lacked.is_empty() {
            self.send(dot, lacked, &[], effects, out);
        }
    }

    /// Sends the record that has the timestamp and the writer of `dot`, in `shards`.
    fn send(&mut self, dot: Dot, shards: Shards, clock: &[u8], effects: &[u8], out: &mut Vec<u8>) {
        let (dot, others) = dot.split(shards);
        debug_assert!(
            self.has_started() && self.needs_state.is_empty(),
            "no record overtakes the report or the state that it depends on"
        );
        debug_assert!(!self.receiver_clock.covers(dot), "an origin's records go once, in order");
        self.flush_dots(out);
        dot.and_in(others).for_each(|dot| self.receiver_clock.advance(dot));
        Note::Merged { dot, others, clock, effects }.encode(out);
    }

    /// Emits the dots of skipped records, on which later output may depend.
    pub fn flush_dots(&mut self, out: &mut Vec<u8>) {
        self.unsent_dots.ends().for_each(|dot| Note::encode_merged(out, dot, &[], &[]));
        self.unsent_dots.clear();
    }

    /// Takes the newest progress report at or before `durable`, if there is one.
    pub fn take_report(&mut self, durable: Lsn) -> Option<Vec<u8>> {
        let [oldest, newest] = &mut self.reports;
        let is_durable = |report: &mut Report| report.0 <= durable;
        let taken = newest.take_if(is_durable).or_else(|| oldest.take_if(is_durable));
        if oldest.as_mut().is_none_or(is_durable) {
            *oldest = newest.take();
        }
        taken.map(|(_, report)| report)
    }

    /// Panics if an invariant does not hold; for tests and simulations.
    pub fn validate(&self) {
        let [oldest, newest] = &self.reports;
        assert!(
            newest.is_none() || (oldest.is_some() && oldest < newest),
            "reports are in log order"
        );
        assert!(self.has_started() || oldest.is_none(), "no report precedes the start");
        assert!(!(self.has_started() && self.must_rewind), "a started stream never rewinds");
        assert!(self.stored.includes(self.hinted), "hinted shards are stored");
    }

    /// Whether a progress report is waiting to become durable.
    #[must_use]
    pub fn has_pending_report(&self) -> bool {
        self.reports[0].is_some()
    }

    fn wants(&self, origin: Origin) -> bool {
        self.relayed & super::mask_bit(origin.region()) != 0
            || self.retired.contains(&origin.region())
    }

    fn is_receiver(&self, origin: Origin) -> bool {
        origin.in_shard(ShardId(0)) == self.origin
    }

    /// The shards whose records and dots are sent at the current position.
    fn subscribed(&self) -> Shards {
        self.shards.map_or(Shards::ALL, |shards| shards.among(self.stored))
    }

    fn is_subscribed(&self, origin: Origin) -> bool {
        self.shards.is_none_or(|shards| shards.among(self.stored).has(origin.shard()))
    }

    /// Returns the subscribed shards in which the receiver lacks records covered by `clock`.
    fn lacks(&self, clock: &VersionVector) -> Shards {
        let is_wanted =
            |origin| self.is_subscribed(origin) && !self.is_receiver(origin) && self.wants(origin);
        let lacks =
            clock.ends().filter(|end| is_wanted(end.origin) && !self.receiver_clock.covers(*end));
        // Unsharded data is transferred as a whole.
        let of = |origin: Origin| self.shards.map_or(Shards::ALL, |_| origin.shard().into());
        lacks.fold(Shards::NONE, |all, end| all.with(of(end.origin)))
    }
}

fn newest(clock: &VersionVector) -> Hlc {
    clock.ends().map(|end| end.stamp).max().unwrap_or_default()
}

#[cfg(test)]
mod tests;
