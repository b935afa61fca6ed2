//! Schedules one outbound link: batching, throttling and heartbeats.

use trefoil_clock::{Lsn, Shards};

use super::{Demand, Header, Quorum, Round};
use crate::multi_leader::Throttle;

const HEARTBEAT_MS: u64 = 1_000;
/// The heartbeat interval of a partition's primary.
const PRIMARY_HEARTBEAT_MS: u64 = 200;
/// Records that no command waits for are batched this long. A message costs as much as dozens.
const LINGER_MS: u64 = 5;

/// How far a link's log stream has come.
#[derive(Clone, Copy)]
pub struct SendPosition {
    /// The subscribed partitions.
    pub shards: Shards,
    /// The last record sent; 0 until the stream starts, and during a state transfer.
    pub sent: Lsn,
    /// The last read reached the end of the log.
    pub is_caught_up: bool,
}

/// Decides when a link reads the log and when it sends a message.
#[derive(Default)]
pub struct Outbound {
    /// Throttles all traffic.
    pub throttle: Throttle,
    /// Throttles partition transfers.
    pub transfer_throttle: Throttle,
    sent_ms: u64,
    read_ms: u64,
    is_lingering: bool,
    header: Header,
    /// The newest position for which an acknowledgement was requested.
    requested: Lsn,
}

impl Outbound {
    /// A link that opened at `now_ms`.
    #[must_use]
    pub fn new(now_ms: u64) -> Outbound {
        Outbound { sent_ms: now_ms, ..Outbound::default() }
    }

    /// Returns whether to read the log, which may be sent up to `end`, in this round.
    pub fn poll_read(
        &mut self,
        round: &Round,
        quorum: &Quorum,
        demand: Demand,
        at: SendPosition,
        end: Lsn,
    ) -> bool {
        let now_ms = round.input.now_ms;
        self.is_lingering = at.sent < end
            && now_ms < self.linger_end_ms()
            && at.is_caught_up
            && round.may_linger(quorum, demand, at.shards, at.sent);
        let reads = !self.is_lingering && now_ms >= self.throttle_end_ms();
        if reads && at.sent < end {
            self.read_ms = now_ms;
        }
        reads
    }

    /// Returns the header for a message with `records`, which end at `sent`, if one is due.
    pub fn poll_send(
        &mut self,
        round: &Round,
        quorum: &mut Quorum,
        demand: Demand,
        sent: Lsn,
        records: &[u8],
    ) -> Option<Header> {
        let header = round.header(quorum, demand, sent, self.header);
        let has_changed = std::mem::replace(&mut self.header, header) != header;
        let mut needed = round.overdue.into_iter().chain(demand.owed.map(|owed| owed.min(sent)));
        let needs_ack = needed.any(|lsn| self.requested < lsn && lsn <= sent);
        let is_primary = quorum.primaries.is_watched_closely(quorum.own);
        let interval_ms = if is_primary { PRIMARY_HEARTBEAT_MS } else { HEARTBEAT_MS };
        let needs_heartbeat = round.input.now_ms >= self.sent_ms + interval_ms;
        if records.is_empty() && !(has_changed || needs_ack || needs_heartbeat) {
            return None;
        }
        self.sent_ms = round.input.now_ms;
        if header.waits {
            self.requested = sent;
        }
        Some(header)
    }

    /// The socket is full, so the next round waits for it instead of a timer.
    pub fn on_backpressure(&mut self) {
        self.is_lingering = false;
    }

    /// When the current batch is due, if there is one.
    #[must_use]
    pub fn deadline(&self) -> Option<u64> {
        self.is_lingering.then(|| self.linger_end_ms().max(self.throttle_end_ms()))
    }

    /// When the bandwidth limits allow the next read.
    #[must_use]
    pub fn throttle_end_ms(&self) -> u64 {
        self.throttle.next_ms().max(self.transfer_throttle.next_ms())
    }

    /// Aligned across links, so that one round serves them all.
    fn linger_end_ms(&self) -> u64 {
        (self.read_ms + 1).next_multiple_of(LINGER_MS)
    }
}
