//! Lets a forwarded command wait out CLIENT PAUSE on its target, as a direct client would.
//!
//! At each tick, ten times a second, the target marks the streams whose commands its pause holds.
//! Such a mark restarts `forward-timeout`, which therefore still ends the wait for a target that
//! hangs or is cut off.

use super::super::EventLoop;
use super::super::connection::Connection;
use super::inbound::next_mark;
use crate::journal::Mark;
use crate::node::Node;

/// Follows a recorded stream's mark, or is the whole mark on any other stream.
const PAUSED: &[u8] = &[1];

/// Whether a mark says that the stream's next command is paused.
pub(super) fn is_pause_mark(bytes: &[u8]) -> bool {
    postcard::take_from_bytes::<Mark>(bytes).map_or(bytes, |(_, rest)| rest) == PAUSED
}

impl EventLoop {
    /// Marks the streams that this node's pause holds.
    pub(in crate::event_loop) fn mark_paused_streams(&mut self, now_ms: u64) {
        let node = &self.worker.node;
        if node.replica.held(now_ms).is_none() {
            return;
        }
        for &key in &self.parked {
            if let Some(connection) = self.connections.get_mut(key)
                && node.replica.is_holding(connection.session.address.id)
            {
                connection.send_pause_mark(node);
            }
        }
    }
}

impl Connection {
    /// Restarts the timeout if the target of the oldest command has reported a pause. A node that
    /// only relays the command passes that on.
    pub(super) fn extend_for_pause(&mut self, node: &Node, now_ms: u64) {
        if let Some(upstream) = &mut self.upstream
            && let Some(first) = upstream.expected.front()
            && std::mem::take(&mut upstream.lanes[first.lane].is_paused)
        {
            upstream.progress_ms = now_ms;
            self.send_pause_mark(node);
        }
    }

    /// Tells the node that has forwarded this connection's command, if any, that it is paused.
    fn send_pause_mark(&mut self, node: &Node) {
        // A proxy's read on a paused follower moves to the leader instead.
        let may_wait = self.is_forwarded && self.session.read_stream_generation().is_none();
        if may_wait && !self.closing {
            // A mark replaces the previous one, so it repeats that.
            self.session.journal.iter_mut().for_each(|journal| journal.repeat_mark());
            let mark = next_mark(&mut self.session, node).unwrap_or_default();
            self.socket.mark(&[&mark, PAUSED].concat());
        }
    }
}
