//! Cancels a forwarded blocking command when its client disconnects or CLIENT UNBLOCK names it.
//!
//! The forwarding stream is half-closed. The other node then ends the wait as if it had timed
//! out, and still replies. So an element that was popped just before is delivered, not lost.
//!
//! Invariant: no command is forwarded after a blocking one until that one has been answered.

use trefoil_wire::refusal::Refusal;
use trefoil_wire::resp::Reply;

use super::super::connection::Connection;
use super::scan::Outcome;
use super::{ReplyKind, Upstream};
use crate::clients::Wait;
use crate::session::{ForwardedRequest, Session, Waiting};

/// A cancelled command that can't be sent within this time is dropped. It isn't dropped at once,
/// because a client that has closed only its sending side still expects data that is available.
const UNSENT_MS_MAX: u64 = 250;

/// A forwarded blocking command that has not been answered.
pub(super) struct Blocked {
    /// Shows the client as blocked.
    _guard: Waiting,
    /// Why it was cancelled and when, in Unix milliseconds.
    cancelled: Option<(Cancel, u64)>,
    /// The lanes that have been half-closed. A split command has several.
    half_closed: Vec<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cancel {
    Disconnected,
    /// CLIENT UNBLOCK ... TIMEOUT.
    Timeout,
    /// CLIENT UNBLOCK ... ERROR.
    Error,
}

impl Blocked {
    pub(super) fn new(guard: Waiting) -> Blocked {
        Blocked { _guard: guard, cancelled: None, half_closed: Vec::new() }
    }
}

impl Upstream {
    pub(super) fn cancelled(&self) -> Option<Cancel> {
        Some(self.blocked.as_ref()?.cancelled?.0)
    }

    /// Whether a cancelled command is stuck behind a connection that doesn't come up.
    pub(super) fn is_cancel_overdue(&self, now_ms: u64) -> bool {
        let cancelled = self.blocked.as_ref().and_then(|blocked| blocked.cancelled);
        self.expected.front().is_some_and(|first| self.lanes[first.lane].written == 0)
            && cancelled.is_some_and(|(_, at)| now_ms >= at + UNSENT_MS_MAX)
    }

    /// Handles a reply that arrived in one piece. Returns true if it only reports the cancellation
    /// and must not be passed on.
    pub(super) fn on_cancelled_reply(&self, outcome: Outcome, client: &mut Connection) -> bool {
        let (Some(cancel), Some(first)) = (self.cancelled(), self.expected.front()) else {
            return false;
        };
        let ReplyKind::Reply(forwarded) = &first.kind else { return false };
        let is_replaced = forwarded.is_timeout_exempt
            && match cancel {
                Cancel::Timeout => false,
                Cancel::Disconnected => outcome == Outcome::Null,
                Cancel::Error => outcome == Outcome::Null || !forwarded.writes,
            };
        if is_replaced {
            client.answer_cancelled(forwarded, cancel);
        }
        is_replaced
    }

    /// Unblocks the client once all replies have arrived. A half-closed connection is dropped.
    pub(super) fn end_blocking(&mut self, session: &mut Session) {
        let Some(blocked) = self.blocked.take_if(|_| self.expected.is_empty()) else { return };
        for lane in blocked.half_closed {
            self.reset_lane(lane, session);
        }
    }
}

impl Connection {
    /// Cancels the forwarded blocking command, if there is one and it is no longer wanted.
    pub(in crate::event_loop) fn cancel_forwarded(&mut self, now_ms: u64) {
        let Some(upstream) = self.upstream.as_deref_mut() else { return };
        let Some(blocked) = &mut upstream.blocked else { return };
        if blocked.cancelled.is_none() {
            let cancel = match self.session.take_unblock() {
                // A forwarding node half-closes to cancel, and still reads the reply.
                _ if self.peer_ended && self.session.is_peer() => Cancel::Timeout,
                _ if self.peer_ended || self.closing => Cancel::Disconnected,
                Some(Wait::Refused) => Cancel::Error,
                Some(_) => Cancel::Timeout,
                None => return,
            };
            blocked.cancelled = Some((cancel, now_ms));
            // The forwarding timeout applies from now on.
            upstream.expected.iter_mut().for_each(|expected| expected.since_ms = now_ms);
        }
        for expected in &upstream.expected {
            let lane = &upstream.lanes[expected.lane];
            if let Some(stream) = lane.stream.as_ref().filter(|_| lane.written == lane.end())
                && !blocked.half_closed.contains(&expected.lane)
            {
                blocked.half_closed.push(expected.lane);
                stream.finish();
            }
        }
    }

    /// Answers a cancelled command that has changed nothing.
    pub(super) fn answer_cancelled(&mut self, forwarded: &ForwardedRequest, cancel: Cancel) {
        let mut reply = Reply::new(&mut self.out, self.session.protocol);
        match cancel {
            // As on a single node, the commands pipelined after it are dropped too.
            Cancel::Disconnected => self.closing = true,
            _ if !forwarded.heard || self.is_muted => {}
            Cancel::Timeout if forwarded.writes || forwarded.blocking.is_some() => {
                reply.null_array();
            }
            // Only the leader knows the count that WAIT would have returned.
            Cancel::Timeout | Cancel::Error => reply.error(Refusal::UnblockedByClient.text()),
        }
    }
}
