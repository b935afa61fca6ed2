//! Drives [`Outage`]: exchanges the reports of what absent members have been sent, and purges the
//! tombstones that they cannot need.

use trefoil_clock::{Hlc, RegionId};
use trefoil_replication::multi_leader::{Outage, SendReport};
use trefoil_store::Keyspace;
use trefoil_store::crdt::{Horizon, clock_to_bytes};
use trefoil_store::record::Note;

use crate::merging::state::{Merger, Merging};
use crate::sync::lock;

/// The current time as a timestamp, which no local record exceeds.
fn now_stamp(keyspace: &Keyspace, wall_ms: u64) -> Hlc {
    let sequencer = keyspace.sequencer();
    sequencer.last().hlc.max(Hlc::from_millis(sequencer.stamp_ms(wall_ms)))
}

impl Merging {
    pub(super) fn reset_outage(&self, keyspace: &Keyspace, wall_ms: u64) {
        *lock(&self.outage) = Outage::new(now_stamp(keyspace, wall_ms));
    }

    /// The link from `peer` was closed after `repl-timeout`. That ends the link to it too, which
    /// would otherwise fill its buffers for minutes with writes that the peer might receive.
    pub(super) fn on_timeout(&self, peer: RegionId) {
        lock(&self.links).get_mut(&peer).into_iter().for_each(|link| link.timeouts += 1);
    }

    pub(super) fn timeouts(&self, peer: RegionId) -> u64 {
        lock(&self.links).get(&peer).map_or(0, |link| link.timeouts)
    }

    /// Appends a [`Note::Sent`] to a message, if a member is absent.
    pub(super) fn put_send_report(&self, keyspace: &Keyspace, wall_ms: u64, out: &mut Vec<u8>) {
        // The time is read under the lock, so that it covers every message that is noted there.
        let mut outage = lock(&self.outage);
        if let Some(report) = outage.report(self.map(), now_stamp(keyspace, wall_ms)) {
            Note::Sent { at: report.at, sent: &clock_to_bytes(&report.sent) }.encode(out);
        }
    }

    pub(super) fn on_send_report(
        &self,
        keyspace: &Keyspace,
        peer: RegionId,
        report: SendReport,
        wall_ms: u64,
    ) {
        lock(&self.outage).on_report(peer, report, now_stamp(keyspace, wall_ms));
    }

    /// The peers that have lately reported a member to which they send nothing.
    pub(crate) fn outage_reporters(&self, keyspace: &Keyspace, wall_ms: u64) -> Vec<RegionId> {
        lock(&self.outage).reporters(now_stamp(keyspace, wall_ms)).collect()
    }

    /// Takes a step of the search for tombstones, if one is due.
    pub(super) fn purge_tombstones(&self, keyspace: &Keyspace, merger: &mut Merger, wall_ms: u64) {
        if merger.tombstones.is_due(wall_ms) {
            let horizon = self.horizon(keyspace, merger, wall_ms);
            merger.tombstones.step(keyspace, &mut merger.writer, horizon.as_ref(), wall_ms);
        }
    }

    /// `None` while all links work, because causal stability then drops tombstones without records.
    fn horizon(&self, keyspace: &Keyspace, merger: &Merger, wall_ms: u64) -> Option<Horizon> {
        let (map, clock) = (self.map(), keyspace.clock());
        let mut outage = lock(&self.outage);
        let now = now_stamp(keyspace, wall_ms);
        let absent = outage.absent(map, now);
        let is_outage = !absent.is_empty() || outage.reporters(now).next().is_some();
        is_outage.then(|| Horizon {
            absence: outage.absence(map, &absent, &clock, now),
            received: merger.stability.received_by_all_but(map, &absent, clock),
        })
    }
}
