//! Ordered commands under zone-local quorums (ADR 90).
//!
//! They run on their primary with majority quorums. The client's node surrounds them with the two
//! [`ZoneStep`]s on the replicas of its zone (`event_loop::forward::zone_sync`), so plain commands
//! need not leave the zone to be ordered against them.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_commands::{Access, Traits, key_accesses};
use trefoil_replication::leaderless::QUORUM;
use trefoil_wire::Args;
use trefoil_wire::refusal::{ErrorReply, Refusal};

use super::conditional::{Need, Ordered};
use crate::session::Session;
use crate::table::Entry;
use crate::worker::route::{Command, Kind, Route, Router, is_about_connection};

/// One direction in which a replica exchanges its partitions with a majority of all replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ZoneStep {
    /// Before an ordered command: a majority gets all that this replica has.
    Send,
    /// After it: this replica gets all that a majority has.
    Receive,
}

/// Whether a write is ordered, or would be if its key were a lock.
pub(super) fn may_leave_zone(entry: &Entry, args: Args<'_>) -> bool {
    Ordered::Declared.need_of(entry, args) != Need::None || lock_keys(entry, args).next().is_some()
}

/// The keys that a command renews or deletes.
fn lock_keys<'a>(entry: &Entry, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> {
    let renews = entry.has(Traits::RENEWS) && !is_planted(Defect::RenewalStaysLocal);
    let keys = key_accesses(&entry.spec, args);
    keys.filter(move |(_, access)| renews || *access == Access::Delete)
        .map(move |(at, _)| args.get(at))
}

impl Router<'_> {
    /// Whether a plain command renews or releases a lock that this node stores. A zone that is cut
    /// off must do neither: the primary lets the lock expire, and its next holder needs the
    /// previous one's writes. Returns `None` while no key can be read.
    pub(super) fn uses_lock(&mut self, session: &Session, command: Command<'_>) -> Option<bool> {
        let Command { entry, args, kind, .. } = command;
        let mut keys = Vec::new();
        match (kind, session.queue()) {
            (Kind::Write, _) => keys.extend(lock_keys(entry, args).map(|key| (session.db, key))),
            (Kind::End, Some(queue)) if !queue.calls().any(|it| is_about_connection(it.entry)) => {
                for call in queue.calls() {
                    keys.extend(lock_keys(call.entry, call.args).map(|key| (call.db, key)));
                }
            }
            _ => {}
        }
        (keys.is_empty() || self.executor.may_touch_data())
            .then(|| keys.into_iter().any(|(db, key)| self.executor.may_be_lock(db, key)))
    }

    /// Takes a step for SESSION SYNC, whose reply must then wait for the end of the log. Returns
    /// false if the command has to be retried.
    ///
    /// # Errors
    /// A majority cannot be reached in one of this node's partitions, or does not respond.
    pub fn sync_zone(&mut self, session: &mut Session, step: ZoneStep) -> Result<bool, ErrorReply> {
        let (replica, merging) = (self.replica, &self.replica.merging);
        let (majorities, partitions) = (merging.majorities(), merging.quorum_marks().served());
        if let Some(lack) = merging.quorum_marks().unavailable(majorities, partitions) {
            return Err(Refusal::NoQuorum.with(&[&lack]));
        }
        if step == ZoneStep::Send {
            merging.require_acks(QUORUM);
            session.freshness.get_or_insert_default().quorums = [Some(QUORUM); 2];
            self.node.post.wake_peers();
            return Ok(true);
        }
        match self.await_answers(session, majorities.reads, partitions) {
            Some(Route::Refuse(error)) => Err(error),
            Some(_) => Ok(false),
            // A tainted key may lack a write that this replica has logged.
            None if !merging.correcting(replica, majorities.writes, false).is_empty() => {
                Err(Refusal::Uncorrected.into())
            }
            None => {
                session.waive_write_quorum();
                Ok(true)
            }
        }
    }
}
