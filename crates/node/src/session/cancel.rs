//! Ends blocking commands early, whether they wait on this node or were forwarded to another.

use trefoil_clock::Lsn;
use trefoil_commands::Flags;

use crate::clients::Wait;
use crate::node::Node;
use crate::session::{Restrictions, Session, Suspended, Waiting};
use crate::table::TABLE;
use crate::waiters::State;

impl Session {
    /// Ends its blocking command as if it had timed out, so that nothing is popped for it from now
    /// on. Returns false if no command was still waiting.
    pub fn interrupt_wait(&self) -> bool {
        let Some(waiting) = &self.waiting else { return false };
        match &waiting.waiter {
            Some(waiter) => waiter.claim(State::TimedOut),
            None => self.record.unblock(Wait::TimedOut),
        }
    }

    /// After `Flow::Retry`: whether the command is a blocking one that couldn't even start, for
    /// example because writes are paused or there is no leader.
    #[must_use]
    pub fn is_about_to_block(&self) -> bool {
        // A late XREAD consumes nothing, but a forwarding node waits for its cancellation.
        let matters = |flags: Flags| {
            flags.has(Flags::BLOCKING) && (flags.has(Flags::WRITE) || self.is_peer())
        };
        self.waiting.is_none()
            && !self.restrictions.has(Restrictions::WAITS)
            && !self.restrictions.has(Restrictions::IN_FLIGHT)
            && TABLE.by_id(self.command).is_some_and(|it| matters(it.spec.flags))
    }

    /// Whether the client has closed its connection, or its blocking command has timed out.
    pub(crate) fn has_given_up(&self, now_ms: u64) -> bool {
        self.has_ended
            || matches!(&self.suspended, Some(Suspended::Blocking(it)) if now_ms >= it.until_ms())
    }

    /// Shows the client as blocked to INFO, CLIENT LIST and CLIENT UNBLOCK until the returned guard
    /// is dropped. For a blocking command that was forwarded.
    #[must_use]
    pub fn block_remotely(&self, node: &Node) -> Waiting {
        Waiting::new(u64::MAX, Lsn::ZERO, &node.counters.waiting).unblockable_through(&self.record)
    }

    /// Takes a pending CLIENT UNBLOCK request.
    pub fn take_unblock(&mut self) -> Option<Wait> {
        self.record.is_unblocked().then(|| self.record.end_waiting())
    }
}
