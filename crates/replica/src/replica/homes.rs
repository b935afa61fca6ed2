//! A replica's view of the rules of homed keys, for routing and for operators.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Dot, NodeId, RegionId};
use trefoil_config::region_map::Address;
use trefoil_config::settings::Fsync;
use trefoil_replication::multi_leader::homes::{HomeTable, KeyHome, LOCAL, Prefix, Rule};

use super::Replica;
use crate::merging::homes::{Evacuation, Stage, Stored};
use crate::topology::Mode;

/// What commands on a rule's keys do in this region.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HomeState {
    /// They run in the home.
    Active,
    /// They wait until the regions have accepted a change.
    Changing,
    /// They fail, because this region has no link to the home, or a majority has elected none.
    Unreachable,
    /// They fail, because the home has been removed, or has not returned after a restore.
    Orphaned,
    /// They follow a shorter rule, or none.
    Deleted,
}

impl HomeState {
    /// Its name in replies.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            HomeState::Active => "active",
            HomeState::Changing => "changing",
            HomeState::Unreachable => "unreachable",
            HomeState::Orphaned => "orphaned",
            HomeState::Deleted => "deleted",
        }
    }
}

/// One rule, as this node sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HomeStatus {
    /// Its keys.
    pub prefix: Prefix,
    /// The name of its home, unless it is local, deleted or being deleted.
    pub home: Option<String>,
    /// Every region runs all commands on its keys itself.
    pub is_local: bool,
    /// A majority elects its home, and `home` is only the preferred one.
    pub is_majority: bool,
    /// The region that a majority has elected, while it serves this one.
    pub elected: Option<String>,
    /// What its commands do.
    pub state: HomeState,
    /// It is from a backup, and no region has taken it over yet.
    pub is_restored: bool,
    /// When it was last changed, in Unix milliseconds.
    pub changed_ms: u64,
    /// The regions that have yet to accept that change.
    pub waiting: Vec<String>,
    /// The remaining regions that it was forced without, and when each has learned of it. Until
    /// then, such a region may have run commands on the keys too.
    pub overlaps: Vec<(String, Option<u64>)>,
}

impl Replica {
    /// Increases whenever [`Replica::home_table`] changes. It is 0 until there has been a rule or a
    /// default home.
    #[inline]
    #[must_use]
    pub fn homes_version(&self) -> u64 {
        let has_default = self.topology().mode == Mode::MultiLeader;
        if has_default != self.homes.has_default() {
            self.on_default_home(has_default);
        }
        self.homes.version(self.keyspace.catalog())
    }

    /// A thread that acts on an outdated `has_default` is corrected by the next call.
    #[cold]
    fn on_default_home(&self, has_default: bool) {
        // A new region must not take itself for the default home if that was moved without it.
        self.homes.change_stage(self.keyspace.catalog(), |stage| {
            if has_default && self.replication.is_leading() {
                *stage = Stage::Due;
            }
        });
        self.homes.set_has_default(has_default);
        self.host.wake_peers();
    }

    /// The table that homed keys are routed by, once there has been a rule or a default home.
    #[inline]
    #[must_use]
    pub fn home_table(&self) -> Option<Arc<HomeTable>> {
        if self.homes_version() == 0 {
            return None;
        }
        self.homes
            .table(self.keyspace.catalog(), || self.topology().merges().then(|| self.members()))
    }

    /// This node is about to lead. If there has been a rule, its homed keys wait until it has asked
    /// the other regions, unless its predecessor has just handed them over.
    pub(crate) fn withhold_homes(&self, wall_ms: u64) {
        if self.homes_version() != 0 {
            let catalog = self.keyspace.catalog();
            let handover = Stored::read(catalog).handovers.get(&self.members().own()).copied();
            self.homes.change_stage(catalog, |stage| *stage = Stage::after(handover, wall_ms));
        }
    }

    /// This node no longer leads, so it has no keys to withhold.
    pub(crate) fn end_home_confirmation(&self) {
        self.homes.change_stage(self.keyspace.catalog(), |stage| *stage = Stage::Confirmed);
    }

    /// Withholds a leader's homed keys if the process has been frozen. Workers call it before each
    /// turn, and the watchdog often enough that an idle process does not count as frozen.
    #[inline]
    pub fn notice_freeze(&self) {
        if !self.topology().merges() || self.homes_version() == 0 {
            return;
        }
        self.homes.note_running(self.control_plane.lease.now_ms(), |frozen_ms| {
            self.homes.change_stage(self.keyspace.catalog(), |stage| {
                if self.replication.is_leading() && !matches!(stage, Stage::Due) {
                    tracing::warn!(
                        "this process did not run for {frozen_ms} ms, so it asks the other regions \
                         whether a home has moved"
                    );
                    *stage = Stage::Due;
                }
            });
        });
    }

    /// Whether a rule gives a prefix a home, or is changing.
    #[must_use]
    pub fn has_homes(&self) -> bool {
        let is_homed = |it: KeyHome| it.home.is_some() || it.awaits.is_some();
        self.home_table().is_some_and(|table| table.key_homes().any(is_homed))
    }

    /// Whether an operator has taken this node's region out of service.
    #[must_use]
    pub fn is_evacuated(&self) -> bool {
        self.topology().merges()
            && Evacuation::exists(self.keyspace.catalog(), self.members().own())
    }

    /// The names of the evacuated regions, and whether each was declared lost.
    #[must_use]
    pub fn evacuated_regions(&self) -> Vec<(String, bool)> {
        let (map, marks) = (self.members(), Stored::read(self.keyspace.catalog()).evacuations);
        let describe = |it| Some((map.name(it).to_owned(), marks.get(&it)?.is_lost));
        map.all().filter(|region| !map.is_gone(*region)).filter_map(describe).collect()
    }

    /// The peer address of `node`, if it leads another region.
    #[must_use]
    pub fn region_leader_address(&self, node: NodeId) -> Option<Address> {
        let table = self.home_table()?;
        table.directory().leaders.values().find(|it| it.node == node).map(|it| it.address.clone())
    }

    /// Whether other regions receive only synced records. A write that a power failure took from a
    /// home would otherwise come back from them, after later writes that had not seen it.
    #[must_use]
    pub fn ships_only_synced(&self) -> bool {
        let has_default = || self.home_table()?.default_home()?.home;
        self.log.fsync() == Fsync::Always && (self.has_homes() || has_default().is_some())
    }

    /// Describes the other home whose keys this region would have evicted when it last refused a
    /// write.
    #[must_use]
    pub fn unevicted_home(&self) -> Option<String> {
        let is_starved = self.settings.evicts() && self.vitals.starved_ms.load(Relaxed) != 0;
        let home = RegionId(self.vitals.starved_by.load(Relaxed));
        let table = self.home_table().filter(|table| is_starved && table.has_home(home))?;
        Some(match table.reachable_leader(home) {
            Some(_) => format!("region \"{}\" has not evicted enough", table.name(home)),
            None => format!("region \"{}\" is unreachable", table.name(home)),
        })
    }

    /// Describes all rules for prefixes, including deleted ones, ordered by database and prefix.
    #[must_use]
    pub fn home_statuses(&self) -> Vec<HomeStatus> {
        let mut statuses = self.rule_statuses();
        statuses.retain(|it| it.prefix != Prefix::DEFAULT);
        statuses
    }

    /// Describes the default home, if the cluster has one.
    #[must_use]
    pub fn default_home_status(&self) -> Option<HomeStatus> {
        self.home_table()?.default_home()?;
        self.rule_statuses().into_iter().find(|it| it.prefix == Prefix::DEFAULT)
    }

    fn rule_statuses(&self) -> Vec<HomeStatus> {
        if !self.topology().merges() {
            return Vec::new();
        }
        let map = self.members();
        let (stored, clock) = (Stored::read(self.keyspace.catalog()), self.keyspace.clock());
        let (ledger, leaders) = (&stored.ledger, stored.leaders(map));
        let name = |region: RegionId| map.name(region).to_owned();
        let is_reachable =
            |it| it == map.own() || leaders.get(&it).is_some_and(|it| it.is_reachable);
        let describe = |(prefix, current @ (version, rule)): (&Prefix, &(Dot, Rule))| {
            let restored_home = stored.restored_home(rule);
            let is_assumed = restored_home.is_some() || *version == Dot::STABLE;
            let is_active = is_assumed || ledger.is_active(map.own(), *version);
            let waiting = if is_active { Vec::new() } else { ledger.awaited(current, map, &clock) };
            let without = rule.without.iter().filter(|region| !map.is_gone(**region));
            let (changed, named) = stored.named(current);
            let region = named.filter(|home| *home != LOCAL);
            let elected = stored.majority_home(map).filter(|_| rule.is_elected());
            HomeStatus {
                prefix: prefix.clone(),
                home: restored_home.map(str::to_owned).or_else(|| region.map(name)),
                is_local: rule.home == Some(LOCAL),
                is_majority: rule.is_majority,
                elected: elected.map(name),
                is_restored: restored_home.is_some(),
                state: match rule.home {
                    _ if restored_home.is_some() => HomeState::Orphaned,
                    _ if !is_active => HomeState::Changing,
                    _ if elected.is_some_and(is_reachable) => HomeState::Active,
                    _ if rule.is_majority => HomeState::Unreachable,
                    None => HomeState::Deleted,
                    Some(LOCAL) => HomeState::Active,
                    Some(home) if map.all().any(|it| it == home) && map.is_gone(home) => {
                        HomeState::Orphaned
                    }
                    Some(home) if is_reachable(home) => HomeState::Active,
                    Some(_) => HomeState::Unreachable,
                },
                changed_ms: changed.stamp.millis(),
                waiting: waiting.into_iter().map(name).collect(),
                overlaps: without
                    .map(|it| (name(*it), ledger.accepted_ms(*it, *version)))
                    .collect(),
            }
        };
        let mut rules = ledger.rules.clone();
        rules.insert(Prefix::DEFAULT, ledger.default_rule());
        rules.iter().map(describe).collect()
    }
}
