//! Follows the writes that are sent again although their first run may still survive (ADR 50).
//!
//! A new leader that lacks a write proves only that it is not on that leader's branch. The write
//! can run again there, but a promotion may return to the other branch. So no reply may say that
//! the write was not executed.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_wire::refusal::{Code, ErrorReply, Refusal};

use super::{Restrictions, Session};
use crate::node::Node;

/// The error that such a write gets in place of `error`.
pub(crate) fn unknown_instead_of(error: ErrorReply, node: &Node) -> ErrorReply {
    if Code::Unknown.begins(error.text()) {
        return error;
    }
    node.replica.replication.unknown.fetch_add(1, Relaxed);
    Refusal::NotRepeated.with(&[&error])
}

impl Session {
    /// Notes the commands that were put back at the start of the input, in order. Each flag says
    /// whether that command may have run on a former leader.
    pub(crate) fn prepend_repeats(&mut self, flags: &[bool]) {
        if self.restrictions.has(Restrictions::REPEATS) || flags.contains(&true) {
            self.routes().repeats.extend(flags.iter().rev());
            self.restrictions.set(Restrictions::REPEATS);
        }
    }

    /// Takes the flag of the command that has just left the input.
    pub(crate) fn take_repeat(&mut self) -> bool {
        let repeats = &mut self.routes().repeats;
        let may_have_run = repeats.pop().unwrap_or_default();
        if repeats.is_empty() {
            self.restrictions.clear(Restrictions::REPEATS);
        }
        may_have_run
    }
}
