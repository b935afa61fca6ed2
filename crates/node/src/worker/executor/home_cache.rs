//! A worker's copy of the table of homed keys.

use std::sync::Arc;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Dot, RegionId, SortedMap};
use trefoil_commands::WriteKind;
use trefoil_replication::leaderless::Term;
use trefoil_replication::multi_leader::homes::{HomeTable, KeyHome};
use trefoil_store::internal_keys::is_internal_key;
use trefoil_store::txn::{KeyFilter, Txn};
use trefoil_wire::Args;

use super::Executor;
use crate::homes::Footprint;
use crate::table::Entry;

/// A reason for which commands on homed keys wait.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HomePause {
    /// This version of a rule is not active yet, or its home has yet to confirm it.
    Change(Dot),
    /// This home has no reachable leader.
    Unreachable(RegionId),
}

/// The table, and what a worker derives from it.
#[derive(Default)]
pub(crate) struct HomeCache {
    /// `None` until there has been a rule or a default home.
    pub(crate) table: Option<Arc<HomeTable>>,
    /// The table has a rule for some prefix.
    pub(crate) has_rules: bool,
    /// When this worker first saw each current pause, in Unix milliseconds.
    pub(crate) paused_since_ms: SortedMap<HomePause, u64>,
    pub(crate) version: u64,
}

impl Executor {
    /// The table that commands are routed by. No acceptance is logged while the worker is in the
    /// gate, so it holds for that long.
    #[inline]
    pub(crate) fn homes(&self) -> &HomeCache {
        &self.homes
    }

    /// Whether this node's shard and region may change all keys of a command now. One that was
    /// routed without a `term` must not change those that have got a majority rule since.
    pub(crate) fn serves_keys(
        &self,
        db: u8,
        entry: &Entry,
        args: Args<'_>,
        term: Option<Term>,
    ) -> bool {
        let is_home = |table| {
            let mut footprint = Footprint::of(table, db, entry, args);
            if entry.spec.kind_of(args) == WriteKind::Ordered {
                footprint.order(table);
            }
            footprint.is_served(table) && (term.is_some() || !footprint.is_majority)
        };
        self.slots.serves_keys(entry, args) && self.homes.table.as_deref().is_none_or(is_home)
    }

    /// Whether a key is a lock. Outside the gate no key can be read, and any
    /// may be one.
    pub(crate) fn may_be_lock(&mut self, db: u8, key: &[u8]) -> bool {
        let (keyspace, key) = (&self.replica.keyspace, self.replica.keyspace.key(key));
        !self.gate.is_inside() || Txn::single(keyspace, &mut self.writer, db, &key).is_lock(&key)
    }

    #[inline]
    pub(super) fn are_homes_stale(&self) -> bool {
        self.replica.homes_version() != self.homes.version
    }

    /// Reloads the table if it has changed. Call it after entering the gate.
    #[inline]
    pub(super) fn refresh_homes(&mut self) {
        if self.are_homes_stale() {
            self.load_homes();
        }
    }

    #[cold]
    fn load_homes(&mut self) {
        let (version, table) = (self.replica.homes_version(), self.replica.home_table());
        let since_ms = |it| *self.homes.paused_since_ms.get(&it).unwrap_or(&self.writer.now_ms);
        let pauses = table.iter().flat_map(|table| {
            table.key_homes().chain(table.default_home()).filter_map(|it| pause_of(table, it))
        });
        let paused_since_ms = pauses.map(|pause| (pause, since_ms(pause))).collect();
        let has_foreign_keys = |table: &Arc<HomeTable>| {
            !table.key_homes().all(|it| table.serves(it)) && !is_planted(Defect::ExpiryOutsideHome)
        };
        self.writer.foreign_keys =
            table.clone().filter(has_foreign_keys).map(|table| -> KeyFilter {
                // A stored reply has the home of its command, whatever its name.
                Arc::new(move |db, key| {
                    !table.serves(table.lookup(db, key)) && !is_internal_key(key)
                })
            });
        let has_rules = table.as_ref().is_some_and(|table| !table.is_empty());
        self.homes = HomeCache { table, has_rules, paused_since_ms, version };
        self.withdraw_unserved_clients();
    }
}

fn pause_of(table: &HomeTable, KeyHome { home, awaits, .. }: KeyHome) -> Option<HomePause> {
    let is_away =
        |it: &RegionId| *it != table.directory().own && table.reachable_leader(*it).is_none();
    awaits.map(HomePause::Change).or(home.filter(is_away).map(HomePause::Unreachable))
}
