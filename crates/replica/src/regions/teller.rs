//! What of a region's log another region is told: all that was written here, and of what was written elsewhere that it is
//! held, so that the listener knows what each writer had seen.
//!
//! A core: it is given the log's records in order and says what is to be sent. What it sends are the store's own effects:
//! ```text
//! Standing                           the first one: who numbers the records that follow, and what was held before them;
//!                                    later ones: what is held now, and known to be held by everybody
//! Merged without a clock             a record of this region; the clock is what has been told of so far, and the record
//! Merged without clock and effects   this region holds that record and those of its origin before it, which the listener has or
//!                                    will hear elsewhere; only said when something else is
//! Merged                             a record of another region, for who can't hear it from there
//! State, Holds                       all that there is instead of records, see `state.rs`; then it begins anew
//! ```
//! Invariants: records are told in the order of the log, so none comes before those that its writer had seen; reading begins
//! at a record that says how the region stands, before which there is nothing that the listener lacks.

use std::collections::BTreeMap;

use trefoil_clock::{Dot, Hlc, Lsn, Origin, ShardId, Shards, VersionVector};
use trefoil_store::crdt::{ShardOwnership, clock_of_bytes};
use trefoil_store::key::shard_of_slot;
use trefoil_store::record::{DecodeError, Effect, Note};
use trefoil_store::slot::slot_of;

/// See the module.
pub struct Teller {
    /// Who leads the region that listens: it has its own records.
    origin: Origin,
    /// Regions whose records are told, a bit for each.
    wanted: u64,
    /// What is told of. None: all there is, and it is not divided.
    shards: Option<Shards>,
    /// What lay here at this place of the log, where data is divided.
    here: Shards,
    /// What of it is only kept for others.
    kept: Shards,
    /// That is told, too.
    tells_kept: bool,
    /// What the listener has, or was told.
    holds: VersionVector,
    /// Who numbered this region's records at this place of the log. None: it has not begun.
    by: Option<Origin>,
    /// Records that are held here and not told, until they are named.
    unnamed: VersionVector,
    /// What was said of what is held, and waits until it can't be taken back; and the last word on it.
    claims: [Option<Claim>; 2],
    /// The listener lacks something that stands before the first word on what is held.
    is_too_late: bool,
    /// Of these it lacks what is not here as records. Nothing more is told before it has them.
    needs_state: Shards,
}

/// A record that says how the region stands.
type Claim = (Lsn, Vec<u8>);

impl Teller {
    /// For a listener who holds this.
    #[must_use]
    pub fn new(origin: Origin, wanted: u64, holds: VersionVector) -> Teller {
        let (by, unnamed, claims) = (None, VersionVector::default(), [None, None]);
        let (shards, here) = (None, Shards::NONE);
        let (is_too_late, needs_state) = (false, Shards::NONE);
        let (kept, tells_kept) = (Shards::NONE, true);
        Teller {
            origin,
            wanted,
            shards,
            here,
            kept,
            tells_kept,
            holds,
            by,
            unnamed,
            claims,
            is_too_late,
            needs_state,
        }
    }

    /// The same for one who has these shards only.
    #[must_use]
    pub fn within(self, shards: Shards) -> Teller {
        Teller { shards: Some(shards), ..self }
    }

    /// Of the regions whose records are told only these are left.
    pub fn relay(&mut self, regions: u64) {
        self.wanted &= regions;
    }

    /// The listener holds this as well by now, and the log is to be read anew.
    pub fn goes_on_from(&mut self, clock: &VersionVector) {
        self.holds.join(clock);
        (self.by, self.unnamed, self.claims) = (None, VersionVector::default(), [None, None]);
        (self.is_too_late, self.needs_state) = (false, Shards::NONE);
    }

    /// What the listener has, or was told.
    #[must_use]
    pub fn holds(&self) -> &VersionVector {
        &self.holds
    }

    /// Of these the listener has to be told all that there is before he is told on.
    #[must_use]
    pub fn needs_state(&self) -> Shards {
        self.needs_state
    }

    /// The log does not reach back to all that the listener lacks. Whether it may if nothing is told of what is only kept for others, and
    /// nothing was told yet: then it is to be read anew.
    #[must_use]
    pub fn forgoes_kept(&mut self) -> bool {
        let may_forgo = self.shards.is_some() && !self.has_begun() && self.needs_state.is_empty();
        may_forgo && std::mem::take(&mut self.tells_kept)
    }

    /// Whether it has found a place to begin at.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        self.by.is_some()
    }

    /// Whether reading has to begin earlier; it is as if nothing was read then.
    #[must_use]
    pub fn begins_again(&mut self) -> bool {
        std::mem::take(&mut self.is_too_late)
    }

    /// The next record of the log. What is to be told goes to `out`.
    ///
    /// # Errors
    /// It is damaged.
    pub fn on_record(
        &mut self,
        (lsn, hlc): (Lsn, Hlc),
        effects: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), DecodeError> {
        if effects.is_empty() || self.is_too_late || !self.needs_state.is_empty() {
            return Ok(());
        }
        let mut behind = effects;
        match (Effect::decode(&mut behind)?, self.by) {
            (Effect::Note(Note::Progress { origin, clock, holdings, .. }), by) => {
                self.lie(holdings, clock)?;
                if by.is_none() {
                    self.is_too_late = !self.lacks(&clock_of_bytes(clock)?).is_empty();
                    if self.is_too_late {
                        return Ok(());
                    }
                    out.extend_from_slice(effects);
                }
                self.by = Some(origin);
                let waits = usize::from(self.claims[0].is_some());
                self.claims[waits] = Some((lsn, effects.to_vec()));
            }
            (_, None) | (Effect::Note(Note::State { .. }), _) => {}
            (Effect::Note(Note::Holds { clock }), _) => self.learn(&clock_of_bytes(clock)?),
            (Effect::Note(Note::Merged { dot, .. } | Note::Kept { dot, .. }), _)
                if !self.is_about(dot.origin) => {}
            (
                Effect::Note(
                    Note::Merged { dot, clock, effects } | Note::Kept { dot, clock, effects },
                ),
                _,
            ) => match self.relays(dot) {
                true => self.tell(dot, clock, effects, out),
                false => self.unnamed.advance(dot),
            },
            (Effect::Note(Note::Spans { shards }), Some(origin)) => {
                let marker = &effects[..effects.len() - behind.len()];
                let parts = parts(behind)?;
                for shard in shards.iter() {
                    let dot = Dot { stamp: hlc, origin: origin.in_shard(shard) };
                    // That a shard has nothing of it is told, too: its name is known there.
                    self.tell_own(dot, parts.get(&shard).map_or(marker, Vec::as_slice), out);
                }
            }
            (effect, Some(origin)) => {
                let shard = self.shards.map_or(ShardId(0), |_| shard_of(&effect));
                let effects = match effect {
                    // What a handler decides here stands behind it. Others come to that themselves.
                    Effect::Note(Note::Handler { .. }) => &effects[..effects.len() - behind.len()],
                    _ => effects,
                };
                self.tell_own(Dot { stamp: hlc, origin: origin.in_shard(shard) }, effects, out);
            }
        }
        Ok(())
    }

    /// The next records of the log are all of other regions, and these are the last ones. Whether it has done with them, since none is to be told.
    #[must_use]
    pub fn pass(&mut self, names: &VersionVector) -> bool {
        let names = names.within(self.shards.map_or(Shards::ALL, |shards| shards.among(self.here)));
        let passes = self.has_begun()
            && self.needs_state.is_empty()
            && !names.ends().any(|end| self.relays(end));
        if passes {
            self.unnamed.join(&names);
        }
        passes
    }

    /// Whether a record of another region is told, not only named.
    fn relays(&self, dot: Dot) -> bool {
        self.wants(dot.origin) && !self.is_its(dot.origin) && !self.holds.covers(dot)
    }

    /// This lies here from here on, where data is divided.
    fn lie(&mut self, holdings: ShardOwnership, clock: &[u8]) -> Result<(), DecodeError> {
        let kept = if self.tells_kept { holdings.keeps } else { Shards::NONE };
        self.kept = kept;
        let here = holdings.serves.with(kept).with(Shards::COMMON);
        let new = here.without(std::mem::replace(&mut self.here, here));
        if self.has_begun() && !new.is_empty() {
            // Whoever writes to it has seen what came with it. That was not told, and the records behind it are.
            let clock = clock_of_bytes(clock)?.within(new);
            self.needs_state = self.lacks(&clock).without(kept);
            self.unnamed.join(&clock.within(self.shards.unwrap_or_default()));
        }
        Ok(())
    }

    /// What is held here from here on, as it came by state.
    fn learn(&mut self, clock: &VersionVector) {
        // Records that came as state can't be told.
        let lacks = self.lacks(clock);
        self.needs_state = lacks.without(self.kept);
        if !lacks.is_empty() {
            // Of what is only kept here there is no state either: somebody else has it.
            self.here = self.here.without(std::mem::take(&mut self.kept));
            self.tells_kept = false;
        }
        let told = self.shards.map_or(Shards::ALL, |shards| shards.among(self.here));
        self.unnamed.join(&clock.within(told));
    }

    /// A record that was written here.
    fn tell_own(&mut self, dot: Dot, effects: &[u8], out: &mut Vec<u8>) {
        match self.holds.covers(dot) {
            _ if !self.is_about(dot.origin) => {}
            true => self.unnamed.advance(dot),
            false => self.tell(dot, &[], effects, out),
        }
    }

    fn tell(&mut self, dot: Dot, clock: &[u8], effects: &[u8], out: &mut Vec<u8>) {
        self.name(out);
        self.holds.advance(dot);
        Note::Merged { dot, clock, effects }.encode(out);
    }

    /// Names what is held here and was not told: whoever wrote what follows had seen it.
    pub fn name(&mut self, out: &mut Vec<u8>) {
        for dot in std::mem::take(&mut self.unnamed).ends() {
            Note::Merged { dot, clock: &[], effects: &[] }.encode(out);
        }
    }

    /// What is held, if nothing can take back any more that it is: no record up to `kept` is lost.
    pub fn claim(&mut self, kept: Lsn) -> Option<Vec<u8>> {
        let [waiting, newest] = &mut self.claims;
        let is_kept = |claim: &mut Claim| claim.0 <= kept;
        let told = newest.take_if(is_kept).or_else(|| waiting.take_if(is_kept));
        if waiting.as_mut().is_none_or(is_kept) {
            *waiting = newest.take();
        }
        told.map(|(_, standing)| standing)
    }

    /// Whether something is to be told once it can't be taken back.
    #[must_use]
    pub fn has_claims(&self) -> bool {
        self.claims[0].is_some()
    }

    fn wants(&self, origin: Origin) -> bool {
        let bit = 1u64.checked_shl(origin.region().0);
        bit.is_some_and(|bit| self.wanted & bit != 0)
    }

    /// Whether the listener's own leader numbers these records.
    fn is_its(&self, origin: Origin) -> bool {
        origin.in_shard(ShardId(0)) == self.origin
    }

    /// Whether such records are about what lies both here and with the listener.
    fn is_about(&self, origin: Origin) -> bool {
        self.shards.is_none_or(|shards| shards.among(self.here).has(origin.shard()))
    }

    /// Of what the listener has not all of this that he wants to hear.
    fn lacks(&self, clock: &VersionVector) -> Shards {
        let is_wanted =
            |origin| self.is_about(origin) && !self.is_its(origin) && self.wants(origin);
        let lacks = clock.ends().filter(|end| is_wanted(end.origin) && !self.holds.covers(*end));
        // What is not divided is told as a whole.
        let of = |origin: Origin| self.shards.map_or(Shards::ALL, |_| origin.shard().into());
        lacks.fold(Shards::NONE, |all, end| all.with(of(end.origin)))
    }
}

/// What an effect is about, where data is divided.
fn shard_of(effect: &Effect<'_>) -> ShardId {
    effect.key().map_or(ShardId(0), |(_, key)| shard_of_slot(slot_of(key)))
}

/// The effects of a record by their shards.
fn parts(mut effects: &[u8]) -> Result<BTreeMap<ShardId, Vec<u8>>, DecodeError> {
    let mut parts: BTreeMap<ShardId, Vec<u8>> = BTreeMap::new();
    while !effects.is_empty() {
        let before = effects;
        let effect = Effect::decode(&mut effects)?;
        let bytes = &before[..before.len() - effects.len()];
        let shards = match effect {
            Effect::Flush { .. } => Shards::DATA,
            _ => shard_of(&effect).into(),
        };
        shards.iter().for_each(|shard| parts.entry(shard).or_default().extend_from_slice(bytes));
    }
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Epoch, RegionId};
    use trefoil_store::crdt::clock_to_bytes;

    use super::*;

    fn dot(region: u32, epoch: u64, stamp: u64) -> Dot {
        Dot { stamp: Hlc(stamp), origin: Origin::of_region(RegionId(region), Epoch(epoch)) }
    }

    fn clock(ends: &[Dot]) -> VersionVector {
        let mut clock = VersionVector::default();
        ends.iter().for_each(|end| clock.advance(*end));
        clock
    }

    fn standing(origin: Origin, held: &[Dot]) -> Vec<u8> {
        let mut bytes = Vec::new();
        let clock = &clock_to_bytes(&clock(held))[..];
        let [acked, held, stable] = [&[][..]; 3];
        let holdings = ShardOwnership::default();
        Note::Progress { origin, clock, acked, held, stable, holdings }.encode(&mut bytes);
        bytes
    }

    fn own() -> Vec<u8> {
        let mut bytes = Vec::new();
        Effect::Flush { table: 0 }.encode(&mut bytes);
        bytes
    }

    /// What is told of a log by region 0 to region 1: `S` how it stands, `n` a name, `r` a record.
    fn told(teller: &mut Teller, log: &[(u64, Vec<u8>)]) -> String {
        let (mut out, mut text) = (Vec::new(), String::new());
        for (stamp, effects) in log {
            let at = (Lsn(*stamp), Hlc(*stamp));
            teller.on_record(at, effects, &mut out).expect("it is whole");
        }
        let mut rest = &out[..];
        while !rest.is_empty() {
            text.push_str(&match Effect::decode(&mut rest).expect("it is whole") {
                Effect::Note(Note::Progress { .. }) => "S ".to_owned(),
                Effect::Note(Note::Merged { dot, effects: [], .. }) => format!("n{} ", dot.stamp.0),
                Effect::Note(Note::Merged { dot, .. }) => format!("r{} ", dot.stamp.0),
                _ => "? ".to_owned(),
            });
        }
        text
    }

    #[test]
    fn who_led_before_is_named_though_the_listener_has_his_records() {
        let (first, second) = (dot(0, 1, 0).origin, dot(0, 2, 0).origin);
        let log = [
            (1, standing(first, &[])),
            (2, own()),
            (3, own()),
            (4, standing(second, &[dot(0, 1, 3)])),
            (5, own()),
        ];
        let holds = clock(&[dot(0, 1, 3)]);
        let mut teller = Teller::new(dot(1, 1, 0).origin, 0b11, holds);
        assert_eq!(told(&mut teller, &log), "S n3 r5 ");
    }

    #[test]
    fn it_begins_where_the_listener_has_all_that_came_before() {
        let leader = dot(0, 1, 0).origin;
        let log = [(3, own()), (4, standing(leader, &[dot(0, 1, 3)])), (5, own())];
        let listener = |held| Teller::new(dot(1, 1, 0).origin, 0b11, clock(&[held]));
        let mut teller = listener(dot(0, 1, 2));
        assert_eq!(told(&mut teller, &log), "");
        assert!(teller.begins_again() && !teller.has_begun());
        let mut teller = listener(dot(0, 1, 3));
        assert_eq!(told(&mut teller, &log), "S r5 ");
        assert!(!teller.begins_again() && teller.has_begun());
        // What another region wrote is heard from there.
        let mut teller = listener(dot(0, 1, 3));
        let log = [(4, standing(leader, &[dot(0, 1, 3), dot(2, 1, 1)])), (5, own())];
        assert_eq!(told(&mut teller, &log), "S r5 ");
    }

    #[test]
    fn who_wants_records_that_came_as_state_is_told_all_there_is() {
        let leader = dot(0, 1, 0).origin;
        let mut state = Vec::new();
        Note::Holds { clock: &clock_to_bytes(&clock(&[dot(2, 1, 7)])) }.encode(&mut state);
        let log = [(4, standing(leader, &[])), (8, state), (9, own())];
        let log_ends = [(0b011, "S n7 r9 ", Shards::NONE), (0b111, "S ", Shards::ALL)];
        for (wanted, text, needs_state) in log_ends {
            let mut teller = Teller::new(dot(1, 1, 0).origin, wanted, VersionVector::default());
            assert_eq!(told(&mut teller, &log), text);
            assert_eq!(teller.needs_state(), needs_state, "{wanted}");
        }
    }

    #[test]
    fn records_of_others_are_passed_unless_they_are_wanted() {
        let names = clock(&[dot(1, 1, 6), dot(2, 1, 7)]);
        for (wanted, passes, text) in [(0b011, true, "n6 n7 r9 "), (0b111, false, "r9 ")] {
            let mut teller = Teller::new(dot(1, 1, 0).origin, wanted, VersionVector::default());
            assert!(!teller.pass(&names), "it has not begun");
            told(&mut teller, &[(4, standing(dot(0, 1, 0).origin, &[]))]);
            assert_eq!(teller.pass(&names), passes);
            assert_eq!(told(&mut teller, &[(9, own())]), text);
        }
    }

    #[test]
    fn what_is_held_is_told_once_it_is_kept_however_often_it_is_said() {
        let leader = dot(0, 1, 0).origin;
        let mut teller = Teller::new(dot(1, 1, 0).origin, 0b11, VersionVector::default());
        told(&mut teller, &[(1, standing(leader, &[]))]);
        assert!(teller.claim(Lsn(0)).is_none() && teller.has_claims());
        told(&mut teller, &[(5, standing(leader, &[])), (9, standing(leader, &[]))]);
        assert!(teller.claim(Lsn(2)).is_some(), "the first one is not replaced by later ones");
        assert!(teller.claim(Lsn(8)).is_none() && teller.has_claims());
        assert!(teller.claim(Lsn(9)).is_some() && !teller.has_claims());
    }
}
