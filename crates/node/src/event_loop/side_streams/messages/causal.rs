//! Holds another region's messages until this region has the writes that preceded them.
//!
//! A batch waits until this leader has merged its version vector, and then until the records of
//! that merge are committed. Only then does the node count the messages as received. So followers
//! and proxies need no vector, and the sender repeats a held batch after any failure here.
//!
//! Invariant: messages leave in the order of their arrival.

use std::collections::VecDeque;
use std::sync::Arc;

use trefoil_clock::{Lsn, VersionVector};

use crate::node::pubsub::messages::{Body, Dated, Message, RETENTION_MS};

/// Above this size the stream is not read, so further messages stay in the sender's history.
const BYTES_MAX: usize = 4 << 20;

/// How far this region has come.
pub(super) struct Progress {
    pub(super) merged: VersionVector,
    /// The end of the log. It was read after `merged`, so it includes the records of that merge.
    pub(super) log_end: Lsn,
    pub(super) committed: Lsn,
}

enum Wait {
    Merge(VersionVector),
    Commit(Lsn),
}

/// The batches of one stream that wait for writes.
#[derive(Default)]
pub(super) struct CausalQueue {
    batches: VecDeque<(Wait, VecDeque<Dated>)>,
    /// The number of leading batches that wait only for a commit.
    merged: usize,
    bytes: usize,
}

impl CausalQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes > BYTES_MAX
    }

    pub(super) fn push(&mut self, writes: VersionVector, batch: Vec<Dated>) {
        self.bytes += batch.iter().map(|(message, _)| message.bytes()).sum::<usize>();
        self.batches.push_back((Wait::Merge(writes), batch.into()));
    }

    /// Removes the messages that need not wait any longer. One that has outlived the retention time
    /// comes out as [`Body::Lost`], as it would from a sender that could not send it for so long.
    pub(super) fn release(&mut self, progress: &Progress, now_ms: i64) -> Vec<Dated> {
        while let Some((wait, _)) = self.batches.get_mut(self.merged)
            && matches!(wait, Wait::Merge(writes) if progress.merged.includes(writes))
        {
            *wait = Wait::Commit(progress.log_end);
            self.merged += 1;
        }
        let mut released = Vec::new();
        while let Some((wait, batch)) = self.batches.front_mut() {
            let is_ready = matches!(wait, Wait::Commit(lsn) if *lsn <= progress.committed);
            let is_due = |(_, at_ms): &mut Dated| is_ready || now_ms > *at_ms + RETENTION_MS;
            while let Some((mut message, published_ms)) = batch.pop_front_if(is_due) {
                self.bytes -= message.bytes();
                if !is_ready {
                    message = Arc::new(Message { id: message.id, command: None, body: Body::Lost });
                }
                released.push((message, published_ms));
            }
            if !batch.is_empty() {
                break;
            }
            self.batches.pop_front();
            self.merged = self.merged.saturating_sub(1);
        }
        released
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Dot, Hlc};

    use super::*;
    use crate::node::pubsub::messages::{Content, Id};

    fn up_to(stamp: u64) -> VersionVector {
        let mut vector = VersionVector::default();
        vector.advance(Dot { stamp: Hlc(stamp), ..Dot::STABLE });
        vector
    }

    #[test]
    fn messages_wait_in_order_for_the_merge_and_its_commit_or_are_lost() {
        let mut queue = CausalQueue::default();
        for (number, stamp, published_ms) in [(1, 5, 0), (2, 9, 0), (3, 0, 1)] {
            let body = Body::Published(Content::default());
            let message = Message { id: Id { origin: 7, number }, command: None, body };
            queue.push(up_to(stamp), vec![(Arc::new(message), published_ms)]);
        }
        let mut release = |stamp, [log_end, committed]: [u64; 2], now_ms| {
            let progress =
                Progress { merged: up_to(stamp), log_end: Lsn(log_end), committed: Lsn(committed) };
            let released = queue.release(&progress, now_ms);
            Vec::from_iter(released.iter().map(|(it, _)| (it.id.number, it.body == Body::Lost)))
        };
        assert_eq!(release(4, [1, 1], 0), []);
        assert_eq!(release(5, [2, 1], 0), []);
        assert_eq!(release(5, [3, 2], RETENTION_MS), [(1, false)]);
        assert_eq!(release(5, [3, 3], RETENTION_MS + 1), [(2, true)]);
        assert_eq!(release(5, [3, 3], RETENTION_MS + 1), [(3, false)]);
        assert!(queue.is_empty() && queue.bytes == 0);
    }
}
