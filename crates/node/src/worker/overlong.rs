//! Replies that are longer than their client may leave unread: it is told so and closed.
//!
//! Most commands show data that is there, once. Some make a reply of any length out of little: they draw members again
//! and again, or are asked for one key many times. Those ask [`ReplyBuf::check_len`] as they go, and give up.
//!
//! [`ReplyBuf::check_len`]: trefoil_wire::resp::ReplyBuf::check_len

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::CommandError;

use super::Worker;
use crate::session::Session;
use crate::worker::Flow;

impl Worker {
    /// Bytes that a reply may copy: the hard limit of `client-output-buffer-limit` or, if there is none, what the
    /// longest string has.
    #[inline]
    pub(super) fn reply_len_max(&self, session: &Session) -> u64 {
        let settings = &self.node.settings;
        match settings.output_hard_bytes[session.output_class()].load(Relaxed) {
            0 => settings.proto_max_bulk_len.load(Relaxed),
            hard_bytes => hard_bytes,
        }
    }

    /// What the connection does after a command that has failed.
    #[cold]
    pub(super) fn flow_after(&self, session: &Session, error: &CommandError) -> Flow {
        if *error != CommandError::ReplyTooLong {
            return Flow::Continue;
        }
        tracing::warn!(
            "closing client {}: a reply of more than {} bytes exceeds the hard limit of \
             client-output-buffer-limit",
            session.address.id,
            self.reply_len_max(session)
        );
        Flow::Close
    }
}
