//! What was acknowledged, and whether it is there in the end.
//!
//! Clients count one number up, add elements to one set that nobody removes, and write one string.
//! They also create sets with short deadlines and renew some of them, on any replica. What a crash
//! may have taken is known to nobody: it may have come to others in time.

use std::collections::BTreeMap;

use trefoil_clock::{Dot, Lsn, VersionVector};

use crate::data::{Line, Shown};
use crate::model::State;
use crate::rng::Rng;

use super::region::Region;

/// The database and the keys of these clients.
const DB: u8 = 0;
const NUMBER: &str = "number";
const SET: &str = "elements";
const STRING: &str = "string";
/// The members of each expiring set.
const MEMBERS: [&str; 2] = ["first", "second"];
/// A deadline that no run reaches.
const RENEWED_MS: u64 = 1 << 40;

/// The clients' writes, against which the final state of the regions is checked.
#[derive(Default)]
pub(super) struct Ledger {
    writes: Vec<Write>,
    /// The number of expiring sets so far.
    sessions: u64,
}

struct Write {
    region: usize,
    /// None: the region has crashed since, and holds it.
    lsn: Option<Lsn>,
    /// A crash may have taken it.
    is_unknown: bool,
    what: What,
}

enum What {
    Counted,
    Added(String),
    Wrote(Dot, String),
    /// The key's deadline was extended beyond the run, or removed.
    Renewed(String),
}

impl Ledger {
    /// A client writes something to a region.
    pub(super) fn write(&mut self, at: usize, region: &mut Region, now_ms: u64, rng: &mut Rng) {
        let name = format!("{at}-{}", self.writes.len());
        let (kind, line) = match rng.below(3) {
            0 => (0, format!("INCRBY {NUMBER} 1")),
            1 => (1, format!("SADD {SET} {name}")),
            _ => (2, format!("SET {STRING} {name}")),
        };
        let line = Line::new(line);
        if !region.has_keys_of(&line) {
            return;
        }
        let life = region.life();
        let Some(lsn) = life.run(now_ms, DB, &[line], rng) else { return };
        let what = match kind {
            0 => What::Counted,
            1 => What::Added(name),
            _ => {
                let keyspace = &life.node.replica.keyspace;
                let origin = keyspace.standing().expect("a region").origin;
                What::Wrote(Dot { stamp: keyspace.sequencer().last().hlc, origin }, name)
            }
        };
        self.writes.push(Write { region: at, lsn: Some(lsn), is_unknown: false, what });
    }

    /// A client creates a set that expires soon, or renews one of the last few.
    pub(super) fn create_or_renew(&mut self, at: usize, region: &mut Region, rng: &mut Rng) {
        let (now_ms, creates) = (region.now_ms(), rng.one_in(2));
        self.sessions += u64::from(creates);
        let key = session(self.sessions.saturating_sub(if creates { 0 } else { rng.below(4) }));
        let lines = match rng.one_in(2) {
            _ if creates => vec![
                format!("SADD {key} {}", MEMBERS.join(" ")),
                format!("PEXPIREAT {key} {}", now_ms + 100 + rng.below(1_500)),
            ],
            true => vec![format!("PEXPIREAT {key} {RENEWED_MS}")],
            false => vec![format!("PERSIST {key}")],
        };
        if !region.has(&key) {
            return;
        }
        let lines: Vec<Line> = lines.into_iter().map(Line::new).collect();
        let lsn = region.life().run(now_ms, DB, &lines, rng);
        // A renewal that comes too late deletes the key instead.
        let exists = Shown::of(&region.node().replica.keyspace, DB, key.as_bytes()).is_some();
        if lsn.is_some() && exists && !creates {
            let what = What::Renewed(key);
            self.writes.push(Write { region: at, lsn, is_unknown: false, what });
        }
    }

    /// The number of renewals that no crash may have lost.
    pub(super) fn renewals(&self) -> u64 {
        let is_renewal =
            |write: &&Write| matches!(write.what, What::Renewed(_)) && !write.is_unknown;
        self.writes.iter().filter(is_renewal).count() as u64
    }

    /// Checks that renewed sets are whole, and that the others have expired or will.
    fn check_expiry(&self, regions: &[Region]) -> Result<(), String> {
        for key in (0..=self.sessions).map(session) {
            let region =
                up(regions).find(|region| region.has(&key)).expect("some region stores it");
            let shown = Shown::of(&region.node().replica.keyspace, DB, key.as_bytes());
            let is_its = |write: &&Write| matches!(&write.what, What::Renewed(it) if *it == key);
            let is_renewed = self.writes.iter().filter(is_its).map(|write| !write.is_unknown).max();
            let lasts =
                shown.as_ref().is_some_and(|it| it.soonest().is_none_or(|ms| ms == RENEWED_MS));
            let is_whole =
                shown.as_ref().is_some_and(|it| it.names() == MEMBERS.map(str::as_bytes));
            match is_renewed {
                Some(true) if !(lasts && is_whole) => {
                    return Err(format!("P18: {key} was renewed, and is {shown:?}"));
                }
                None if lasts => return Err(format!("{key} was never renewed, and is {shown:?}")),
                _ => {}
            }
        }
        Ok(())
    }

    /// A region has crashed, and has all records up to this one.
    pub(super) fn on_crash(&mut self, region: usize, kept: Lsn) {
        for write in self.writes.iter_mut().filter(|write| write.region == region) {
            write.is_unknown |= write.lsn.take().is_some_and(|lsn| lsn > kept);
        }
    }

    /// A region is gone with all that it had; others have what they had heard.
    pub(super) fn on_loss(&mut self, region: usize) {
        let its = self.writes.iter_mut().filter(|write| write.region == region);
        its.for_each(|write| (write.lsn, write.is_unknown) = (None, true));
    }

    /// Whether it is all there, in every region.
    pub(super) fn check(&self, regions: &[Region]) -> Result<(), String> {
        let handler =
            up(regions).next().and_then(|region| region.node().replica.keyspace.handler());
        let has_handler = handler.is_some_and(|handler| !handler.source.is_empty());
        let shown = |key: &str| {
            let region = up(regions).find(|region| region.has(key)).expect("it lies somewhere");
            region.contents()[DB as usize].remove(key.as_bytes())
        };
        let [number, set, string] = [NUMBER, SET, STRING].map(shown);
        let known = || self.writes.iter().filter(|write| !write.is_unknown);
        let count = |writes: &mut dyn Iterator<Item = &Write>| {
            writes.filter(|write| matches!(write.what, What::Counted)).count() as u64
        };
        let (least, most) = (count(&mut known()), count(&mut self.writes.iter()));
        let number = number.as_ref().map_or(0, number_of);
        if !(least..=most).contains(&number) {
            return Err(format!("P11: {number} was counted, it should be {least} to {most}"));
        }
        let names = set.as_ref().map(Shown::names).unwrap_or_default();
        let added = known().filter_map(|write| match &write.what {
            What::Added(name) => Some(name),
            _ => None,
        });
        for name in added {
            if !names.iter().any(|there| there == name.as_bytes()) {
                return Err(format!("P11: {name} was added and is not there"));
            }
        }
        let written = |write: &Write| match &write.what {
            What::Wrote(dot, name) => Some((name.clone().into_bytes(), *dot)),
            _ => None,
        };
        let dots: BTreeMap<Vec<u8>, Dot> = self.writes.iter().filter_map(written).collect();
        let latest = known().filter_map(written).map(|(_, dot)| dot).max();
        let shown = string.and_then(|shown| dots.get(&shown.names()[0]).copied());
        if shown < latest && !has_handler {
            return Err(format!("P12: {shown:?} is shown, though {latest:?} is later"));
        }
        self.check_expiry(regions)
    }
}

fn session(number: u64) -> String {
    format!("session-{number}")
}

fn number_of(shown: &Shown) -> u64 {
    let names = shown.names();
    std::str::from_utf8(&names[0]).ok().and_then(|text| text.parse().ok()).unwrap_or(u64::MAX)
}

/// Regions that are up: in the end all that are not gone for ever.
pub(super) fn up(regions: &[Region]) -> impl Iterator<Item = &Region> {
    regions.iter().filter(|region| region.life.is_some())
}

/// Each two regions that are up.
pub(super) fn pairs(regions: &[Region]) -> impl Iterator<Item = (&Region, &Region)> {
    let behind = move |one: &Region| one.number() as usize + 1;
    up(regions).flat_map(move |one| up(&regions[behind(one)..]).map(move |other| (one, other)))
}

/// Two regions of which one has heard what the other one has not, of what lies in both: the last
/// records.
pub(super) fn behind(regions: &[Region]) -> Option<String> {
    pairs(regions).find_map(|(one, other)| {
        let shared = one.shared(other);
        let [here, there] = [one, other].map(|region| region.clock().within(shared));
        let lacks = |of: &VersionVector, has: &VersionVector| {
            of.ends().filter(|end| !has.covers(*end)).collect::<Vec<Dot>>()
        };
        let lack = [lacks(&there, &here), lacks(&here, &there)];
        let numbers = [one, other].map(Region::number);
        (here != there).then(|| format!("regions {numbers:?} lack {lack:?} of each other"))
    })
}

/// Where two regions hold something else of what lies in both, or one has what does not lie there.
pub(super) fn disagreement(regions: &[Region]) -> Option<String> {
    let contents: BTreeMap<u32, State> =
        up(regions).map(|region| (region.number(), region.contents())).collect();
    let of = |region: &Region| &contents[&region.number()];
    let stray = up(regions).find_map(|region| {
        let own = region.part(of(region), region.regions().shards());
        let difference = difference(&own, of(region))?;
        Some(format!("region {} has what is not its: {difference}", region.number()))
    });
    stray.or_else(|| {
        pairs(regions).find_map(|(one, other)| {
            let shared = one.shared(other);
            let [here, there] = [one, other].map(|region| one.part(of(region), shared));
            let difference = difference(&here, &there)?;
            let [one, other] = [one, other].map(Region::number);
            Some(format!("regions {one} and {other} do not agree: {difference}"))
        })
    })
}

/// The first difference between what two regions hold.
pub(super) fn difference(one: &State, other: &State) -> Option<String> {
    one.iter().zip(other).find_map(|(one, other)| {
        let key = one.keys().chain(other.keys()).find(|key| one.get(*key) != other.get(*key))?;
        let (one, other) = (one.get(key), other.get(key));
        Some(format!("{} is {one:?} and {other:?}", String::from_utf8_lossy(key)))
    })
}
