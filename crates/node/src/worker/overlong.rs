//! Replies that exceed the client's output limit. The client gets an error and is disconnected.
//!
//! Most replies are bounded by the stored data. Some are not, such as random members with
//! repetition or one key requested many times. Those commands call [`ReplyBuf::check_len`] as they
//! go.
//!
//! [`ReplyBuf::check_len`]: trefoil_wire::resp::ReplyBuf::check_len

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::{CommandError, Flags};
use trefoil_store::txn::OverBudget;

use super::Worker;
use crate::session::Session;
use crate::table::Entry;
use crate::worker::Flow;

/// The memory limit of the process cuts off no reply of up to this size.
const REPLY_BYTES_ALWAYS: u64 = 16 << 20;

impl Worker {
    /// The most bytes that a reply may copy.
    #[inline]
    pub(super) fn reply_len_max(&self, session: &Session) -> u64 {
        self.within_headroom(self.configured_len_max(session))
    }

    /// The hard `client-output-buffer-limit`, or else the maximum string length.
    #[inline]
    fn configured_len_max(&self, session: &Session) -> u64 {
        let settings = &self.replica.settings;
        match settings.output_hard_bytes[session.output_class()].load(Relaxed) {
            0 => settings.proto_max_bulk_len.load(Relaxed),
            hard_bytes => hard_bytes,
        }
    }

    /// How far a lack of memory has lowered the limit. A finished write's reply may use that much
    /// more, because it can hold the only copy of popped elements.
    pub(super) fn reply_len_withheld(&self, session: &Session) -> u64 {
        let configured = self.configured_len_max(session);
        configured - self.within_headroom(configured)
    }

    /// Lowers a limit on replies to half of the memory that is left. A read is refused before it
    /// gets that far. A write cannot be, so its reply ends there.
    #[inline]
    pub(super) fn within_headroom(&self, len_max: u64) -> u64 {
        len_max.min((self.replica.keyspace.headroom() / 2).max(REPLY_BYTES_ALWAYS))
    }

    /// The error of a data command. A read whose reply has reached a limit that memory had lowered
    /// gets OOM, like one that is refused earlier: the two limits are sampled at different times.
    #[cold]
    pub(super) fn error_of(
        &self,
        session: &Session,
        entry: &Entry,
        error: CommandError,
    ) -> CommandError {
        let lacks_memory = error == CommandError::ReplyTooLong
            && !entry.spec.flags.has(Flags::WRITE)
            && self.reply_len_withheld(session) > 0;
        match lacks_memory {
            true => OverBudget::Process(self.replica.keyspace.headroom()).into(),
            false => error,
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
             client-output-buffer-limit, or the memory that is left",
            session.address.id,
            self.reply_len_max(session)
        );
        self.node.counters.events.output_limit_disconnections.fetch_add(1, Relaxed);
        Flow::Close
    }
}
