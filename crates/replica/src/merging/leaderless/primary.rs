//! Drives the election of partition primaries, whose claims are stored in the catalog.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{RegionId, ShardId, Shards};
use trefoil_replication::leaderless::{
    Claim, PrimaryAction, PrimaryRoute, PrimaryView, QUORUM, Quorums,
};
use trefoil_store::catalog::{Change, Namespace};
use trefoil_store::txn::{change_catalog, log_lineage};

use crate::merging::state::{Merger, Merging};
use crate::replica::Replica;

impl Merging {
    /// Whether conditional commands with these quorums have one winner: both are strict majorities.
    #[inline]
    #[must_use]
    pub fn serializes(&self, replica: &Replica, quorums: Quorums) -> bool {
        let is_sloppy = replica.settings.replication.sloppy.load(Relaxed)
            && self.quorum.replication_factor().is_some();
        self.is_majority(quorums.reads) && self.is_majority(quorums.writes) && !is_sloppy
    }

    /// Whether `ordered-writes all` applies to commands with these quorums. The default quorums
    /// must be majorities too, because only then do followers and proxies let this node forward any
    /// write.
    #[must_use]
    pub fn orders_all_writes(&self, replica: &Replica, quorums: impl FnOnce() -> Quorums) -> bool {
        replica.settings.replication.orders_all_writes()
            && self.serializes(replica, replica.quorums())
            && self.serializes(replica, quorums())
    }

    /// The primary of `partition` if it serves `others` too, or else the next replica that does. It
    /// starts no election.
    #[must_use]
    pub fn preferred_node(
        &self,
        replica: &Replica,
        partition: ShardId,
        others: Shards,
    ) -> Option<RegionId> {
        self.quorum_core().primaries.preferred_node(self.primary_view(replica), partition, others)
    }

    /// Finds the node that runs conditional commands on `partitions`, electing this one if
    /// necessary. `is_first` says that no other member has routed the command.
    pub fn route_conditional(
        &self,
        replica: &Replica,
        partitions: Shards,
        is_first: bool,
    ) -> PrimaryRoute {
        let (mut actions, view) = (Vec::new(), self.primary_view(replica));
        let mut core = self.quorum_core();
        if let Some(relay) = core.primaries.relay(view, partitions, is_first) {
            return PrimaryRoute::Relay(relay);
        }
        let route = core.primaries.on_command(view, partitions, &mut actions);
        drop(core);
        if actions.contains(&PrimaryAction::Send) {
            replica.host.wake_peers();
        }
        route
    }

    /// The members that serve a partition now, in the order in which clients should use them.
    pub fn serving_order(&self, partition: ShardId) -> impl Iterator<Item = RegionId> {
        let order = self.map().serving_order(partition);
        order.filter(move |member| self.served_by(*member).has(partition))
    }

    fn primary_view(&self, replica: &Replica) -> PrimaryView<'_> {
        PrimaryView {
            members: self.map(),
            marks: &self.quorum,
            steady_ms: replica.control_plane.lease.now_ms(),
        }
    }

    /// Advances the elections. The caller may write, and publishes the merger's records afterwards.
    pub(crate) fn run_elections(&self, replica: &Replica, merger: &mut Merger, wall_ms: u64) {
        let mut actions = Vec::new();
        self.quorum_core().primaries.on_timeout(self.primary_view(replica), &mut actions);
        merger.writer.now_ms = wall_ms;
        let keyspace = &replica.keyspace;
        if let Some(provisional) = keyspace.provisional() {
            let (view, undecided) =
                (self.primary_view(replica), provisional.undecided(merger.confirmed.1));
            if self.quorum_core().primaries.on_undecided(view, undecided, &mut actions) {
                self.quorum.require_acks(QUORUM);
            }
        }
        for action in actions {
            match action {
                PrimaryAction::Claim(partitions) => self.claim(replica, merger, partitions),
                PrimaryAction::Begin { shards: partitions, is_overdue } => {
                    debug_assert!(
                        partitions.iter().all(|it| self.is_claimant(replica, it)),
                        "only the newest claimant ends the earlier terms"
                    );
                    if log_lineage(keyspace, &mut merger.writer, partitions, is_overdue) {
                        self.quorum_core()
                            .primaries
                            .on_begun(self.primary_view(replica), partitions);
                        replica.resume_reads();
                    }
                }
                PrimaryAction::Send => replica.host.wake_peers(),
                PrimaryAction::Resume => replica.resume_reads(),
            }
        }
    }

    /// Whether the newest claim that the store knows is this member's.
    fn is_claimant(&self, replica: &Replica, partition: ShardId) -> bool {
        let claim = replica.keyspace.provisional().and_then(|it| it.claimed(partition));
        claim.is_some_and(|it| it.origin.region() == self.map().own())
    }

    fn claim(&self, replica: &Replica, merger: &mut Merger, partitions: Shards) {
        // The hybrid clock is past every earlier claim's record, even after a restart.
        let nonce = replica.keyspace.sequencer().last().hlc.0;
        let value = [&self.map().own().0.to_le_bytes()[..], &nonce.to_le_bytes()].concat();
        let claim = |partition: ShardId| Change {
            name: vec![partition.0 as u8],
            value: Some(value.clone()),
        };
        let changes: Vec<_> = partitions.iter().map(claim).collect();
        let outcome =
            change_catalog(&replica.keyspace, &mut merger.writer, Namespace::Primaries, &changes);
        self.load_claims(replica);
        self.quorum_core()
            .primaries
            .on_claimed(partitions, outcome.written.expect("a change is logged"));
    }

    /// Passes changed claims to the core. The caller holds the merge lock, so their records can't
    /// be acknowledged first.
    pub(crate) fn load_claims(&self, replica: &Replica) {
        let catalog = replica.keyspace.catalog();
        let version = catalog.version(Namespace::Primaries);
        if version == 0 || version == self.quorum_core().primaries.version() {
            return;
        }
        // First, so that no record is confirmed under claims that the store does not know.
        replica.keyspace.follow_lineages();
        let claims =
            catalog.entries(Namespace::Primaries).into_iter().filter_map(|(name, value)| {
                let &[partition] = &name[..] else { return None };
                let (node, nonce) = value.split_first_chunk()?;
                let claim = Claim {
                    node: RegionId(u32::from_le_bytes(*node)),
                    nonce: u64::from_le_bytes(nonce.try_into().ok()?),
                    dot: catalog.dot(Namespace::Primaries, &name)?,
                };
                Some((ShardId(partition.into()), claim))
            });
        let claims = claims.collect();
        self.drive_quorum(replica, |core, out| {
            core.primaries.on_claims(version, claims);
            Merging::confirm_provisional(replica, core, out);
        });
        self.quorum.note_release();
        replica.host.wake_waiting();
        replica.host.wake_peers();
        replica.resume_reads();
    }
}
