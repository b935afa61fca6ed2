//! Transactions that begin while forwarded commands are in flight, so that a pipeline of them needs
//! one round trip instead of one each.
//!
//! Such a transaction is queued without replies. They are written once all earlier commands have
//! been answered. Until then it can be turned back into commands, behind those that are retried.
//!
//! Invariant: an open or forwarded transaction is unanswered unless it is the client's oldest
//! outstanding request.

use trefoil_wire::resp::Reply;

use super::super::connection::Connection;
use crate::session::transaction::Queue;

/// Marks a transaction as answered, and returns the number of replies that this takes.
pub(super) fn take_owed_replies(queue: Option<&mut Queue>) -> usize {
    queue.map_or(0, |it| if std::mem::take(&mut it.is_unanswered) { 1 + it.len() } else { 0 })
}

impl Connection {
    /// Writes the replies that [`take_owed_replies`] has counted.
    pub(super) fn answer_queued(&mut self, replies: usize) {
        if self.is_muted {
            return;
        }
        for index in 0..replies {
            let text = if index == 0 { "OK" } else { "QUEUED" };
            Reply::new(&mut self.out, self.session.protocol).simple(text);
            self.count_reply();
        }
    }
}
