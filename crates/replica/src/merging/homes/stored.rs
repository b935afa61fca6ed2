//! The entries of [`Namespace::Homes`] (docs/formats/homes.md).

use serde::Serialize;
use trefoil_clock::{Dot, RegionId, SortedMap, SortedSet};
use trefoil_config::region_map::RegionMap;
use trefoil_replication::multi_leader::IDS_MAX;
use trefoil_replication::multi_leader::homes::{
    Acceptance, Directory, LOCAL, Ledger, Prefix, RegionLeader, Rule,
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
                let rule = postcard::from_bytes(value).ok()?;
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
            _ => return None,
        }
        Some(())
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
        let home = self.ledger.rules.get(prefix).and_then(|(_, rule)| rule.home);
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
        let claim = Rule { home: Some(own), without: SortedSet::new() };
        named.map(|(prefix, _)| rule_change(prefix, &claim)).collect()
    }

    /// The change with which the first remaining region replaces a default home that `is_leaving`
    /// or has been removed.
    pub(crate) fn claim_of_default(
        &self,
        map: &RegionMap,
        is_leaving: impl Fn(RegionId) -> bool,
    ) -> Option<Change> {
        let home = self.ledger.default_rule().1.home?;
        let remains = |region: RegionId| !map.is_gone(region) && !is_leaving(region);
        let is_vacant = map.all().any(|it| it == home) && !remains(home);
        if !is_vacant || map.all().find(|it| remains(*it)) != Some(map.own()) {
            return None;
        }
        let claim = Rule { home: Some(map.own()), without: SortedSet::new() };
        Some(rule_change(&Prefix::DEFAULT, &claim))
    }

    pub(super) fn directory(&self, map: &RegionMap, has_default: bool) -> Directory {
        let mut names = Vec::from_iter(map.all().map(|region| map.name(region).to_owned()));
        if self.ledger.rules.values().any(|(_, rule)| rule.restored_index().is_some()) {
            names.resize(IDS_MAX, "?".into());
            names.extend_from_slice(&self.restored_names);
        }
        Directory {
            own: map.own(),
            rules: self.ledger.states(map.own(), has_default),
            names,
            leaders: self.leaders(map),
        }
    }
}

/// The change that makes a new version of a rule.
#[must_use]
pub fn rule_change(prefix: &Prefix, rule: &Rule) -> Change {
    change([&[RULE, prefix.db], &prefix.bytes[..]].concat(), rule)
}

/// The home of a rule in a backup. A new cluster has other region ids.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RestoredHome {
    /// The region of this name.
    Named(String),
    /// The rule is local.
    Local,
}

/// The entries of a restored cluster, given each rule's prefix and home.
#[must_use]
pub fn restored_changes(rules: &[(Prefix, RestoredHome)]) -> Vec<Change> {
    let names = rules.iter().filter_map(|(_, home)| match home {
        RestoredHome::Named(name) => Some(name),
        RestoredHome::Local => None,
    });
    let names = Vec::from_iter(SortedSet::from_iter(names));
    let rule = |home: &RestoredHome| match home {
        RestoredHome::Named(name) => Rule::restored(names.partition_point(|it| *it < name)),
        RestoredHome::Local => Rule { home: Some(LOCAL), without: SortedSet::new() },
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
        let rule = Rule { home: Some(eu), without: [RegionId(2)].into() };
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
