//! Fast paths that rebuild CRDT metadata when a record is replayed, in recovery or on a follower.
//!
//! They defer a write as the leader did when it ran or merged it, so that a write which becomes
//! causally stable later in the log never builds a dot map. `direct` handles more merged records.

use trefoil_clock::{Dot, Hlc, VersionVector};

use crate::crdt::{CrdtState, OwnedPut, WriteDetails};
use crate::record::{Cause, DecodeError, Effect, EventNames, Note};
use crate::txn::Txn;

use super::local::observed_in;
use super::{catch_up, note};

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
            let effect = Effect::decode(&mut effects)?;
            if let Effect::Note(Note::Deadline { deadline_ms, .. }) = effect {
                crdt.expiry.write_version_4_if(|| true);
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
            if !large.is_some_and(|put| keys.defer_large(key, dot, None, &put))
                && !keys.try_defer(dot, &effect, details)
            {
                catch_up(crdt, &mut keys, Some(key));
                let observed = details.deadline_ms.map(|_| observed_in(crdt, &keys, stripe));
                let observed = observed.unwrap_or_default();
                keys.known.update(key, |dots| note(crdt, dots, dot, &effect, details, &observed));
            }
        }
        Ok(true)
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
        let known = crdt.known();
        known.end(known.origin.in_shard(partition)) < stamp
    }

    /// Defers a remote record that sets one string and had observed all writes to it here. Returns
    /// false, having changed nothing, for any other record.
    pub(super) fn replay_plain_remote(
        &mut self,
        crdt: &CrdtState,
        dot: Dot,
        clock: &VersionVector,
        mut effects: &[u8],
    ) -> Result<bool, DecodeError> {
        if effects.is_empty() {
            return Ok(false);
        }
        let effect = Effect::decode(&mut effects)?;
        let Effect::PutString { table, key, .. } = effect else { return Ok(false) };
        self.table = table;
        let is_new = crdt.known().end(dot.origin) < dot.stamp;
        if !EventNames::is_at_most(effects) || !is_new || self.is_recalled(crdt, key) {
            return Ok(false);
        }
        let mut keys = crdt.keys(table, self.keyspace.key(key).stripe());
        Ok(keys.can_defer(key, clock) && keys.try_defer(dot, &effect, WriteDetails::default()))
    }
}
