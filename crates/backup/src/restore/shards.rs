//! Chooses the shard of a single-leader cluster from which each slot is restored.
//!
//! A shard's log records its holdings: the slots for which its data is complete. Two shards hold a
//! slot while a migration ends, or if one's archive stops before the migration or before its abort.
//! The shard with the later last record is then preferred, because it has seen more of the outcome.

use std::cmp::Reverse;
use std::path::Path;

use trefoil_clock::{ShardId, Shards};
use trefoil_cluster::sharding::Holdings;
use trefoil_cluster::state::SlotSet;
use trefoil_replica::single_leader::slots::stored_holdings;
use trefoil_store::catalog::Namespace;
use trefoil_store::record::{Effect, Note};

use super::{Restore, Restored, Visit};
use crate::error::{Error, Result};
use crate::point::format_time;

impl Restore<'_> {
    /// Loads shards into memory, one at a time, and visits the slots that each of them held.
    pub(super) fn load_shards(&self, scratch: &Path, visit: Visit<'_>) -> Result<Vec<Restored>> {
        let mut shards: Vec<_> = self.candidates.iter().collect();
        shards.sort_by_key(|(_, plan)| Reverse(plan.last_hlc()));
        let (mut missing, mut restored) = (SlotSet::ALL, Vec::new());
        for (timeline, plan) in shards {
            let (keyspace, end) = self.load(timeline, plan, scratch)?;
            let stored = stored_holdings(&keyspace);
            let initial = Holdings::initial(ShardId(timeline.source.shard().unwrap_or(0)));
            let slots = stored.unwrap_or(initial).slots.without(SlotSet::ALL.without(missing));
            if !slots.is_empty() {
                visit(&keyspace, slots)?;
                missing = missing.without(slots);
                let slots = (timeline.is_sharded || stored.is_some()).then_some(slots);
                restored
                    .push(Restored { slots, ..self.describe(timeline, plan, end, Shards::DATA) });
            }
            if missing.is_empty() {
                return Ok(restored);
            }
        }
        match self.shard {
            Some(_) if !restored.is_empty() => Ok(restored),
            Some(shard) => {
                Err(Error::NoSuchPoint(format!("shard {shard} held no slots at this point")))
            }
            None => Err(self.missing_slots(missing)),
        }
    }

    fn missing_slots(&self, missing: SlotSet) -> Error {
        let ends = self.candidates.iter().filter_map(|(timeline, plan)| {
            Some(format!(" {} ends at {}.", timeline.label(), format_time(plan.ends_at?.millis())))
        });
        Error::NoSuchPoint(format!(
            "slots {missing} have no backup at this point: their shard is not archived, or they \
             were moving.{} Choose an earlier --time, or restore a single shard with --shard",
            String::from_iter(ends)
        ))
    }
}

/// Whether an effect sets the holdings of a shard.
pub(crate) fn is_holdings(effect: &Effect<'_>) -> bool {
    let Effect::Note(Note::Catalog { entries }) = effect else { return false };
    entries.iter().any(|entry| entry.namespace == Namespace::Slots)
}
