//! What the leader of a region does with what others tell him.

mod alone;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Dot, Hlc, Horizon, Lsn, RegionId, ShardId, Shards, VersionVector};
use trefoil_config::region_map::RegionMap;
use trefoil_config::settings::majority;
use trefoil_store::Keyspace;
use trefoil_store::crdt::{RegionProgress, ShardOwnership, clock_of_bytes};
use trefoil_store::record::{DecodeError, Effect, LogBatch, Note};
use trefoil_store::txn::{
    Fit, Foreign, Merged, Writer, begin_reign, hold, merge, merge_catalog_state, merge_state,
    prefetch_told, set_handler, stand, tell_holdings,
};

use super::clocks::APART_MS_MAX;
use super::moves::{Change, Moves, View};
use super::strays::Strays;
use super::stretch::Stretch;
use super::{Heard, Hearing, Needed, Regions};
use crate::exclusive::{GateHandle, Wake};
use crate::replica::Replica;

/// Records that are merged before others have their turn.
const SLICE_RECORDS: usize = 128;
/// The same in bytes.
const SLICE_BYTES: usize = 32 << 10;
/// Within that time all others know what a region says of itself, milliseconds.
const GIVE_UP_MS: u64 = 2_000;
/// How often it is said how the region stands, milliseconds.
const STAND_EVERY_MS: u64 = 200;
/// The same while a shard is on its way.
const MOVE_EVERY_MS: u64 = 40;
/// A region that held what was held so many of these records ago is nearly there.
const RECENT: usize = 50;

/// See the module.
pub(super) struct Merging {
    pub(super) writer: Writer,
    /// An emptied batch for the next records.
    pub(super) spare: LogBatch,
    pub(super) pass: GateHandle,
    pub(super) horizon: Horizon,
    /// The first record of this reign.
    begun: Option<Dot>,
    /// Regions that have not heard of it. What a crash has taken from here may still come back from them, so nothing is
    /// vouched for, and what they hold says nothing.
    silent: BTreeSet<RegionId>,
    /// What was said last.
    said: Option<RegionProgress>,
    stand_at_ms: u64,
    /// The next record of this region can only be merged alone: nobody else has dealings with the gate until then.
    needs_alone: Option<RegionId>,
    counts: Counts,
    /// The last record that came of what others have told.
    pub(super) last: Lsn,
    pub(super) stretch: Stretch,
    /// What was told to be compared since this was asked, encoded.
    digests: Vec<Vec<u8>>,
    pub(super) moves: Moves,
    /// Somebody has said what lies with another region, and commands do not go by it yet.
    pub(super) has_lies: bool,
    /// Of what is kept for others: records, and their bytes.
    kept: BTreeMap<ShardId, (u64, u64)>,
    pub(super) strays: Strays,
    /// What had come in part when this reign began: who told it may be gone.
    half_told: VersionVector,
    /// Since when no other region has it, Unix milliseconds.
    nowhere_since_ms: Option<u64>,
}

/// What was merged since this was asked.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Counts {
    pub(super) records: u64,
    pub(super) states: u64,
    /// When the last record was made.
    pub(super) last_ms: u64,
}

impl Merging {
    pub(super) fn new(tally: usize, seat: usize) -> Merging {
        let (horizon, said, stand_at_ms) = (Horizon::default(), None, 0);
        let (begun, silent) = (None, BTreeSet::new());
        let (writer, pass) = (Writer::new(tally, 1), GateHandle::new(seat));
        let (needs_alone, counts, digests) = (None, Counts::default(), Vec::new());
        let (last, moves) = (Lsn::ZERO, Moves::default());
        Merging {
            writer,
            spare: LogBatch::default(),
            pass,
            horizon,
            begun,
            silent,
            said,
            stand_at_ms,
            needs_alone,
            counts,
            last,
            stretch: Stretch::default(),
            digests,
            moves,
            has_lies: false,
            kept: BTreeMap::new(),
            strays: Strays::ANYWHERE,
            half_told: VersionVector::default(),
            nowhere_since_ms: None,
        }
    }

    pub(super) fn begin_reign(
        &mut self,
        node: &Replica,
        standing: RegionProgress,
        map: &RegionMap,
        wall_ms: u64,
    ) {
        let (held, stable) = (standing.held.clone(), standing.stable.clone());
        self.horizon = Horizon::continuing(held, stable, map.others());
        let divided = map.others().filter(|_| map.copies().is_some());
        let known = divided.filter_map(|other| Some((other, self.moves.of(other)?.all())));
        for (other, shards) in known {
            self.horizon.set_shards(other, shards);
        }
        (self.silent, self.said) = (map.others().collect(), None);
        self.stand(node, standing, wall_ms);
        let begun = begin_reign(&node.keyspace, &mut self.writer);
        self.begun = Some(begun);
        self.moves.begin_reign(begun);
        (self.strays, self.stretch) = (Strays::ANYWHERE, Stretch::default());
        self.half_told = node.keyspace.ahead();
    }

    /// Whether somebody else than this region is about to be alone.
    pub(super) fn is_reserved(&self, region: Option<RegionId>) -> bool {
        self.needs_alone.is_some() && self.needs_alone != region
    }

    /// Claims nothing any more on behalf of a region.
    pub(super) fn abandon(&mut self, node: &Replica, region: RegionId) -> Wake {
        if self.is_reserved(Some(region)) {
            return Wake::None;
        }
        self.needs_alone = None;
        self.pass.abandon(&node.exclusive)
    }

    /// Who holds all that the region held at a record that says so can be told from there on.
    pub(super) fn needed(&self, keyspace: &Keyspace) -> Needed {
        let holds = |(told, shards)| keyspace.reached_by(told, shards).map(|lsn| Lsn(lsn.0 - 1));
        let needed: Vec<Option<Lsn>> = self.horizon.told().map(holds).collect();
        let by_all = needed.iter().map(|lsn| lsn.unwrap_or(Lsn::ZERO)).min().unwrap_or_default();
        // Who is far behind is not worth a log without end.
        let recent = keyspace.stood_before(RECENT).unwrap_or_default();
        let by_best = needed.into_iter().flatten().filter(|lsn| *lsn >= recent).max();
        Needed { by_all, by_best }
    }

    pub(super) fn take_counts(&mut self) -> Counts {
        std::mem::take(&mut self.counts)
    }

    pub(super) fn take_digests(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.digests)
    }

    pub(super) fn is_due(&self, wall_ms: u64) -> bool {
        wall_ms >= self.stand_at_ms || wall_ms + STAND_EVERY_MS < self.stand_at_ms
    }

    pub(super) fn stand(&mut self, node: &Replica, standing: RegionProgress, wall_ms: u64) {
        self.stand_at_ms = wall_ms + STAND_EVERY_MS;
        self.writer.now_ms = wall_ms;
        stand(&node.keyspace, &mut self.writer, standing, self.silent.is_empty());
    }

    /// Says how the region stands if that is new.
    pub(super) fn stand_anew(&mut self, node: &Replica, wall_ms: u64) {
        self.stand_at_ms = wall_ms + STAND_EVERY_MS;
        let Some(mut standing) = node.keyspace.standing() else { return };
        if self.silent.is_empty() {
            standing.acked.join(&standing.clock);
        }
        standing.held.join(&self.horizon.held(&standing.clock));
        standing.stable.join(&self.horizon.stable(&standing.clock));
        if self.said.as_ref() != Some(&standing) {
            self.said = Some(standing.clone());
            self.stand(node, standing, wall_ms);
        }
    }

    /// Takes in what another region has told; `told` begins behind that then.
    pub(super) fn take(
        &mut self,
        node: &Replica,
        hearing: &mut Hearing,
        told: &mut &[u8],
        wall_ms: u64,
    ) -> Result<Heard, DecodeError> {
        self.writer.now_ms = wall_ms;
        let (before, mut ahead) = (told.len(), told.len());
        for _ in 0..SLICE_RECORDS {
            if told.len() == ahead {
                ahead -= prefetch_told(&node.keyspace, told);
            }
            if told.is_empty() {
                return Ok(Heard::All);
            }
            if !node.replication.is_leading() {
                return Ok(Heard::NotLeading);
            }
            if is_held_up(node, wall_ms) {
                return Ok(Heard::Paused);
            }
            let is_asked = hearing.departures == self.moves.departures();
            let may_go_on = self.pass.is_inside() || self.needs_alone.is_some();
            if !is_asked || !may_go_on || node.log.is_behind() {
                return Ok(Heard::NotYet);
            }
            let mut rest = *told;
            let effect = Effect::decode(&mut rest)?;
            match self.take_one(node, hearing, &effect)? {
                Heard::More => *told = rest,
                other => return Ok(other),
            }
            if before - told.len() >= SLICE_BYTES {
                break;
            }
        }
        Ok(Heard::More)
    }

    /// [`Heard::More`]: it is taken in.
    fn take_one(
        &mut self,
        node: &Replica,
        hearing: &mut Hearing,
        effect: &Effect<'_>,
    ) -> Result<Heard, DecodeError> {
        match *effect {
            Effect::Note(note @ Note::Progress { .. }) => {
                self.on_stands(node, hearing, RegionProgress::decode(&note)?);
                Ok(Heard::More)
            }
            Effect::Note(Note::Merged { dot, clock, effects }) => {
                self.take_record(node, hearing, (dot, clock), effects)
            }
            Effect::Note(Note::State { .. } | Note::Holds { .. })
                if !self.is_as_asked(node, hearing) =>
            {
                Ok(Heard::NotYet)
            }
            Effect::Note(note @ Note::State { .. }) => self.take_state(node, hearing, &note),
            Effect::Note(Note::Holds { clock }) => {
                let (clock, own) = (clock_of_bytes(clock)?, node.keyspace.clock());
                self.has_lies |= self.moves.on_unread(&clock, &own);
                hold(&node.keyspace, &mut self.writer, &clock);
                // The log is told anew from somewhere else.
                hearing.clock = None;
                self.counts.states += 1;
                self.moves.on_state(hearing.region);
                Ok(Heard::More)
            }
            Effect::Note(note @ Note::Digest { .. }) => {
                let mut digest = Vec::new();
                note.encode(&mut digest);
                self.digests.push(digest);
                Ok(Heard::More)
            }
            Effect::Note(Note::Handler { dot, name, source }) => {
                let known = node.keyspace.handler().and_then(|handler| handler.set_by);
                let tell = |writer: &mut Writer| {
                    set_handler(&node.keyspace, writer, (name, source), Some(dot));
                };
                let is_done =
                    known >= Some(dot) || self.alone(node, hearing.region, tell).is_some();
                Ok(if is_done { Heard::More } else { Heard::NotYet })
            }
            Effect::Note(Note::Catalog { entries }) => {
                merge_catalog_state(&node.keyspace, &mut self.writer, entries);
                Ok(Heard::More)
            }
            _ => Err(DecodeError::NotAPut),
        }
    }

    /// What a region has of a stripe.
    fn take_state(
        &mut self,
        node: &Replica,
        hearing: &Hearing,
        note: &Note<'_>,
    ) -> Result<Heard, DecodeError> {
        let &Note::State { clock, stable, stripe, is_new, .. } = note else {
            unreachable!("this is called with a state")
        };
        let shard = node.keyspace.shard_of(stripe.into());
        let holdings = node.keyspace.holdings();
        if holdings.is_some_and(|holdings| !holdings.merges().has(shard)) {
            return Ok(Heard::More);
        }
        let own = node.keyspace.clock_within(shard.into());
        let is_second = own != VersionVector::default()
            && holdings.is_some_and(|holdings| holdings.takes.has(shard));
        if is_new && is_second && !own.includes_within(&clock_of_bytes(stable)?, shard.into()) {
            // What it calls settled is new here, or gone since: who has another one's state already can't tell which.
            self.moves.begin_anew(hearing.region);
            return Ok(Heard::NotYet);
        }
        let clock = clock_of_bytes(clock)?;
        if !clock.includes(&node.keyspace.held_by_all(shard.into())) {
            return Ok(Heard::Lost);
        }
        if clock.ends().any(|end| self.is_early(end.stamp)) {
            return Ok(Heard::Paused);
        }
        merging(node, (None, shard), || merge_state(&node.keyspace, &mut self.writer, note))?;
        self.moves.on_part(hearing.region);
        Ok(Heard::More)
    }

    /// Whether as much lies here as when the speaker was asked: he tells of what is new here in another way.
    fn is_as_asked(&self, node: &Replica, hearing: &Hearing) -> bool {
        let wanted = |holdings| self.moves.wanted(hearing.region, holdings);
        let asked = (hearing.shards, hearing.takes);
        node.keyspace.holdings().is_none_or(|holdings| wanted(holdings) == asked)
    }

    /// The speaker says how his region stands.
    fn on_stands(&mut self, node: &Replica, hearing: &mut Hearing, standing: RegionProgress) {
        let RegionProgress { origin, clock, acked, held, holdings, .. } = &standing;
        let common = clock.within(Shards::COMMON);
        let is_its = |end: &Dot| end.origin.region() == origin.region();
        let own = node.keyspace.clock_within(Shards::COMMON);
        let knows = self.begun.is_some_and(|begun| clock.covers(begun));
        let is_certain = hearing.clock.is_some()
            && knows
            && own.ends().filter(is_its).all(|end| clock.covers(end));
        self.on_lies(node, hearing.region, *holdings, common.ends().filter(is_its));
        if hearing.clock.is_none() {
            self.moves.on_tells(hearing.region, hearing.shards);
            // What is on its way there may never come: it is named once it has.
            hearing.clock = Some(clock.within(hearing.shards.without(holdings.takes)));
        } else if knows {
            self.silent.remove(&hearing.region);
            // Of anything else records may be missing that it had made by then.
            self.horizon.on_holds(hearing.region, &acked.within(hearing.shards));
            self.horizon.on_knows(hearing.region, &held.within(hearing.shards));
        }
        self.moves.on_stands(hearing.region, standing, is_certain);
        self.has_lies |= is_certain;
    }

    /// A record, or only its name.
    fn take_record(
        &mut self,
        node: &Replica,
        hearing: &mut Hearing,
        (dot, clock): (Dot, &[u8]),
        effects: &[u8],
    ) -> Result<Heard, DecodeError> {
        let theirs = hearing.clock.as_mut().ok_or(DecodeError::Truncated)?;
        let with = &mut hearing.with;
        if clock.is_empty() {
            with.set_within(theirs, about(dot.origin.shard()));
            with.advance(dot);
        } else {
            *with = clock_of_bytes(clock)?;
        }
        let foreign = Foreign { dot, clock: with, effects };
        let heard = match effects.is_empty() {
            true => Heard::More,
            false => self.merge(node, hearing.region, &foreign)?,
        };
        if heard == Heard::More {
            theirs.advance(dot);
            // What a crash took from here says nothing of another region.
            let is_own = self.begun.is_some_and(|it| it.origin.region() == dot.origin.region());
            if let Ok(Effect::Note(Note::Lies { holdings })) = Effect::decode(&mut &effects[..])
                && !is_own
            {
                self.on_lies(node, dot.origin.region(), holdings, std::iter::once(dot));
            }
        }
        Ok(heard)
    }

    /// This lies with another region, and whoever holds these records knows.
    fn on_lies(
        &mut self,
        node: &Replica,
        region: RegionId,
        holdings: ShardOwnership,
        since: impl Iterator<Item = Dot>,
    ) {
        if !self.moves.on_lies(region, holdings, since) {
            return;
        }
        self.has_lies = true;
        if node.keyspace.holdings().is_some() {
            // Nothing of these is forgotten before it knows.
            self.horizon.set_shards(region, holdings.all());
        }
    }

    /// What came in part of a region that is gone, and is nowhere else, is all that there is of it.
    pub(super) fn give_up(&mut self, node: &Replica, map: &RegionMap, wall_ms: u64) {
        let mut nowhere = VersionVector::default();
        if self.half_told == nowhere {
            return;
        }
        let clock = node.keyspace.clock();
        let missing = self.half_told.ends().filter(|end| !clock.covers(*end));
        missing.filter(|end| self.moves.is_nowhere(*end, map)).for_each(|end| nowhere.advance(end));
        if nowhere == VersionVector::default() {
            self.nowhere_since_ms = None;
            return;
        }
        // Others may have another part. One after the other says so, and whoever hears that takes over what the first one has.
        let turn_ms = map.others().filter(|other| *other < map.own()).count() as u64 * GIVE_UP_MS;
        if wall_ms >= *self.nowhere_since_ms.get_or_insert(wall_ms) + turn_ms {
            hold(&node.keyspace, &mut self.writer, &nowhere);
        }
    }

    /// Goes on with what is to lie elsewhere, or here.
    pub(super) fn arrange(&mut self, node: &Replica, regions: &Regions, wall_ms: u64) {
        let Some(holdings) = node.keyspace.holdings() else { return };
        let (clock, held) = (node.keyspace.clock(), node.keyspace.held_by_all(Shards::ALL));
        let up = regions.map.others().filter(|region| regions.link(*region).is_up).collect();
        let is_sloppy = node.settings.replication.sloppy.load(Relaxed);
        let away = regions.map.others().filter(|it| regions.is_away(*it, wall_ms)).collect();
        let mut moves = std::mem::take(&mut self.moves);
        let view = View {
            map: &regions.map,
            holdings,
            is_clear: self.strays.are_gone(),
            up: &up,
            away: is_sloppy.then_some(&away),
            holds: &|region, shard| {
                let holds = self.horizon.holds(region);
                let has = |holds: &VersionVector, end| {
                    holds.covers(end) || self.is_cancelled(node, &regions.map, end, holds)
                };
                let clock = clock.within(shard.into());
                holds.is_some_and(|holds| clock.ends().all(|end| has(holds, end)))
            },
            clock: &clock,
            held: &held,
            answered: &|region| regions.quorum.answered_by(region),
            ask: &|shards| regions.quorum.draw(majority(regions.quorum.replicas()) as u8, shards).0,
        };
        let change = moves.next(&view);
        regions.quorum.set_asks_all(moves.asks());
        self.moves = moves;
        match change {
            None => {}
            Some(Change::Lies(holdings)) => self.lie(node, holdings, wall_ms),
            Some(Change::LetsGo(shard)) => self.let_go(node, regions, shard, wall_ms),
        }
        regions.quorum.set_here(self.serves(node));
        node.keyspace.set_leaving(self.moves.leaving());
        if self.moves.is_busy() {
            self.stand_at_ms = self.stand_at_ms.min(wall_ms + MOVE_EVERY_MS);
        }
    }

    /// What is kept for regions that are away: of each shard the records since this process began, and their bytes.
    pub(super) fn kept(&self, shard: ShardId) -> (u64, u64) {
        self.kept.get(&shard).copied().unwrap_or_default()
    }

    /// What clients read and write here.
    pub(super) fn serves(&self, node: &Replica) -> Shards {
        let holdings = node.keyspace.holdings();
        holdings.map_or(Shards::COMMON, |it| it.serves.without(self.moves.leaving()))
    }

    /// This lies here from now on.
    fn lie(&mut self, node: &Replica, holdings: ShardOwnership, wall_ms: u64) {
        let Some(standing) = node.keyspace.standing() else { return };
        self.writer.now_ms = wall_ms;
        let told = tell_holdings(&node.keyspace, &mut self.writer, holdings);
        self.moves.on_told(told);
        self.kept.retain(|shard, _| holdings.keeps.has(*shard));
        if !holdings.merges().includes(standing.holdings.merges()) {
            self.strays = Strays::ANYWHERE;
        }
        if !holdings.all().includes(standing.holdings.all()) {
            self.moves.on_departure();
        }
        let before = standing.holdings.serves.with(standing.holdings.keeps);
        let new = holdings.serves.with(holdings.keeps).without(before);
        self.horizon.forget(holdings.all().without(standing.holdings.all()));
        self.stand(node, RegionProgress { holdings, ..standing }, wall_ms);
        let known = self.moves.known().within(new);
        if !node.keyspace.clock_within(new).includes(&known) {
            // What all hold nobody will ask for.
            hold(&node.keyspace, &mut self.writer, &known);
        }
    }

    /// A shard does not lie here any more, if others have all that they need of it. Commands stand still for that, a moment at most.
    fn let_go(&mut self, node: &Replica, regions: &Regions, shard: ShardId, wall_ms: u64) {
        let (keyspace, vouches) = (&node.keyspace, self.silent.is_empty());
        let (shards, own) = (Shards::from(shard), regions.map.own());
        let moves = std::mem::take(&mut self.moves);
        let let_go = |writer: &mut Writer| {
            let mut standing = keyspace.standing()?;
            let (held, clock) = (keyspace.held_by_all(shards), keyspace.clock_within(shards));
            if !moves.may_leave(shard, &held, &clock, own) {
                return None;
            }
            standing.holdings.serves = standing.holdings.serves.without(shards);
            writer.now_ms = wall_ms;
            tell_holdings(keyspace, writer, standing.holdings);
            Some(stand(keyspace, writer, standing, vouches))
        };
        let has_gone = self.alone_soon(node, let_go).flatten().is_some();
        self.moves = moves;
        if has_gone {
            self.moves.on_left(shard);
            regions.quorum.on_left(shard);
            node.host.wake_waiting();
            self.strays = Strays::ANYWHERE;
        }
    }

    /// Whether another region that lacks a record will not get it any more: whoever wrote it is gone, and all was told that was kept of
    /// him, or has lost it and gone on without it, as all know that have the shard.
    fn is_cancelled(
        &self,
        node: &Replica,
        map: &RegionMap,
        dot: Dot,
        holds: &VersionVector,
    ) -> bool {
        if map.is_gone(dot.origin.region()) {
            return self.begun.is_some_and(|begun| holds.covers(begun));
        }
        let held = node.keyspace.held_by_all(dot.origin.shard().into());
        let is_after = |end: Dot| {
            end.origin.region() == dot.origin.region() && end.origin.epoch() > dot.origin.epoch()
        };
        !held.covers(dot) && held.ends().any(is_after)
    }

    fn is_early(&self, stamp: Hlc) -> bool {
        stamp.millis() > self.writer.now_ms + APART_MS_MAX
    }

    /// Merges a record, if all that its writer had seen is here.
    fn merge(
        &mut self,
        node: &Replica,
        from: RegionId,
        foreign: &Foreign<'_>,
    ) -> Result<Heard, DecodeError> {
        let &Foreign { dot, clock, effects } = foreign;
        let Fit { held_to, knows_held, is_ready, is_only_kept } = foreign.fit(&node.keyspace);
        if dot.stamp <= held_to {
            return Ok(Heard::More);
        }
        let effect = Effect::decode(&mut &effects[..])?;
        let begins_after = match effect {
            Effect::Note(Note::Begins { after }) => Some(after),
            _ => None,
        };
        if begins_after.is_some_and(|after| held_to > after) {
            // Its disk was lost, or set back, and it numbers other records like those that it had told.
            return Ok(Heard::Lost);
        }
        let shard = dot.origin.shard();
        // It goes by what all know to be held by all, though records may come that were written beside that.
        if !is_only_kept && !knows_held {
            let own = node.keyspace.clock_within(about(shard));
            let region = dot.origin.region();
            let has_nothing = self.moves.of(region).is_some_and(|it| it.serves.is_empty());
            let is_first = begins_after.is_some()
                && (begins(region, clock, &own)
                    || (has_nothing && node.keyspace.holdings().is_some()));
            // These say nothing of what others wrote.
            let has_no_data = matches!(
                effect,
                Effect::Note(Note::Lies { .. } | Note::Handler { .. } | Note::Catalog { .. })
            );
            // Who wrote what he lacks is forgotten here, so it would be taken for seen.
            if !is_first && !has_no_data {
                let is_home =
                    |it: ShardOwnership| it.serves.has(shard) || node.keyspace.holdings().is_none();
                return Ok(match self.moves.of(from).is_none_or(is_home) {
                    _ if from == region => Heard::Lost,
                    // It tells all that there is, if nothing else brings it.
                    true => Heard::NotYet,
                    // It was only kept there, for too long.
                    false => Heard::More,
                });
            }
        }
        if self.is_early(dot.stamp) {
            return Ok(Heard::Paused);
        }
        if !is_ready {
            return Ok(Heard::NotYet);
        }
        let heard = self.merge_now(node, from, foreign)?;
        if heard == Heard::More {
            if begins_after.is_some() {
                self.moves.on_begins(dot);
            }
            self.counts.records += 1;
            self.counts.last_ms = dot.stamp.millis();
            if is_only_kept {
                let (records, bytes) = self.kept.entry(shard).or_default();
                (*records, *bytes) = (*records + 1, *bytes + effects.len() as u64);
            }
        }
        Ok(heard)
    }

    /// Merges a record beside commands or, if it needs that, alone, once others have left.
    fn merge_now(
        &mut self,
        node: &Replica,
        from: RegionId,
        foreign: &Foreign<'_>,
    ) -> Result<Heard, DecodeError> {
        let merge = |writer: &mut Writer, is_alone| {
            let origin = foreign.dot.origin;
            let of = (Some(origin.region()), origin.shard());
            merging(node, of, || merge(&node.keyspace, writer, foreign, is_alone))
        };
        if self.needs_alone.is_none() {
            match merge(&mut self.writer, false)? {
                Merged::Yes(outcome) => {
                    outcome.written.into_iter().for_each(|lsn| self.stretch.add(lsn, foreign.dot));
                    return Ok(Heard::More);
                }
                Merged::TooEarly => return Ok(Heard::NotYet),
                Merged::NeedsAlone => {}
            }
        }
        let merged = self.alone(node, from, |writer| merge(writer, true));
        merged.transpose().map(|merged| merged.map_or(Heard::NotYet, |_| Heard::More))
    }
}

/// Merges something that a region has made of a shard, or any region.
fn merging<T>(node: &Replica, of: (Option<RegionId>, ShardId), merge: impl FnOnce() -> T) -> T {
    let regions = node.regions.as_ref().expect("a node of several regions");
    regions.quorum.merging(of, || node.keyspace.sequencer().last_lsn(), merge)
}

/// What a clock has to say of a shard: what is common to all, too.
fn about(shard: ShardId) -> Shards {
    Shards::COMMON.with(shard.into())
}

/// Whether a region that holds this is new, and has nothing yet; `known` is what is held here. One that has lost what it had
/// would call its old records seen.
pub(super) fn begins(region: RegionId, holds: &VersionVector, known: &VersionVector) -> bool {
    let is_its = |end: &Dot| end.origin.region() == region;
    let mut known = known.ends().filter(is_its);
    holds.ends().all(|end| is_its(&end)) && known.all(|end| holds.ends().any(|own| own == end))
}

/// Whether nothing may be written for a while: by CLIENT PAUSE, because another node is about to lead, or may already.
pub(super) fn is_held_up(node: &Replica, wall_ms: u64) -> bool {
    node.held(wall_ms).is_some() || node.control_plane.lease.expired_for_ms().is_some()
}
