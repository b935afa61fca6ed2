//! Batches a busy leader's messages that no reply waits for (ADR 30).
//!
//! Without pipelining, every message wakes a follower. So a commit notice leaves with the link's
//! next records, and a *spare* follower, whose acknowledgements come after their records have been
//! released, gets its records once per millisecond.
//!
//! No guarantee depends on this: a held message is only late, as it can be on any network. If the
//! other followers stall, the spare one's acknowledgement comes first, and it stops being spare.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Lsn;
use trefoil_log::Disk;
use trefoil_replication::single_leader::{Acks, Leader, LinkId};

use super::{Outbound, Peers};

/// A millisecond with this many new records adds one to the score.
const BUSY_RECORDS: u64 = 2;
/// Messages are held from this score on. A quieter millisecond subtracts as much, because the
/// writers may have been waiting for a follower to show their writes.
const BUSY_SCORE: u8 = 8;
const SCORE_MAX: u8 = 4 * BUSY_SCORE;

/// Decides whether the leader is busy enough to hold messages.
#[derive(Default)]
pub(super) struct Batching {
    /// The start of the current period, and the end of the log then.
    since_ms: u64,
    end: Lsn,
    score: u8,
    /// The newest record that a WAIT has waited for.
    awaited: Lsn,
}

impl Batching {
    /// Whether new messages may be held.
    pub(super) fn is_on(&self) -> bool {
        self.score >= BUSY_SCORE
    }

    /// When the held messages are due.
    pub(super) fn deadline(&self) -> Option<u64> {
        self.is_on().then_some(self.since_ms + 1)
    }

    /// Starts a new period if one is due. Returns the held messages that have to leave.
    fn advance(&mut self, now_ms: u64, end: Lsn, awaited: Lsn) -> Due {
        if std::mem::replace(&mut self.awaited, awaited) != awaited {
            self.score = 0;
        }
        if now_ms == self.since_ms {
            return if self.is_on() { Due::None } else { Due::All };
        }
        let records = end.0.saturating_sub(std::mem::replace(&mut self.end, end).0);
        let elapsed_ms = now_ms - std::mem::replace(&mut self.since_ms, now_ms);
        if records < BUSY_RECORDS * elapsed_ms {
            self.score = self.score.saturating_sub(BUSY_SCORE);
            return Due::All;
        }
        self.score = SCORE_MAX.min(self.score + 1);
        if self.is_on() { Due::Records } else { Due::All }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Due {
    None,
    /// Those of spare followers. A notice waits for the next records, or for a quiet period.
    Records,
    All,
}

impl<D: Disk> Peers<D> {
    /// Notes whether a follower is spare. Call it before the leader handles the acknowledgement.
    pub(super) fn note_ack_order(&mut self, link: LinkId, received: Lsn) {
        let released = self.leader().map(Leader::released);
        if let Some(out) = self.outbound.get_mut(&link).filter(|out| out.acknowledged < received) {
            out.acknowledged = received;
            if std::mem::replace(&mut out.is_spare, Some(received) <= released) && !out.is_spare {
                out.release();
            }
        }
    }

    /// Lets all held messages leave, before the node stops.
    pub fn end_batching(&mut self) {
        self.outbound.values_mut().for_each(Outbound::release);
    }

    /// Lets the held messages leave once they are due.
    pub(super) fn release_batches(&mut self) {
        // If replies do not wait, a delay would add to the writes that a failover can lose.
        let waits = |core: &Leader| core.policy().acks != Acks::Async && !core.is_degraded();
        let applies = self.leader().is_some_and(waits)
            && self.subscribers.len() < self.inbound.len()
            && self.change.is_none()
            && !self.is_handing_over();
        let awaited = Lsn(self.replica.replication.acks_wanted.load(Relaxed));
        let due = if applies {
            self.batching.advance(self.now_ms, self.log_end(), awaited)
        } else {
            self.batching = Batching::default();
            Due::All
        };
        for out in self.outbound.values_mut() {
            if due == Due::All || due == Due::Records && out.is_spare {
                out.release();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_held_for_a_millisecond_while_writes_keep_coming_and_no_wait_needs_them() {
        let (mut batching, mut now_ms, mut end) = (Batching::default(), 0, 0);
        let mut run = |batching: &mut Batching, periods, records, awaited| {
            for _ in 0..periods {
                (now_ms, end) = (now_ms + 1, end + records);
                let due = batching.advance(now_ms, Lsn(end), Lsn(awaited));
                assert!(due == Due::All || due == Due::Records && records > 0);
            }
            let holds = batching.advance(now_ms, Lsn(end), Lsn(awaited)) == Due::None;
            assert_eq!(batching.deadline(), holds.then_some(now_ms + 1));
            holds
        };
        assert!(!run(&mut batching, 100, 1, 0), "each write may wait for the previous one");
        assert!(run(&mut batching, 100, 10, 0));
        assert!(!run(&mut batching, 4, 0, 0), "an idle leader has no timer");
        assert!(run(&mut batching, 100, 10, 0));
        assert!(!run(&mut batching, 1, 10, 7));
    }
}
