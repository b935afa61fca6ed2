//! Gives a proxy's reads on a follower session consistency.
//!
//! The follower is told the session's position before a read, and reports its own afterwards as a
//! leader does. So a session sees its writes, and its reads never go back in time. After a push,
//! the follower also probes the leader, because the proxy does not know which write that reported.

use trefoil_replication::single_leader::Consistency;

use super::{ReplyKind, Target, Upstream};
use crate::node::Node;
use crate::session::Session;

impl Upstream {
    /// Makes the follower wait for the session's position and for the writes that the proxy's
    /// clients have been told of, as far as those have changed since the lane's last read.
    pub(super) fn resume_on_follower(&mut self, lane: usize, session: &Session, node: &Node) {
        if self.lanes[lane].target != Target::Follower
            || session.consistency(&node.replica.settings) != Consistency::Session
        {
            return;
        }
        let tokens = session.tokens_for_leader(node, true);
        let newest = tokens.iter().map(|token| token.position).max();
        if std::mem::replace(&mut self.lanes[lane].resumed_at, newest) != newest {
            for token in tokens {
                let words = [&b"SESSION"[..], b"RESUME", &token.encode().into_bytes()];
                self.put_words(lane, ReplyKind::Own, &words);
            }
        }
        // After the tokens, which would cancel the probe.
        let pushes = node.early_pushes.count();
        if std::mem::replace(&mut self.lanes[lane].pushes, pushes) != pushes {
            self.put_words(lane, ReplyKind::Own, &[b"CONSISTENCY", b"SESSION"]);
        }
    }
}
