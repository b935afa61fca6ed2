//! The state under the merge lock; see [`super::MergeLocks`].

use trefoil_clock::{Dot, Lsn, Origin, RegionId, ShardId, Shards, SortedMap};
use trefoil_replication::leaderless::Rebalancer;
use trefoil_replication::multi_leader::{Orphans, RemoteRun, Stability};
use trefoil_store::Keyspace;
use trefoil_store::crdt::RegionProgress;
use trefoil_store::record::LogBatch;
use trefoil_store::txn::{IncomingValues, Writer, stand};

use super::{HomeProgress, Slots, Tombstones, UnownedKeys};
use crate::exclusive::GateHandle;

/// The writer for remote records, and the cores whose decisions must be ordered with them.
pub(crate) struct Merger {
    pub(crate) writer: Writer,
    /// An empty batch, kept for its capacity.
    pub(crate) spare: LogBatch,
    pub(crate) gate: GateHandle,
    /// The peer whose next record is waiting for the exclusive gate. Other links wait meanwhile.
    pub(crate) reserved_by: Option<RegionId>,
    /// A bit for each peer whose link is blocked, and has not been woken since.
    pub(crate) blocked: u64,
    /// The number of slices that have merged something, and of those that are running in lanes.
    pub(crate) slices: u64,
    pub(crate) running_lanes: usize,
    /// The conflicts up to this number have been published, or were not found by a receiver.
    pub(crate) conflicts: u64,
    pub(crate) stability: Stability,
    pub(crate) orphans: Orphans,
    /// The origin and the member list with which each peer last subscribed.
    pub(crate) subscribers: SortedMap<RegionId, (Origin, Vec<u8>)>,
    pub(crate) rebalancer: Rebalancer,
    /// The partitions that it serves but is no longer assigned, and when the last one was added.
    pub(crate) surplus: (Shards, u64),
    pub(crate) unowned_keys: UnownedKeys,
    pub(crate) tombstones: Tombstones,
    pub(crate) homes: HomeProgress,
    pub(crate) remote_run: RemoteRun,
    /// The version of the catalog's claims and lineages that the primaries' core has.
    pub(crate) primaries_version: u64,
    /// By peer, the pieces of its next sample.
    pub(crate) incoming: SortedMap<RegionId, IncomingValues>,
    /// The last confirmed position that was logged, and the end of the log at the last timer.
    pub(crate) confirmed: (Lsn, Lsn),
    /// When the cores' timers run next.
    pub(crate) tick_at_ms: u64,
    /// The end of the log, and when the timers first saw it there.
    pub(crate) quiet_since: (Lsn, u64),
    /// The last record that the merger itself queued for the log.
    pub(crate) last: Lsn,
    /// Records and bytes kept as hints since this process started.
    pub(crate) hints: SortedMap<ShardId, (u64, u64)>,
    /// Results of the current slice of records, which the receiver takes when it ends.
    pub(crate) counts: Counts,
    pub(crate) has_ownership_changed: bool,
}

/// Increments for a link's counters.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Counts {
    pub(crate) records: u64,
    pub(crate) states: u64,
    pub(crate) last_ms: u64,
}

impl Counts {
    /// Counts a merged record.
    #[inline]
    pub(crate) fn on_record(&mut self, dot: Dot) {
        self.records += 1;
        self.last_ms = dot.stamp.millis();
    }
}

/// A writer for remote records.
pub(super) fn remote_writer(tally: usize) -> Writer {
    let mut writer = Writer::new(tally, 1);
    // No client waits for a restore, which is void if the renewal is.
    writer.lacks_majority = false;
    writer
}

impl Merger {
    pub(super) fn new(Slots { tally, seat }: Slots) -> Merger {
        Merger {
            writer: remote_writer(tally),
            spare: LogBatch::default(),
            gate: GateHandle::new(seat),
            reserved_by: None,
            blocked: 0,
            slices: 0,
            running_lanes: 0,
            conflicts: 0,
            stability: Stability::default(),
            orphans: Orphans::default(),
            subscribers: SortedMap::new(),
            rebalancer: Rebalancer::default(),
            surplus: Default::default(),
            unowned_keys: UnownedKeys::ANYWHERE,
            tombstones: Tombstones::default(),
            homes: HomeProgress::default(),
            remote_run: RemoteRun::default(),
            primaries_version: 0,
            incoming: SortedMap::new(),
            confirmed: Default::default(),
            tick_at_ms: 0,
            quiet_since: Default::default(),
            last: Lsn::ZERO,
            hints: SortedMap::new(),
            counts: Counts::default(),
            has_ownership_changed: false,
        }
    }

    /// Whether a link other than the peer's is waiting for the exclusive gate.
    pub(crate) fn is_reserved_against(&self, peer: RegionId) -> bool {
        self.reserved_by.is_some_and(|holder| holder != peer)
    }

    /// Logs a progress report and applies it to the keyspace.
    pub(crate) fn log_progress(&mut self, keyspace: &Keyspace, report: RegionProgress) {
        debug_assert!(
            keyspace.standing().is_some_and(|last| {
                let stored = report.holdings.all();
                report.acked.includes_within(&last.acked, stored)
                    && report.held.includes_within(&last.held, stored)
            }),
            "a progress report takes back nothing"
        );
        stand(keyspace, &mut self.writer, report, self.stability.may_acknowledge());
    }
}
