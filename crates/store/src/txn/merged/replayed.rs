//! Fast paths that rebuild CRDT metadata when a record is replayed, in recovery or on a follower.
//!
//! They defer a write as the leader did when it ran or merged it, so that a write which becomes
//! causally stable later in the log never builds a dot map.

use trefoil_clock::{Dot, Hlc, Shards};

use super::defer::{note, try_defer};
use super::local::observed_in;
use super::plan::Plans;
use super::{Foreign, catch_up};
use crate::crdt::{CrdtState, Folded, NewWrite, OwnedPut, WriteDetails};
use crate::record::{Cause, DecodeError, Effect, Note};
use crate::txn::Txn;

impl Txn<'_> {
    /// Records the metadata of a local record whose effects need no stored values, and no notes
    /// but a deadline or a base. Returns false, having changed nothing, for any other record.
    pub(super) fn replay_plain_local(
        &mut self,
        crdt: &CrdtState,
        stamp: Hlc,
        mut effects: &[u8],
    ) -> Result<bool, DecodeError> {
        let mut rest = effects;
        let mut spans = None;
        while !rest.is_empty() {
            let is_first = rest.len() == effects.len() && spans.is_none();
            match Effect::decode(&mut rest)? {
                Effect::Note(Note::Spans { shards: partitions }) if is_first => {
                    spans = Some(partitions);
                    effects = rest;
                }
                effect if effect.describes_command() && !is_first => {}
                Effect::Note(Note::Deadline { .. } | Note::Base { .. }) => {}
                effect if self.is_plain_and_new(crdt, stamp, &effect) => {}
                _ => return Ok(false),
            }
        }
        spans
            .iter()
            .flat_map(|partitions| partitions.iter())
            .for_each(|it| _ = crdt.name(stamp, it));
        let mut kept_ms = None;
        while !effects.is_empty() {
            let before = effects;
            let effect = Effect::decode(&mut effects)?;
            if let Effect::Note(Note::Deadline { deadline_ms, .. }) = effect {
                kept_ms = Some(deadline_ms);
                continue;
            }
            let key = effect.key().filter(|_| !matches!(effect, Effect::Note(_)));
            let Some((table, key)) = key else { continue };
            let stripe = self.keyspace.key(key).stripe();
            let dot = crdt.name(stamp, crdt.partition_of(stripe));
            let mut keys = crdt.keys(table, stripe);
            let details = WriteDetails { deadline_ms: kept_ms.take(), ..WriteDetails::default() };
            let large = OwnedPut::of_large(&effect);
            let (effect, encoded) = (&effect, &before[..before.len() - effects.len()]);
            if !large.is_some_and(|put| keys.defer_large(key, dot, None, &put))
                && !try_defer(crdt, &mut keys, &NewWrite { dot, key, effect, encoded, details })
            {
                catch_up(crdt, &mut keys, Some(key));
                let observed = details.deadline_ms.map(|_| observed_in(crdt, &keys, stripe));
                let observed = observed.unwrap_or_default();
                keys.known.update(key, |dots| {
                    note(crdt, dots, &Folded { dot, effect, details }, &observed);
                });
            }
        }
        Ok(true)
    }

    /// Records the metadata of a merged record by its plan. Returns false, having changed nothing,
    /// if it needs the full join.
    pub(super) fn replay_remote(&mut self, crdt: &CrdtState, foreign: &Foreign<'_>) -> bool {
        let (&Foreign { dot, others, effects, .. }, mut plans) = (foreign, Plans::default());
        let is_new = crdt.known().end(dot.origin) < dot.stamp;
        let begin = |_: &mut Self| crdt.known().add_merged(dot, others);
        let plan = plans.add(self.keyspace, dot.stamp, effects).filter(|_| is_new);
        plan.is_some_and(|id| {
            self.run_plan(crdt, (&plans.get(&id), &[]), foreign, false, begin).is_ok()
        })
    }

    /// The same for a local record in one partition, which has observed all earlier records.
    pub(super) fn replay_local(&mut self, crdt: &CrdtState, stamp: Hlc, effects: &[u8]) -> bool {
        let (mut rest, mut plans) = (effects, Plans::default());
        if Note::is_spans(effects)
            && !matches!(Effect::decode(&mut rest), Ok(Effect::Note(Note::Spans { shards })) if shards.len() == 1)
        {
            return false;
        }
        let Some(id) = plans.add(self.keyspace, stamp, rest) else { return false };
        let plan = plans.get(&id);
        let partition = crdt.partition_of(plan.targets[0].key.stripe());
        let known = crdt.known();
        let dot = Dot { stamp, origin: crdt.own.origin().in_shard(partition) };
        let is_new = known.end(dot.origin) < stamp;
        let mut clock = known.clock_within(Shards::COMMON.with(partition.into()));
        drop(known);
        clock.advance(dot);
        let foreign = Foreign { dot, others: Shards::NONE, clock: &clock, effects };
        let begin = |_: &mut Self| _ = crdt.name(stamp, partition);
        is_new && self.run_plan(crdt, (&plan, &[]), &foreign, false, begin).is_ok()
    }

    /// Whether a local effect describes itself fully, and the loaded snapshot predates it.
    fn is_plain_and_new(&mut self, crdt: &CrdtState, stamp: Hlc, effect: &Effect<'_>) -> bool {
        let Some((table, key)) = effect.key() else { return false };
        if matches!(effect, Effect::Note(_) | Effect::Delete { cause: Cause::Expired, .. }) {
            return false;
        }
        self.table = table;
        if self.is_recalled(crdt, key) {
            return false;
        }
        let partition = crdt.partition_of(self.keyspace.key(key).stripe());
        crdt.known().end(crdt.own.origin().in_shard(partition)) < stamp
    }
}
