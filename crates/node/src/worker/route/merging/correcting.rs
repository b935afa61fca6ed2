//! Routing on a replica that has tainted keys (ADR 76), part of a state transfer, or a full or
//! stalled disk.
//!
//! On those partitions, it could show a void record or half of a valid one. Its links also pause
//! while the state arrives, which would stall the other partitions. Without a working log, it can
//! neither write nor show the records that it has merged since. So it sends all commands with
//! majority quorums to another replica. Those that cannot move stay, and wait if their partition is
//! tainted.

use trefoil_clock::{RegionId, ShardId, Shards};
use trefoil_commands::Flags;
use trefoil_replica::storage::wal::LogHealth;

use crate::session::Session;
use crate::worker::Router;
use crate::worker::route::kind::needs_leader;
use crate::worker::route::{Command, Kind, Route};

impl Router<'_> {
    /// The partitions that this node serves, but had better leave to others.
    #[inline]
    fn unsound(&self) -> Shards {
        let keyspace = &self.replica.keyspace;
        let tainted = keyspace.provisional().map_or(Shards::NONE, |it| it.tainted());
        tainted.with(keyspace.torn().among(self.replica.merging.served()))
    }

    /// Whether another replica would serve a command better.
    #[inline]
    pub(super) fn is_impaired(&self) -> bool {
        let log = &self.replica.log;
        !self.unsound().is_empty()
            || log.is_stalled()
            || (log.health() != LogHealth::Writing && !log.is_displaced())
    }

    /// This member, if the parts of the session's split commands should go to others.
    pub(super) fn avoided_member(&self, session: &Session) -> Option<RegionId> {
        let merging = &self.replica.merging;
        if !self.is_impaired() || !merging.is_majority(session.quorums(self.node).writes) {
            return None;
        }
        Some(merging.map().own())
    }

    /// Finds another replica for a command that would run here on `partitions`, or on all of them.
    #[cold]
    pub(super) fn route_around_correction(
        &self,
        session: &mut Session,
        command: Command<'_>,
        partitions: Option<Shards>,
    ) -> Option<Route> {
        let merging = &self.replica.merging;
        if self.avoided_member(session).is_none() || !self.may_move(session, command) {
            return None;
        }
        let needed = match partitions {
            Some(partitions) => partitions,
            None if self.state.topology.has_partitions() => merging.served().among(Shards::DATA),
            None => Shards::NONE,
        };
        // The primary has ended the void term, so it has applied no void record. A session with
        // commands in flight stays with their node, or it would have to wait for their replies.
        let led = if needed.is_empty() { ShardId(0).into() } else { needed };
        let primary = merging.preferred_node(self.replica, led);
        let primary = primary.and_then(|it| merging.endpoint(it)).map(|it| it.node);
        let preferred = if command.follows_forwarded { command.preferred } else { primary };
        let is_avoided = |node| session.is_backing_off(node, self.executor.now_ms());
        let endpoint = merging.endpoint_of(needed, false, preferred, is_avoided).ok()?;
        if !session.is_from_member() {
            return Some(Route::to_endpoint(endpoint, command.kind));
        }
        // The member that has chosen this node will choose again. It stays here unless it would
        // have to wait, so that it does not go back and forth between two tainted replicas.
        let would_wait = !self.unsound().among(partitions.unwrap_or(Shards::ALL)).is_empty();
        if would_wait && Some(endpoint.node) == primary { Some(Route::Dismiss) } else { None }
    }

    /// Whether a command has the same meaning on any replica, and its reply can come from there.
    fn may_move(&self, session: &mut Session, command: Command<'_>) -> bool {
        let Command { entry, kind, .. } = command;
        let uses_keys = match kind {
            Kind::Read | Kind::Write => !command.is_queued && !entry.spec.flags.has(Flags::CATALOG),
            Kind::End => needs_leader(session, entry),
            _ => false,
        };
        // A follower looks up the outcome of its commands in this node's log.
        let is_bound = session.is_tracking()
            || session.is_homed()
            || session.watched() > 0
            || (session.is_peer() && session.routes().is_recovered_by_follower);
        uses_keys && !is_bound && !self.executor.is_nested()
    }
}
