//! Flow control for one follower: a window that bounds the bytes sent but not acknowledged.
//!
//! Congestion control is left to the transport.

use std::collections::VecDeque;

use trefoil_clock::Lsn;

/// The send window of one follower.
#[derive(Debug, Default)]
pub(super) struct Flow {
    /// The last record sent, or initially the follower's position at the Welcome.
    sent: Lsn,
    /// Unacknowledged batches as (last record, bytes), ascending up to `sent`.
    pieces: VecDeque<(Lsn, u64)>,
    /// The total bytes of `pieces`.
    in_flight_bytes: u64,
    /// The commit position carried by the outstanding Stream action, if there is one.
    streaming: Option<Lsn>,
    /// The last Stream action found nothing to send. Don't retry until the log grows or the next
    /// heartbeat.
    dry: bool,
}

impl Flow {
    /// The window of a follower that has all records up to `sent`.
    pub(super) fn starting_after(sent: Lsn) -> Flow {
        Flow { sent, ..Flow::default() }
    }

    pub(super) fn sent(&self) -> Lsn {
        self.sent
    }

    pub(super) fn in_flight(&self) -> u64 {
        self.in_flight_bytes
    }

    /// The byte budget for the next Stream action, or `None` if none may start now.
    pub(super) fn room(&self, end: Lsn, window_bytes: u64) -> Option<u64> {
        if self.streaming.is_some() || self.dry || self.sent >= end {
            return None;
        }
        window_bytes.checked_sub(self.in_flight_bytes).filter(|&room| room > 0)
    }

    /// Marks a Stream action carrying `commit` as outstanding.
    pub(super) fn begin(&mut self, commit: Lsn) {
        self.streaming = Some(commit);
    }

    /// Records that the log was sent up to `last`. Returns the commit position sent with it, or
    /// `None` if nothing was sent.
    pub(super) fn on_streamed(&mut self, last: Lsn, bytes: u64) -> Option<Lsn> {
        let sent_commit = self.streaming.take()?;
        if last <= self.sent {
            self.dry = true;
            return None;
        }
        self.sent = last;
        self.pieces.push_back((last, bytes));
        self.in_flight_bytes += bytes;
        Some(sent_commit)
    }

    /// Frees the window up to the acknowledged record.
    pub(super) fn on_received(&mut self, received: Lsn) {
        while let Some(&(last, bytes)) = self.pieces.front()
            && last <= received
        {
            self.pieces.pop_front();
            self.in_flight_bytes -= bytes;
        }
    }

    /// Allows another Stream action after one that found nothing.
    pub(super) fn retry(&mut self) {
        self.dry = false;
    }

    /// Whether nothing is being sent or waiting to be sent.
    pub(super) fn is_idle(&self, end: Lsn) -> bool {
        self.streaming.is_none() && (self.sent >= end || self.dry)
    }

    pub(super) fn validate(&self) {
        let bytes: u64 = self.pieces.iter().map(|piece| piece.1).sum();
        assert_eq!(bytes, self.in_flight_bytes, "bytes in flight are those of the pieces");
        assert!(self.pieces.iter().is_sorted_by(|a, b| a.0 < b.0), "pieces rise");
        assert!(self.pieces.back().is_none_or(|last| last.0 <= self.sent), "pieces were sent");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledgements_reopen_a_full_window() {
        let mut flow = Flow::starting_after(Lsn(5));
        assert_eq!(flow.room(Lsn(5), 100), None, "nothing to send");
        assert_eq!(flow.room(Lsn(30), 100), Some(100));
        flow.begin(Lsn(3));
        assert_eq!(flow.room(Lsn(30), 100), None, "one at a time");
        assert_eq!(flow.on_streamed(Lsn(10), 70), Some(Lsn(3)));
        assert_eq!(flow.room(Lsn(30), 100), Some(30));
        flow.begin(Lsn(3));
        flow.on_streamed(Lsn(20), 40);
        assert_eq!(flow.room(Lsn(30), 100), None, "full");
        flow.on_received(Lsn(10));
        assert_eq!(flow.room(Lsn(30), 100), Some(60));
        flow.validate();
    }

    #[test]
    fn a_stream_that_found_nothing_is_not_repeated_at_once() {
        let mut flow = Flow::starting_after(Lsn(5));
        flow.begin(Lsn(0));
        assert_eq!(flow.on_streamed(Lsn(5), 0), None);
        assert_eq!(flow.room(Lsn(9), 100), None);
        flow.retry();
        assert_eq!(flow.room(Lsn(9), 100), Some(100));
    }
}
