//! Writes client-side caching invalidations to connections.
//!
//! They don't wait for the log: an early invalidation only causes a read, and that read waits.
//!
//! Invariants: a message never lands inside a reply; if buffered output is discarded together with
//! a message, a full invalidation replaces it.

use super::EventLoop;
use super::connection::Connection;
use crate::clients::Mark;
use crate::mail::{Address, Invalidation};
use crate::node::Node;

impl EventLoop {
    /// Sends a connection its queued invalidations, and those `redirected` to it by another.
    pub(super) fn invalidate(&mut self, address: Address, redirected: Option<&Invalidation>) {
        let key = address.slot as usize;
        let Some(connection) = self.connections.get_mut(key) else { return };
        if connection.session.address != address || connection.closing {
            return;
        }
        connection.write_queued_invalidations(&self.worker.node);
        if let Some(invalidation) = redirected {
            connection.write_invalidation(invalidation);
        }
        connection.enlist(key, &mut self.flush);
    }
}

impl Connection {
    /// Also called before each command, so that no reply overtakes an earlier invalidation.
    #[inline(never)]
    pub(super) fn write_queued_invalidations(&mut self, node: &Node) {
        if let Some(invalidation) = self.session.take_invalidation(node) {
            self.write_invalidation(&invalidation);
        }
    }

    fn write_invalidation(&mut self, invalidation: &Invalidation) {
        self.session.record.mark(Mark::INVALIDATED);
        let deferred = self.upstream.as_mut().and_then(|upstream| upstream.after_reply());
        invalidation.write(&self.session, deferred.unwrap_or(&mut self.out));
    }

    /// Discards the buffered output from `position` on, without losing an invalidation.
    pub(super) fn discard_output(&mut self, position: u64) {
        self.truncate_output(position);
        if self.session.record.is_marked(Mark::INVALIDATED) {
            self.write_invalidation(&Invalidation::All);
        }
    }
}
