//! Runs a leaderless node's own commands in the middle of a forwarded pipeline.
//!
//! Such a command runs at once. Its reply waits in a queue until the earlier ones have been
//! relayed, and from then on it is like any local reply: it leaves when its record has a quorum.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Lsn;
use trefoil_replica::WriteQuorum;
use trefoil_wire::Args;
use trefoil_wire::refusal::Refusal;

use super::super::connection::{Connection, awaited_record};
use super::{Expected, ReplyKind, Target, Upstream};
use crate::node::Node;
use crate::session::Session;
use crate::worker::{Flow, Prepared, Ran, Worker};

/// An empty queue keeps no more memory than this.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// A reply in [`Upstream::local`].
#[derive(Clone, Copy)]
pub(super) struct LocalReply {
    /// The position after its last byte.
    end: u64,
    /// The record that it depends on, and the replicas that must have it.
    waits_for: Option<(Lsn, Option<WriteQuorum>)>,
    role_generation: u64,
    corrections: u64,
}

impl Upstream {
    /// Runs or routes a command while replies are outstanding.
    pub(in crate::event_loop) fn run(
        &mut self,
        worker: &mut Worker,
        session: &mut Session,
        args: Args<'_>,
        prepared: &Prepared,
    ) -> Ran {
        let role_generation = worker.replica.replication.role_generation();
        let corrections = worker.replica.corrections();
        let start = self.local.position();
        let ran = worker.run_behind_others(session, args, prepared, &mut self.local);
        let end = self.local.position();
        if ran.flow == Flow::Continue {
            worker.stats.note_sizes(session, prepared, args, end - start);
        }
        if let Some(queue) = session.queue_mut().filter(|_| ran.flow == Flow::Continue) {
            queue.is_unanswered = true;
            self.local.truncate_to(start);
        } else if end > start {
            let depends_on = session.fenced(ran.depends_on());
            let waits_for = (worker.executor.is_gated() && depends_on > Lsn::ZERO)
                .then(|| (awaited_record(depends_on, &worker.node), session.write_quorum()));
            let kind =
                ReplyKind::Local(LocalReply { end, waits_for, role_generation, corrections });
            let lane = self.lane_to(worker.node.id, Target::Local, session);
            self.expected.push_back(Expected {
                kind,
                lane,
                number: 0,
                range: 0..0,
                since_ms: u64::MAX,
            });
            self.report(session);
        }
        ran
    }

    /// Moves the oldest queued reply to the client's output.
    pub(super) fn pass_on_local(
        &mut self,
        reply: LocalReply,
        client: &mut Connection,
        node: &Node,
    ) {
        let LocalReply { end, waits_for, role_generation, corrections } = reply;
        debug_assert!(self.local.sent() < end, "local replies are passed on once and in order");
        let is_lost = waits_for.is_some_and(|(_, holders)| {
            role_generation != node.replica.replication.role_generation()
                || node.replica.may_show_void(holders, corrections)
        });
        if is_lost || client.is_muted {
            self.local.advance((end - self.local.sent()) as usize);
            node.replica.replication.unknown.fetch_add(is_lost.into(), Relaxed);
            return client.reply_error(node, &Refusal::Unacknowledged.into());
        }
        if let Some((lsn, holders)) = waits_for {
            client.wait_for(client.out.position(), lsn, holders);
        }
        while self.local.sent() < end {
            let piece = self.local.next_slice(end);
            client.out.extend(piece);
            self.local.advance(piece.len());
        }
        client.count_reply();
        if self.local.is_empty() && self.local.memory() > KEPT_BYTES_MAX {
            self.local.shrink();
        }
    }
}
