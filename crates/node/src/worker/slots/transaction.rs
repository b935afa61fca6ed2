//! Routes WATCH and EXEC. A transaction names one slot, and runs on the node that has its watches.

use trefoil_cluster::sharding::Access;
use trefoil_cluster::state::{GROUP_SLOTS, SlotSet};
use trefoil_commands::Flags;
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::keys::{Span, slots, span};
use super::{CROSS_SLOT, Routed};
use crate::session::{Restrictions, Session, SlotWatch};
use crate::worker::role::{Kind, is_about_connection};
use crate::worker::{Flow, Ran, Worker};

const CROSS_SHARD: &str =
    "CROSSSLOT WATCH and its transaction must use keys of one shard: give them a common {tag}";
const NOT_FORWARDABLE: &str = "EXECABORT Transaction discarded because it runs in another shard, \
     but has a command that acts on this node or connection";

impl Worker {
    /// Records where a WATCH is about to run.
    pub(super) fn note_watch(
        &mut self,
        session: &mut Session,
        call: Routed<'_>,
        slot: u16,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        let is_redirected = self.redirect_target(session, call, slot).is_some();
        if is_redirected || session.queue().is_some() || call.table.access(slot) == Access::Hold {
            return None;
        }
        let at = self.runner(call.table, slot);
        let mut watch = session.slot_watch().unwrap_or(SlotWatch { groups: SlotSet::NONE, at });
        if watch.at != at && !self.has_moved(call, watch) {
            return Some(self.turn_down(session, call.entry, CROSS_SHARD, out));
        }
        watch.groups.insert(slot / GROUP_SLOTS);
        session.routes().watch = Some(watch);
        None
    }

    /// Whether a watched key is no longer served by the node that watches it.
    fn has_moved(&self, call: Routed<'_>, watch: SlotWatch) -> bool {
        watch.groups.groups().any(|group| self.runner(call.table, group * GROUP_SLOTS) != watch.at)
    }

    /// Routes EXEC, DISCARD and UNWATCH.
    pub(super) fn route_end_of_transaction(
        &mut self,
        session: &mut Session,
        call: Routed<'_>,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        if session.restrictions.has(Restrictions::IN_FLIGHT) {
            return Some(Ran::independent(Flow::Retry));
        }
        let is_exec = call.entry.spec.name == "exec";
        let Some(queue) = session.queue().filter(|queue| is_exec && !queue.is_broken()) else {
            if session.queue().is_some() || call.kind == Kind::Unwatch {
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
            Span::Several => return Some(self.refuse_routed(session, call, CROSS_SLOT, out)),
        };
        let is_held = |slot| call.table.access(slot) == Access::Hold;
        if call.table.is_holding() && (may_write_anywhere || watched.chain(slot).any(is_held)) {
            return Some(self.hold(session, call.entry, out));
        }
        let slot = slot?;
        if self.redirect_target(session, call, slot).is_none() {
            let is_lost = session.has_lost_watch(self.node.replication.role_generation());
            if is_lost || watch.is_some_and(|watch| self.has_moved(call, watch)) {
                session.abandon_leader();
                session.reset_transaction();
                Reply::new(out, session.protocol).null_array();
                return Some(Ran::independent(Flow::Continue));
            }
            if watch.is_some_and(|watch| watch.at != self.runner(call.table, slot)) {
                return Some(self.refuse_routed(session, call, CROSS_SHARD, out));
            }
            if has_local_commands && matches!(call.table.access(slot), Access::Moved(_)) {
                return Some(self.refuse_routed(session, call, NOT_FORWARDABLE, out));
            }
        }
        self.route_slot(session, call, slot, out)
    }
}
