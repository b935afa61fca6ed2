//! SESSION OUTCOME: tells a forwarding node which commands of a failed stream have run, and their
//! replies.
//!
//! Invariant: the answer is final. The stream is closed first, and the answer waits until the log
//! that it describes is committed and its provisional records are decided. If one of those is void,
//! the answer is an error. `event_loop::forward::inquiry` describes the protocol.

use std::sync::{Arc, OnceLock};

use trefoil_clock::{Lsn, Position};
use trefoil_cluster::control::ControlView;
use trefoil_commands::{CommandError, Flags, Traits};
use trefoil_replica::Replica;
use trefoil_replica::single_leader::completions::{Lookup, Outcome};
use trefoil_replication::single_leader::{OnLost, Token};
use trefoil_store::crdt::{Basis, Validity};

use super::{Flow, NodeCall};
use crate::journal::logged_id;
use crate::mail::Mail;
use crate::node::Node;
use crate::table::Entry;

/// What it means that the log lacks a write. The reply to SESSION OUTCOME holds the discriminant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Absence {
    /// The write can still appear in this history.
    Inconclusive = 0,
    /// It has not run, and never will.
    Final = 1,
    /// It can be repeated, but a former leader may have a record of it, and may be promoted.
    OnThisBranch = 2,
}

impl Absence {
    pub(crate) fn decode(number: u64) -> Absence {
        match number {
            1 => Absence::Final,
            2 => Absence::OnThisBranch,
            _ => Absence::Inconclusive,
        }
    }
}

impl Node {
    pub(crate) fn slot_map_version(&self) -> u64 {
        self.replica.control_plane.view().map_or(0, |view| view.state.sharding.version)
    }

    /// Whether a change of the catalog, or a resolved conflict, has not happened unless the
    /// leader's log has its reply. A shard sends its catalog to the other shards without
    /// waiting for the commit.
    pub(super) fn can_repeat_admin_write(&self, entry: &Entry) -> bool {
        (entry.spec.flags.has(Flags::CATALOG) || entry.has(Traits::LOGS_REPLY))
            && !self.replica.topology().is_sharded()
    }

    /// Whether a write that is missing from this leader's log is gone for good. An earlier leader
    /// that did not wait for its followers may have passed it to another region, or to another
    /// shard together with its slot.
    fn has_all_surviving_writes(&self, since: Position, slot_map: u64) -> bool {
        (!self.replica.topology().merges() && slot_map == self.slot_map_version())
            || since.epoch == self.replica.replication.epoch()
            || self.has_synced_all_since(since)
            || self.has_all_commits_since(since)
    }

    /// Whether a promotion could replace this leader's log with one that has more records of
    /// `since`'s epoch. An election that keeps all acknowledged writes does not.
    fn may_return_to_branch(&self, since: Position) -> bool {
        since.epoch != self.replica.replication.epoch()
            && !self.has_synced_all_since(since)
            && !(self.replica.topology().is_managed() && self.replica.replication.gates())
    }

    /// Whether this leader has every record that was committed from `since` on.
    fn has_all_commits_since(&self, since: Position) -> bool {
        let Replica { replication, settings, control_plane, .. } = &*self.replica;
        // A leader that was degraded had the only copy, and may have lost it with its power.
        let is_proven = |view: Arc<ControlView>| {
            view.state.shards.get(&view.shard).is_some_and(|it| it.epoch == replication.epoch())
                && view.state.has_all_writes_since(view.shard, since.epoch)
        };
        replication.gates()
            && (settings.policy().on_lost == OnLost::Block
                || control_plane.view().is_some_and(is_proven))
    }

    /// Whether this node has led since `since`, and has sent no record that a restart could lose.
    fn has_synced_all_since(&self, since: Position) -> bool {
        let epochs = self.replica.replication.epochs();
        let mut later = epochs.entries().iter().skip_while(|it| it.epoch != since.epoch).peekable();
        self.replica.ships_only_synced()
            && later.peek().is_some()
            && later.all(|it| it.leader == self.id)
    }

    /// Whether an operator may yet promote a node with more of the log from `since`. A REPLICAOF
    /// leader that restarts before it has had a follower releases its log without any
    /// acknowledgement, unless its promotion has left the file `log.uncommitted`.
    fn may_be_superseded(&self, since: Position, end: Lsn) -> bool {
        !self.replica.topology().is_managed()
            && since.epoch != self.replica.replication.epoch()
            && self.replica.replication.is_blocked()
            && self.replica.replication.members().is_empty()
            && self.replica.released() >= end
    }
}

impl NodeCall<'_> {
    /// Replies with the outcome of the commands from number `first` on, which have no record up to
    /// `since`. `slot_map` is the version of the slot map at that time.
    ///
    /// # Errors
    /// The caller is not a forwarding node, or the log cannot tell.
    pub fn report_outcome(
        &mut self,
        stream: u64,
        first: u64,
        (since, slot_map): (&Token, u64),
    ) -> Result<Flow, CommandError> {
        let node = Arc::clone(&self.worker.node);
        let own = node.token_for(since.position);
        // Any client can claim to be a peer, but not to be a stream.
        if !self.session.names.is_stream() || !self.session.is_peer() {
            return Err(CommandError::Other("ERR SESSION OUTCOME is only for forwarding nodes"));
        }
        if (since.cluster, since.shard) != (own.cluster, own.shard) {
            return Err(CommandError::Other("ERR the stream was in another cluster or shard"));
        }
        let stream = logged_id(stream, self.session.login.name());
        if let Some(address) = node.streams.find(stream) {
            node.post.post(address.worker, Mail::Kill(vec![address]));
        } else {
            let lookup = self.session.routes().lookup.get_or_insert_with(|| {
                let (after, end) =
                    (since.position.lsn, node.replica.keyspace.sequencer().last_lsn());
                let lookup =
                    Arc::new(Lookup { stream, first, after, end, result: OnceLock::new() });
                node.replica.lookups.request(&lookup);
                node.replica.host.wake_peers();
                lookup
            });
            // The reply of a deposed majority home counts only if its record was not voided.
            let is_decided = |outcome: &Outcome| {
                let last = outcome.provisional.last().map_or(Basis::Final, |it| Basis::Record(*it));
                node.replica.keyspace.validity(last) != Validity::Pending
            };
            if lookup.result.get().is_some_and(|it| it.as_ref().ok().is_none_or(is_decided)) {
                return self.reply_with_outcome(since.position, slot_map);
            }
        }
        self.worker.router().retry_later();
        Ok(Flow::Retry)
    }

    fn reply_with_outcome(&mut self, since: Position, slot_map: u64) -> Result<Flow, CommandError> {
        let lookup = self.session.routes().lookup.take().expect("the caller has found it");
        let outcome = lookup.result.get().expect("the caller has found it").as_ref();
        let outcome = outcome.map_err(|cause| CommandError::Detailed(format!("ERR {cause}")))?;
        let node = &self.worker.node;
        let validity = |lsn: &Lsn| node.replica.keyspace.validity(Basis::Record(*lsn));
        if outcome.provisional.iter().any(|it| validity(it) != Validity::Valid) {
            return Err(CommandError::Other("ERR its home was deposed"));
        }
        let mut token = node.token_for(node.replica.replication.position(lookup.end));
        let mut end = lookup.end;
        if node.topology().merges() {
            // Another region merges this far before it releases the replies.
            token.region = node.replica.members().own();
            token.clock = node.replica.keyspace.clock();
            end = node.replica.keyspace.sequencer().last_lsn();
        }
        let is_complete = node.has_all_surviving_writes(since, slot_map)
            && !node.may_be_superseded(since, lookup.end);
        let may_return = node.may_return_to_branch(since);
        let absence = match (is_complete, may_return) {
            (false, _) => Absence::Inconclusive,
            (true, false) => Absence::Final,
            (true, true) => Absence::OnThisBranch,
        };
        let is_own_epoch = since.epoch == node.replica.replication.epoch();
        for (command, logged) in &outcome.messages {
            let ticket = node.publish_logged(lookup.stream, *command, logged, is_own_epoch);
            self.session.await_message(ticket);
        }
        self.depend_on(end);
        let mut reply = self.reply();
        reply.array(3 + 2 * outcome.replies.len());
        reply.bulk(token.encode().as_bytes());
        reply.integer(absence as i64);
        reply.integer(outcome.next as i64);
        for (number, bytes) in &outcome.replies {
            reply.integer(*number as i64);
            reply.bulk(bytes);
        }
        Ok(Flow::Continue)
    }
}
