//! Routes WATCH and EXEC. A transaction names one slot, and runs on the node that has its watches.

use std::borrow::Cow;

use trefoil_cluster::sharding::{Access, SlotTable};
use trefoil_cluster::state::{GROUP_SLOTS, SlotSet};
use trefoil_commands::Flags;

use super::keys::{Span, span};
use super::{CROSS_SLOT, Map};
use crate::session::{Session, SlotWatch};
use crate::worker::Router;
use crate::worker::executor::slots;
use crate::worker::route::{Command, Kind, Route, is_about_connection};

const CROSS_SHARD: Route = Route::Redirect(Cow::Borrowed(
    "CROSSSLOT WATCH and its transaction must use keys of one shard: give them a common {tag}",
));
const NOT_FORWARDABLE: &str =
    "ERR it runs in another shard, but has a command that acts on this node or connection";

impl Router<'_> {
    /// Records where a WATCH is about to run, or refuses it.
    pub(super) fn note_watch(
        &self,
        session: &mut Session,
        table: &SlotTable,
        slot: u16,
    ) -> Option<Route> {
        if session.queue().is_some() || table.access(slot) == Access::Hold {
            return None;
        }
        let at = self.runner(table, slot);
        let mut watch = session.slot_watch().unwrap_or(SlotWatch { groups: SlotSet::NONE, at });
        if watch.at != at && !self.has_moved(table, watch) {
            return Some(CROSS_SHARD);
        }
        watch.groups.insert(slot / GROUP_SLOTS);
        session.routes().watch = Some(watch);
        None
    }

    /// Whether a watched key is no longer served by the node that watches it.
    fn has_moved(&self, table: &SlotTable, watch: SlotWatch) -> bool {
        watch.groups.groups().any(|group| self.runner(table, group * GROUP_SLOTS) != watch.at)
    }

    /// Routes EXEC, DISCARD and UNWATCH.
    pub(super) fn route_end_of_transaction(
        &mut self,
        session: &mut Session,
        command: Command<'_>,
        map @ Map { table, .. }: Map<'_>,
    ) -> Option<Route> {
        if command.follows_forwarded {
            return Some(Route::Wait);
        }
        let Some(queue) = session.queue().filter(|it| command.is_exec() && !it.is_broken()) else {
            if session.queue().is_some() || command.kind == Kind::Unwatch {
                session.abandon_leader();
            }
            return None;
        };
        let watch = session.slot_watch();
        let mut watched = watch.iter().flat_map(|it| it.groups.groups()).map(|it| it * GROUP_SLOTS);
        let may_write_anywhere = queue.needs_gate() && queue.flags().has(Flags::WRITE);
        let has_local_commands = queue.calls().any(|it| is_about_connection(it.entry));
        let slot = match span(queue.calls().flat_map(|it| slots(it.entry, it.args))) {
            Span::None => watched.next(),
            Span::One(slot) => Some(slot),
            Span::Several => return Some(CROSS_SLOT),
        };
        let is_held = |slot| table.access(slot) == Access::Hold;
        if (may_write_anywhere && self.is_moving(table)) || watched.chain(slot).any(is_held) {
            return Some(self.hold(command));
        }
        let slot = slot?;
        if let Some(redirect) = self.redirect(session, command, map, slot) {
            return Some(redirect);
        }
        let is_lost = session.has_lost_watch(self.replica.replication.role_generation());
        if is_lost || watch.is_some_and(|watch| self.has_moved(table, watch)) {
            return Some(Route::AbortWatched);
        }
        if watch.is_some_and(|watch| watch.at != self.runner(table, slot)) {
            return Some(CROSS_SHARD);
        }
        if has_local_commands && matches!(table.access(slot), Access::Moved(_)) {
            return Some(Route::refuse(NOT_FORWARDABLE));
        }
        self.route_slot(session, command, table, slot)
    }
}
