//! Causal delivery on one inbound link (Birman, Schiper and Stephenson, 1991).
//!
//! The sender's own records carry no version vector. The receiver reconstructs it from the link's
//! first progress report and the dots received since. A record whose causal context is not yet
//! covered locally blocks the link until other links have delivered the rest.

use trefoil_clock::{Dot, Hlc, RegionId, SHARDS, ShardId, Shards, VersionVector};
use trefoil_store::crdt::{RecordContext, RegionProgress, ShardOwnership, clock_of_bytes};
use trefoil_store::record::{DecodeError, Note};
use trefoil_store::txn::{Fit, Foreign};

use super::subscription::is_newcomer;
use super::{SKEW_MS_MAX, Subscription};

/// A record that the sender has had for this long is no longer expected over another link.
const STALL_MS: u64 = 2_000;

/// What the receiver does with a record or a stripe of state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Merge it now.
    Merge,
    /// Discard it: it is a duplicate, an expired hint, or in a shard that is not stored here.
    Skip,
    /// Retry once its dependencies have arrived.
    AwaitDependencies,
    /// Retry once the local clock has come close to its timestamp.
    AwaitClock,
    /// Start the current shard import again, from this sender.
    RestartImport,
    /// Close the link. The sender has lost records whose CRDT metadata may be gone here.
    SenderLostData,
}

/// The receiving side of one link.
pub struct CausalDelivery {
    /// The sender.
    pub peer: RegionId,
    /// The subscription that opened the link.
    pub subscription: Subscription,
    /// The sender's version vector at the last delivered record, within the subscribed shards.
    /// `None` until the first progress report.
    clock: Option<VersionVector>,
    /// By shard, the causal context of the sender's last record. Only `current` ones are valid.
    contexts: Box<[RecordContext]>,
    /// The shards in which nothing has been delivered since but the sender's own records.
    current: Shards,
    /// The part of `current` whose last record was merged under the same lock as the next will be.
    running: Shards,
    /// The causal context of a relayed record.
    relayed: VersionVector,
    gap: Option<Gap>,
    /// How often the next record has let clients run between two slices of its work.
    pauses: u16,
}

/// A record that has paused this often is merged in one step.
const PAUSES_MAX: u16 = 256;

/// The causal context of a record.
pub struct Context<'c> {
    /// The version vector, including the record.
    pub clock: &'c VersionVector,
    /// Its encoding, unless the record is relayed.
    pub bytes: Option<&'c [u8]>,
    /// The record depends on nothing more than the one before it, which has just been merged.
    pub continues_run: bool,
}

/// A record that the sender has and the receiver lacks.
#[derive(Clone, Copy)]
struct Gap {
    record: Dot,
    /// The newest local record from the same origin; older than `record`.
    local: Hlc,
    since_ms: u64,
}

impl CausalDelivery {
    /// A link on which nothing has arrived.
    #[must_use]
    pub fn new(peer: RegionId, subscription: Subscription) -> CausalDelivery {
        CausalDelivery {
            peer,
            subscription,
            clock: None,
            contexts: (0..=SHARDS).map(|_| RecordContext::default()).collect(),
            current: Shards::NONE,
            running: Shards::NONE,
            relayed: VersionVector::default(),
            gap: None,
            pauses: 0,
        }
    }

    /// The sender's version vector, once the log stream has started.
    #[must_use]
    pub fn sender_clock(&self) -> Option<&VersionVector> {
        self.clock.as_ref()
    }

    /// A progress report arrived. Returns whether it starts the log stream; such a report is not
    /// necessarily durable.
    pub fn on_progress(&mut self, report: &RegionProgress) -> bool {
        let is_first = self.clock.is_none();
        if is_first {
            // The sender's imports may be aborted. It sends their dots when they complete.
            let shards = self.subscription.shards.without(report.holdings.takes);
            self.clock = Some(report.clock.within(shards));
        }
        is_first
    }

    /// A state transfer ended. The log stream restarts with a new progress report.
    pub fn on_transfer_end(&mut self) {
        self.clock = None;
        self.current = Shards::NONE;
        self.end_runs();
    }

    /// Returns the causal context of the next record. `explicit` is empty unless it is relayed.
    ///
    /// # Errors
    /// The log stream has not started, or `explicit` is malformed.
    #[inline]
    pub fn on_record(&mut self, dot: Dot, explicit: &[u8]) -> Result<Context<'_>, DecodeError> {
        let clock = self.clock.as_ref().ok_or(DecodeError::Truncated)?;
        let shard = dot.origin.shard();
        let context = self.contexts.get_mut(shard.0 as usize).ok_or(DecodeError::NotAValue)?;
        if !explicit.is_empty() {
            self.relayed = clock_of_bytes(explicit)?;
            return Ok(Context { clock: &self.relayed, bytes: None, continues_run: false });
        }
        if context.dot() >= Some(dot) {
            self.running = self.running.without(shard.into());
        }
        if !(self.current.has(shard) && context.advance(dot)) {
            context.set(clock, causal_scope(shard), dot);
            self.current = self.current.with(shard.into());
            self.running = self.running.without(shard.into());
        }
        let continues_run = self.running.has(shard);
        Ok(Context { clock: context.clock(), bytes: Some(context.bytes()), continues_run })
    }

    /// Like [`CausalDelivery::on_record`], for a record that also has dots in the `others` shards.
    ///
    /// # Errors
    /// The log stream has not started, or `explicit` is malformed.
    pub fn context_of(
        &self,
        dot: Dot,
        others: Shards,
        explicit: &[u8],
    ) -> Result<VersionVector, DecodeError> {
        let clock = self.clock.as_ref().ok_or(DecodeError::Truncated)?;
        if !explicit.is_empty() {
            return clock_of_bytes(explicit);
        }
        let mut context = clock.within(causal_scope(dot.origin.shard()).with(others));
        dot.and_in(others).for_each(|dot| context.advance(dot));
        Ok(context)
    }

    /// The record was merged or skipped. If it `was_merged` into keys, the next one of its origin
    /// and shard needs no check of its causal context.
    #[inline]
    pub fn on_delivered(&mut self, dot: Dot, was_merged: bool) {
        debug_assert!(self.clock.is_some(), "a progress report precedes a stream's records");
        self.pauses = 0;
        self.clock.iter_mut().for_each(|clock| clock.advance(dot));
        let shard = dot.origin.shard();
        let Some(context) = self.contexts.get(shard.0 as usize) else { return };
        if shard == ShardId(0) {
            self.current = self.current.among(Shards::COMMON);
        }
        if context.dot() != Some(dot) {
            self.current = self.current.without(shard.into());
        }
        let own = if was_merged { Shards::from(shard) } else { Shards::NONE };
        self.running = self.running.without(shard.into()).with(own).among(self.current);
    }

    /// The next record has to be tried again.
    pub fn on_paused(&mut self) {
        self.pauses = self.pauses.saturating_add(1);
    }

    /// Whether the next record may spread its work. Clients could add to that work for ever.
    #[inline]
    #[must_use]
    pub fn may_pause(&self) -> bool {
        self.pauses < PAUSES_MAX
    }

    /// The receiver's state may change otherwise than by this link's records.
    pub fn end_runs(&mut self) {
        self.running = Shards::NONE;
    }

    /// Whether the sender has long had a record in `shards` whose origin makes no progress in the
    /// `local` version vector. Called several times a second.
    pub fn is_stalled(&mut self, shards: Shards, local: &VersionVector, wall_ms: u64) -> bool {
        let Some(theirs) = self.clock.as_ref().map(|clock| clock.within(shards)) else {
            return false;
        };
        let persists =
            |gap: &Gap| local.end(gap.record.origin) == gap.local && theirs.covers(gap.record);
        self.gap = self.gap.filter(persists).or_else(|| {
            let record = theirs.ends().find(|end| !local.covers(*end))?;
            Some(Gap { record, local: local.end(record.origin), since_ms: wall_ms })
        });
        self.gap.is_some_and(|gap| wall_ms.abs_diff(gap.since_ms) > STALL_MS)
    }

    /// Panics if an invariant does not hold; for tests and simulations.
    pub fn validate(&self) {
        let Subscription { shards, serves, takes, .. } = self.subscription;
        assert!(shards.includes(serves.with(takes)), "stored shards are subscribed");
        assert!(self.gap.is_none_or(|gap| gap.local < gap.record.stamp), "a gap is not empty");
    }
}

/// The receiver's state. Lookups are lazy because most records need none of them.
pub struct ReceiverView<'v> {
    /// The link's sender.
    pub sender: RegionId,
    /// The physical part of a stamp that the receiver would take now.
    pub wall_ms: u64,
    /// The local version vector within some shards.
    pub clock: &'v dyn Fn(Shards) -> VersionVector,
    /// The records in some shards that all replicas have acknowledged.
    pub acknowledged: &'v dyn Fn(Shards) -> VersionVector,
    /// The local shards; `None` unless `n` is set.
    pub own_shards: &'v dyn Fn() -> Option<ShardOwnership>,
    /// A peer's shards, if it has announced them.
    pub peer_shards: &'v dyn Fn(RegionId) -> Option<ShardOwnership>,
}

impl ReceiverView<'_> {
    /// Decides on a record. `first` is the note that it starts with, unless it is an ordinary one.
    #[inline]
    #[must_use]
    pub fn check_record(
        &self,
        record: &Foreign<'_>,
        first: Option<&Note<'_>>,
        fit: Fit,
    ) -> Verdict {
        if record.dot.stamp <= fit.held_to {
            return Verdict::Skip;
        }
        if matches!(first, Some(Note::Begins { after }) if fit.held_to > *after) {
            // The writer's disk was rolled back, and it is reusing an origin.
            return Verdict::SenderLostData;
        }
        if !fit.is_only_kept && !fit.knows_held && !self.needs_no_history(record, first) {
            // The writer had not observed some writes whose dots may have been dropped here, so
            // merging would treat them as observed.
            let origin = record.dot.origin;
            let is_replica =
                |it: ShardOwnership| it.serves.has(origin.shard()) || (self.own_shards)().is_none();
            return match (self.peer_shards)(self.sender).is_none_or(is_replica) {
                _ if self.sender == origin.region() => Verdict::SenderLostData,
                true => Verdict::AwaitDependencies,
                false => Verdict::Skip,
            };
        }
        if self.is_in_future(record.dot) {
            return Verdict::AwaitClock;
        }
        if fit.is_ready { Verdict::Merge } else { Verdict::AwaitDependencies }
    }

    /// Whether a record changes no keys, or begins an epoch of a member that has received nothing
    /// yet.
    fn needs_no_history(&self, record: &Foreign<'_>, first: Option<&Note<'_>>) -> bool {
        let origin = record.dot.origin;
        match first {
            Some(Note::Ownership { .. } | Note::Handler { .. } | Note::Catalog { .. }) => true,
            Some(Note::Begins { after }) => {
                let local = (self.clock)(causal_scope(origin.shard()));
                let serves_none =
                    (self.peer_shards)(origin.region()).is_some_and(|it| it.serves.is_empty());
                let mut before = VersionVector::default();
                for end in record.clock.ends() {
                    before.advance(if end == record.dot {
                        Dot { stamp: *after, origin }
                    } else {
                        end
                    });
                }
                is_newcomer(origin.region(), &before, &local)
                    || (serves_none && (self.own_shards)().is_some())
            }
            _ => false,
        }
    }

    /// Decides on a stripe of `shard` sampled at `clock`. `stable` covers the records whose dots
    /// it may lack, and is given if the sender treats the receiver as new to the shard.
    #[must_use]
    pub fn check_state(
        &self,
        shard: ShardId,
        clock: &VersionVector,
        stable: Option<&VersionVector>,
    ) -> Verdict {
        let own = (self.own_shards)();
        if own.is_some_and(|own| !own.merges().has(shard)) {
            return Verdict::Skip;
        }
        let local = (self.clock)(shard.into());
        let is_second_copy = local.ends().len() > 0 && own.is_some_and(|own| own.takes.has(shard));
        if is_second_copy && stable.is_some_and(|it| !local.includes_within(it, shard.into())) {
            // Stable values have no dots, so a missing one could be either new or deleted.
            return Verdict::RestartImport;
        }
        if !clock.includes(&(self.acknowledged)(shard.into())) {
            // A new member sends its state if its log is trimmed before it has received anything.
            // That state cannot be merged, but the one of the next link can.
            let is_its = |end: Dot| end.origin.region() == self.sender;
            let is_new =
                clock.ends().all(is_its) && local.ends().all(|it| !is_its(it) || clock.covers(it));
            return if is_new { Verdict::AwaitDependencies } else { Verdict::SenderLostData };
        }
        if clock.ends().any(|end| self.is_in_future(end)) {
            Verdict::AwaitClock
        } else {
            Verdict::Merge
        }
    }

    fn is_in_future(&self, dot: Dot) -> bool {
        is_in_future(dot, self.wall_ms)
    }
}

/// Whether a record has to wait until [`ReceiverView::wall_ms`] has come close to its timestamp.
#[inline]
#[must_use]
pub fn is_in_future(dot: Dot, wall_ms: u64) -> bool {
    dot.stamp.millis() > wall_ms + SKEW_MS_MAX
}

/// The shards on which a record in `shard` can depend.
fn causal_scope(shard: ShardId) -> Shards {
    Shards::COMMON.with(shard.into())
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Epoch, Origin};

    use super::*;

    #[test]
    fn the_state_of_a_member_that_has_received_nothing_shows_no_loss() {
        let clock = |ends: &[(u32, u64)]| {
            let mut clock = VersionVector::default();
            for &(region, stamp) in ends {
                let origin = Origin::of_region(RegionId(region), Epoch(1));
                clock.advance(Dot { stamp: Hlc(stamp), origin });
            }
            clock
        };
        let view = ReceiverView {
            sender: RegionId(1),
            wall_ms: 0,
            clock: &|_| clock(&[(0, 5), (1, 3)]),
            acknowledged: &|_| clock(&[(0, 5)]),
            own_shards: &|| None,
            peer_shards: &|_| None,
        };
        let verdict = |ends| view.check_state(ShardId(0), &clock(ends), None);
        assert_eq!(verdict(&[(1, 4)]), Verdict::AwaitDependencies);
        assert_eq!(verdict(&[(0, 5), (1, 4)]), Verdict::Merge);
        assert_eq!(verdict(&[(0, 4), (1, 4)]), Verdict::SenderLostData);
        assert_eq!(verdict(&[(1, 2)]), Verdict::SenderLostData);
    }
}
