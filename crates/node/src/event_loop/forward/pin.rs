//! Pins a forwarded read from `$` or `+` (`session::blocking`).
//!
//! Instead of blocking, the target replies with the positions that those mean. The client's node
//! sends the read again with them, so it knows them even if the target then fails.
//!
//! This applies to XREAD and DOC.READ. The reply is a simple string with spaces between the
//! positions. A node that relays the read passes it on.

use super::super::connection::Connection;
use super::cancel::Cancel;
use super::frames::Frames;
use super::{ReplyKind, Upstream};
use crate::clients::Wait;
use crate::session::{ForwardedRequest, Session};

/// Whether a status reply to this command is for this node. A relay passes it on.
pub(super) fn is_expected(forwarded: &ForwardedRequest, session: &Session) -> bool {
    forwarded.blocking.as_ref().is_some_and(|it| it.unpinned.is_some()) && !session.is_peer()
}

impl Upstream {
    /// Handles the buffered positions of the oldest command. Returns `None` if they are malformed.
    pub(super) fn on_pinned(&mut self, client: &mut Connection) -> Option<()> {
        let reply = std::mem::take(&mut self.reply.own);
        let ReplyKind::Reply(forwarded) = &mut self.expected[0].kind else { return None };
        let frame = forwarded.blocking.as_mut()?.pin(reply[1..].trim_ascii_end())?;
        let ReplyKind::Reply(forwarded) = self.pop_answered()?.kind else { return None };
        client.session.on_outstanding_answered();
        let unblock = |wait| if wait == Wait::Refused { Cancel::Error } else { Cancel::Timeout };
        if let Some(cancel) =
            self.cancelled().or_else(|| client.session.take_unblock().map(unblock))
        {
            client.answer_cancelled(&forwarded, cancel);
            return Some(());
        }
        (self.blocked, self.has_pinned) = (None, true);
        client.session.on_forwarded_lost(1);
        let mut frames = Frames::default();
        client.put_back(forwarded, &frame, &mut frames);
        client.prepend_input(frames, None);
        Some(())
    }
}
