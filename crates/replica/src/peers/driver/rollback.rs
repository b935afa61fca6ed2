//! Recognizes peers that run from a copy of a data directory: by the timestamps in their logs (see
//! [`OwnLog`]), or by an id that another process is using.

use trefoil_clock::{Hlc, Lsn};
use trefoil_log::{Disk, TailReader};
use trefoil_replication::single_leader::{LinkId, OwnLog};
use trefoil_wire::peer::{Fence, Message, RecordStamp, RefuseReason, Stamps};

use super::Peers;
use super::link::Inbound;
use crate::storage::data_dir::stream;

/// A node that has been silent for this long may have moved to another address.
const RUNNING_MS: u64 = 2_000;

impl<D: Disk> Peers<D> {
    /// Refuses a link if its peer's id is in use at another address. In a managed cluster, the
    /// members decide which process is the node.
    pub(super) fn refuses_second_process(&mut self, link: LinkId, new: &Inbound) -> bool {
        let is_first = |it: &&Inbound| {
            !it.dialled
                && it.peer == new.peer
                && (it.ip, it.client_port) != (new.ip, new.client_port)
                && self.now_ms < it.heard_ms + RUNNING_MS
        };
        let first = self.inbound.values().find(is_first);
        let Some(first) = first.filter(|_| !new.dialled && !self.is_managed()) else {
            return false;
        };
        let host = first.ip.map_or_else(String::new, |ip| ip.to_string());
        let text = format!(
            "a node with this id is already running at {host}:{}. If the data directory was \
             copied, start this node with an empty one",
            first.client_port
        );
        self.refuse(link, RefuseReason::Busy, &text);
        true
    }

    /// The timestamps for a Follow request.
    pub(super) fn stamps(&self, end: Lsn) -> Stamps {
        let lsn = end.min(self.replica.log.appended());
        let last = self.read_timestamp(lsn).map(|hlc| RecordStamp { lsn, hlc });
        Stamps { restarts: self.replica.restarts(), last }
    }

    /// The result of [`OwnLog::hidden_fork`], if the message is a Follow request of this cluster.
    pub(super) fn hidden_fork(&self, fence: &Fence, message: &Message<'_>) -> Option<Lsn> {
        let replication = &self.replica.replication;
        let Message::Follow(follow) = message else { return None };
        if fence.cluster != replication.cluster() {
            return None;
        }
        let (epochs, restarts) = (replication.epochs(), self.replica.restarts());
        let log = OwnLog { epochs: &epochs, end: self.log_end(), restarts: &restarts };
        let fork = log.hidden_fork(follow, |lsn| self.read_timestamp(lsn))?;
        tracing::warn!(
            "node {} has other records than this node after record {fork}, in the same epoch: a \
             leader was started from a copy of its data directory",
            fence.sender
        );
        Some(fork)
    }

    /// The timestamp of a record, if the log files have it.
    fn read_timestamp(&self, lsn: Lsn) -> Option<Hlc> {
        let (log, before) = (&self.replica.log, Lsn(lsn.0.checked_sub(1)?));
        let written = log.written_end()?;
        let written = written.branch_after(&log.changes_hold.layout().voids, stream(), before);
        let identity = self.replica.replication.identity();
        let mut reader = TailReader::new(self.disk.clone(), identity, stream());
        reader.seek(&written, before).ok()?;
        let (mut found, mut has_more) = (None, true);
        while found.is_none() && has_more {
            let read = reader.read(&written, lsn, u64::MAX, |run| {
                found = run.records().flatten().next().map(|record| record.hlc);
            });
            has_more = read.ok()?.more;
        }
        found
    }
}
