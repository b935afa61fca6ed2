//! The entries of [`Namespace::Homes`] (docs/formats/homes.md).

use serde::Serialize;
use trefoil_clock::{Dot, Epoch, RegionId, SortedMap, SortedSet};
use trefoil_config::region_map::RegionMap;
use trefoil_replication::multi_leader::IDS_MAX;
use trefoil_replication::multi_leader::homes::{
    Acceptance, Directory, LOCAL, Ledger, Prefix, RegionLeader, Rule, VACANT, Vote,
};
use trefoil_store::catalog::{Catalog, Change, Namespace};

use super::Handover;
use super::evacuation::{EVACUATION, Evacuation};

/// The first byte of an entry's name.
const RULE: u8 = b'r';
const ACCEPTANCE: u8 = b'a';
const LEADERS: u8 = b'l';
const HANDOVER: u8 = b'h';
const RESTORED_NAMES: u8 = b'n';
const PREFERRED: u8 = b'p';
const VOTE: u8 = b'v';
const INTACT: u8 = b'i';

/// Follows the value of a majority rule.
const MAJORITY: u8 = 1;

type Leaders = SortedMap<RegionId, RegionLeader>;

/// The decoded namespace.
#[derive(PartialEq, Default, Debug)]
pub struct Stored {
    /// The rules and acceptances.
    pub ledger: Ledger,
    /// The marks of evacuated regions, including those that have since been removed.
    pub evacuations: SortedMap<RegionId, Evacuation>,
    /// For each region, the other regions' leaders as it sees them.
    leaders: SortedMap<RegionId, Leaders>,
    /// Each region's last planned failover.
    pub(crate) handovers: SortedMap<RegionId, Handover>,
    /// The homes of the rules that came from a backup. See [`Rule::restored`].
    restored_names: Vec<String>,
    /// The region that should serve the majority rules, and the dot of that choice.
    preferred: Option<(Dot, RegionId)>,
    /// Each region's vote for their home.
    votes: SortedMap<RegionId, Vote>,
    /// For each region, the last epoch whose leader had all records that the region had
    /// acknowledged.
    intact: SortedMap<RegionId, Epoch>,
}

impl Stored {
    /// Reads all entries at one moment.
    #[must_use]
    pub fn read(catalog: &Catalog) -> Stored {
        let mut stored = Stored::default();
        catalog.visit(Namespace::Homes, |name, dot, value| {
            if stored.add(name, dot, value).is_none() {
                tracing::error!("cannot decode the entry \"{}\" of the homes", name.escape_ascii());
            }
        });
        stored
    }

    fn add(&mut self, name: &[u8], dot: Dot, value: &[u8]) -> Option<()> {
        let Ledger { rules, acceptances } = &mut self.ledger;
        match *name {
            [RULE, db, ref bytes @ ..] => {
                let (rule, rest) = postcard::take_from_bytes(value).ok()?;
                let rule = Rule { is_majority: rest == [MAJORITY], ..rule };
                rules.insert(Prefix { db, bytes: bytes.into() }, (dot, rule));
            }
            [ACCEPTANCE, id] => {
                acceptances.insert(RegionId(id.into()), (dot, postcard::from_bytes(value).ok()?));
            }
            [LEADERS, id] => {
                self.leaders.insert(RegionId(id.into()), postcard::from_bytes(value).ok()?);
            }
            [EVACUATION, id] => {
                self.evacuations.insert(RegionId(id.into()), postcard::from_bytes(value).ok()?);
            }
            [HANDOVER, id] => {
                self.handovers.insert(RegionId(id.into()), postcard::from_bytes(value).ok()?);
            }
            [RESTORED_NAMES] => self.restored_names = postcard::from_bytes(value).ok()?,
            [PREFERRED] => self.preferred = Some((dot, postcard::from_bytes(value).ok()?)),
            [INTACT, id] => {
                self.intact.insert(RegionId(id.into()), postcard::from_bytes(value).ok()?);
            }
            [VOTE, id] => {
                self.votes.insert(RegionId(id.into()), postcard::from_bytes(value).ok()?);
            }
            _ => return None,
        }
        Some(())
    }

    /// The region that a rule names, and when it was chosen. For a majority rule that is the
    /// preferred region, which all of them share, and which changes without their acceptance.
    #[must_use]
    pub fn named(&self, (version, rule): &(Dot, Rule)) -> (Dot, Option<RegionId>) {
        match self.preferred.filter(|_| rule.is_elected()) {
            Some((chosen, region)) => (chosen.max(*version), Some(region)),
            None => (*version, rule.home),
        }
    }

    /// The preferred region, if there is a majority rule and another region to vote with.
    pub(crate) fn preferred(&self, map: &RegionMap) -> Option<RegionId> {
        map.others().next()?;
        self.named(self.ledger.rules.values().find(|(_, rule)| rule.is_elected())?).1
    }

    pub(crate) fn intact_in(&self, region: RegionId) -> Option<Epoch> {
        self.intact.get(&region).copied()
    }

    pub(crate) fn vote(&self, region: RegionId) -> Option<Vote> {
        self.votes.get(&region).copied()
    }

    /// The region that serves the majority rules, as far as this one knows.
    pub(crate) fn majority_home(&self, map: &RegionMap) -> Option<RegionId> {
        if map.others().next().is_none() {
            return Some(map.own());
        }
        self.vote(map.own()).filter(|it| it.is_serving).map(|it| it.region)
    }

    /// The leaders of the remaining regions, as this region has last logged them.
    pub(crate) fn leaders(&self, map: &RegionMap) -> Leaders {
        let mut leaders = self.leaders.get(&map.own()).cloned().unwrap_or_default();
        leaders.retain(|region, _| !map.is_gone(*region));
        leaders
    }

    /// The region that a restored rule waits for. `None` for any other rule.
    #[must_use]
    pub fn restored_home(&self, rule: &Rule) -> Option<&str> {
        self.restored_names.get(rule.restored_index()?).map(String::as_str)
    }

    /// Whether only evacuations have moved a rule since it left `region`, so that it should return.
    #[must_use]
    pub fn is_displaced(&self, prefix: &Prefix, region: RegionId) -> bool {
        let home = self.ledger.rules.get(prefix).and_then(|it| self.named(it).1);
        let heir = |region: &RegionId| self.evacuations.get(region)?.moved.get(prefix).copied();
        // Concurrent evacuations can form a cycle.
        let heirs = std::iter::successors(heir(&region), heir);
        heirs.take(self.evacuations.len()).any(|it| Some(it) == home)
    }

    /// Whether the cluster was restored with rules.
    pub(crate) fn is_restored(&self) -> bool {
        !self.restored_names.is_empty()
    }

    /// The changes with which this region takes over the restored rules that name it. They take
    /// effect like any move, so they are safe beside an operator's concurrent change.
    pub(crate) fn claims(&self, map: &RegionMap) -> Vec<Change> {
        let (own, rules) = (map.own(), self.ledger.rules.iter());
        let named = rules.filter(|(_, (_, rule))| self.restored_home(rule) == Some(map.name(own)));
        let claim = |(prefix, (_, rule)): (&Prefix, &(Dot, Rule))| {
            rule_changes(prefix, &Rule { is_majority: rule.is_majority, ..Rule::at(own) })
        };
        named.flat_map(claim).collect()
    }

    /// The change with which the first remaining region replaces a default home or a preferred
    /// region that `is_leaving` or has been removed.
    pub(crate) fn claim_of_default(
        &self,
        map: &RegionMap,
        is_leaving: impl Fn(RegionId) -> bool,
    ) -> Option<Change> {
        let remains = |region: RegionId| !map.is_gone(region) && !is_leaving(region);
        if map.all().find(|it| remains(*it)) != Some(map.own()) {
            return None;
        }
        let is_vacant = |home: RegionId| map.all().any(|it| it == home) && !remains(home);
        let mut elected = self.ledger.rules.values().filter(|(_, rule)| rule.is_elected());
        if elected.any(|it| self.named(it).1.is_some_and(is_vacant)) {
            return Some(preferred_change(map.own()));
        }
        let default = self.ledger.default_rule().1;
        (!default.is_majority && default.home.is_some_and(is_vacant))
            .then(|| rule_change(&Prefix::DEFAULT, &Rule::at(map.own())))
    }

    pub(super) fn directory(&self, map: &RegionMap, has_default: bool) -> Directory {
        let mut names = Vec::from_iter(map.all().map(|region| map.name(region).to_owned()));
        if self.ledger.rules.values().any(|(_, rule)| rule.restored_index().is_some()) {
            names.resize(IDS_MAX, "?".into());
            names.extend_from_slice(&self.restored_names);
        }
        let mut rules = self.ledger.states(map.own(), has_default);
        for (prefix, state) in &mut rules {
            if self.ledger.rules.get(prefix).is_some_and(|(_, rule)| rule.is_elected()) {
                state.home = Some(self.majority_home(map).unwrap_or(VACANT));
                state.is_majority = map.others().next().is_some();
            }
        }
        Directory { own: map.own(), rules, names, leaders: self.leaders(map) }
    }
}

/// The changes that make a new version of a rule. A majority rule's home becomes the preferred one.
#[must_use]
pub fn rule_changes(prefix: &Prefix, rule: &Rule) -> Vec<Change> {
    let preferred = rule.home.filter(|_| rule.is_elected()).map(preferred_change);
    [rule_change(prefix, rule)].into_iter().chain(preferred).collect()
}

fn rule_change(prefix: &Prefix, rule: &Rule) -> Change {
    let name = [&[RULE, prefix.db], &prefix.bytes[..]].concat();
    if rule.is_majority { change(name, &(rule, MAJORITY)) } else { change(name, rule) }
}

/// The change that makes `region` the preferred home of all majority rules.
#[must_use]
pub fn preferred_change(region: RegionId) -> Change {
    change(vec![PREFERRED], &region)
}

pub(crate) fn intact_change(own: RegionId, epoch: Epoch) -> Change {
    change(vec![INTACT, own.0 as u8], &epoch)
}

pub(crate) fn vote_change(own: RegionId, vote: Vote) -> Change {
    change(vec![VOTE, own.0 as u8], &vote)
}

/// The home of a rule in a backup. A new cluster has other region ids.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RestoredHome {
    /// The region of this name.
    Named(String),
    /// The same for a majority rule.
    Preferred(String),
    /// A majority elects it, and prefers the founding region.
    Elected,
    /// The rule is local.
    Local,
}

/// The entries of a restored cluster, given each rule's prefix and home.
#[must_use]
pub fn restored_changes(rules: &[(Prefix, RestoredHome)]) -> Vec<Change> {
    let names = rules.iter().filter_map(|(_, home)| match home {
        RestoredHome::Named(name) | RestoredHome::Preferred(name) => Some(name),
        RestoredHome::Local | RestoredHome::Elected => None,
    });
    let names = Vec::from_iter(SortedSet::from_iter(names));
    let restored = |name: &String| Rule::restored(names.partition_point(|it| *it < name));
    let rule = |home: &RestoredHome| match home {
        RestoredHome::Named(name) => restored(name),
        RestoredHome::Preferred(name) => Rule { is_majority: true, ..restored(name) },
        RestoredHome::Elected => Rule { is_majority: true, ..Rule::at(RegionId(0)) },
        RestoredHome::Local => Rule::at(LOCAL),
    };
    let changes = rules.iter().map(|(prefix, home)| rule_change(prefix, &rule(home)));
    changes.chain((!names.is_empty()).then(|| change(vec![RESTORED_NAMES], &names))).collect()
}

pub(crate) fn acceptance_change(own: RegionId, acceptance: &Acceptance) -> Change {
    change(vec![ACCEPTANCE, own.0 as u8], acceptance)
}

pub(crate) fn leaders_change(own: RegionId, leaders: &Leaders) -> Change {
    change(vec![LEADERS, own.0 as u8], leaders)
}

pub(crate) fn handover_change(own: RegionId, handover: Handover) -> Change {
    change(vec![HANDOVER, own.0 as u8], &handover)
}

fn change(name: Vec<u8>, value: &impl Serialize) -> Change {
    let value = postcard::to_vec(value).expect("a vector takes any value");
    Change { name, value: Some(value) }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Hlc, NodeId, Origin};

    use super::*;

    #[test]
    fn the_entries_keep_their_bytes() {
        let (us, eu, dot) = (RegionId(0), RegionId(1), Dot { stamp: Hlc(5), origin: Origin(6) });
        let prefix = Prefix { db: 3, bytes: b"q:".into() };
        let rule = Rule { without: [RegionId(2)].into(), ..Rule::at(eu) };
        let acceptance =
            Acceptance { members: 3, accepted: [(dot, 9)].into(), active: [dot].into() };
        let leader = RegionLeader { node: NodeId(7), address: ("h".into(), 8), is_reachable: true };
        let leaders = Leaders::from([(eu, leader)]);
        let handover = Handover { wall_ms: 9, is_confirmed: true };
        let entries: [(Change, &[u8], &[u8]); 4] = [
            (handover_change(eu, handover), b"h\x01", &[9, 1]),
            (rule_change(&prefix, &rule), b"r\x03q:", &[1, 1, 1, 2]),
            (acceptance_change(eu, &acceptance), b"a\x01", &[3, 1, 5, 6, 9, 1, 5, 6]),
            (leaders_change(us, &leaders), b"l\x00", &[1, 1, 7, 1, b'h', 8, 1]),
        ];
        let mut stored = Stored::default();
        for (change, name, value) in entries {
            assert_eq!(change, Change { name: name.into(), value: Some(value.into()) });
            assert_eq!(stored.add(name, dot, &value[..value.len() - 1]), None);
            assert_eq!(stored.add(name, dot, value), Some(()));
        }
        let (rules, acceptances) =
            ([(prefix, (dot, rule))].into(), [(eu, (dot, acceptance))].into());
        let ledger = Ledger { rules, acceptances };
        let (leaders, handovers) = ([(us, leaders)].into(), [(eu, handover)].into());
        assert_eq!(stored, Stored { ledger, leaders, handovers, ..Stored::default() });
    }

    #[test]
    fn a_mark_keeps_its_bytes_and_its_rule_returns_unless_an_operator_has_moved_it() {
        let prefix = Prefix { db: 3, bytes: b"q:".into() };
        let mark =
            |to| Evacuation { is_lost: true, moved: [(prefix.clone(), RegionId(to))].into() };
        let value = Some(b"\x01\x01\x03\x02q:\x01".into());
        assert_eq!(mark(1).to_change(RegionId(0)), Change { name: b"e\x00".into(), value });
        for (marks, home, expected) in [
            (&[(0, 1)][..], 1, true),
            (&[(0, 1)], 2, false),
            (&[(0, 1), (1, 2)], 2, true),
            (&[(0, 1), (1, 0)], 2, false),
            (&[(1, 2)], 2, false),
        ] {
            let mut rule = Rule::first_default().1;
            rule.home = Some(RegionId(home));
            let changes = marks.iter().map(|&(from, to)| mark(to).to_change(RegionId(from)));
            let mut stored = Stored::default();
            for Change { name, value } in changes.chain([rule_change(&prefix, &rule)]) {
                assert_eq!(stored.add(&name, Dot::STABLE, &value.expect("a value")), Some(()));
            }
            assert_eq!(stored.is_displaced(&prefix, RegionId(0)), expected, "{marks:?} {home}");
        }
    }

    #[test]
    fn a_majority_rule_keeps_its_bytes_and_routes_by_the_vote() {
        let (us, eu, map) = (RegionId(0), RegionId(1), RegionMap::named(&["us", "eu", "ap"]));
        let mut changes =
            rule_changes(&Prefix::DEFAULT, &Rule { is_majority: true, ..Rule::at(us) });
        changes.push(vote_change(us, Vote { region: eu, is_serving: true }));
        changes.push(intact_change(us, Epoch(7)));
        let entries: [(&[u8], &[u8], RegionId); 4] = [
            (b"r\xff", &[1, 0, 0, 1], VACANT),
            (b"p", &[0], VACANT),
            (b"v\x00", &[1, 1], eu),
            (b"i\x00", &[7], eu),
        ];
        let mut stored = Stored::default();
        assert_eq!(changes.len(), entries.len());
        for (change, (name, value, home)) in changes.into_iter().zip(entries) {
            assert_eq!(change, Change { name: name.into(), value: Some(value.into()) });
            assert_eq!(stored.add(name, Dot::STABLE, value), Some(()));
            assert_eq!(stored.directory(&map, true).rules[&Prefix::DEFAULT].home, Some(home));
        }
    }

    #[test]
    fn a_restored_rule_keeps_its_bytes_and_only_the_named_region_claims_it() {
        let prefix = Prefix { db: 3, bytes: b"q:".into() };
        let changes = restored_changes(&[(prefix, RestoredHome::Named("eu".into()))]);
        let entries: [(&[u8], &[u8]); 2] = [(b"r\x03q:", &[1, 128, 2, 0]), (b"n", b"\x01\x02eu")];
        let mut stored = Stored::default();
        for (change, (name, value)) in changes.into_iter().zip(entries) {
            assert_eq!(change, Change { name: name.into(), value: Some(value.into()) });
            assert_eq!(stored.add(name, Dot::STABLE, value), Some(()));
        }
        assert_eq!(stored.claims(&RegionMap::named(&["us", "eu"])).len(), 0);
        assert_eq!(stored.claims(&RegionMap::named(&["eu", "us"])).len(), 1);
    }
}
