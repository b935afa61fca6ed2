//! Forwards commands that concern several shards: MGET and the like are split by key, and commands
//! on the whole keyspace go to every shard. Neither is atomic across shards.

use std::sync::Arc;

use trefoil_clock::{ShardId, Shards, SortedSet};
use trefoil_cluster::sharding::{Access, SlotTable};
use trefoil_commands::Flags;
use trefoil_store::slot::slot_of;
use trefoil_wire::refusal::Refusal;

use super::keys::request_policy;
use super::{CROSS_SLOT, Map};
use crate::fan_out::{Part, is_incomplete};
use crate::session::Session;
use crate::table::Run;
use crate::worker::Router;
use crate::worker::errors::wrong_arity;
use crate::worker::executor::slots;
use crate::worker::route::{Command, Kind, Route};

impl Router<'_> {
    /// Routes a command that can be split, and whose keys are in different slots.
    pub(super) fn route_several(
        &mut self,
        session: &Session,
        command @ Command { entry, args, .. }: Command<'_>,
        Map { table, .. }: Map<'_>,
    ) -> Option<Route> {
        if entry.key_indexes(args).next() != Some(1) {
            // The arguments before the first key apply to all keys.
            return Some(CROSS_SLOT);
        }
        if is_incomplete(entry, args, &entry.key_indexes(args).collect::<Vec<_>>()) {
            return Some(Route::refuse(wrong_arity(&entry.full_name)));
        }
        if slots(entry, args).any(|slot| table.access(slot) == Access::Hold) {
            return Some(self.hold(command));
        }
        let shards: SortedSet<ShardId> = slots(entry, args).map(|slot| table.owner(slot)).collect();
        if shards.len() == 1 {
            let unreadable =
                slots(entry, args).find(|slot| !self.executor.slots().readable.has_slot(*slot));
            return self.route_slot(session, command, table, unreadable?);
        }
        if session.is_peer() {
            return Some(Route::DismissToOwner);
        }
        Some(self.split_by_shard(session, command, table, shards.into_iter().collect()))
    }

    /// Routes a command without keys.
    pub(super) fn route_keyless(
        &mut self,
        session: &Session,
        command @ Command { entry, kind, .. }: Command<'_>,
        Map { table, forwards }: Map<'_>,
    ) -> Option<Route> {
        let is_about_data = matches!(entry.run, Run::Data(..)) || kind == Kind::Asks;
        if forwards
            && is_about_data
            && !session.is_peer()
            && request_policy(entry) == Some("all_shards")
        {
            let mut shards = table.data_shards();
            shards.retain(|shard| session.only_shard().is_none_or(|only| only == *shard));
            if shards.is_empty() {
                return Some(Route::refuse(Refusal::SlotsMoved));
            }
            if shards != [table.own] {
                return Some(self.split_by_shard(session, command, table, shards));
            }
        }
        if self.executor.slots().readable != table.owned {
            // Some of the shard's keys are hidden on this follower.
            return match kind {
                Kind::Read | Kind::Scan => self.read_on_leader(command),
                _ => None,
            };
        }
        // A flush or a script could change the frozen slots, and a listing could miss them.
        let may_write = kind == Kind::Write && !entry.spec.flags.has(Flags::CATALOG);
        let is_listing = kind == Kind::Read && is_about_data;
        let is_held = (may_write && self.is_moving(table)) || (is_listing && table.is_holding());
        is_held.then(|| self.hold(command))
    }

    fn split_by_shard(
        &self,
        session: &Session,
        Command { entry, args, .. }: Command<'_>,
        table: &SlotTable,
        mut shards: Vec<ShardId>,
    ) -> Route {
        self.note_remote_read(session);
        shards.sort_by_key(|shard| *shard != table.own);
        let keys: Vec<usize> = entry.key_indexes(args).collect();
        let part = |shard: ShardId| {
            let endpoint = Arc::clone(&self.executor.slots().endpoints[&shard]);
            let is_own = |key: &[u8]| table.owner(slot_of(key)) == shard;
            let is_for_leader = shard == table.own && self.executor.is_following();
            let shard = (keys.is_empty() && entry.spec.flags.has(Flags::WRITE)).then_some(shard);
            Part {
                is_for_leader,
                shard,
                ..Part::of((entry, args), &keys, (endpoint, Shards::NONE), is_own)
            }
        };
        Route::Split(shards.into_iter().map(part).collect())
    }
}
