//! Limits what the leader sends to a follower.
//!
//! The window bounds the bytes in flight, and follows the link. The driver's allowance bounds the
//! bytes of one turn and of its send buffer. `sync-bandwidth` paces snapshots, but never the log.

use super::estimator::Sent;
use super::progress::{Attached, Progress, Stage};
use super::{Leader, LeaderAction, LeaderOptions};
use crate::multi_leader::Throttle;
use crate::single_leader::LinkId;

/// The number of chunks in the initial window of a full sync.
const INITIAL_CHUNKS: u64 = 4;

/// The bandwidth that all full syncs share.
#[derive(Debug, Default)]
pub(super) struct SyncLimit {
    /// Bytes per second, or 0 for no limit.
    rate: u64,
    refuses_writes: bool,
    throttle: Throttle,
}

impl Attached {
    fn initial_window(&self, options: &LeaderOptions) -> u64 {
        match self.stage {
            Stage::Transfer(_) => {
                options.window_bytes.min(INITIAL_CHUNKS * options.chunk_bytes_max)
            }
            _ => options.window_bytes,
        }
    }

    pub(super) fn window(&self, options: &LeaderOptions) -> u64 {
        let initial = self.initial_window(options);
        let growth = self.estimator.window().min(options.window_bytes_max).saturating_sub(initial);
        // Growth by fractions of a chunk would split the stream into ever smaller messages.
        initial + growth - growth % options.chunk_bytes_max
    }

    /// Accounts for records or a chunk that the stage has just counted as sent.
    pub(super) fn on_sent(&mut self, at_ms: u64, bytes: u64, options: &LeaderOptions) {
        let (position, in_flight) = match (&self.stage, self.stage.flow()) {
            (Stage::Transfer(transfer), _) => (transfer.sent(), transfer.in_flight()),
            (_, Some(flow)) if bytes > 0 => (flow.sent().0, flow.in_flight()),
            _ => return,
        };
        let is_unqueued = in_flight < self.initial_window(options) + bytes;
        self.estimator.on_sent(Sent { position, at_ms, in_flight, is_unqueued });
        self.allowance = self.allowance.saturating_sub(bytes);
    }
}

impl Leader {
    /// Lets a link send about `bytes` of records or chunks until the next call. Before the first
    /// call, only its window limits it.
    pub fn allow(&mut self, now_ms: u64, link: LinkId, bytes: u64, out: &mut Vec<LeaderAction>) {
        let Some(attached) = self.attached_by(link) else { return };
        attached.allowance = bytes;
        if self.next_send_ms(link).is_some_and(|at_ms| at_ms <= now_ms) {
            self.pump(link, out);
            self.pump_chunks(now_ms, link, out);
        }
    }

    /// The time from which [`Leader::allow`] would send something, if the window has room for it.
    #[must_use]
    pub fn next_send_ms(&self, link: LinkId) -> Option<u64> {
        let attached = self.follower_on(link).filter(|_| self.deposed_by.is_none())?.attached()?;
        let window = attached.window(&self.options);
        match &attached.stage {
            Stage::Transfer(transfer) => (transfer.room(window) > 0)
                .then(|| self.sync_rate(link).map_or(0, |_| self.sync_limit.throttle.next_ms())),
            stage => stage.flow()?.room(self.log.end, window).map(|_| 0),
        }
    }

    /// Sets the bytes per second of all full syncs, or 0 for no limit. With a limit, the driver
    /// must call [`Leader::allow`]. `refuses_writes` says that the node lacks followers.
    pub fn set_sync_bandwidth(&mut self, rate: u64, refuses_writes: bool) {
        (self.sync_limit.rate, self.sync_limit.refuses_writes) = (rate, refuses_writes);
    }

    /// Counts a chunk's size after compression, before [`Leader::on_chunk_sent`].
    pub fn charge_sync(&mut self, now_ms: u64, link: LinkId, bytes: usize) {
        if let Some(rate) = self.sync_rate(link) {
            self.sync_limit.throttle.on_sent(bytes, rate, now_ms);
        }
    }

    /// The limit for a link's full sync. It is lifted while writes need another follower, and once
    /// the sync retains half of `max-retained-log`.
    pub(super) fn sync_rate(&self, link: LinkId) -> Option<u64> {
        let SyncLimit { rate, refuses_writes, .. } = self.sync_limit;
        let node = self.follower_on(link).filter(|_| rate > 0)?.node;
        let may_count = self.upstream.is_none() && !self.read_replicas.contains(&node);
        let is_awaited = may_count && (refuses_writes || self.marks.lacks_members());
        let retained = self.meter.bytes_behind(self.snapshots.needs_after()?)?;
        (!is_awaited && retained < self.options.retained_bytes_max / 2).then_some(rate)
    }

    fn follower_on(&self, link: LinkId) -> Option<&Progress> {
        self.followers.get(self.links.get(&link)?)
    }
}
