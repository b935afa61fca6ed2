//! Explores every order in which three regions can learn of concurrent rule changes and accept
//! them.
//!
//! A region serves by one table from each of its acceptances to the next. Two such periods overlap
//! unless one begins with the end of the other in its causal past. In overlapping periods, a key
//! that one region serves as its home must not be served by the other.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use proptest::prelude::*;
use trefoil_clock::defect::{Defect, plant};
use trefoil_clock::{Dot, Epoch, Hlc, Origin, RegionId, VersionVector};

use super::*;
use crate::multi_leader::Members;

const REGIONS: usize = 3;
/// Nested prefixes, which also serve as the keys.
const PREFIXES: [&str; 3] = ["", "a", "ab"];

/// The changes that a region has received, and those that it routes by, as bit sets.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
struct View {
    received: u8,
    active: u8,
}

/// An acceptance, and the index of the last one from each region in its causal past.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Period {
    view: View,
    past: [u8; REGIONS],
}

type History = [Vec<Period>; REGIONS];
type Overlap = [(usize, View); 2];

/// The prefix of each change, in the order of their timestamps. Any region can receive any change
/// at any time, which includes every choice of writers.
struct Model {
    changes: Vec<usize>,
    decisions: HashMap<(usize, [View; REGIONS]), u8>,
}

fn dot(region: usize, stamp: usize) -> Dot {
    Dot { stamp: Hlc(stamp as u64 + 1), origin: Origin::of_region(id(region), Epoch(1)) }
}

fn id(region: usize) -> RegionId {
    RegionId(region as u32)
}

fn prefix(text: &str) -> Prefix {
    Prefix { db: 0, bytes: text.into() }
}

fn clock_of(ledger: &Ledger) -> VersionVector {
    let mut clock = VersionVector::default();
    ledger.acceptances.values().for_each(|(dot, _)| clock.advance(*dot));
    clock
}

/// All sequences of `len` numbers below `base`.
fn sequences(base: usize, len: usize) -> impl Iterator<Item = Vec<usize>> {
    let digits = move |n: usize| (0..len as u32).map(|at| n / base.pow(at) % base).collect();
    (0..base.pow(len as u32)).map(digits)
}

impl Model {
    fn among(&self, set: u8) -> impl Iterator<Item = usize> {
        (0..self.changes.len()).filter(move |change| set >> change & 1 != 0)
    }

    /// Adds the changes that those in `set` overwrite, since receiving them later has no effect.
    fn with_overwritten(&self, set: u8) -> u8 {
        let is_in = |old: &usize| {
            self.among(set).any(|it| it >= *old && self.changes[it] == self.changes[*old])
        };
        self.among(u8::MAX).filter(is_in).map(|change| 1 << change).sum()
    }

    /// `homes` has a region for each change, or `REGIONS` for a deletion.
    fn rules(&self, received: u8, homes: &[usize]) -> Ledger {
        let mut ledger = Ledger::default();
        for change in self.among(received) {
            let home = homes.get(change).filter(|home| **home < REGIONS).map(|home| id(*home));
            let current = (dot(REGIONS, change), Rule { home, ..Rule::default() });
            ledger.rules.insert(prefix(PREFIXES[self.changes[change]]), current);
        }
        ledger
    }

    fn ledger(&self, own: usize, views: [View; REGIONS], homes: &[usize]) -> Ledger {
        let mut ledger = self.rules(views[own].received, homes);
        for (region, view) in views.into_iter().enumerate() {
            let acceptance = Acceptance {
                members: REGIONS as u32,
                accepted: self.rules(view.received, &[]).versions().map(|it| (it, 0)).collect(),
                active: self.among(view.active).map(|change| dot(REGIONS, change)).collect(),
            };
            ledger.acceptances.insert(id(region), (dot(region, 0), acceptance));
        }
        ledger
    }

    /// The changes that a region makes active. The homes play no part in that.
    fn decide(&mut self, own: usize, views: [View; REGIONS]) -> u8 {
        if let Some(active) = self.decisions.get(&(own, views)) {
            return *active;
        }
        let (mut ledger, members) =
            (self.ledger(own, views, &[]), Members::new(id(own), REGIONS, 0));
        ledger.acceptances.entry(id(own)).and_modify(|(_, it)| it.accepted.clear());
        let next = ledger.next_acceptance(&members, &clock_of(&ledger), |_| true, 0);
        let active = next.iter().flat_map(|it| &it.active).map(|it| 1 << (it.stamp.0 - 1)).sum();
        *self.decisions.entry((own, views)).or_insert(active)
    }

    /// The periods that a region can begin next. Of those with the same view, one with a smaller
    /// past overlaps more and allows the same continuations, so the others are left out.
    fn next_periods(&mut self, history: &History, own: usize) -> Vec<Period> {
        let within = |a: [u8; REGIONS], b: [u8; REGIONS]| a.iter().zip(b).all(|(a, b)| *a <= b);
        let (last, mut found) = (history[own][history[own].len() - 1], Vec::<Period>::new());
        let range = |region: usize| last.past[region]..history[region].len() as u8;
        let sets = Vec::from_iter(
            (0..1 << self.changes.len()).filter(|it| self.with_overwritten(*it) == *it),
        );
        for a in range(0) {
            for mut past in range(1).flat_map(|b| range(2).map(move |c| [a, b, c])) {
                let known = [0, 1, 2].map(|region| history[region][usize::from(past[region])]);
                if !known.iter().all(|period| within(period.past, past)) {
                    continue;
                }
                past[own] += 1;
                let least = known.iter().fold(0, |all, period| all | period.view.received);
                for &received in sets.iter().filter(|set| **set & least == least) {
                    let mut views = known.map(|period| period.view);
                    views[own].received = received;
                    let view = View { received, active: self.decide(own, views) };
                    let is_covered = |it: &Period| it.view == view && within(it.past, past);
                    if view != last.view && !found.iter().any(is_covered) {
                        found.push(Period { view, past });
                    }
                }
            }
        }
        found
    }

    /// Visits all histories that start with the first `settled` changes active everywhere. Asserts
    /// that each ends with all rules active.
    fn overlaps(&mut self, settled: usize) -> BTreeSet<Overlap> {
        let view = View { received: (1 << settled) - 1, active: (1 << settled) - 1 };
        let start: History = [(); REGIONS].map(|()| vec![Period { view, past: [0; REGIONS] }]);
        let (mut open, mut visited, mut overlaps) = (vec![start], HashSet::new(), BTreeSet::new());
        while let Some(history) = open.pop() {
            let mut is_final = true;
            for own in 0..REGIONS {
                for period in self.next_periods(&history, own) {
                    is_final = false;
                    for other in (0..REGIONS).filter(|other| *other != own) {
                        let unended = history[other].iter().skip(period.past[other].into());
                        overlaps.extend(unended.map(|it| [(own, period.view), (other, it.view)]));
                    }
                    let mut next = history.clone();
                    next[own].push(period);
                    forget_ended(&mut next);
                    if visited.insert(next.clone()) {
                        open.push(next);
                    }
                }
            }
            for periods in history.iter().filter(|_| is_final) {
                let active = self.with_overwritten(periods[periods.len() - 1].view.active);
                assert_eq!(active, self.with_overwritten(u8::MAX), "{:?} stalls", self.changes);
            }
        }
        println!("{:?}, {settled} settled: {} states", self.changes, visited.len());
        overlaps
    }

    /// Tries every choice of homes on the overlaps.
    fn find_second_owner(changes: &[usize], settled: usize) -> Option<String> {
        let mut model = Model { changes: changes.into(), decisions: HashMap::new() };
        let overlaps = model.overlaps(settled);
        for homes in sequences(REGIONS + 1, changes.len()) {
            let table_of = |(own, view): (usize, View)| {
                let rules = model.ledger(own, [view; REGIONS], &homes).states(id(own), false);
                HomeTable::new(Directory { own: id(own), rules, ..Directory::default() })
            };
            let sides = BTreeSet::from_iter(overlaps.iter().flatten().copied());
            let tables = BTreeMap::from_iter(sides.into_iter().map(|it| (it, table_of(it))));
            for (overlap, key) in overlaps.iter().flat_map(|it| PREFIXES.map(|key| (it, key))) {
                let placed =
                    overlap.map(|it| (&tables[&it], tables[&it].lookup(0, key.as_bytes())));
                if placed.iter().all(|(table, key_home)| table.serves(*key_home))
                    && placed.iter().any(|(_, key_home)| key_home.home.is_some())
                {
                    return Some(format!("{key:?} after {changes:?} to {homes:?}: {overlap:?}"));
                }
            }
        }
        None
    }
}

/// Drops the periods whose ends all regions know of, so that more histories become equal.
fn forget_ended(history: &mut History) {
    for region in 0..REGIONS {
        let ended = history.iter().map(|it| it[it.len() - 1].past[region]).min().unwrap_or(0);
        history[region].drain(..usize::from(ended));
        for period in history.iter_mut().flatten() {
            period.past[region] = period.past[region].saturating_sub(ended);
        }
    }
}

#[test]
fn no_order_of_two_changes_gives_a_key_two_owners() {
    for concurrent in sequences(PREFIXES.len(), 2).filter(|it| it.is_sorted()) {
        // A settled deletion is the same as no rule, so this covers every initial state.
        let changes = [vec![0, 1, 2], concurrent].concat();
        assert_eq!(Model::find_second_owner(&changes, 3), None);
    }
}

#[test]
fn no_order_of_three_changes_gives_a_key_two_owners() {
    // Changes of two rules have 900,000 states, which `cargo xtask soak` visits.
    let rules = std::env::var("TREFOIL_HOME_RULES").map_or(1, |it| it.parse().expect("a number"));
    for concurrent in sequences(rules, 3).filter(|it| it.is_sorted()) {
        assert_eq!(Model::find_second_owner(&[vec![0, 1], concurrent].concat(), 2), None);
    }
}

#[test]
fn the_model_finds_a_home_that_starts_before_the_last_acceptance() {
    assert_eq!(Model::find_second_owner(&[0], 0), None);
    plant(Some(Defect::HomeStartsEarly));
    let found = Model::find_second_owner(&[0], 0);
    plant(None);
    assert!(found.is_some());
}

/// One rule, which the regions in `accepted_by` have accepted while they knew of three regions.
fn one_rule(accepted_by: &[usize], without: &[usize]) -> Ledger {
    let (mut ledger, version) = (Ledger::default(), dot(REGIONS, 0));
    let rule = Rule { without: without.iter().copied().map(id).collect(), ..Rule::at(id(0)) };
    ledger.rules.insert(prefix("q"), (version, rule));
    for &region in accepted_by {
        let acceptance =
            Acceptance { members: 3, accepted: [(version, 0)].into(), active: [].into() };
        ledger.acceptances.insert(id(region), (dot(region, 0), acceptance));
    }
    ledger
}

#[test]
fn a_change_waits_for_every_region_that_may_serve_its_keys() {
    for (case, accepted_by, without, known, retired, starts) in [
        ("all have accepted", &[1, 2][..], &[][..], 3, 0, true),
        ("one has not", &[1], &[], 3, 0, false),
        ("it is waived", &[1], &[2], 3, 0, true),
        ("it is removed", &[1], &[], 3, 0b100, true),
        ("only another region knows that it has joined", &[1], &[], 2, 0, false),
    ] {
        let (ledger, members) =
            (one_rule(accepted_by, without), Members::new(id(0), known, retired));
        let next = ledger.next_acceptance(&members, &clock_of(&ledger), |_| true, 0).expect(case);
        assert_eq!(!next.active.is_empty(), starts, "{case}");
    }
}

#[test]
fn acceptances_need_a_durable_rule_and_the_earlier_writes_but_outlast_a_join() {
    let (mut ledger, members) = (one_rule(&[1, 2], &[]), Members::new(id(0), 3, 0));
    assert_eq!(ledger.next_acceptance(&members, &clock_of(&ledger), |_| false, 0), None);
    let overtaken = ledger.next_acceptance(&members, &VersionVector::default(), |_| true, 0);
    assert!(overtaken.expect("it accepts").active.is_empty());
    let active = ledger.next_acceptance(&members, &clock_of(&ledger), |_| true, 0);
    ledger.acceptances.insert(id(0), (dot(0, 0), active.expect("it accepts")));
    let (home, joined) = (Members::new(id(0), 5, 0), Members::new(id(3), 5, 0));
    assert_eq!(ledger.next_acceptance(&home, &clock_of(&ledger), |_| true, 0), None);
    let next = ledger.next_acceptance(&joined, &clock_of(&ledger), |_| true, 0);
    assert_eq!(next.expect("it accepts").active.len(), 1);
}

proptest! {
    #[test]
    fn the_longest_remaining_prefix_wins(
        rules in prop::collection::btree_map((0..2u8, "[ab]{0,3}"), (0..3usize, any::<bool>()), 0..12),
        db in 0..2u8,
        key in "[ab]{0,4}",
    ) {
        let rules = BTreeMap::from_iter(rules.into_iter().map(|((db, text), (home, is_active))| {
            let home = (home < 2).then(|| id(home));
            let state = RuleState { version: dot(0, 0), home, is_active, is_majority: false };
            (Prefix { db, bytes: text.into() }, state)
        }));
        let mut expected = KeyHome::default();
        for (_, rule) in rules.iter().filter(|(prefix, _)| prefix.matches(db, key.as_bytes())) {
            let awaits = (!rule.is_active).then_some(rule.version);
            expected = match rule.home {
                Some(_) => KeyHome { home: rule.home, awaits, ..KeyHome::default() },
                None => KeyHome { awaits: awaits.or(expected.awaits), ..expected },
            };
        }
        let table = HomeTable::new(Directory { rules, ..Directory::default() });
        prop_assert_eq!(table.lookup(db, key.as_bytes()), expected);
    }
}
