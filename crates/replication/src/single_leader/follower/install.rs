//! Full sync on the follower: fetches and installs a snapshot when the leader no longer has the
//! required log.
//!
//! The old log and store stay in use until the file is complete, unless the store has applied
//! records that the leader's history lacks. An interrupted transfer resumes at its offset.

use trefoil_clock::{EpochTable, Lsn};
use trefoil_wire::peer::{Chunk, Fence, Message, Offer};

use super::action::{FollowerAction, FollowerCloseReason, FollowerEvent};
use super::{Follower, Installed, Stage, Work};
use crate::single_leader::fork::fork;

/// A snapshot download in progress.
///
/// Invariant: `written <= expected <= offer.bytes`.
#[derive(Debug)]
pub(super) struct Fetch {
    pub(super) offer: Offer,
    /// Bytes received.
    expected: u64,
    /// Bytes written to the file.
    pub(super) written: u64,
}

impl Follower {
    pub(super) fn on_offer(
        &mut self,
        now_ms: u64,
        fence: &Fence,
        offer: &Offer,
        out: &mut Vec<FollowerAction>,
    ) {
        let waits = self.link.as_ref().is_some_and(|link| {
            matches!(link.stage, Stage::Asking | Stage::Streaming | Stage::Fetching(_))
        });
        if !waits || !matches!(self.work, Work::None) {
            // A stale reply to an earlier Follow request.
            return;
        }
        let Some(theirs) = self.history_of(now_ms, fence, &offer.epochs, out) else { return };
        if theirs.position(offer.start.lsn) != offer.start || offer.end < offer.start.lsn {
            return self.close(now_ms, FollowerCloseReason::Malformed, out);
        }
        if !self.accept_history(now_ms, fence, &theirs, out) {
            return;
        }
        let (snapshot, bytes) = (offer.snapshot, offer.bytes);
        let partial = self.partial.filter(|part| part.0 == snapshot && part.1 <= bytes);
        let from = partial.map_or(0, |part| part.1);
        self.partial = Some((snapshot, from));
        let fetch = Fetch { offer: offer.clone(), expected: from, written: from };
        out.push(FollowerAction::Event(FollowerEvent::Reseeding { bytes, from }));
        out.push(FollowerAction::BeginInstall { offer: offer.clone(), from });
        out.push(FollowerAction::Send { message: Message::Fetch { snapshot, offset: from } });
        if let Some(link) = &mut self.link {
            link.stage = Stage::Fetching(fetch);
        }
        self.finish_if_complete(out);
    }

    /// Checks whether the leader's history may replace the local one. Stops serving reads if
    /// applied records are not part of it.
    fn accept_history(
        &mut self,
        now_ms: u64,
        fence: &Fence,
        theirs: &EpochTable,
        out: &mut Vec<FollowerAction>,
    ) -> bool {
        if fence.cluster != self.options.cluster {
            self.adopt_cluster(fence.cluster, out);
            self.unready();
            return true;
        }
        // The leader's log covers at least the common history, or it would not have made the offer.
        let fork = fork(&self.epochs, self.end.lsn, theirs, Lsn(u64::MAX)).at.lsn;
        if self.would_lose_committed(now_ms, fork, out) {
            return false;
        }
        if fork < self.applied {
            self.unready();
        }
        true
    }

    pub(super) fn on_chunk(
        &mut self,
        now_ms: u64,
        chunk: &Chunk<'_>,
        out: &mut Vec<FollowerAction>,
    ) {
        let Some(link) = &mut self.link else { return };
        let Stage::Fetching(fetch) = &mut link.stage else {
            // The chunk belongs to a transfer that has ended.
            return;
        };
        if chunk.snapshot != fetch.offer.snapshot {
            return;
        }
        let bytes = chunk.bytes.len() as u64;
        let fits = chunk.offset.checked_add(bytes).is_some_and(|end| end <= fetch.offer.bytes);
        if bytes == 0 || !fits {
            return self.close(now_ms, FollowerCloseReason::Malformed, out);
        }
        if chunk.offset < fetch.expected {
            // A duplicate.
            return;
        }
        if chunk.offset > fetch.expected {
            // A gap: resume from the end of the file.
            fetch.expected = fetch.written;
            let (snapshot, offset) = (fetch.offer.snapshot, fetch.written);
            out.push(FollowerAction::Send { message: Message::Fetch { snapshot, offset } });
            return;
        }
        out.push(FollowerAction::WriteChunk { offset: fetch.expected, bytes });
        fetch.expected += bytes;
    }

    /// Reports that the snapshot file now has `written` bytes.
    pub fn on_chunk_written(&mut self, _now_ms: u64, written: u64, out: &mut Vec<FollowerAction>) {
        if let Some(partial) = &mut self.partial {
            partial.1 = partial.1.max(written);
        }
        let Some(link) = &mut self.link else { return };
        let Stage::Fetching(fetch) = &mut link.stage else { return };
        if written <= fetch.written || written > fetch.expected {
            return;
        }
        fetch.written = written;
        let snapshot = fetch.offer.snapshot;
        let message = Message::Fetch { snapshot, offset: written };
        out.push(FollowerAction::Send { message });
        self.finish_if_complete(out);
    }

    fn finish_if_complete(&mut self, out: &mut Vec<FollowerAction>) {
        let Some(link) = &mut self.link else { return };
        let Stage::Fetching(fetch) = &link.stage else { return };
        if fetch.written < fetch.offer.bytes {
            return;
        }
        let offer = fetch.offer.clone();
        link.stage = Stage::Holding;
        self.work = Work::Installing(offer.clone());
        self.unready();
        out.push(FollowerAction::FinishInstall { offer });
    }

    /// Reports that the snapshot has replaced the log and store.
    pub fn on_installed(
        &mut self,
        _now_ms: u64,
        installed: Installed,
        out: &mut Vec<FollowerAction>,
    ) {
        let Work::Installing(offer) = std::mem::replace(&mut self.work, Work::None) else {
            return;
        };
        self.partial = None;
        self.restart_from(installed.end, installed.epochs, installed.applied);
        // A snapshot may contain uncommitted records, because a leader that has lost all its
        // members must be able to seed new ones. Reads therefore wait until its end is committed.
        self.ready_at = offer.end;
        let epochs = EpochTable::from_entries(offer.epochs).unwrap_or_default();
        self.whole = epochs.entry_of(offer.end).map(|entry| (offer.end, entry));
        self.ask(out);
    }

    /// Reports that the file was invalid or could not be installed. The log and store are
    /// unchanged.
    pub fn on_install_failed(&mut self, now_ms: u64, out: &mut Vec<FollowerAction>) {
        self.work = Work::None;
        self.partial = None;
        if self.link.is_some() {
            self.close(now_ms, FollowerCloseReason::InstallFailed, out);
        }
    }
}
