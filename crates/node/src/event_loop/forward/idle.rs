//! Lets a forwarded pop outlive the leaderless primary on which it is blocked (ADR 62).
//!
//! When the pop blocks, and then every second, the primary tells the client's node up to which
//! timestamp it is idle. A node that relays the pop passes each mark on, and closes the stream if
//! the pop may have run.
//!
//! If the stream fails, the client's node sends the pop again, after `SESSION IDLE member time pop`
//! with the last mark. The next primary runs it only if it knows that the member has not changed
//! the keys since or, if it is that member, that the attempt has ended without an element.
//! Otherwise it answers `-UNKNOWN` (`worker::outage`).
//!
//! Invariant: each attempt can run on one member only, which its marks name. So a node that relays
//! a pop never sends it a second time, and leaves that to the client's node.

use std::sync::atomic::Ordering::Relaxed;

use serde::{Deserialize, Serialize};
use trefoil_clock::{Hlc, Lsn, RegionId};

use super::super::EventLoop;
use super::super::connection::Connection;
use super::failure::Stage;
use super::{ReplyKind, Upstream};
use crate::node::Node;
use crate::session::{ForwardedRequest, IdleMark};
use crate::waiters::State;

/// An [`IdleMark`] as the postcard payload of a Mark frame, on a stream that is not recorded.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct IdleFrame {
    /// The bytes of replies before that of the blocked pop, which identify it.
    replied: u64,
    /// The primary's member number.
    member: u32,
    /// The primary's id for this attempt, which is at least a timestamp of its clock. So it is too
    /// large for the length of a token, which tells this frame from a recorded stream's mark.
    pop: u64,
    /// A timestamp of the primary. No record up to it has served the pop.
    until: u64,
}

/// The primary's side: the streams that are owed a mark, and the timestamp for it.
#[derive(Default)]
pub(in crate::event_loop) struct IdleMarks {
    /// Their keys. Once they have a mark, also the record that a newer one should cover.
    due: Vec<(usize, Option<Lsn>)>,
    /// All records up to this one are complete. A record gets its timestamp before it serves a
    /// blocked client, so the newest timestamp would not do.
    complete: (Lsn, Hlc),
    /// The next value of `complete`, once the log has that record.
    pending: (Lsn, Hlc),
}

impl IdleMarks {
    /// Schedules a mark, if the connection is a stream with a pop that is blocked in a term.
    pub(in crate::event_loop) fn request(&mut self, key: usize, connection: &Connection) {
        if is_idle_on_primary(connection) {
            self.due.push((key, None));
        }
    }

    /// Moves `complete` on as far as the log allows. Returns the last LSN.
    pub(in crate::event_loop) fn advance(&mut self, node: &Node) -> Lsn {
        let last = node.replica.keyspace.sequencer().last();
        let appended = node.replica.log.appended();
        if last.lsn <= appended {
            self.pending = (last.lsn, last.hlc);
        }
        if self.pending.0 <= appended {
            self.complete = std::mem::replace(&mut self.pending, (last.lsn, last.hlc));
        }
        last.lsn
    }
}

fn is_idle_on_primary(connection: &Connection) -> bool {
    let session = &connection.session;
    let waiter = session.waiting.as_ref().and_then(|waiting| waiting.waiter.as_ref());
    waiter.is_some_and(|waiter| waiter.term.is_some() && waiter.state() == State::Waiting)
        && session.is_peer()
}

impl EventLoop {
    /// Sends the marks that are due, after the turn's records have gone to the log.
    pub(in crate::event_loop) fn send_idle_marks(&mut self) {
        let (node, marks) = (&self.worker.node, &mut self.blocked.idle_marks);
        if marks.due.is_empty() || !node.topology().merges() {
            return;
        }
        let before = marks.complete;
        // In this order: a blocked command is claimed before the record that serves it is written.
        let last = marks.advance(node);
        let complete = marks.complete;
        let (member, now) =
            (node.replica.members().own(), node.replica.keyspace.sequencer().last().hlc);
        marks.due.retain_mut(|(key, awaited)| {
            let connection = self.connections.get_mut(*key);
            let Some(connection) = connection.filter(|it| is_idle_on_primary(it)) else {
                return false;
            };
            let is_first = awaited.is_none();
            let is_covered = complete.0 >= *awaited.get_or_insert(last);
            if let Some(waiter) =
                connection.session.waiting.as_ref().and_then(|it| it.waiter.as_ref())
                && (is_first || is_covered || complete != before)
            {
                let pop = node.waiters.marked.id_of(waiter, now);
                connection.send_idle_mark(IdleMark { member, until: complete.1, pop });
            }
            !is_covered
        });
    }
}

impl Connection {
    fn send_idle_mark(&mut self, IdleMark { member, until, pop }: IdleMark) {
        let frame =
            IdleFrame { replied: self.out.position(), member: member.0, pop, until: until.0 };
        self.socket.mark(&postcard::to_vec(&frame).expect("a vector takes any mark"));
    }

    /// Whether this is a stream whose blocking pops only the client's node may send again.
    pub(super) fn relays_pops(&self) -> bool {
        self.session.is_peer()
    }
}

impl Upstream {
    /// The mark of the blocked pop, if all earlier commands are settled.
    pub(super) fn idle_mark(&self) -> Option<IdleMark> {
        let first = self.expected.front().filter(|_| self.answered.is_empty())?;
        let lane = &self.lanes[first.lane];
        let frame = lane.idle.filter(|frame| frame.replied == lane.replied)?;
        matches!(&first.kind, ReplyKind::Reply(it) if it.is_blocking_pop() && it.heard).then_some(
            IdleMark { member: RegionId(frame.member), until: Hlc(frame.until), pop: frame.pop },
        )
    }

    /// Acts on a mark that has arrived. It shows that the primary has settled any earlier doubt.
    pub(super) fn on_idle_mark(&mut self, client: &mut Connection) {
        let Some(mark) = self.idle_mark() else { return };
        let first = &mut self.expected[0];
        if let ReplyKind::Reply(ForwardedRequest { blocking: Some(call), .. }) = &mut first.kind {
            call.doubt = None;
        }
        if client.session.is_peer() {
            client.send_idle_mark(mark);
        }
    }
}

/// Makes a pop that was idle on a lost primary one that is sent again, with its `mark`.
pub(super) fn resume_idle_pop(
    (stage, forwarded, _): &mut (Stage, ForwardedRequest, Vec<u8>),
    mark: IdleMark,
    node: &Node,
) {
    if let (Stage::Sent, Some(call)) = (*stage, &mut forwarded.blocking) {
        (*stage, call.doubt) = (Stage::NotRun, Some(mark));
        node.replica.replication.resumed_pops.fetch_add(1, Relaxed);
    }
}
