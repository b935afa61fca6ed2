//! One outbound link: combines the WAL sender's records with the quorum header.

use trefoil_clock::RegionId;
use trefoil_config::region_map::RegionMap;
use trefoil_log::Disk;
use trefoil_replication::leaderless::{Outbound, Round, SendPosition};
use trefoil_replication::multi_leader::Refusal;
use trefoil_wire::peer::{RecordBatch, Subscribe};

use super::{Inspection, LogBounds, RecentRecords, SendError, WalSender};
use crate::merging::state::Merging;
use crate::peers::compression::{Compressor, SharedBlock};
use crate::replica::Replica;
use crate::sync::lock;

/// The log is not read for a link whose socket buffer holds this many bytes.
const BACKLOG_MAX: usize = 2 << 20;
/// The interval between the reports of what an absent member has been sent.
const SEND_REPORT_MS: u64 = 200;

/// The inputs and buffers that all links share in one round.
pub(crate) struct SendContext<'c> {
    pub(crate) replica: &'c Replica,
    pub(crate) merging: &'c Merging,
    pub(crate) round: Round,
    pub(crate) bounds: LogBounds<'c>,
    /// Bytes per second, for all traffic and for shard transfers; 0 is unlimited.
    pub(crate) bandwidth: u64,
    pub(crate) transfer_bandwidth: u64,
    pub(crate) now_ms: u64,
    pub(crate) wall_ms: u64,
    pub(crate) records: Vec<u8>,
    pub(crate) recent: &'c mut RecentRecords,
    pub(crate) compressed: SharedBlock,
}

/// A subscribed peer.
pub(crate) struct OutboundLink<D: Disk> {
    pub(crate) peer: RegionId,
    pub(crate) sender: WalSender<D>,
    /// The peer's open query about the local data.
    pub(crate) inspection: Option<Inspection>,
    core: Outbound,
    pub(crate) compressor: Compressor,
    /// The last poll found the socket full.
    is_backed_up: bool,
    send_report_at_ms: u64,
    /// The timeouts of the link from the peer when this one opened.
    timeouts: u64,
}

impl<D: Disk> OutboundLink<D> {
    pub(crate) fn accept(
        replica: &Replica,
        disk: D,
        listen: &Subscribe<'_>,
        now_ms: u64,
    ) -> Result<Self, Refusal> {
        let merging = &replica.merging;
        if !merging.is_enabled {
            return Err(Refusal::SingleLeader);
        }
        check_topology(merging.map(), listen)?;
        let sender = WalSender::new(replica, disk, listen)?;
        merging.redial.wake(listen.region);
        merging.wake_receivers.call();
        Ok(OutboundLink {
            peer: listen.region,
            sender,
            inspection: None,
            core: Outbound::new(now_ms),
            compressor: Compressor::default(),
            is_backed_up: false,
            send_report_at_ms: now_ms,
            timeouts: merging.timeouts(listen.region),
        })
    }

    /// Returns the next message, if one is due. `backlog` is the socket's unsent bytes.
    pub(crate) fn poll<'c>(
        &mut self,
        cx: &'c mut SendContext<'_>,
        backlog: usize,
    ) -> Result<Option<RecordBatch<'c>>, SendError> {
        let OutboundLink { peer, sender, core, .. } = self;
        self.is_backed_up = backlog >= BACKLOG_MAX;
        if self.is_backed_up {
            sender.on_backpressure();
            core.on_backpressure();
            return Ok(None);
        }
        let (merging, round, records) = (cx.merging, &cx.round, &mut cx.records);
        records.clear();
        let demand = round.demand(&merging.quorum, *peer);
        let at = SendPosition {
            shards: sender.shards(),
            sent: sender.sent(),
            is_caught_up: sender.is_caught_up(),
        };
        let reads = core.poll_read(round, &merging.quorum_core(), demand, at, cx.bounds.up_to);
        if reads {
            sender.poll(cx.replica, (cx.bounds, cx.recent), records)?;
        }
        let may_throttle =
            |shards| !round.is_transfer_urgent(&merging.quorum_core(), *peer, shards);
        let limit = if sender.imported_shards().is_some_and(may_throttle) {
            cx.transfer_bandwidth
        } else {
            0
        };
        core.transfer_throttle.on_sent(records.len(), limit, cx.now_ms);
        if cx.now_ms >= self.send_report_at_ms {
            self.send_report_at_ms = cx.now_ms + SEND_REPORT_MS;
            if merging.timeouts(*peer) > self.timeouts {
                return Err(SendError::Timeout);
            }
            merging.put_send_report(&cx.replica.keyspace, cx.wall_ms, records);
        }
        let end = sender.sent();
        let header = core.poll_send(round, &mut merging.quorum_core(), demand, end, records);
        let Some(header) = header else { return Ok(None) };
        sender.flush_dots(records);
        lock(&merging.outage).on_send(*peer);
        let ahead_ms = lock(&merging.clock_skew).peer_ahead_ms(*peer);
        let mut message = RecordBatch {
            sent_ms: cx.wall_ms,
            ahead_ms,
            end,
            level: cx.replica.keyspace.feature_level().0 as u8,
            bytes: records,
            ..header.to_message()
        };
        // Quorum peers are usually close, so latency matters more until the link backs up.
        let compresses = cx.replica.settings.replication.compresses();
        if compresses.unwrap_or_else(|| !merging.quorum.waits_for_acks() || backlog > 0) {
            message = self.compressor.batch(message, &mut cx.compressed);
        }
        core.throttle.on_sent(message.bytes.len(), cx.bandwidth, cx.now_ms);
        Ok(Some(message))
    }

    pub(crate) fn deadline(&self, backlog: usize) -> Option<u64> {
        // A socket that has taken the whole backlog reports no further event.
        let has_drained = self.is_backed_up && backlog < BACKLOG_MAX;
        let read = (self.sender.has_more() || has_drained).then(|| self.core.throttle_end_ms());
        let inspection = self.inspection.as_ref().map(Inspection::deadline_ms);
        read.or(self.core.deadline()).into_iter().chain(inspection).min()
    }
}

fn check_topology(map: &RegionMap, listen: &Subscribe<'_>) -> Result<(), Refusal> {
    let (ours, theirs) = (map.copies().unwrap_or(0), usize::from(listen.copies));
    // Under live membership, nodes adopt a new `n` at slightly different times.
    if ours != theirs && !map.is_live() {
        return Err(Refusal::ReplicationFactor(ours, theirs));
    }
    if !map.agrees_with(listen.names) || !map.others().any(|peer| peer == listen.region) {
        return Err(Refusal::Members(map.names(), String::from_utf8_lossy(listen.names).into()));
    }
    Ok(())
}
