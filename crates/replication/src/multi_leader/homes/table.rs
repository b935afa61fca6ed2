//! Finds the home of a key by its longest matching prefix.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use trefoil_clock::{Dot, NodeId, RegionId, SortedMap};

use super::{LOCAL, Prefix};

/// The home of majority rules while no region serves them. No region has this id.
pub const VACANT: RegionId = RegionId(u32::MAX - 1);

/// All that a node needs to route homed keys. A proxy receives it from its leader.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Directory {
    /// The region that routes by it.
    pub own: RegionId,
    /// All rules, including deleted ones.
    pub rules: BTreeMap<Prefix, RuleState>,
    /// The name of each region by id, including the homes of restored rules.
    pub names: Vec<String>,
    /// The last known leaders of the other regions. A removed region has none.
    pub leaders: SortedMap<RegionId, RegionLeader>,
}

/// The current version of a rule in one region.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RuleState {
    /// The dot of the write that made it.
    pub version: Dot,
    /// `None` if the rule is deleted. It may be [`LOCAL`] or [`VACANT`].
    pub home: Option<RegionId>,
    /// The region has all acceptances of this version.
    pub is_active: bool,
    /// The home is elected, and needs a majority for each command. A proxy need not know that.
    #[serde(skip)]
    pub is_majority: bool,
}

/// Another region's leader. It is only a hint: a node that does not lead refuses commands.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RegionLeader {
    /// Its id.
    pub node: NodeId,
    /// Its host and peer port.
    pub address: (String, u16),
    /// This region's leader is receiving its log.
    pub is_reachable: bool,
}

/// Where the commands on a key run.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct KeyHome {
    /// `None` if every region runs them, except perhaps the ordered ones.
    pub home: Option<RegionId>,
    /// A rule has every region run the ordered ones too.
    pub is_local: bool,
    /// See [`RuleState::is_majority`].
    pub is_majority: bool,
    /// The version of a rule that must become active, or be confirmed, first.
    pub awaits: Option<Dot>,
}

impl KeyHome {
    /// Whether the key's ordered commands run in the default home.
    #[inline]
    #[must_use]
    pub fn follows_default(self) -> bool {
        self.home.is_none() && !self.is_local
    }

    /// Whether only an operator can take the keys from `region`.
    #[must_use]
    pub fn is_fixed_at(self, region: RegionId) -> bool {
        self.home == Some(region) && !self.is_majority
    }

    fn of(rule: RuleState, shorter: KeyHome) -> KeyHome {
        let awaits = (!rule.is_active).then_some(rule.version);
        match rule.home {
            None => KeyHome { awaits, ..shorter },
            Some(LOCAL) => KeyHome { is_local: true, awaits, ..KeyHome::default() },
            home => KeyHome { home, is_local: false, is_majority: rule.is_majority, awaits },
        }
    }
}

struct Row {
    prefix: Prefix,
    key_home: KeyHome,
    /// The index of the longest shorter prefix, which is less than this row's.
    parent: Option<usize>,
}

/// A [`Directory`] with an index of its rules.
pub struct HomeTable {
    directory: Directory,
    /// Sorted by prefix, without the deletions that are complete.
    rows: Vec<Row>,
    default: Option<KeyHome>,
    generation: u128,
}

impl HomeTable {
    /// Indexes a directory.
    #[must_use]
    pub fn new(directory: Directory) -> HomeTable {
        let (mut rows, mut generation) = (Vec::<Row>::new(), 0);
        let mut default = None;
        for (prefix, &rule @ RuleState { version, home, is_active, .. }) in &directory.rules {
            generation += 1 + (u128::from(version.stamp.0) << 32 | u128::from(version.origin.0));
            if *prefix == Prefix::DEFAULT {
                default = Some(KeyHome::of(rule, KeyHome::default()));
            } else if home.is_some() || !is_active {
                let parent = longest_match(&rows, prefix.db, &prefix.bytes);
                debug_assert!(
                    rows.last().is_none_or(
                        |it| (it.prefix.db, &it.prefix.bytes) < (prefix.db, &prefix.bytes)
                    ),
                    "the rows are in the order of the search, so a key has one home"
                );
                let shorter = parent.map(|at| rows[at].key_home).unwrap_or_default();
                let key_home = KeyHome::of(rule, shorter);
                rows.push(Row { prefix: prefix.clone(), key_home, parent });
            }
        }
        HomeTable { directory, rows, default, generation }
    }

    /// Makes this region's own homed keys wait, as they do during a change. Those of a majority
    /// rule need not, because its election has consulted the other regions.
    #[must_use]
    pub fn withheld(mut self) -> HomeTable {
        let own = self.directory.own;
        for row in self.rows.iter_mut().filter(|row| row.key_home.is_fixed_at(own)) {
            row.key_home.awaits = Some(self.directory.rules[&row.prefix].version);
        }
        if let Some(default) = self.default.as_mut().filter(|it| it.is_fixed_at(own)) {
            default.awaits = Some(self.directory.rules[&Prefix::DEFAULT].version);
        }
        debug_assert!(
            self.key_homes().chain(self.default).all(|it| !it.is_fixed_at(own) || !self.serves(it)),
            "a region that withholds its keys is the home of none"
        );
        self
    }

    /// Whether a version that keys wait for is active, so that they are only withheld.
    #[must_use]
    pub fn is_active(&self, version: Dot) -> bool {
        self.directory.rules.values().any(|rule| rule.version == version && rule.is_active)
    }

    /// Whether the keys with this home wait only until this region has confirmed its homes.
    #[must_use]
    pub fn withholds(&self, key_home: KeyHome) -> bool {
        key_home.awaits.is_some_and(|version| self.is_active(version))
    }

    /// The rules, names and leaders.
    #[inline]
    #[must_use]
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Where ordered commands run on the keys that [follow it](KeyHome::follows_default). `None`
    /// in leaderless mode.
    #[inline]
    #[must_use]
    pub fn default_home(&self) -> Option<KeyHome> {
        self.default
    }

    /// Whether all rules for prefixes have been deleted.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// A number that increases whenever a rule gets a new version.
    #[must_use]
    pub fn generation(&self) -> u128 {
        self.generation
    }

    /// A region's name.
    #[must_use]
    pub fn name(&self, region: RegionId) -> &str {
        let unknown = if region == VACANT { "(none)" } else { "?" };
        self.directory.names.get(region.0 as usize).map_or(unknown, String::as_str)
    }

    /// A region's leader, unless it is unknown or unreachable.
    #[must_use]
    pub fn reachable_leader(&self, region: RegionId) -> Option<NodeId> {
        self.directory.leaders.get(&region).filter(|it| it.is_reachable).map(|it| it.node)
    }

    /// The home of a key.
    #[inline]
    #[must_use]
    pub fn lookup(&self, db: u8, key: &[u8]) -> KeyHome {
        longest_match(&self.rows, db, key).map(|at| self.rows[at].key_home).unwrap_or_default()
    }

    /// The homes of all keys that start with `prefix`.
    pub fn lookup_prefix(&self, db: u8, prefix: &[u8]) -> impl Iterator<Item = KeyHome> {
        let is_below = move |it: &&Row| it.prefix.db == db && it.prefix.bytes.starts_with(prefix);
        self.rows.iter().filter(is_below).map(|row| row.key_home).chain([self.lookup(db, prefix)])
    }

    /// The homes of all rules for prefixes.
    pub fn key_homes(&self) -> impl Iterator<Item = KeyHome> {
        self.rows.iter().map(|row| row.key_home)
    }

    /// Whether `region` is the default home, or the home of any keys.
    #[must_use]
    pub fn is_any_home(&self, region: RegionId) -> bool {
        self.key_homes().chain(self.default).any(|it| it.home == Some(region))
    }

    /// The same without majority rules.
    #[must_use]
    pub fn is_fixed_home(&self, region: RegionId) -> bool {
        self.key_homes().chain(self.default).any(|it| it.is_fixed_at(region))
    }

    /// Whether a rule for a prefix makes `region` the home of any keys.
    #[must_use]
    pub fn has_home(&self, region: RegionId) -> bool {
        self.key_homes().any(|it| it.home == Some(region))
    }

    /// Whether this region may change the keys with this home now.
    #[inline]
    #[must_use]
    pub fn serves(&self, key_home: KeyHome) -> bool {
        key_home.awaits.is_none() && key_home.home.is_none_or(|it| it == self.directory.own)
    }
}

/// Every prefix of a key is also a prefix of the last row that sorts at or before that key.
#[inline]
fn longest_match(rows: &[Row], db: u8, key: &[u8]) -> Option<usize> {
    let is_before = |row: &Row| (row.prefix.db, &row.prefix.bytes[..]) <= (db, key);
    // Starting at the first row needs no comparison, so a single rule costs only one.
    let mut at = rows.get(1..)?.partition_point(is_before);
    while !rows[at].prefix.matches(db, key) {
        at = rows[at].parent?;
    }
    Some(at)
}
