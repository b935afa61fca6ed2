//! Finds out when a replica that has been away can serve commands promptly again.
//!
//! The response to a read barrier follows the peer's backlog, so commands on such a replica can
//! time out although the others could serve them. It therefore reports itself as stalled until a
//! barrier has been answered quickly. This affects only routing, and no guarantee.

use trefoil_clock::Shards;

use super::watermarks::Watermarks;

/// A barrier that takes longer has waited for a backlog, and more records have arrived meanwhile.
const PROMPT_MS: u64 = 1_000;
/// After this many slow barriers, the links themselves are taken to be slow.
const PROBES_MAX: u8 = 8;

/// The read barriers that a replica sends after a restart or after it was cut off.
#[derive(Default)]
pub(super) struct BacklogProbe {
    /// 0 if the replica has no backlog.
    probes_left: u8,
    /// The barrier in flight, and when it was requested.
    sent: Option<(u64, u64)>,
}

impl BacklogProbe {
    /// The replica may have missed any number of records.
    pub(super) fn start(&mut self) {
        *self = BacklogProbe { probes_left: PROBES_MAX, sent: None };
    }

    /// Whether a barrier has to go to all peers.
    pub(super) fn is_probing(&self) -> bool {
        self.sent.is_some()
    }

    /// Checks the responses and requests the next barrier. Returns whether a backlog may remain.
    pub(super) fn poll(&mut self, marks: &Watermarks, steady_ms: u64) -> bool {
        if self.probes_left == 0 {
            return false;
        }
        let up = marks.peers().filter(|peer| peer.is_up());
        let Some(answered) = up.map(|peer| peer.answered()).min() else { return true };
        if let Some((_, since_ms)) = self.sent.take_if(|(barrier, _)| *barrier <= answered) {
            let is_prompt = steady_ms.saturating_sub(since_ms) < PROMPT_MS;
            self.probes_left = if is_prompt { 0 } else { self.probes_left - 1 };
        }
        if self.probes_left > 0 && self.sent.is_none() {
            // Its size is 1, so that it never delays the barriers of commands.
            self.sent = Some((marks.barriers.request(1, Shards::COMMON).0, steady_ms));
        }
        self.probes_left > 0
    }
}
