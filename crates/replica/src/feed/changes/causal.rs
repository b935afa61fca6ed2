//! Follows a region's or replica's version vector through its log.

use trefoil_clock::{Dot, Hlc, Origin, ShardId, Shards};
use trefoil_store::crdt::{RegionProgress, clock_of_bytes};
use trefoil_store::key::{shard_of_slot, shard_of_stripe};
use trefoil_store::record::{Effect, Note};
use trefoil_store::slot::slot_of;

use super::FeedError;
use super::position::not_served;
use crate::feed::change_slots::Causal;

/// The leaderless shards that are read, or `None` if the data is not divided.
pub(super) type Within = Option<Shards>;

/// Accounts for a record that has at least one effect, and returns the origin of its write.
/// After an error nothing has changed.
pub(super) fn advance(
    causal: &mut Causal,
    within: Within,
    stamp: Hlc,
    mut effects: &[u8],
) -> Result<Origin, FeedError> {
    let first = &Effect::decode(&mut effects)?;
    let (shards, local) = (within.unwrap_or(Shards::ALL), causal.origin);
    let mut add = |dot: Dot, first: Option<&Effect<'_>>| {
        if shards.has(dot.origin.shard()) {
            causal.complete.advance(dot);
            // Another replica need not have the records that change no key.
            let is_data = !matches!(
                first,
                Some(Effect::Note(
                    Note::Catalog { .. } | Note::Begins { .. } | Note::Ownership { .. }
                ))
            );
            if is_data {
                causal.seen.advance(dot);
            }
        }
    };
    let own = |shard| Dot { stamp, origin: local.in_shard(shard) };
    match *first {
        Effect::Note(note @ Note::Progress { .. }) => {
            let RegionProgress { origin, clock, holdings, .. } = RegionProgress::decode(&note)?;
            if within.is_some_and(|shards| !holdings.serves.includes(shards)) {
                return Err(not_served());
            }
            causal.origin = origin;
            causal.complete.join(&clock.within(shards));
        }
        Effect::Note(Note::Merged { dot, others, mut effects, .. }) => {
            let first = Effect::decode(&mut effects).ok();
            dot.and_in(others).for_each(|dot| add(dot, first.as_ref()));
            return Ok(dot.origin);
        }
        Effect::Note(Note::State { stripe, clock, .. }) => {
            if within.is_none_or(|shards| shards.has(shard_of_stripe(stripe.into()))) {
                // The state does not name a key that was created and deleted meanwhile, and that
                // the consumer may have from another replica.
                if causal.is_syncing {
                    let text = "this replica got changes after the cursor by state transfer";
                    return Err(FeedError::Gap(text.into()));
                }
                causal.seen.join(&clock_of_bytes(clock)?.within(shards));
            }
        }
        Effect::Note(Note::Holds { clock }) => {
            causal.complete.join(&clock_of_bytes(clock)?.within(shards));
        }
        Effect::Note(Note::Spans { shards }) => shards.iter().for_each(|it| add(own(it), None)),
        // The progress report after these has their dots.
        Effect::Note(Note::Kept { .. } | Note::Begins { .. } | Note::Ownership { .. }) => {}
        _ => {
            let key = first.key().filter(|_| within.is_some());
            add(own(key.map_or(ShardId(0), |(_, key)| shard_of_slot(slot_of(key)))), Some(first));
        }
    }
    Ok(local)
}
