//! Chooses the stream from which each shard is restored.
//!
//! A member that was down or partitioned at the restore point has a log without gaps, but stale
//! data. So each loaded stream's version vector is checked against the writes that any stream knows
//! of.

use std::path::Path;

use trefoil_clock::{Dot, Hlc, Origin, ShardId, Shards, VersionVector};
use trefoil_store::Keyspace;
use trefoil_store::crdt::clock_of_bytes;
use trefoil_store::key::shard_of_slot;
use trefoil_store::record::{Effect, Note};
use trefoil_store::slot::slot_of;

use super::{Restore, Restored, Visit, slots_of};
use crate::error::{Error, Result};
use crate::timeline::END_OF_TIME;

/// At the very end of the archive, writes this recent may not have reached every stream.
const IN_TRANSIT_MS: u64 = 1_000;

impl Restore<'_> {
    /// Loads streams into memory, one at a time, until each slot has been visited once.
    pub(crate) fn load_each(&self, scratch: &Path, visit: Visit<'_>) -> Result<Vec<Restored>> {
        if !self.candidates[0].0.source.is_crdt() {
            return self.load_shards(scratch, visit);
        }
        let known = self.known_writes()?;
        let (mut missing, mut restored, mut stale) = (Shards::DATA, Vec::new(), Vec::new());
        let mut untried: Vec<_> = self.candidates.iter().collect();
        while !missing.is_empty() && !untried.is_empty() {
            // Shards may have moved since the base backup, so its list is only a hint.
            let mut hints = untried.iter().map(|(_, plan)| plan.base.part.source.served());
            let next = hints.position(|served| !served.among(missing).is_empty()).unwrap_or(0);
            let (timeline, plan) = untried.remove(next);
            let (keyspace, end) = self.load(timeline, plan, scratch)?;
            let served = keyspace.holdings().map_or(missing, |it| it.serves.among(missing));
            let lag = |shard: ShardId| lag(&keyspace, shard, &known);
            let current: Shards = served.iter().filter(|shard| lag(*shard) == 0).collect();
            stale.push((served.iter().map(lag).max(), served.without(current), timeline, plan));
            if !current.is_empty() {
                visit(&keyspace, slots_of(current))?;
                missing = missing.without(current);
                restored.push(self.describe(timeline, plan, end, current));
            }
        }
        // During a partition no member may have had every write. Take the least stale one.
        stale.sort_by_key(|(lag, ..)| *lag);
        for (_, served, timeline, plan) in stale {
            let shards = served.among(missing);
            if !shards.is_empty() {
                let (keyspace, end) = self.load(timeline, plan, scratch)?;
                visit(&keyspace, slots_of(shards))?;
                missing = missing.without(shards);
                restored.push(Restored {
                    is_stale: true,
                    ..self.describe(timeline, plan, end, shards)
                });
            }
        }
        if missing.is_empty() {
            return Ok(restored);
        }
        Err(Error::NoSuchPoint(format!(
            "{} of the {} shards have no backup at this point; set backup-to on every node",
            missing.len(),
            Shards::DATA.len()
        )))
    }

    /// The writes up to the restore point that the segments around it mention, in any stream.
    fn known_writes(&self) -> Result<VersionVector> {
        let (mut known, (_, best)) = (VersionVector::default(), &self.candidates[0]);
        let before_end = |end: Hlc| Hlc::from_millis(end.millis().saturating_sub(IN_TRANSIT_MS));
        let until = best.ends_at.map_or(best.until, before_end);
        if self.candidates.len() == 1 || until == END_OF_TIME {
            return Ok(known);
        }
        for (timeline, _) in &self.candidates {
            let stream = &timeline.source.stream;
            let mut writes = Writes {
                known: &mut known,
                until,
                origin: None,
                is_partitioned: timeline.source.shards.is_some(),
            };
            let at = timeline.segments.iter().rposition(|it| it.first_hlc <= until).unwrap_or(0);
            for segment in timeline.segments.iter().skip(at.saturating_sub(2)).take(4) {
                let content = self.location.read(&segment.path(stream))?;
                let (_, runs) = segment.decode(stream, &content)?;
                for record in runs.iter().flat_map(|run| run.records().flatten()) {
                    writes.add(record.hlc, record.effects);
                }
            }
        }
        Ok(known)
    }
}

/// Collects the dots in one stream's records.
struct Writes<'k> {
    known: &'k mut VersionVector,
    until: Hlc,
    /// The origin of the stream's own writes, once a progress record has named it.
    origin: Option<Origin>,
    is_partitioned: bool,
}

impl Writes<'_> {
    fn add(&mut self, stamp: Hlc, mut record: &[u8]) {
        match Effect::decode(&mut record) {
            Ok(Effect::Note(Note::Merged { dot, others, .. })) => {
                dot.and_in(others).for_each(|dot| self.add_dot(dot));
            }
            Ok(Effect::Note(Note::Progress { origin, clock, .. })) => {
                self.origin = Some(origin);
                clock_of_bytes(clock).unwrap_or_default().ends().for_each(|dot| self.add_dot(dot));
            }
            Ok(effect) => {
                let Some((origin, (_, key))) = self.origin.zip(effect.key()) else { return };
                let shard =
                    if self.is_partitioned { shard_of_slot(slot_of(key)) } else { ShardId(0) };
                self.add_dot(Dot { stamp, origin: origin.in_shard(shard) });
            }
            Err(_) => {}
        }
    }

    fn add_dot(&mut self, dot: Dot) {
        if dot.stamp <= self.until {
            self.known.advance(dot);
        }
    }
}

/// How far a shard is behind the known writes, in clock ticks summed over their origins.
fn lag(keyspace: &Keyspace, shard: ShardId, known: &VersionVector) -> u64 {
    // Users and functions are in the common shard, and so are all keys unless they are partitioned.
    let (known, held) = (known.within(Shards::COMMON.with(shard.into())), keyspace.clock());
    let held_of =
        |origin| held.ends().find(|dot| dot.origin == origin).map_or(0, |dot| dot.stamp.0);
    known
        .ends()
        .map(|dot| dot.stamp.0.saturating_sub(held_of(dot.origin)))
        .fold(0, u64::saturating_add)
}
