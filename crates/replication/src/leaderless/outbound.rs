//! Schedules one outbound link: batching, throttling and heartbeats.

use trefoil_clock::{Lsn, Shards};

use super::{Demand, Header, Quorum, Round};
use crate::multi_leader::Throttle;

const HEARTBEAT_MS: u64 = 1_000;
/// The heartbeat interval of a partition's primary.
const PRIMARY_HEARTBEAT_MS: u64 = 200;
/// Records that no command waits for are batched this long. A message costs as much as dozens.
const LINGER_MS: u64 = 5;

/// A request for an acknowledgement is repeated after this long. A peer that no reply waits for is
/// asked no more often.
const SPARE_ACK_MS: u64 = 100;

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
    /// The newest position for which an acknowledgement was requested, and when.
    requested: Lsn,
    requested_ms: u64,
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
        let now_ms = round.input.now_ms;
        let is_request_old = now_ms >= self.requested_ms + SPARE_ACK_MS;
        if is_request_old {
            // An acknowledged position is reset when the peer's subscription widens.
            self.requested = self.requested.min(demand.acknowledged(quorum));
        }
        let needs_ack = demand.needs_ack(self.requested, sent);
        let is_primary = quorum.primaries.is_watched_closely(quorum.own);
        let interval_ms = if is_primary { PRIMARY_HEARTBEAT_MS } else { HEARTBEAT_MS };
        let needs_heartbeat = now_ms >= self.sent_ms + interval_ms;
        if records.is_empty() && !(has_changed || needs_ack || needs_heartbeat) {
            return None;
        }
        self.sent_ms = now_ms;
        let wants_spare = quorum.waits_for_acks()
            && is_request_old
            && self.requested < round.input.written.last();
        let waits = self.requested < sent && (wants_spare || demand.wants_ack(self.requested));
        if waits {
            (self.requested, self.requested_ms) = (sent, now_ms);
        }
        Some(Header { waits, ..header })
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

#[cfg(test)]
mod tests {
    use trefoil_clock::{RegionId, ShardId};
    use trefoil_store::crdt::{LastWrites, ShardOwnership};

    use super::*;
    use crate::leaderless::{Hedges, Membership, QUORUMS, RoundInput};

    /// No peer answers, so the requests are hedged, and repeated after [`SPARE_ACK_MS`].
    #[test]
    fn only_the_replicas_of_a_partition_are_asked() {
        let names: Vec<_> = (0..12).map(|it| format!("n{it}")).collect();
        let members = Membership::new(&names, 0, RegionId(0), Some(3));
        let stored = members.shards_of(RegionId(0));
        let partition: ShardId = stored.among(Shards::DATA).iter().next().expect("a partition");
        let mut quorum = Quorum::new(&members);
        quorum.require_acks(QUORUMS.iter().position(|it| *it == "quorum").expect("a word") as u8);
        quorum.set_served(stored.among(Shards::DATA));
        let mut links = Vec::new();
        for peer in (1..12).map(RegionId) {
            let serves = members.shards_of(peer).among(Shards::DATA);
            quorum.on_ownership(peer, ShardOwnership { serves, ..Default::default() }, serves);
            quorum.set_up(peer, true);
            links.push((peer, Outbound::new(0), Vec::new()));
        }
        let mut written = LastWrites::new(Lsn::ZERO, Lsn(7));
        written.raise(partition, Lsn(7));
        quorum.request_barrier(2, partition.into());
        let mut hedges = Hedges::default();
        for now_ms in (1..40).chain([2 * SPARE_ACK_MS]) {
            let input = RoundInput {
                now_ms,
                steady_ms: now_ms,
                commit: Lsn(7),
                written,
                provisional: Shards::NONE,
                stored,
                may_answer: true,
            };
            let round = Round::begin(&mut quorum, &mut hedges, input);
            for (peer, link, sent) in &mut links {
                let demand = round.demand(&quorum, *peer);
                let header = link.poll_send(&round, &mut quorum, demand, Lsn(7), &[]);
                sent.extend(header.map(|it| (now_ms, it)));
            }
        }
        for (peer, _, sent) in links {
            let is_replica = members.shards_of(peer).has(partition);
            let (early, late): (Vec<_>, Vec<_>) =
                sent.into_iter().partition(|(at_ms, _)| *at_ms < 40);
            let requests = early.iter().filter(|(_, it)| it.waits).count();
            let has_barrier = early.iter().any(|(_, it)| it.asks > 0);
            assert_eq!((requests, has_barrier), (usize::from(is_replica), is_replica), "{peer:?}");
            assert!(
                late.iter().any(|(_, it)| it.asks > 0 && (it.waits || !is_replica)),
                "{peer:?}"
            );
        }
    }
}
