//! How shards get to where they belong, while all go on reading and writing.
//!
//! A core: it is told what others say of what lies with them, and how this region stands, and says what lies here next.
//!
//! A shard that belongs here and does not lie here is taken over from a region that serves it, as state. Then all links tell of it, and
//! all regions come to know that nothing of it may be forgotten without this one. Then it asks what the others hold, and serves. A region that
//! serves what belongs elsewhere goes on until all who are to have it do, and everybody knows that; then its clients are sent there, and it
//! lets go once the others hold what it held by then. So a shard is served by one region more than usual for a while, and commands need
//! one replica more for each: whoever knows of it and whoever does not need sets that meet ([`super::quorum`]).
//!
//! With sloppy quorums a region stands in for others that are away: it keeps records of their shards in its log, and tells them on, from what all
//! are known to hold. Dynamo calls these hints (DeCandia et al., 2007).
//!
//! Invariants: a few shards are taken over at a time; nothing is let go that was acknowledged and that others may lack; nothing is served
//! of which something that was acknowledged may be missing.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_clock::{Dot, Origin, RegionId, ShardId, Shards, VersionVector};
use trefoil_config::region_map::RegionMap;
use trefoil_config::settings::majority;
use trefoil_store::crdt::{RegionProgress, ShardOwnership};

/// Shards that are taken over at once.
const AT_ONCE: usize = 4;

/// See the module.
#[derive(Default)]
pub(super) struct Moves {
    others: BTreeMap<RegionId, Other>,
    taking: Option<Taking>,
    /// The next shards are taken over from this one, if it has any.
    next_donor: Option<RegionId>,
    /// Who had begun to lead, in whichever region, when that began.
    reigns: Vec<Origin>,
    /// These are telling all that they have, and a part of it is here.
    tell_all: BTreeSet<RegionId>,
    /// Served until others hold what was here of it once they all served it, which is yet to be looked at if there is nothing; its clients
    /// are sent there.
    leaving: BTreeMap<ShardId, Option<VersionVector>>,
    /// The last reigns that were heard to begin. Who begins does not know where shards lie before it has heard all others.
    begun: VersionVector,
    /// So often something of this region's went that links had told of: none of them goes on behind that.
    departures: u64,
}

/// What is known of another region.
#[derive(Clone, Default, Debug)]
struct Other {
    holdings: ShardOwnership,
    /// Whoever holds these records of its own knows of that.
    since: Option<VersionVector>,
    /// See [`Moves::shows`]. None: of all.
    shows: Option<Shards>,
    /// What it tells of over the link that there is.
    tells: Shards,
    /// What it knows to be held by all.
    knows: VersionVector,
    /// Who numbered its records when it listened last, and knew who is gone.
    listens: Option<Origin>,
    /// The same when it said how it stands, and what it held then.
    stands: Option<(Origin, VersionVector)>,
}

/// Shards on their way here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Taking {
    shards: Shards,
    /// Whoever holds this own record knows that it comes here. None: it is yet to be written.
    since: Option<Dot>,
    step: Step,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// This region is asked to tell what it has.
    Wanted(RegionId),
    /// A part of that is here.
    Told(RegionId),
    /// All of it is here, and what is written from then on is heard.
    Heard,
    /// What others held when they were asked this is still to come.
    Asked(u64),
}

/// How this region stands.
pub(super) struct View<'v> {
    pub(super) map: &'v RegionMap,
    pub(super) holdings: ShardOwnership,
    /// Keys that do not lie here any more are gone.
    pub(super) is_clear: bool,
    pub(super) up: &'v BTreeSet<RegionId>,
    /// Others stand in for these, which have been away for a while. None: nobody does.
    pub(super) away: Option<&'v BTreeSet<RegionId>>,
    /// Whether a region is known to hold all that is held here of a shard.
    pub(super) holds: &'v dyn Fn(RegionId, ShardId) -> bool,
    /// What is held here, and by all.
    pub(super) clock: &'v VersionVector,
    pub(super) held: &'v VersionVector,
    /// The last question that a region has answered.
    pub(super) answered: &'v dyn Fn(RegionId) -> u64,
    /// Asks others that have some shards what they hold.
    pub(super) ask: &'v dyn Fn(Shards) -> u64,
}

/// What is to be done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Change {
    /// This lies here from now on.
    Lies(ShardOwnership),
    /// The same, while no command runs, if others have all that they need of this shard.
    LetsGo(ShardId),
}

impl Moves {
    /// Another region says what lies there, and which of its records were made before it said so. Whether that is news.
    pub(super) fn on_lies(
        &mut self,
        region: RegionId,
        holdings: ShardOwnership,
        since: impl Iterator<Item = Dot>,
    ) -> bool {
        let other = self.others.entry(region).or_default();
        let mut said = VersionVector::default();
        since.for_each(|record| said.advance(record));
        let known = other.since.get_or_insert_default();
        // What it said before may come later, with what it vouches for.
        let newest = |clock: &VersionVector| clock.ends().last().map(|end| (end.origin, end.stamp));
        if newest(&said) < newest(known) {
            return false;
        }
        known.join(&said);
        other.holdings = holdings;
        other.shows = other.shows.map(|shows| shows.with(holdings.merges()));
        true
    }

    /// Another region may show something of these to clients, now or soon: of what it had when it last said so for good, and of what it has
    /// told since. It waits until all others have heard of it before that is more, and what it has let go may come back with a lost disk.
    pub(super) fn shows(&self, region: RegionId) -> Shards {
        self.others.get(&region).and_then(|other| other.shows).unwrap_or(Shards::ALL)
    }

    /// What lies with all others that have said so, and what they may show.
    pub(super) fn lies(&self, map: &RegionMap) -> Vec<(RegionId, ShardOwnership, Shards)> {
        let lies = |region| Some((region, self.of(region)?, self.shows(region)));
        map.others().filter_map(lies).collect()
    }

    /// All is held here that this clock covers, though nothing of it was read; `own` is what was held before. Whether others may have said in it
    /// what lies there.
    pub(super) fn on_unread(&mut self, clock: &VersionVector, own: &VersionVector) -> bool {
        let common = clock.within(Shards::COMMON);
        let unread: BTreeSet<RegionId> =
            common.ends().filter(|end| !own.covers(*end)).map(|end| end.origin.region()).collect();
        let others = self.others.iter_mut().filter(|(region, _)| unread.contains(region));
        others.map(|(_, other)| other.shows = None).count() > 0
    }

    /// This one begins a reign with this record: what others said before may be old, and nothing is on its way here.
    pub(super) fn begin_reign(&mut self, record: Dot) {
        self.taking = None;
        self.others.values_mut().for_each(|other| other.shows = None);
        self.on_begins(record);
    }

    /// Another region listens; whether it counts the same ones as gone.
    pub(super) fn on_listens(&mut self, region: RegionId, origin: Origin, is_same: bool) {
        self.others.entry(region).or_default().listens = is_same.then_some(origin);
    }

    /// Another region says how it stands; `is_certain`: for good, and with all that is held here of what it has told.
    pub(super) fn on_stands(
        &mut self,
        region: RegionId,
        standing: RegionProgress,
        is_certain: bool,
    ) {
        let other = self.others.entry(region).or_default();
        if is_certain {
            other.shows = Some(standing.holdings.merges().with(other.holdings.merges()));
        }
        other.knows.join(&standing.held);
        other.stands = Some((standing.origin, standing.clock));
    }

    /// Whether no other region has a record of one that is gone, nor ever gets it but from here: they all have begun anew since they
    /// know that it is gone.
    pub(super) fn is_nowhere(&self, record: Dot, map: &RegionMap) -> bool {
        map.is_gone(record.origin.region())
            && self.tell_all.is_empty()
            && map.others().all(|region| {
                let other = self.others.get(&region);
                let stands = other.and_then(|other| other.stands.as_ref().zip(other.listens));
                stands.is_some_and(|((origin, clock), now)| *origin == now && !clock.covers(record))
            })
    }

    /// What any region knows to be held by all.
    pub(super) fn known(&self) -> VersionVector {
        self.others.values().fold(VersionVector::default(), |mut all, other| {
            all.join(&other.knows);
            all
        })
    }

    /// Another region begins to tell of these shards, or ends.
    pub(super) fn on_tells(&mut self, region: RegionId, shards: Shards) {
        self.others.entry(region).or_default().tells = shards;
    }

    /// All is here that another region had of what was taken over from it.
    pub(super) fn on_state(&mut self, region: RegionId) {
        self.tell_all.remove(&region);
        let steps = [Step::Wanted(region), Step::Told(region)];
        let taking = self.taking.iter_mut().filter(|it| steps.contains(&it.step));
        taking.for_each(|taking| taking.step = Step::Heard);
    }

    /// The same of a part of it.
    pub(super) fn on_part(&mut self, region: RegionId) {
        self.tell_all.insert(region);
        let taking = self.taking.iter_mut().filter(|it| it.step == Step::Wanted(region));
        taking.for_each(|taking| taking.step = Step::Told(region));
    }

    /// Whether a region is telling all that it has, and a part of it is here.
    pub(super) fn hears_state(&self, region: RegionId) -> bool {
        self.tell_all.contains(&region)
    }

    /// What is on its way here is to be taken over from the beginning, and from another region.
    pub(super) fn begin_anew(&mut self, donor: RegionId) {
        (self.taking, self.next_donor) = (None, Some(donor));
    }

    /// A link has ended. What came over it in part is not gone on with: whoever tells the rest may have forgotten who wrote what since.
    pub(super) fn on_end(&mut self, region: RegionId) {
        self.tell_all.remove(&region);
        self.taking.take_if(|taking| taking.step == Step::Told(region));
    }

    /// What lies here by now was told to all with this record.
    pub(super) fn on_told(&mut self, record: Dot) {
        self.taking.iter_mut().for_each(|taking| _ = taking.since.get_or_insert(record));
    }

    /// What lies with another region, as far as that is known.
    pub(super) fn of(&self, region: RegionId) -> Option<ShardOwnership> {
        self.others.get(&region).filter(|other| other.since.is_some()).map(|other| other.holdings)
    }

    /// What is served until others have it, and is not to be written to any more.
    pub(super) fn leaving(&self) -> Shards {
        self.leaving.keys().copied().collect()
    }

    /// Another region begins a reign with this record.
    pub(super) fn on_begins(&mut self, record: Dot) {
        self.begun.advance(record);
    }

    /// Whether others that hold this have all that they need of a shard that leaves: what was here, and what was written here. `clock` is
    /// what is held here by now; what others write to it meanwhile they tell each other.
    pub(super) fn may_leave(
        &self,
        shard: ShardId,
        held: &VersionVector,
        clock: &VersionVector,
        own: RegionId,
    ) -> bool {
        let clock = clock.within(shard.into());
        let mut written = clock.ends().filter(|end| end.origin.region() == own);
        let had = self.leaving.get(&shard).and_then(Option::as_ref);
        had.is_some_and(|had| held.includes(had)) && written.all(|end| held.covers(end))
    }

    /// Something does not lie here any more. What a link tells of it from then on is not all that was written since, even if it comes back
    /// before anybody has looked: all links begin anew.
    pub(super) fn on_departure(&mut self) {
        self.departures += 1;
        self.others.values_mut().for_each(|other| other.tells = Shards::NONE);
    }

    pub(super) fn departures(&self) -> u64 {
        self.departures
    }

    /// What a region is asked to tell of, and what of that is yet on its way here: of that it tells all first if nothing is here.
    pub(super) fn wanted(&self, from: RegionId, holdings: ShardOwnership) -> (Shards, Shards) {
        let usual = holdings.serves.with(holdings.keeps).with(Shards::COMMON);
        let taking = self.taking.filter(|_| self.donor().is_none_or(|donor| donor == from));
        let takes = taking.map_or(Shards::NONE, |taking| taking.shards);
        (usual.with(takes), takes)
    }

    /// The region that copies shards here. It tells nothing of its log meanwhile.
    pub(super) fn donor(&self) -> Option<RegionId> {
        match self.taking?.step {
            Step::Wanted(donor) | Step::Told(donor) => Some(donor),
            Step::Heard | Step::Asked(_) => None,
        }
    }

    /// Regions that serve all of these.
    fn serve(&self, shards: Shards, map: &RegionMap) -> impl Iterator<Item = RegionId> {
        let serves = move |other: &Other| other.holdings.serves.includes(shards);
        let there = self.others.iter().filter(|(region, _)| !map.is_gone(**region));
        there.filter(move |(_, other)| serves(other)).map(|(region, _)| *region)
    }

    /// What is next, if anything is. To be asked some times a second.
    pub(super) fn next(&mut self, view: &View<'_>) -> Option<Change> {
        let target = view.map.shards_of(view.map.own()).among(Shards::DATA);
        let keeps = self.stand_in(target, view);
        if keeps != view.holdings.keeps {
            return Some(Change::Lies(ShardOwnership { keeps, ..view.holdings }));
        }
        // Who begins may have lost what is only on its way here: it is given back by those who serve it.
        let common = view.clock.within(Shards::COMMON);
        let reigns: Vec<Origin> = common.ends().map(|end| end.origin).collect();
        match self.taking.map(|taking| taking.step) {
            Some(Step::Heard | Step::Asked(_)) if reigns != self.reigns => self.taking = None,
            _ => self.reigns = reigns,
        }
        if self.taking.is_some() {
            return self.take_on(view);
        }
        if !view.holdings.takes.is_empty() {
            // It begins anew.
            return Some(Change::Lies(ShardOwnership { takes: Shards::NONE, ..view.holdings }));
        }
        let strays = view.holdings.serves.without(target);
        if let Some(change) = strays.iter().find_map(|shard| self.leave(shard, view)) {
            return Some(change);
        }
        let missing = target.without(view.holdings.serves).without(keeps);
        let lost = self.lost(missing, view);
        if !lost.is_empty() {
            self.taking = Some(Taking { shards: lost, since: None, step: Step::Heard });
            return Some(Change::Lies(ShardOwnership { takes: lost, ..view.holdings }));
        }
        // Who is yet to tell all that he has would have to begin that anew.
        let tells = |region| self.others.get(region).is_some_and(|other| !other.tells.is_empty());
        if missing.is_empty()
            || !view.up.iter().all(tells)
            || !self.tell_all.is_empty()
            || self.hands_over(view)
        {
            return None;
        }
        // The one that has the most of it.
        let have = |region: &RegionId| self.others[region].holdings.serves.among(missing);
        let up = self.others.keys().filter(|region| view.up.contains(region));
        let most = *up.max_by_key(|region| have(region).len()).filter(|_| view.is_clear)?;
        let next = self.next_donor.take().filter(|next| view.up.contains(next));
        let donor = next.filter(|next| !have(next).is_empty()).unwrap_or(most);
        let shards: Shards = have(&donor).iter().take(AT_ONCE).collect();
        if shards.is_empty() {
            return None;
        }
        self.taking = Some(Taking { shards, since: None, step: Step::Wanted(donor) });
        Some(Change::Lies(ShardOwnership { takes: shards, ..view.holdings }))
    }

    /// Whether a shard here is with all that are to have it, and somebody else has yet to let it go. He can't while the next ones are copied here,
    /// and until he does commands need one replica more.
    fn hands_over(&self, view: &View<'_>) -> bool {
        let (map, own) = (view.map, view.map.own());
        view.holdings.serves.among(map.shards_of(own)).iter().any(|shard| {
            let serve = || self.serve(shard.into(), map);
            let is_home =
                map.homes_of(shard).all(|home| home == own || serve().any(|it| it == home));
            is_home && serve().any(|region| !map.shards_of(region).has(shard))
        })
    }

    /// Shards that went with all who had them: they begin anew. Nobody lets go of one before all know who else serves it, so what is known
    /// here names somebody as long as there is anybody.
    fn lost(&self, missing: Shards, view: &View<'_>) -> Shards {
        let is_known = |region: RegionId| view.up.contains(&region) && self.of(region).is_some();
        if !view.is_clear || !view.map.others().all(is_known) {
            return Shards::NONE;
        }
        let others = view.map.others().filter_map(|region| self.of(region));
        others.fold(missing, |lost, other| lost.without(other.serves))
    }

    /// Shards whose records are to be kept here, for regions that are away or have not heard all of them yet. One that belongs here is
    /// taken over only then: what is kept says nothing of what was there before.
    fn stand_in(&self, target: Shards, view: &View<'_>) -> Shards {
        let others = Shards::DATA.without(view.holdings.merges());
        let own = view.map.own();
        let is_needed = |shard: &ShardId| {
            let is_away = |region: &RegionId| view.away.is_some_and(|away| away.contains(region));
            let others = || view.map.homes_of(*shard).filter(|home| *home != own);
            let is_kept = view.holdings.keeps.has(*shard);
            let belongs_here = target.has(*shard);
            if belongs_here || !others().any(|home| is_away(&home)) {
                let is_there = self.serve((*shard).into(), view.map).next().is_some();
                let mut there = others().filter(|home| !is_away(home));
                return is_kept
                    && (is_there || !belongs_here)
                    && !there.all(|home| (view.holds)(home, *shard));
            }
            let there = view.map.order_of(*shard).filter(|region| !is_away(region));
            there.take(view.map.copies().unwrap_or(0)).any(|region| region == own)
        };
        others.iter().filter(is_needed).collect()
    }

    /// Goes on with the shard that is on its way here.
    fn take_on(&mut self, view: &View<'_>) -> Option<Change> {
        let Taking { shards, since, step } = self.taking?;
        let step = match step {
            Step::Wanted(donor) if !view.up.contains(&donor) => {
                self.taking = None;
                return None;
            }
            Step::Wanted(_) | Step::Told(_) => return None,
            Step::Heard => {
                let is_heard = shards.iter().all(|shard| {
                    let mut serve =
                        self.serve(shard.into(), view.map).filter(|it| view.up.contains(it));
                    serve.all(|region| self.others[&region].tells.has(shard))
                });
                if !is_heard || !since.is_some_and(|since| view.held.covers(since)) {
                    return None;
                }
                Step::Asked((view.ask)(shards))
            }
            Step::Asked(question) => {
                if !shards.iter().all(|shard| self.is_told(shard, question, view)) {
                    return None;
                }
                self.taking = None;
                let serves = view.holdings.serves.with(shards);
                return Some(Change::Lies(ShardOwnership {
                    serves,
                    takes: Shards::NONE,
                    ..view.holdings
                }));
            }
        };
        self.taking = Some(Taking { shards, since, step });
        None
    }

    /// Whether a shard comes, or goes.
    pub(super) fn is_busy(&self) -> bool {
        self.taking.is_some() || !self.leaving.is_empty()
    }

    /// Whether this waits for what others hold.
    pub(super) fn asks(&self) -> bool {
        self.taking.is_some_and(|taking| matches!(taking.step, Step::Asked(_)))
    }

    /// How many shards are on their way here, and what is waited for.
    pub(super) fn taking(&self) -> Option<(usize, &'static str)> {
        self.taking.map(|Taking { shards, step, .. }| match step {
            Step::Wanted(_) | Step::Told(_) => (shards.len(), "copying"),
            Step::Heard => (shards.len(), "announcing"),
            Step::Asked(_) => (shards.len(), "catching up"),
        })
    }

    /// Whether enough of those that have a shard have told what they held when they were asked this.
    fn is_told(&self, shard: ShardId, question: u64, view: &View<'_>) -> bool {
        let serve: Vec<RegionId> = self.serve(shard.into(), view.map).collect();
        let told = serve.iter().filter(|region| (view.answered)(**region) >= question).count();
        // If fewer have it than should, all of them do.
        let is_all = told == serve.len() && view.map.others().all(|it| self.of(it).is_some());
        told >= majority(view.map.copies().unwrap_or(0)) || is_all
    }

    /// A shard that belongs elsewhere.
    fn leave(&mut self, shard: ShardId, view: &View<'_>) -> Option<Change> {
        let has_it = |home: RegionId| {
            let other = self.others.get(&home);
            let serves = other.filter(|other| other.holdings.serves.has(shard));
            let since = serves.and_then(|other| other.since.as_ref());
            since.is_some_and(|since| view.held.includes(since))
        };
        let serves = |home| self.of(home).is_some_and(|it| it.serves.has(shard));
        if !view.map.homes_of(shard).all(serves) {
            // One has lost it, or not got it yet.
            self.leaving.remove(&shard);
            return None;
        }
        // Whoever writes has to know by then who serves it: until then this one may be needed for what is acknowledged. One leaves after the
        // other, or those that stay would be too few of those that were enough.
        let own = view.map.own();
        let is_stray = |region: &RegionId| !view.map.shards_of(*region).has(shard);
        let is_next = !self.serve(shard.into(), view.map).any(|it| it < own && is_stray(&it));
        let mut begun = self.begun.ends().filter(|it| !view.map.is_gone(it.origin.region()));
        let is_known = begun.all(|it| view.held.covers(it));
        let Some(had) = self.leaving.get_mut(&shard) else {
            if view.map.homes_of(shard).all(has_it) {
                self.leaving.insert(shard, None);
            }
            return None;
        };
        if had.is_none() || !is_next || !is_known {
            *had = (is_next && is_known).then(|| view.clock.within(shard.into()));
            return None;
        }
        let may_leave = self.may_leave(shard, view.held, view.clock, view.map.own());
        may_leave.then_some(Change::LetsGo(shard))
    }

    /// It does not lie here any more.
    pub(super) fn on_left(&mut self, shard: ShardId) {
        self.leaving.remove(&shard);
        self.on_departure();
    }
}
