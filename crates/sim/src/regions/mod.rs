//! Several regions that write the same keys: real nodes on disks that forget, over links that are
//! late and cut, with clocks that differ.
//!
//! A region is one node here. That it crashes, loses what was not synced and begins another epoch
//! stands for a change of its leader as well. In the end all is healed: everybody has to hold the
//! same (P10), with all that was added and acknowledged (P11), and the latest value where one had
//! to give way (P12), or the one that a handler has chosen (P13). In every second run clients need
//! a majority, and see what another one has acknowledged (P14). A key whose deadline was extended
//! in time has to be whole (P18). A deleted document has to stay deleted.

mod checks;
#[cfg(test)]
mod document_merges;
mod documents;
mod link;
mod quorums;
mod region;
mod sabotage;

use trefoil_clock::{Lsn, RegionId};
use trefoil_config::settings::Fsync;
use trefoil_log::FaultDisk;
use trefoil_replica::multi_leader::Delivery;

use crate::data::Line;
use crate::durability::Failure;
use crate::life::{Place, line};
use crate::panics;
use crate::rng::Rng;
use checks::Ledger;
use documents::Editors;
use link::Link;
use quorums::Quorums;
use region::Region;
pub use sabotage::Defect;

/// When a run begins, Unix milliseconds.
const START_MS: u64 = 1_000_000;
/// Rounds within which all have to agree once everything is well: many states may have to go around
/// by then.
const ROUNDS_MAX: u64 = 6_000;
/// The same with a planted defect, where several runs use up all rounds.
const DEFECT_ROUNDS_MAX: u64 = 1_000;
const ROUND_MS: u64 = 60;
/// So much clocks differ that nobody looks after, milliseconds.
const BAD_CLOCK_MS: u64 = 8_000;

/// What a run has met, so that a test can tell whether the runs mean anything.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Coverage {
    /// Records that came to another region.
    pub records: u64,
    /// Times that all there is was told instead.
    pub states: u64,
    /// Regions that crashed.
    pub crashes: u64,
    /// Regions that were stopped.
    pub stops: u64,
    /// Links that were cut, most in the middle of something.
    pub cuts: u64,
    /// Links that waited for records for so long that they asked for more.
    pub stuck: u64,
    /// Snapshots of which a region started.
    pub snapshots: u64,
    /// Reads that had to see what was acknowledged.
    pub reads: u64,
    /// Commands that need several replicas and did not have to ask.
    pub leased: u64,
    /// Regions that came to others.
    pub came: u64,
    /// Regions that lost their disk, and were given up.
    pub lost: u64,
    /// Partitions: two groups that could not hear each other.
    pub parted: u64,
    /// Deadlines that were extended or removed, and had to last.
    pub renewals: u64,
    /// Edits and compactions of a document that another region had already deleted.
    pub late_edits: u64,
}

impl Coverage {
    /// Adds another run's.
    pub fn add(&mut self, other: &Coverage) {
        self.records += other.records;
        self.states += other.states;
        self.crashes += other.crashes;
        self.stops += other.stops;
        self.cuts += other.cuts;
        self.stuck += other.stuck;
        self.snapshots += other.snapshots;
        self.reads += other.reads;
        self.leased += other.leased;
        self.came += other.came;
        self.lost += other.lost;
        self.parted += other.parted;
        self.renewals += other.renewals;
        self.late_edits += other.late_edits;
    }
}

struct World {
    seed: u64,
    defect: Defect,
    rng: Rng,
    regions: Vec<Region>,
    /// Who hears whom.
    links: Vec<Link>,
    ledger: Ledger,
    editors: Editors,
    /// Then no handler is set, and who acknowledges does not forget.
    quorums: Option<Quorums>,
    met: Coverage,
    now_ms: u64,
    /// So many regions there are to be, with those that are gone.
    count: u32,
    /// The one that is gone for ever, with its disk.
    gone: Option<u32>,
    fsync: Fsync,
    /// Nodes and links do what is next soon, so that shards get to where they belong while clients
    /// write.
    is_quick: bool,
    /// Clients write nearly always to one region.
    has_writer: bool,
}

/// Runs a seed.
///
/// # Errors
/// A promise was broken.
pub fn run(seed: u64, defect: Defect) -> Result<Coverage, Failure> {
    defect.plant();
    let mut world = draw_world(seed, defect);
    panics::catch(|| world.go()).map_err(|what| Failure { seed, mode: "merges", what })??;
    Ok(world.met)
}

fn draw_world(seed: u64, defect: Defect) -> World {
    let mut rng = Rng::new(seed);
    let has_quorums = defect.is_of_quorums() || rng.one_in(2);
    let fsync = match has_quorums {
        true => Fsync::Always,
        false => [Fsync::Always, Fsync::Everysec, Fsync::No][rng.below(3) as usize],
    };
    let place = match defect {
        Defect::HintsCount => Place { count: 5, copies: Some(3), sloppy: true, ..Place::default() },
        Defect::CountsOneSet => Place { count: 6, copies: Some(5), ..Place::default() },
        Defect::HoldsInMemory => Place { count: 3, ..Place::default() },
        _ if defect.is_of_leases() => match rng.one_in(2) {
            true => Place { count: 4, copies: Some(3), ..Place::default() },
            false => Place { count: 3, ..Place::default() },
        },
        _ if has_quorums && rng.one_in(4) => draw_place(5 + rng.below(5), &mut rng),
        _ => draw_place(2 + rng.below(3), &mut rng),
    };
    let Place { count, sloppy, .. } = place;
    let regions = (0..count).map(|own| Region::new(Place { own, ..place }, fsync, &mut rng));
    let mut regions: Vec<Region> = regions.collect();
    let pairs = (0..count).flat_map(|to| (0..count).map(move |from| (to, from)));
    let links = pairs.filter(|(to, from)| to != from).map(|(to, from)| Link::new(to, from));
    let (links, ledger, met) = (links.collect(), Ledger::default(), Coverage::default());
    if defect == Defect::WritesBlindly {
        // Without a bound, so that it is found soon.
        regions.iter_mut().for_each(|region| region.skew_ms_max = BAD_CLOCK_MS);
    }
    let has_writer = defect.is_of_leases() || rng.one_in(3);
    let writer = has_writer.then(|| rng.below(count.into()) as usize);
    let quorums = has_quorums.then(|| Quorums::new(sloppy, writer, defect));
    let (is_quick, now_ms) = (rng.one_in(2), START_MS);
    let mut world = World {
        seed,
        defect,
        rng,
        regions,
        links,
        ledger,
        editors: Editors::new(seed),
        quorums,
        met,
        now_ms,
        count,
        gone: None,
        fsync,
        is_quick,
        has_writer,
    };
    world.is_quick |= world.only_moves() || has_writer;
    world
}

/// What lies where, among so many regions.
fn draw_place(count: u64, rng: &mut Rng) -> Place {
    // In some runs not everything lies everywhere.
    let copies = (count > 2 && rng.one_in(2)).then(|| 2 + rng.below(count - 2) as usize);
    let sloppy = copies.is_some() && rng.one_in(3);
    Place { count: count as u32, copies, sloppy, ..Place::default() }
}

impl World {
    fn fail<T>(&self, what: impl Into<String>) -> Result<T, Failure> {
        let what = format!("{} ({:?})", what.into(), self.met);
        Err(Failure { seed: self.seed, mode: "merges", what })
    }

    fn go(&mut self) -> Result<(), Failure> {
        self.pass(0);
        for at in 0..self.regions.len() {
            self.start(at)?;
        }
        for _ in 0..200 + self.rng.below(1_500) {
            // Answers have to come soon to last.
            let ms = self.rng.below(if self.has_writer { 3 } else { 12 });
            self.pass(ms);
            self.step()?;
        }
        self.heal()?;
        self.met.renewals = self.ledger.renewals();
        self.ledger.check(&self.regions).or_else(|what| self.fail(what))?;
        self.met.late_edits = self.editors.late_edits();
        self.editors.check(&mut self.regions).or_else(|what| self.fail(what))?;
        // What was logged says the same.
        for at in self.members() {
            let before = self.regions[at].contents();
            self.regions[at].work_all();
            self.crash(at, false);
            self.start(at)?;
            if let Some(difference) = checks::difference(&before, &self.regions[at].contents()) {
                return self.fail(format!("region {at} started with something else: {difference}"));
            }
        }
        Ok(())
    }

    /// Time goes on, and the clocks with it.
    fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        region::set_steady_ms(self.now_ms);
        self.regions.iter_mut().for_each(|region| region.set_clock(self.now_ms));
    }

    /// All that are not gone.
    fn members(&self) -> Vec<usize> {
        (0..self.regions.len()).filter(|at| self.gone != Some(*at as u32)).collect()
    }

    /// Only groups that go on side by side while a shard moves show this defect: nothing else is to
    /// stop the move.
    fn only_moves(&self) -> bool {
        self.defect == Defect::CountsOneSet
    }

    /// One more region is to come, to data that is divided, or one is gone with its disk: never
    /// both at once.
    fn change_members(&mut self) -> Result<(), Failure> {
        if self.is_changing() {
            return self.go_on_changing();
        }
        let is_divided = self.regions[0].place.copies.is_some();
        let only_moves = self.only_moves();
        if is_divided && self.met.came == 0 && (only_moves || self.rng.one_in(20)) {
            self.count += 1;
        } else if !only_moves
            && self.members().len() > 2
            && self.gone.is_none()
            && self.rng.one_in(30)
        {
            let lost = self.rng.below(self.regions.len() as u64) as usize;
            self.crash(lost, true);
            self.regions[lost].disk = FaultDisk::new();
            self.ledger.on_loss(lost);
            self.editors.on_loss(lost);
            if self.defect == Defect::IdentityReused {
                self.regions[lost].place.joins = is_divided;
                return Ok(());
            }
            self.gone = Some(lost as u32);
            self.met.lost += 1;
        }
        Ok(())
    }

    /// Whether some do not know yet who is a member.
    fn is_changing(&self) -> bool {
        self.count as usize > self.regions.len() || self.stale().is_some()
    }

    fn stale(&self) -> Option<usize> {
        let is_stale = |place: Place| (place.count, place.gone) != (self.count, self.gone);
        self.members().into_iter().find(|at| is_stale(self.regions[*at].place))
    }

    /// The next one is told who is a member, or the new one comes once all others know of it.
    fn go_on_changing(&mut self) -> Result<(), Failure> {
        if let Some(at) = self.stale() {
            match self.rng.one_in(2) {
                true => self.crash(at, false),
                false => self.stop(at),
            }
            return self.start(at);
        }
        let Place { copies, sloppy, .. } = self.regions[0].place;
        let own = self.regions.len() as u32;
        for other in 0..own {
            self.links.extend([Link::new(own, other), Link::new(other, own)]);
        }
        let (count, gone) = (self.count, self.gone);
        let place = Place { own, count, gone, copies, joins: true, sloppy };
        self.regions.push(Region::new(place, self.fsync, &mut self.rng));
        self.met.came += 1;
        self.start(own as usize)
    }

    fn start(&mut self, at: usize) -> Result<(), Failure> {
        let place = &mut self.regions[at].place;
        (place.count, place.gone) = (self.count, self.gone);
        let forgets_epochs = self.defect == Defect::OriginReused;
        match self.regions[at].start(forgets_epochs, &mut self.rng) {
            Ok(from_snapshot) => self.met.snapshots += u64::from(from_snapshot),
            Err(error) => return self.fail(format!("region {at} does not start: {error}")),
        }
        Ok(())
    }

    /// A region is gone, with what was not synced if the power went.
    fn crash(&mut self, at: usize, loses_power: bool) {
        let kept = self.regions[at].crash(loses_power, &mut self.rng);
        self.on_end(at, kept);
    }

    /// A region ends as a signal ends it.
    fn stop(&mut self, at: usize) {
        let kept = self.regions[at].stop();
        self.on_end(at, kept);
    }

    /// A region has ended, and has all records up to this one.
    fn on_end(&mut self, at: usize, kept: Option<Lsn>) {
        let Some(kept) = kept else { return };
        self.ledger.on_crash(at, kept);
        self.editors.on_crash(at, kept);
        self.quorums.iter_mut().for_each(|quorums| quorums.on_crash(at));
        self.links.iter_mut().filter(|link| link.is_of(at)).for_each(Link::cut);
    }

    /// Serves clients that have waited for others.
    fn serve(&mut self) -> Result<(), Failure> {
        let Some(quorums) = &mut self.quorums else { return Ok(()) };
        let served = quorums.go_on(&mut self.regions, &mut self.rng);
        (self.met.reads, self.met.leased) = (quorums.reads, quorums.leased);
        served.or_else(|what| self.fail(what))
    }

    /// One thing happens.
    fn step(&mut self) -> Result<(), Failure> {
        self.serve()?;
        if let Some(coordinator) = self.quorums.as_mut().and_then(|it| it.acknowledged_by.take())
            && self.cuts_power_after_acks()
            && self.rng.one_in(4)
        {
            self.cut_power_except(coordinator);
        }
        let only_moves = self.only_moves();
        let is_often = only_moves || self.has_writer;
        if self.is_quick && self.rng.one_in(if is_often { 2 } else { 8 }) {
            return self.go_round(100);
        }
        let at = self.rng.below(self.regions.len() as u64) as usize;
        if self.regions[at].life.is_none() {
            let starts = self.gone != Some(at as u32) && self.rng.one_in(4);
            return if starts { self.start(at) } else { Ok(()) };
        }
        match self.rng.below(40) {
            16..=21 if only_moves => {
                let is_whole = self.links.iter().all(|link| !link.is_severed(self.now_ms));
                if is_whole && self.regions[at].has_surplus(quorums::REGISTER) {
                    self.part();
                }
            }
            0..=7 if self.has_writer => self.ask(at),
            0..=11 => self.write(at),
            12..=15 => self.regions[at].work(&mut self.rng),
            16 => self.regions[at].expire(2_500),
            17 => {
                let steps = 1 + self.rng.below(3_000);
                self.regions[at].life().work_on_snapshot(steps);
            }
            18 => self.regions[at].tick(),
            19 if self.rng.one_in(4) => {
                let loses_power = self.rng.one_in(2);
                self.met.crashes += 1;
                self.crash(at, loses_power);
            }
            19 if self.rng.one_in(6) => {
                self.met.stops += 1;
                self.stop(at);
            }
            20 if self.rng.one_in(3) => {
                let cut = self.rng.below(self.links.len() as u64) as usize;
                self.links[cut].sever(self.now_ms + self.rng.below(4_000));
                self.met.cuts += 1;
            }
            21 if self.rng.one_in(3) => self.regions[at].skew(&mut self.rng),
            22 => self.change_members()?,
            27 if self.rng.one_in(20) => self.part(),
            23..=26 if self.quorums.is_some() => self.ask(at),
            _ => {
                // Each link has its turn as often, however many there are.
                for _ in 0..=self.links.len() / 8 {
                    let link = self.rng.below(self.links.len() as u64) as usize;
                    self.exchange(link)?;
                }
            }
        }
        Ok(())
    }

    /// This fault exposes an acknowledgement of unsynced data. Correct runs have to survive it too.
    fn cuts_power_after_acks(&self) -> bool {
        self.defect == Defect::HoldsInMemory || (self.defect == Defect::None && self.seed % 8 == 7)
    }

    /// Isolates a node and cuts the power of all others, so that reads depend on what those synced.
    fn cut_power_except(&mut self, coordinator: usize) {
        for other in self.members().into_iter().filter(|&other| other != coordinator) {
            self.crash(other, true);
        }
        let links = self.links.iter_mut().filter(|link| link.is_of(coordinator));
        links.for_each(|link| link.sever(self.now_ms + 1_000));
    }

    /// A client comes that needs several replicas.
    fn ask(&mut self, at: usize) {
        let (region, quorums) = (&self.regions[at], self.quorums.as_mut());
        if let Some(quorums) = quorums.filter(|_| region.has(quorums::REGISTER)) {
            quorums.begin(at, region, &mut self.rng);
        }
    }

    /// Two groups can't hear each other for a while.
    fn part(&mut self) {
        let (group, until_ms) = (self.rng.roll(), self.now_ms + self.rng.below(4_000));
        let is_across = |link: &&mut Link| (group >> link.to ^ group >> link.from) & 1 == 1;
        self.links.iter_mut().filter(is_across).for_each(|link| link.sever(until_ms));
        self.met.parted += 1;
    }

    /// Clients write to a region: something that is accounted for, or anything.
    fn write(&mut self, at: usize) {
        let region = &mut self.regions[at];
        if region.life().refuses() {
            return;
        }
        if self.defect.has_editors() {
            self.editors.act(region);
        }
        let now_ms = region.now_ms();
        let life = region.life();
        if self.rng.one_in(3) {
            self.ledger.write(at, region, now_ms, &mut self.rng);
        } else if self.rng.one_in(4) {
            self.ledger.create_or_renew(at, region, &mut self.rng);
        } else if self.rng.one_in(60) {
            life.flush(now_ms, 1);
        } else if self.quorums.is_none() && self.rng.one_in(60) {
            life.set_handler(now_ms, &b"123456789"[..self.rng.below(10) as usize]);
        } else {
            let mut lines: Vec<Line> =
                (0..1 + self.rng.below(3)).map(|_| line(now_ms, &mut self.rng)).collect();
            lines.retain(|line| region.has_keys_of(line));
            region.life().run(now_ms, self.rng.below(2) as u8, &lines, &mut self.rng);
        }
    }

    /// A link does what is next. Whether anything came of it.
    fn exchange(&mut self, link: usize) -> Result<bool, Failure> {
        let link = &mut self.links[link];
        let (to, from) = (link.to as usize, link.from as usize);
        let [Some(_), Some(_)] = [to, from].map(|at| self.regions[at].life.as_ref()) else {
            return Ok(false);
        };
        let before = link.stuck;
        let heard = link.go_on(&self.regions, self.now_ms, self.defect);
        self.met.stuck += u64::from(link.stuck > before);
        match heard {
            Ok(Some(Delivery::Lost)) => {
                self.fail(format!("region {to} lacks what it said it holds"))
            }
            Ok(heard) => Ok(matches!(heard, Some(Delivery::All | Delivery::More))),
            Err(trouble) => self.fail(format!("region {from} can't tell region {to}: {trouble}")),
        }
    }

    /// All do what is next, and look so far for what has expired.
    fn go_round(&mut self, expiry_steps: u64) -> Result<(), Failure> {
        for region in self.regions.iter_mut().filter(|region| region.life.is_some()) {
            region.expire(expiry_steps);
            region.work_all();
            region.tick();
            region.work_all();
        }
        for link in 0..self.links.len() {
            for _ in 0..50 {
                if !self.exchange(link)? {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Everything is well from now on: all have to agree soon.
    fn heal(&mut self) -> Result<(), Failure> {
        for at in self.members() {
            if self.regions[at].life.is_none() {
                self.start(at)?;
            }
            self.regions[at].skew_ms = 0;
        }
        while self.is_changing() {
            self.go_on_changing()?;
        }
        self.links.iter_mut().for_each(|link| link.sever(0));
        let rounds = if self.defect == Defect::None { ROUNDS_MAX } else { DEFECT_ROUNDS_MAX };
        for _ in 0..rounds {
            self.pass(ROUND_MS);
            self.go_round(3_000)?;
            self.serve()?;
            let is_served = self.quorums.as_ref().is_none_or(Quorums::is_done);
            if is_served && self.agree() {
                for at in self.members() {
                    for other in self.members().into_iter().filter(|other| *other != at) {
                        let link = self.regions[at].link(RegionId(other as u32));
                        self.met.records += link.records;
                        self.met.states += link.states;
                    }
                }
                return Ok(());
            }
        }
        let is_done = checks::up(&self.regions).all(Region::is_arranged);
        let what = checks::disagreement(&self.regions).filter(|_| is_done);
        let what = what.unwrap_or_else(|| match &self.quorums {
            Some(quorums) if !quorums.is_done() => format!("clients wait for ever: {quorums:?}"),
            _ => {
                let moves = checks::up(&self.regions).map(|region| {
                    let (regions, keyspace) = (region.regions(), &region.node().replica.keyspace);
                    let unsettled = keyspace.unsettled();
                    (region.is_arranged(), regions.import(), unsettled, keyspace.holdings())
                });
                let behind = checks::behind(&self.regions).unwrap_or_default();
                format!("they never heard all: {behind} {:?}", moves.collect::<Vec<_>>())
            }
        });
        self.fail(what)
    }

    /// Whether all hold the same, and what was to expire has.
    fn agree(&self) -> bool {
        !self.links.iter().any(Link::has_messages)
            && checks::behind(&self.regions).is_none()
            && checks::up(&self.regions).all(Region::is_arranged)
            && checks::disagreement(&self.regions).is_none()
            && checks::up(&self.regions).all(|region| region.is_settled(self.now_ms))
    }
}
