//! Full sync on the leader, for followers whose next records are no longer in the log. They share
//! one snapshot at a time.
//!
//! A full sync always terminates: a stalled transfer is aborted, and an outdated snapshot is
//! replaced a bounded number of times. Meanwhile the log is retained from the snapshot's start
//! (`report.rs`).

use trefoil_clock::Lsn;
use trefoil_wire::peer::{Message, Offer, SnapshotId};

use super::progress::{Progress, Stage};
use super::transfer::Transfer;
use super::{CloseReason, Leader, LeaderAction, LeaderEvent, SnapshotReady};
use crate::single_leader::LinkId;

/// Under a low bandwidth limit, chunks shrink so that this many are sent each second.
const CHUNKS_PER_SECOND_MIN: u64 = 10;

/// The state of the snapshot that the leader uses for full syncs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Source {
    /// No snapshot is available or being taken.
    None,
    /// It is being taken, and will start at `start_min` or later.
    Taking { start_min: Lsn },
    /// It is complete.
    Ready(SnapshotReady),
}

impl Source {
    /// The LSN after which the snapshot needs the log.
    pub(super) fn needs_after(&self) -> Option<Lsn> {
        match self {
            Source::None => None,
            Source::Taking { start_min } => Some(*start_min),
            Source::Ready(ready) => Some(ready.start.lsn),
        }
    }
}

impl Leader {
    /// Starts a full sync for a follower, which gets the existing snapshot or waits for one.
    pub(super) fn begin_snapshot(
        &mut self,
        now_ms: u64,
        link: LinkId,
        out: &mut Vec<LeaderAction>,
    ) {
        let Some(progress) = self.progress_by(link) else { return };
        let node = progress.node;
        let catching_up = progress.flow().is_some();
        let in_vain = progress.is_seeding && (progress.has_whole_snapshot || catching_up);
        if !std::mem::replace(&mut progress.is_lost, true) {
            out.push(LeaderAction::Event(LeaderEvent::NeedsFullSync { node }));
        }
        progress.is_seeding = true;
        progress.wants_snapshot = true;
        progress.has_whole_snapshot = false;
        if let Some(attached) = progress.attached_mut() {
            attached.stage = Stage::AwaitingSnapshot;
        }
        if in_vain {
            self.count_in_vain(now_ms, link, out);
        }
        self.provide_snapshot(now_ms, out);
    }

    /// Starts a full sync for a follower that has the log. An older snapshot would make it forget
    /// records that it has acknowledged.
    pub(super) fn on_resync(&mut self, now_ms: u64, link: LinkId, out: &mut Vec<LeaderAction>) {
        let Some(progress) = self.progress_by(link).filter(|it| it.flow().is_some()) else {
            return;
        };
        progress.is_lost = true;
        self.resync_floor = self.log.end;
        self.begin_snapshot(now_ms, link, out);
        self.advance(out);
    }

    /// Offers the existing snapshot to the waiting followers, or requests a new one.
    fn provide_snapshot(&mut self, now_ms: u64, out: &mut Vec<LeaderAction>) {
        let floor = self.log.floor.max(self.resync_floor);
        if let Source::Ready(ready) = self.snapshots {
            if ready.start.lsn >= floor {
                return self.offer(now_ms, ready, out);
            }
            self.discard_snapshot(now_ms, ready, out);
        }
        if self.snapshots == Source::None && !self.awaiting().is_empty() {
            self.snapshots = Source::Taking { start_min: floor };
            out.push(LeaderAction::TakeSnapshot { start_min: floor });
        }
    }

    /// Discards an outdated snapshot. The followers that were receiving it wait for the next one.
    fn discard_snapshot(&mut self, now_ms: u64, ready: SnapshotReady, out: &mut Vec<LeaderAction>) {
        self.snapshots = Source::None;
        out.push(LeaderAction::ReleaseSnapshot { snapshot: ready.snapshot });
        let mut in_vain = Vec::new();
        for attached in self.followers.values_mut().filter_map(Progress::attached_mut) {
            if matches!(attached.stage, Stage::Transfer(_)) {
                attached.stage = Stage::AwaitingSnapshot;
                in_vain.push(attached.link);
            }
        }
        for link in in_vain {
            self.count_in_vain(now_ms, link, out);
        }
    }

    fn offer(&mut self, now_ms: u64, ready: SnapshotReady, out: &mut Vec<LeaderAction>) {
        for attached in self.followers.values_mut().filter_map(Progress::attached_mut) {
            if !matches!(attached.stage, Stage::AwaitingSnapshot) {
                continue;
            }
            attached.stage = Stage::Transfer(Transfer::new(ready, now_ms));
            attached.estimator.restart();
            let offer = Offer {
                snapshot: ready.snapshot,
                start: ready.start,
                end: ready.end,
                bytes: ready.bytes,
                epochs: self.epochs.entries().to_vec(),
            };
            out.push(LeaderAction::Send { link: attached.link, message: Message::Offer(offer) });
        }
    }

    /// Reports that the requested snapshot is complete.
    pub fn on_snapshot_ready(
        &mut self,
        now_ms: u64,
        ready: SnapshotReady,
        out: &mut Vec<LeaderAction>,
    ) {
        self.snapshots = Source::Ready(ready);
        let in_time =
            ready.start.lsn >= self.log.floor && self.epochs.holds(ready.start, self.log.end);
        if !in_time {
            out.push(LeaderAction::ReleaseSnapshot { snapshot: ready.snapshot });
            self.snapshots = Source::None;
            for link in self.awaiting() {
                self.count_in_vain(now_ms, link, out);
            }
        }
        self.provide_snapshot(now_ms, out);
        self.release_unused_snapshot(out);
    }

    fn count_in_vain(&mut self, now_ms: u64, link: LinkId, out: &mut Vec<LeaderAction>) {
        let limit = self.options.snapshot_retries_max;
        let hold_until_ms = now_ms + self.options.transfer_timeout_ms;
        let Some(progress) = self.progress_by(link) else { return };
        progress.snapshots_in_vain += 1;
        if progress.snapshots_in_vain > limit {
            progress.flaps.hold_until(hold_until_ms);
            self.give_up(now_ms, link, CloseReason::SnapshotsInVain, out);
        }
    }

    /// Reports that the offered snapshot, or the log after it, may be damaged. Its followers get
    /// another one, and their failed attempts do not count against them.
    pub fn on_snapshot_unusable(&mut self, now_ms: u64, out: &mut Vec<LeaderAction>) {
        let Source::Ready(ready) = self.snapshots else { return };
        self.followers.values_mut().for_each(|progress| progress.snapshots_in_vain = 0);
        self.discard_snapshot(now_ms, ready, out);
        self.provide_snapshot(now_ms, out);
    }

    /// Reports that the requested snapshot could not be taken.
    pub fn on_snapshot_failed(&mut self, now_ms: u64, out: &mut Vec<LeaderAction>) {
        self.snapshots = Source::None;
        for link in self.awaiting() {
            self.give_up(now_ms, link, CloseReason::NoSnapshot, out);
        }
    }

    /// Completes a [`LeaderAction::SendChunk`] that sent `bytes` bytes.
    pub fn on_chunk_sent(
        &mut self,
        now_ms: u64,
        link: LinkId,
        bytes: u64,
        out: &mut Vec<LeaderAction>,
    ) {
        let options = self.options;
        if let Some(attached) = self.attached_by(link)
            && let Stage::Transfer(transfer) = &mut attached.stage
        {
            transfer.on_sent(bytes);
            attached.on_sent(now_ms, bytes, &options);
        }
        self.pump_chunks(now_ms, link, out);
    }

    pub(super) fn on_fetch(
        &mut self,
        now_ms: u64,
        link: LinkId,
        snapshot: SnapshotId,
        offset: u64,
        out: &mut Vec<LeaderAction>,
    ) {
        let Some(attached) = self.attached_by(link) else { return };
        let Stage::Transfer(transfer) = &mut attached.stage else {
            // A stale Fetch for an offer from before the follower's latest Follow request.
            return;
        };
        if transfer.ready.snapshot != snapshot {
            return;
        }
        if !transfer.on_fetch(now_ms, offset) {
            return self.close(now_ms, link, CloseReason::Malformed, out);
        }
        let whole = transfer.is_complete();
        attached.estimator.on_acked(now_ms, offset);
        if let Some(progress) = self.progress_by(link) {
            progress.has_whole_snapshot = whole;
        }
        // Limited syncs wait for `allow`, where each gets its turn.
        if self.sync_rate(link).is_none() {
            self.pump_chunks(now_ms, link, out);
        }
    }

    pub(super) fn pump_chunks(&mut self, now_ms: u64, link: LinkId, out: &mut Vec<LeaderAction>) {
        if self.next_send_ms(link).is_none_or(|at_ms| now_ms < at_ms) {
            return;
        }
        let (options, rate) = (self.options, self.sync_rate(link).unwrap_or(u64::MAX));
        let Some(attached) = self.attached_by(link).filter(|it| it.allowance > 0) else { return };
        let chunk_max = options.chunk_bytes_max.min(rate.div_ceil(CHUNKS_PER_SECOND_MIN));
        let window = attached.window(&options);
        let Stage::Transfer(transfer) = &mut attached.stage else { return };
        let snapshot = transfer.ready.snapshot;
        if let Some(part) = transfer.next_part(window, chunk_max) {
            let (offset, bytes_max) = (part.offset, part.bytes_max);
            out.push(LeaderAction::SendChunk { link, snapshot, offset, bytes_max });
        }
    }

    /// Aborts a follower's full sync and closes its link.
    pub(super) fn give_up(
        &mut self,
        now_ms: u64,
        link: LinkId,
        reason: CloseReason,
        out: &mut Vec<LeaderAction>,
    ) {
        let node = self.links.get(&link).copied();
        self.close(now_ms, link, reason, out);
        if let Some(progress) = node.and_then(|node| self.followers.get_mut(&node)) {
            progress.end_seeding();
        }
        self.release_unused_snapshot(out);
    }

    /// Releases the snapshot unless a follower is receiving it or may resume it.
    pub(super) fn release_unused_snapshot(&mut self, out: &mut Vec<LeaderAction>) {
        let Source::Ready(ready) = self.snapshots else { return };
        if !self.followers.values().any(|progress| progress.wants_snapshot) {
            self.snapshots = Source::None;
            out.push(LeaderAction::ReleaseSnapshot { snapshot: ready.snapshot });
        }
    }

    /// Links that wait for a snapshot.
    fn awaiting(&self) -> Vec<LinkId> {
        let attached = self.followers.values().filter_map(Progress::attached);
        attached
            .filter(|attached| matches!(attached.stage, Stage::AwaitingSnapshot))
            .map(|attached| attached.link)
            .collect()
    }
}
