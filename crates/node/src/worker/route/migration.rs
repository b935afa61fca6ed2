//! Routing during `trefoil migrate`: a target refuses writes until it is opened, and a source holds
//! them during the cutover and then refuses all data commands.

use trefoil_commands::{Flags, Traits};
use trefoil_wire::Args;
use trefoil_wire::refusal::Refusal;

use super::{Kind, Route, Router, needs_leader};
use crate::session::Session;
use crate::table::{Entry, Run};

impl Router<'_> {
    /// Returns `None` if the command may proceed. Not for the commands inside a running EXEC.
    pub(super) fn migration_obstacle(
        &mut self,
        session: &mut Session,
        entry: &Entry,
        args: Args<'_>,
    ) -> Option<Route> {
        let (replica, flags) = (self.replica, entry.spec.flags);
        if entry.has(Traits::MIGRATION) {
            return self
                .has_stale_token(entry, args)
                .then(|| Route::refuse(Refusal::ImportSuperseded));
        }
        let (is_held, is_fenced) = (replica.is_held_for_cutover(), replica.is_fenced());
        if !is_held && !is_fenced && !replica.is_importing() {
            return None;
        }
        let kind = Kind::of(entry);
        let uses_data = kind != Kind::Asks && needs_leader(session, entry);
        // Other nodes still count subscribers, listen for events and pass their messages on.
        let uses_messages = flags.has(Flags::PUBSUB)
            && !session.queues(entry)
            && session.relay().is_none()
            && (flags.has(Flags::MAY_REPLICATE) || !session.is_peer());
        let is_barred = is_fenced && (uses_data || uses_messages);
        // A proxy sends the commands to the target instead, and a node routes them again.
        if is_barred && session.is_peer() {
            return Some(Route::DismissToOwner);
        }
        if is_barred && session.read_stream_generation().is_some() {
            // The fence is newer than the stream's own check, which dismisses it next time.
            self.retry_soon();
            return Some(Route::Wait);
        }
        // Holding one part of a command that a leaderless node has split would leave it half done.
        let is_admitted = self.node.topology().is_leaderless() && session.is_from_member();
        // The cutover waits for the feed slots to append the last changes to their streams.
        let is_new_write = uses_data
            && matches!(kind, Kind::Write | Kind::End)
            && !is_admitted
            && !entry.has(Traits::APPENDS_CHANGES);
        if is_held && (is_barred || is_new_write) {
            self.retry_soon();
            return Some(Route::Wait);
        }
        if is_barred {
            return replica.fence().map(|fence| Route::refuse(fence.error()));
        }
        // An operator may prepare the target's users and homes.
        let writes = match session.queue().filter(|_| entry.is_exec()) {
            Some(queue) => queue.flags().has(Flags::WRITE) || queue.runs_script(),
            None => flags.has(Flags::WRITE) || (kind == Kind::Write && !flags.has(Flags::CATALOG)),
        };
        // The sender may have learned before this node that the cluster is open.
        let may_lag = session.is_peer()
            && (self.node.topology().is_leaderless()
                || session.routes().homes.is_from_other_region);
        (uses_data && writes && replica.is_importing() && replica.replication.is_leading()).then(
            || if may_lag { Route::DismissToOwner } else { Route::refuse(Refusal::Importing) },
        )
    }

    /// Whether this is a MIGRATION.RESTORE of an attempt that no longer owns this cluster.
    pub(in crate::worker) fn has_stale_token(&self, entry: &Entry, args: Args<'_>) -> bool {
        restores_for_migration(entry)
            && self.replica.pending_import().is_none_or(|it| it.token.as_bytes() != args.get(2))
    }
}

/// Whether the command is MIGRATION.RESTORE, which is screened even on an open cluster.
#[inline]
pub(in crate::worker) fn restores_for_migration(entry: &Entry) -> bool {
    entry.has(Traits::MIGRATION)
        && entry.spec.flags.has(Flags::WRITE)
        && matches!(entry.run, Run::Data(..))
}
