//! Divides the effects of a record among its shards.

use std::borrow::Cow;

use trefoil_clock::{ShardId, Shards, SortedMap};
use trefoil_store::key::shard_of_slot;
use trefoil_store::record::{DecodeError, Effect, Note};
use trefoil_store::slot::slot_of;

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
fn by_shard(effects: &[u8]) -> Result<SortedMap<ShardId, Vec<u8>>, DecodeError> {
    let mut by_shard: SortedMap<ShardId, Vec<u8>> = SortedMap::new();
    visit_effects(effects, |shards, bytes| {
        shards.iter().for_each(|shard| by_shard.entry(shard).or_default().extend_from_slice(bytes));
    })?;
    Ok(by_shard)
}

/// The effects of a record that concern some of its data shards. They are never empty, because a
/// dot without effects only announces a dependency. `None` if the record has a flush, which each
/// shard merges on its own.
///
/// # Errors
/// The record is malformed.
pub fn effects_within(effects: &[u8], within: Shards) -> Result<Option<Vec<u8>>, DecodeError> {
    let mut kept = Vec::with_capacity(effects.len());
    let has_flush = visit_effects(effects, |shards, bytes| {
        if !shards.among(within).is_empty() {
            kept.extend_from_slice(bytes);
        }
    })?;
    if kept.is_empty() {
        Note::Spans { shards: within }.encode(&mut kept);
    }
    Ok((!has_flush).then_some(kept))
}

/// Calls `visit` with the shards and the bytes of each effect. Returns whether one is a flush.
fn visit_effects(
    mut effects: &[u8],
    mut visit: impl FnMut(Shards, &[u8]),
) -> Result<bool, DecodeError> {
    // The shards that have effects since the last event names.
    let mut unnamed = Shards::NONE;
    let mut has_flush = false;
    while !effects.is_empty() {
        let before = effects;
        let (shards, is_named) = match Effect::skip_keyed(&mut effects) {
            Some(key) => (shard_of_slot(slot_of(key)).into(), false),
            None => match Effect::decode(&mut effects)? {
                Effect::Flush { .. } => {
                    has_flush = true;
                    (Shards::DATA, false)
                }
                Effect::Note(Note::Events(_)) => (unnamed, true),
                Effect::Note(Note::Provisional { shards, .. }) => (shards, true),
                effect => (shard_of(&effect).into(), false),
            },
        };
        unnamed = if is_named { Shards::NONE } else { unnamed.with(shards) };
        visit(shards, &before[..before.len() - effects.len()]);
    }
    Ok(has_flush)
}

/// Removes the replies of forwarded commands, which other regions have no use for, from the `rest`
/// of a record.
pub(super) fn without_completions<'r>(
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
