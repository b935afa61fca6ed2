//! Delivers the notes of a link that are not records: progress reports, state transfers and
//! samples.

use trefoil_clock::{Dot, RegionId, Shards};
use trefoil_replication::leaderless::{Screened, Transferred};
use trefoil_replication::multi_leader::{CausalDelivery, SendReport};
use trefoil_store::Keyspace;
use trefoil_store::crdt::{RegionProgress, clock_of_bytes};
use trefoil_store::record::{DecodeError, Effect, Note};
use trefoil_store::txn::{
    ProvisionalStripe, Writer, compacted_before, hold, merge_catalog_state, merge_state,
    set_handler,
};

use super::Delivery;
use crate::feed::notify::Gap;
use crate::merging::state::{Merger, Merging};
use crate::replica::Replica;

impl Merger {
    /// Returns [`Delivery::More`] if the note was consumed.
    #[inline(never)]
    pub(super) fn deliver_other(
        &mut self,
        replica: &Replica,
        merging: &Merging,
        link: &mut CausalDelivery,
        note: &Note<'_>,
    ) -> Result<Delivery, DecodeError> {
        let (keyspace, peer) = (&replica.keyspace, link.peer);
        match *note {
            Note::Progress { .. } => self.on_report(keyspace, link, RegionProgress::decode(note)?),
            Note::State { .. } | Note::Holds { .. } if self.is_outdated(keyspace, link) => {
                return Ok(Delivery::Blocked);
            }
            Note::State { .. } => return self.deliver_state(replica, merging, peer, note),
            Note::Sample { .. } | Note::Piece { .. } => {
                return self.deliver_sample(replica, peer, note);
            }
            Note::Holds { clock } => {
                let clock = clock_of_bytes(clock)?;
                self.has_ownership_changed |=
                    self.rebalancer.peers.on_transfer(&clock, &keyspace.clock());
                // The records that the transfer replaces are never merged, so they raise no events.
                if replica.notifier.classes() != 0
                    && !keyspace.clock().includes_within(&clock, merging.served())
                {
                    replica.notifier.report_gap(Gap::Raised);
                }
                hold(keyspace, &mut self.writer, &clock);
                merging
                    .queue_changes
                    .forget(replica.replication.role_generation(), &replica.keyspace);
                link.on_transfer_end();
                self.rebalancer.on_transfer_end(peer);
                self.counts.states += 1;
            }
            Note::Handler { dot, name, source } => {
                if !self.try_set_handler(replica, peer, dot, (name, source)) {
                    return Ok(Delivery::Blocked);
                }
            }
            Note::Sent { at, sent } => {
                let report = SendReport { at, sent: clock_of_bytes(sent)? };
                merging.on_send_report(keyspace, peer, report, self.writer.now_ms);
            }
            Note::Catalog { entries } => {
                merge_catalog_state(keyspace, &mut self.writer, entries);
            }
            _ => return Err(DecodeError::NotAPut),
        }
        Ok(Delivery::More)
    }

    fn deliver_state(
        &mut self,
        replica: &Replica,
        merging: &Merging,
        peer: RegionId,
        note: &Note<'_>,
    ) -> Result<Delivery, DecodeError> {
        let &Note::State { clock, stripe, is_new, .. } = note else {
            return Err(DecodeError::NotAPut);
        };
        let keyspace = &replica.keyspace;
        let (shard, clock) = (keyspace.shard_of(stripe.into()), clock_of_bytes(clock)?);
        let frontier = is_new.then(|| compacted_before(note)).transpose()?;
        if let Some(outcome) =
            self.check(keyspace, peer, |it| it.check_state(shard, &clock, frontier.as_ref()))
        {
            return Ok(outcome);
        }
        debug_assert!(self.gate.is_inside(), "no exclusive command runs while state is merged");
        let screened = match ProvisionalStripe::decode(note)? {
            Some(stripe) => {
                let (partition, clock, stripe) = (shard, &clock, &stripe);
                let transferred = Transferred { sender: peer, partition, clock, is_new, stripe };
                let own = keyspace.clock_within(shard.into());
                merging.quorum_core().primaries.screen(merging.map(), transferred, &own)
            }
            None => Screened::Merge,
        };
        let effect = match &screened {
            Screened::Merge => Effect::Note(*note),
            Screened::MergeInstead(bytes) => Effect::decode(&mut &bytes[..])?,
            Screened::Wait => return Ok(Delivery::Blocked),
        };
        let Effect::Note(note) = effect else { return Err(DecodeError::NotAPut) };
        let merge = || merge_state(keyspace, &mut self.writer, &note);
        merging.quorum.track_merge(
            (None, shard.into()),
            || keyspace.sequencer().last_lsn(),
            merge,
        )?;
        merging.review_provisional(replica);
        self.rebalancer.on_transfer_part(peer);
        Ok(Delivery::More)
    }

    /// Installs a conflict handler, unless a newer one is installed. Returns false to retry later.
    fn try_set_handler(
        &mut self,
        replica: &Replica,
        from: RegionId,
        dot: Dot,
        handler: (&[u8], &[u8]),
    ) -> bool {
        let keyspace = &replica.keyspace;
        let is_newer = || keyspace.handler().and_then(|it| it.set_by) < Some(dot);
        let set = |writer: &mut Writer| {
            is_newer().then(|| set_handler(keyspace, writer, handler, Some(dot)))
        };
        // A reservation from an earlier attempt must end, or the next note would run outside the
        // gate.
        let needs_gate = is_newer() || self.reserved_by.is_some();
        !needs_gate || self.exclusively(replica, from, set).is_some()
    }

    /// Whether the local shards have changed since the link opened. State is encoded for them.
    fn is_outdated(&self, keyspace: &Keyspace, link: &CausalDelivery) -> bool {
        let subscribed = (link.subscription.shards, link.subscription.takes);
        keyspace
            .holdings()
            .is_some_and(|it| self.rebalancer.subscription(link.peer, it) != subscribed)
    }

    fn on_report(
        &mut self,
        keyspace: &Keyspace,
        link: &mut CausalDelivery,
        report: RegionProgress,
    ) {
        let (peer, shards) = (link.peer, link.subscription.shards);
        let is_its = |end: &Dot| end.origin.region() == report.origin.region();
        let (theirs, local) =
            (report.clock.within(Shards::COMMON), keyspace.clock_within(Shards::COMMON));
        self.on_announcement(keyspace, peer, report.holdings, theirs.ends().filter(is_its));
        let is_first = link.on_progress(&report);
        if is_first {
            self.rebalancer.peers.on_stream(peer, shards);
        } else {
            self.stability.on_report(peer, shards, &report);
        }
        let is_current = !is_first
            && self.stability.covers_epoch_start(&report.clock)
            && local.ends().filter(is_its).all(|end| theirs.covers(end));
        self.rebalancer.peers.on_report(peer, &report, is_current);
        self.has_ownership_changed |= is_current;
        self.orphans.on_report(peer, report.origin, report.clock);
    }
}
