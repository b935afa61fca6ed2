//! The replicated state of the rules, and the protocol that changes them.
//!
//! 1. A region stops serving a rule's keys as soon as it has a new version of the rule.
//! 2. Once no crash or failover can take that version from it, it logs its acceptance, after its
//!    last command on those keys.
//! 3. Once it has every region's acceptance, and so their earlier writes, it logs that the version
//!    is active. From then on it serves the keys, or forwards to their home.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Dot, RegionId, SortedMap, SortedSet, VersionVector};

use super::RuleState;
use crate::multi_leader::{IDS_MAX, Members};

/// The home of a rule under which every region runs all commands itself. No region has this id.
pub const LOCAL: RegionId = RegionId(u32::MAX);

/// The keys that a rule matches.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Prefix {
    /// Their database.
    pub db: u8,
    /// Their first bytes; empty for the whole database.
    pub bytes: Vec<u8>,
}

impl Prefix {
    /// The name of the default home's rule, which changes like any other. No key is in its
    /// database.
    pub const DEFAULT: Prefix = Prefix { db: u8::MAX, bytes: Vec::new() };

    /// Whether a key has this prefix.
    #[inline]
    #[must_use]
    pub fn matches(&self, db: u8, key: &[u8]) -> bool {
        self.db == db && key.starts_with(&self.bytes)
    }
}

/// One version of a rule.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug, Serialize, Deserialize)]
pub struct Rule {
    /// `None` deletes the rule. A deletion must be accepted like any other version.
    pub home: Option<RegionId>,
    /// The regions whose acceptance the operator has waived.
    pub without: SortedSet<RegionId>,
    /// A majority of the regions elects the home. It is stored as one more byte.
    #[serde(skip)]
    pub is_majority: bool,
}

impl Rule {
    /// A rule that gives its keys to `home`, and waits for all regions.
    #[must_use]
    pub fn at(home: RegionId) -> Rule {
        Rule { home: Some(home), ..Rule::default() }
    }

    /// Whether it is a majority rule that does not wait for a region to return after a restore.
    #[must_use]
    pub fn is_elected(&self) -> bool {
        self.is_majority && self.restored_index().is_none()
    }

    /// The default home until its rule is first written. Every region assumes it, so it needs no
    /// acceptance, and any written version wins over it.
    #[must_use]
    pub fn first_default() -> (Dot, Rule) {
        (Dot::STABLE, Rule::at(RegionId(0)))
    }

    /// A rule from a backup, whose home is only known by its name, the one at `index` in a list.
    /// No region ever has its id, so none serves its keys until the rule changes.
    #[must_use]
    pub fn restored(index: usize) -> Rule {
        Rule::at(RegionId((IDS_MAX + index) as u32))
    }

    /// The `index` of [`Rule::restored`], if the rule is one.
    #[must_use]
    pub fn restored_index(&self) -> Option<usize> {
        (self.home.filter(|home| *home != LOCAL)?.0 as usize).checked_sub(IDS_MAX)
    }
}

/// One region's progress with the current versions. Only that region writes it.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug, Serialize, Deserialize)]
pub struct Acceptance {
    /// The number of region ids that the writer knew. A new region may have copied the writer's
    /// data before a rule arrived, and before the other regions know of the join.
    pub members: u32,
    /// The accepted versions, each with the Unix time of its acceptance in milliseconds.
    pub accepted: BTreeMap<Dot, u64>,
    /// The versions that the region routes by. A later join does not pause them.
    pub active: BTreeSet<Dot>,
}

/// The rules and acceptances that one region has received, each with the dot of its write.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct Ledger {
    /// The current version of each rule, including deleted ones.
    pub rules: BTreeMap<Prefix, (Dot, Rule)>,
    /// The latest acceptance of each region.
    pub acceptances: SortedMap<RegionId, (Dot, Acceptance)>,
}

impl Ledger {
    /// The current versions of all rules.
    pub fn versions(&self) -> impl Iterator<Item = Dot> {
        self.rules.values().map(|(version, _)| *version)
    }

    /// The current version of the default home's rule.
    #[must_use]
    pub fn default_rule(&self) -> (Dot, Rule) {
        self.rules.get(&Prefix::DEFAULT).cloned().unwrap_or_else(Rule::first_default)
    }

    /// When `region` accepted a version, in Unix milliseconds.
    #[must_use]
    pub fn accepted_ms(&self, region: RegionId, version: Dot) -> Option<u64> {
        self.acceptances.get(&region)?.1.accepted.get(&version).copied()
    }

    /// Whether `region` routes by a version.
    #[must_use]
    pub fn is_active(&self, region: RegionId, version: Dot) -> bool {
        self.acceptances.get(&region).is_some_and(|(_, it)| it.active.contains(&version))
    }

    /// The regions whose acceptance of a version is missing, given the local version vector.
    #[must_use]
    pub fn awaited(
        &self,
        (version, rule): &(Dot, Rule),
        members: &Members,
        clock: &VersionVector,
    ) -> Vec<RegionId> {
        let known = members.all().count() as u32;
        let count = self.acceptances.values().map(|(_, it)| it.members).fold(known, u32::max);
        let is_awaited = |region: &RegionId| {
            let is_retired = region.0 < known && members.is_gone(*region);
            let has_accepted =
                self.delivered(*region, clock).is_some_and(|it| it.accepted.contains_key(version));
            !(is_retired || has_accepted || rule.without.contains(region))
        };
        (0..count.min(IDS_MAX as u32)).map(RegionId).filter(is_awaited).collect()
    }

    /// A region's acceptance, unless it has overtaken that region's writes in a state transfer.
    fn delivered(&self, region: RegionId, clock: &VersionVector) -> Option<&Acceptance> {
        let (dot, acceptance) = self.acceptances.get(&region)?;
        clock.covers(*dot).then_some(acceptance)
    }

    /// The acceptance that this region should log now, while no command runs, if it has changed.
    /// `is_durable` says whether a version would survive a crash or failover of this region.
    #[must_use]
    pub fn next_acceptance(
        &self,
        members: &Members,
        clock: &VersionVector,
        is_durable: impl Fn(Dot) -> bool,
        wall_ms: u64,
    ) -> Option<Acceptance> {
        let own = members.own();
        let mut next = Acceptance { members: members.all().count() as u32, ..Default::default() };
        let mut has_progress = false;
        for current @ (version, rule) in self.rules.values() {
            let (before_ms, was_active) =
                (self.accepted_ms(own, *version), self.is_active(own, *version));
            let may_accept = || is_durable(*version) || is_planted(Defect::HomeAcceptedEarly);
            let accepted_ms = before_ms.or_else(|| may_accept().then_some(wall_ms));
            let may_start = accepted_ms.is_some() || rule.without.contains(&own);
            let is_active =
                was_active || (may_start && self.have_others_accepted(current, members, clock));
            next.accepted.extend(accepted_ms.map(|at_ms| (*version, at_ms)));
            next.active.extend(is_active.then_some(*version));
            has_progress |= accepted_ms != before_ms || is_active != was_active;
        }
        debug_assert!(self.is_continued_by(own, &next), "a region takes back no acceptance");
        has_progress.then_some(next)
    }

    /// Whether `next` keeps what `region` has logged about the current versions. Other regions may
    /// be serving keys on the strength of it.
    fn is_continued_by(&self, region: RegionId, next: &Acceptance) -> bool {
        self.versions().all(|version| {
            (self.accepted_ms(region, version).is_none() || next.accepted.contains_key(&version))
                && (!self.is_active(region, version) || next.active.contains(&version))
        })
    }

    fn have_others_accepted(
        &self,
        current @ (version, _): &(Dot, Rule),
        members: &Members,
        clock: &VersionVector,
    ) -> bool {
        let mut delivered = self.acceptances.keys().filter_map(|it| self.delivered(*it, clock));
        let awaited = self.awaited(current, members, clock);
        let missing = awaited.iter().filter(|region| **region != members.own()).count();
        missing <= usize::from(is_planted(Defect::HomeStartsEarly))
            || delivered.any(|it| it.active.contains(version))
    }

    /// The rules as `region` routes by them. Only a multi-leader cluster `has_default`.
    #[must_use]
    pub fn states(&self, region: RegionId, has_default: bool) -> BTreeMap<Prefix, RuleState> {
        let state = |(version, rule): &(Dot, Rule)| RuleState {
            version: *version,
            home: rule.home,
            is_active: rule.restored_index().is_some() || self.is_active(region, *version),
            is_majority: false,
        };
        let states = self.rules.iter().map(|(prefix, current)| (prefix.clone(), state(current)));
        let mut states = BTreeMap::from_iter(states);
        if has_default {
            let first = || RuleState { is_active: true, ..state(&Rule::first_default()) };
            states.entry(Prefix::DEFAULT).or_insert_with(first);
        } else {
            states.remove(&Prefix::DEFAULT);
        }
        states
    }
}
