//! Sends a snapshot to one follower in chunks, within a window and resumable by offset.

use super::{SnapshotReady, SyncProgress};

/// The reported rate is the average over one to two of these periods.
const RATE_PERIOD_MS: u64 = 2_000;

/// The progress of one snapshot transfer.
///
/// Invariant: `fetched <= sent <= ready.bytes`.
#[derive(Debug)]
pub(super) struct Transfer {
    pub(super) ready: SnapshotReady,
    /// Bytes sent, including those that the follower already had.
    sent: u64,
    /// Bytes that the follower has written.
    fetched: u64,
    /// Whether the follower has sent its starting offset.
    asked: bool,
    /// Whether a chunk is being sent.
    sending: bool,
    /// When the transfer last made progress.
    moved_at_ms: u64,
    /// The time and `fetched` at the start of the previous and of the current period.
    periods: [(u64, u64); 2],
}

/// A part of the file to send.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Part {
    pub(super) offset: u64,
    pub(super) bytes_max: u64,
}

impl Transfer {
    pub(super) fn new(ready: SnapshotReady, now_ms: u64) -> Transfer {
        Transfer {
            ready,
            sent: 0,
            fetched: 0,
            asked: false,
            sending: false,
            moved_at_ms: now_ms,
            periods: [(now_ms, 0); 2],
        }
    }

    pub(super) fn sent(&self) -> u64 {
        self.sent
    }

    pub(super) fn in_flight(&self) -> u64 {
        self.sent - self.fetched
    }

    /// The recent rate and the time left, while bytes are arriving.
    pub(super) fn progress(&self, now_ms: u64) -> Option<SyncProgress> {
        let (since_ms, from) = self.periods[0];
        let rate = (self.fetched - from)
            .saturating_mul(1_000)
            .checked_div(now_ms.saturating_sub(since_ms))?;
        let left_ms = (self.ready.bytes - self.fetched).saturating_mul(1_000).checked_div(rate)?;
        (!self.is_complete()).then_some(SyncProgress { rate, left_ms })
    }

    pub(super) fn is_complete(&self) -> bool {
        self.asked && self.fetched == self.ready.bytes
    }

    /// Handles a request for the bytes after `offset`. Returns false if the offset is past the end
    /// of the file.
    pub(super) fn on_fetch(&mut self, now_ms: u64, offset: u64) -> bool {
        if offset > self.ready.bytes {
            return false;
        }
        let goes_on = self.asked && offset >= self.fetched && offset <= self.sent;
        if !goes_on {
            self.sent = offset;
            self.sending = false;
            self.periods = [(now_ms, offset); 2];
        } else if now_ms >= self.periods[1].0 + RATE_PERIOD_MS {
            self.periods = [self.periods[1], (now_ms, offset)];
        }
        if offset > self.fetched || !self.asked {
            self.moved_at_ms = now_ms;
        }
        self.fetched = offset;
        self.asked = true;
        true
    }

    /// The bytes that may be sent now.
    pub(super) fn room(&self, window_bytes: u64) -> u64 {
        if !self.asked || self.sending {
            return 0;
        }
        window_bytes.saturating_sub(self.in_flight()).min(self.ready.bytes - self.sent)
    }

    /// The next part, if there is room for one.
    pub(super) fn next_part(&mut self, window_bytes: u64, chunk_bytes_max: u64) -> Option<Part> {
        let bytes_max = self.room(window_bytes).min(chunk_bytes_max);
        if bytes_max == 0 {
            return None;
        }
        self.sending = true;
        Some(Part { offset: self.sent, bytes_max })
    }

    /// Records that a chunk of `bytes` bytes was sent.
    pub(super) fn on_sent(&mut self, bytes: u64) {
        if self.sending {
            self.sending = false;
            self.sent = (self.sent + bytes).min(self.ready.bytes);
        }
    }

    /// When the transfer last made progress.
    pub(super) fn moved_at_ms(&self) -> u64 {
        self.moved_at_ms
    }

    pub(super) fn validate(&self) {
        assert!(self.fetched <= self.sent, "more bytes were fetched than sent");
        assert!(self.sent <= self.ready.bytes, "more bytes were sent than the snapshot has");
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Lsn, Position};
    use trefoil_wire::peer::SnapshotId;

    use super::*;

    fn transfer(bytes: u64) -> Transfer {
        let (snapshot, start, end) = (SnapshotId(1), Position::default(), Lsn(9));
        Transfer::new(SnapshotReady { snapshot, start, end, bytes }, 0)
    }

    #[test]
    fn chunks_go_out_one_at_a_time_within_the_window() {
        let mut transfer = transfer(100);
        assert_eq!(transfer.next_part(50, 30), None, "no fetch has arrived yet");
        assert!(transfer.on_fetch(1, 0));
        assert_eq!(transfer.next_part(50, 30), Some(Part { offset: 0, bytes_max: 30 }));
        assert_eq!(transfer.next_part(50, 30), None, "one at a time");
        transfer.on_sent(30);
        assert_eq!(transfer.next_part(50, 30), Some(Part { offset: 30, bytes_max: 20 }));
        transfer.on_sent(20);
        assert_eq!(transfer.next_part(50, 30), None, "the window is full");
        assert!(transfer.on_fetch(2, 30));
        assert_eq!(transfer.next_part(50, 30), Some(Part { offset: 50, bytes_max: 30 }));
        transfer.validate();
    }

    #[test]
    fn an_interrupted_transfer_resumes_at_its_offset() {
        let mut transfer = transfer(100);
        assert!(transfer.on_fetch(1, 70));
        assert_eq!(transfer.next_part(50, 50), Some(Part { offset: 70, bytes_max: 30 }));
        transfer.on_sent(30);
        assert!(!transfer.is_complete());
        assert!(transfer.on_fetch(2, 100));
        assert!(transfer.is_complete());
        assert!(!transfer.on_fetch(3, 101), "the offset is past the end of the file");
    }

    #[test]
    fn a_fetch_that_does_not_get_further_is_no_progress() {
        let mut transfer = transfer(100);
        assert!(transfer.on_fetch(1, 10));
        assert!(transfer.on_fetch(5, 10));
        assert_eq!(transfer.moved_at_ms(), 1);
    }
}
