//! Turns local log records into the notes that links send. No link's state affects those, so the
//! newest records are framed once for all links.

use std::borrow::Cow;
use std::ops::Range;

use trefoil_clock::{Dot, Hlc, Lsn, Origin, ShardId, Shards, SortedMap, VersionVector};
use trefoil_store::key::shard_of_slot;
use trefoil_store::record::{DecodeError, Effect, Note};
use trefoil_store::slot::slot_of;

/// The approximate bytes that a note adds to the effects of its record.
const NOTE_BYTES: usize = 20;

/// Consecutive log records, prepared for [`LogFilter::on_framed`](super::LogFilter::on_framed).
pub struct FramedRecords {
    after: Lsn,
    last: Lsn,
    /// The origin of the local records, or `None` if it changes among them.
    pub(super) origin: Option<Origin>,
    pub(super) is_sharded: bool,
    /// The timestamp of the first local record.
    pub(super) first_stamp: Hlc,
    /// Covers all remote records.
    pub(super) remote: VersionVector,
    pub(super) bytes: Vec<u8>,
    pub(super) parts: Vec<Part>,
}

pub(super) enum Part {
    /// The notes of consecutive local writes to one shard, and the timestamp of the last.
    Local(ShardId, Hlc, Range<usize>),
    /// The newest dots of consecutive remote records.
    Remote(VersionVector),
    /// The effects of any other record.
    Other((Lsn, Hlc), Range<usize>),
}

impl FramedRecords {
    pub(super) fn new(after: Lsn, origin: Origin, is_sharded: bool) -> FramedRecords {
        FramedRecords {
            after,
            last: after,
            origin: Some(origin),
            is_sharded,
            first_stamp: Hlc(u64::MAX),
            remote: VersionVector::default(),
            bytes: Vec::new(),
            parts: Vec::new(),
        }
    }

    /// The record before the first one.
    #[must_use]
    pub fn after(&self) -> Lsn {
        self.after
    }

    /// The last record.
    #[must_use]
    pub fn last(&self) -> Lsn {
        self.last
    }

    /// Makes room for `count` local records of `bytes` in all.
    pub fn reserve(&mut self, count: usize, bytes: usize) {
        self.bytes.reserve(bytes + count * NOTE_BYTES);
        self.parts.reserve(if self.is_sharded { count } else { 1 });
    }

    /// Adds the next record.
    ///
    /// # Errors
    /// The record is malformed.
    pub fn add(&mut self, (lsn, hlc): (Lsn, Hlc), effects: &[u8]) -> Result<(), DecodeError> {
        debug_assert_eq!(lsn, self.last.next(), "the records are consecutive");
        self.last = lsn;
        let Some(origin) = self.origin.filter(|_| !effects.is_empty()) else { return Ok(()) };
        let mut rest = effects;
        // The usual local records need no decoding.
        let only_shard = match Effect::skip_keyed(&mut rest) {
            key if self.is_sharded => key.map(|key| shard_of_slot(slot_of(key))),
            key => (key.is_some() || Note::is_provisional(effects)).then_some(ShardId(0)),
        };
        if let Some(shard) = only_shard {
            let dot = Dot { stamp: hlc, origin: origin.in_shard(shard) };
            self.first_stamp = self.first_stamp.min(hlc);
            self.add_local(dot, &without_completions(effects, rest)?);
            return Ok(());
        }
        if let Some(dot) = Effect::remote_dot(effects) {
            self.add_remote(dot);
            return Ok(());
        }
        match Effect::decode(&mut rest)? {
            Effect::Note(Note::State { .. }) => {}
            Effect::Note(Note::Progress { origin: new, .. }) if new != origin => self.origin = None,
            Effect::Note(Note::Progress { .. } | Note::Holds { .. }) => {
                let start = self.bytes.len();
                self.bytes.extend_from_slice(effects);
                self.parts.push(Part::Other((lsn, hlc), start..self.bytes.len()));
            }
            first => {
                self.first_stamp = self.first_stamp.min(hlc);
                split_local(effects, (&first, rest), self.is_sharded, |shard, effects| {
                    self.add_local(Dot { stamp: hlc, origin: origin.in_shard(shard) }, effects);
                })?;
            }
        }
        Ok(())
    }

    fn add_remote(&mut self, dot: Dot) {
        self.remote.advance(dot);
        if let Some(Part::Remote(dots)) = self.parts.last_mut() {
            return dots.advance(dot);
        }
        let mut dots = VersionVector::default();
        dots.advance(dot);
        self.parts.push(Part::Remote(dots));
    }

    #[inline]
    fn add_local(&mut self, dot: Dot, effects: &[u8]) {
        let (shard, start) = (dot.origin.shard(), self.bytes.len());
        Note::encode_merged(&mut self.bytes, dot, &[], effects);
        match self.parts.last_mut() {
            Some(Part::Local(last, stamp, bytes)) if *last == shard => {
                *stamp = dot.stamp;
                bytes.end = self.bytes.len();
            }
            _ => self.parts.push(Part::Local(shard, dot.stamp, start..self.bytes.len())),
        }
    }
}

/// Calls `visit` with each shard of a local record, and with the effects that its replicas get.
/// `rest` follows the `first` effect.
#[inline]
pub(super) fn split_local(
    effects: &[u8],
    (first, rest): (&Effect<'_>, &[u8]),
    is_sharded: bool,
    mut visit: impl FnMut(ShardId, &[u8]),
) -> Result<(), DecodeError> {
    let head = &effects[..effects.len() - rest.len()];
    match *first {
        Effect::Note(Note::Spans { shards }) => {
            if let Some(only) = shards.iter().next().filter(|_| shards.len() == 1)
                && !rest.is_empty()
                && is_all_for(only, rest)?
            {
                visit(only, rest);
                return Ok(());
            }
            let by_shard = by_shard(rest)?;
            // A shard without effects still needs the dot, which is in its version vector.
            shards.iter().for_each(|it| visit(it, by_shard.get(&it).map_or(head, Vec::as_slice)));
        }
        // The handler's results follow. Each replica computes them for itself.
        Effect::Note(Note::Handler { .. }) => visit(ShardId(0), head),
        _ => {
            let shard = if is_sharded { shard_of(first) } else { ShardId(0) };
            visit(shard, &without_completions(effects, rest)?);
        }
    }
    Ok(())
}

/// Whether [`by_shard`] would give all effects to the `only` shard of their record.
fn is_all_for(only: ShardId, mut effects: &[u8]) -> Result<bool, DecodeError> {
    let mut is_unnamed = false;
    while !effects.is_empty() {
        if only != ShardId(0) && Effect::skip_keyed(&mut effects).is_some() {
            is_unnamed = true;
            continue;
        }
        is_unnamed = match Effect::decode(&mut effects)? {
            Effect::Note(Note::Events(_)) if is_unnamed => false,
            Effect::Note(Note::Provisional { shards, .. }) if shards.has(only) => false,
            effect if effect.key().is_some() && only != ShardId(0) => true,
            _ => return Ok(false),
        };
    }
    Ok(true)
}

fn shard_of(effect: &Effect<'_>) -> ShardId {
    effect.key().map_or(ShardId(0), |(_, key)| shard_of_slot(slot_of(key)))
}

/// Splits a record's effects by shard.
fn by_shard(mut effects: &[u8]) -> Result<SortedMap<ShardId, Vec<u8>>, DecodeError> {
    let mut by_shard: SortedMap<ShardId, Vec<u8>> = SortedMap::new();
    // The shards that have effects since the last event names.
    let mut unnamed = Shards::NONE;
    while !effects.is_empty() {
        let before = effects;
        let effect = Effect::decode(&mut effects)?;
        let bytes = &before[..before.len() - effects.len()];
        let shards = match effect {
            Effect::Flush { .. } => Shards::DATA,
            Effect::Note(Note::Events(_)) => unnamed,
            Effect::Note(Note::Provisional { shards, .. }) => shards,
            _ => shard_of(&effect).into(),
        };
        unnamed = match effect {
            Effect::Note(Note::Events(_) | Note::Provisional { .. }) => Shards::NONE,
            _ => unnamed.with(shards),
        };
        shards.iter().for_each(|shard| by_shard.entry(shard).or_default().extend_from_slice(bytes));
    }
    Ok(by_shard)
}

/// Removes the replies of forwarded commands, which other regions have no use for, from the `rest`
/// of a record.
fn without_completions<'r>(
    effects: &'r [u8],
    mut rest: &[u8],
) -> Result<Cow<'r, [u8]>, DecodeError> {
    let mut kept = Cow::Borrowed(effects);
    if !Effect::may_have_completion(rest) {
        return Ok(kept);
    }
    while !rest.is_empty() {
        let start = kept.len() - rest.len();
        if Effect::skip_keyed(&mut rest).is_none()
            && Effect::decode(&mut rest)?.completion().is_some()
        {
            let end = kept.len() - rest.len();
            kept.to_mut().drain(start..end);
        }
    }
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use trefoil_store::record::{Cause, Completion, EventNames};

    use super::*;

    #[test]
    fn only_real_completions_are_left_out() {
        let (mut reply, mut lookalike) = (Vec::new(), Vec::new());
        Note::Completed(Completion { stream: 0, number: 0, settled: 0, replies: b"" })
            .encode(&mut reply);
        Effect::Delete { table: 0, key: &reply, cause: Cause::Command }.encode(&mut lookalike);
        for writes in [1, 2] {
            let record = [lookalike.repeat(writes), reply.clone()].concat();
            let kept = without_completions(&record, &record[lookalike.len()..]);
            assert_eq!(kept.as_deref(), Ok(&lookalike.repeat(writes)[..]));
        }
    }

    #[test]
    fn event_names_go_to_the_shards_of_their_command() {
        let delete = |key: &'static [u8]| Effect::Delete { table: 0, key, cause: Cause::Command };
        let named =
            |change| Effect::Note(Note::Events(EventNames { change, removal: "", author: 0 }));
        let encode = |effects: &[Effect<'_>]| {
            let mut bytes = Vec::new();
            effects.iter().for_each(|effect| effect.encode(&mut bytes));
            bytes
        };
        let (a, b) = (delete(b"a"), delete(b"b"));
        let split = by_shard(&encode(&[a, b, named("both"), b, named("one")]));
        let of_a = (shard_of(&a), encode(&[a, named("both")]));
        let of_b = (shard_of(&b), encode(&[b, named("both"), b, named("one")]));
        assert_eq!(split, Ok(SortedMap::from([of_a, of_b])));
    }
}
