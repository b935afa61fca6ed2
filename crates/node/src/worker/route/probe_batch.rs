//! Decides when a worker asks for the probe that its waiting reads share.
//!
//! A probe costs the cluster as much as several reads. While reads keep arriving, the worker
//! therefore takes a few more turns to collect them. It never sleeps on a batch.

use trefoil_replica::single_leader::sessions::ProbeTicket;

/// A batch of this many reads is not delayed.
const READS_MAX: u32 = 64;
/// The most turns by which a batch is delayed.
const TURNS_MAX: u32 = 4;

/// The reads for which no probe has been requested yet.
#[derive(Default)]
pub(crate) struct ProbeBatch {
    /// The newest of their tickets.
    ticket: Option<ProbeTicket>,
    reads: u32,
    /// Their number at the end of the previous turn.
    reads_before: u32,
    turns: u32,
}

impl ProbeBatch {
    pub(super) fn add(&mut self, ticket: ProbeTicket) {
        self.ticket = self.ticket.max(Some(ticket));
        self.reads += 1;
    }

    /// Ends a turn, and returns the ticket to request now.
    pub(super) fn take_due(&mut self) -> Option<ProbeTicket> {
        self.ticket?;
        let has_grown = std::mem::replace(&mut self.reads_before, self.reads) < self.reads;
        self.turns += 1;
        // A single client would wait for nothing.
        if has_grown && (2..READS_MAX).contains(&self.reads) && self.turns <= TURNS_MAX {
            return None;
        }
        std::mem::take(self).ticket
    }

    pub(super) fn is_open(&self) -> bool {
        self.ticket.is_some()
    }
}
