//! Drives the election of partition primaries, whose claims are stored in the catalog.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{RegionId, ShardId, Shards};
use trefoil_config::settings::OrderedWrites;
use trefoil_replication::leaderless::{
    PrimaryAction, PrimaryRoute, PrimaryView, QUORUM, Quorums, claim_entry,
};
use trefoil_store::catalog::{Change, Namespace};
use trefoil_store::key::shard_of_slot;
use trefoil_store::txn::{change_catalog, log_lineages};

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

    /// Whether `ordered-writes all` is in force, by choice or by default. The default quorums must
    /// be majorities or zone-local, because only then do followers and proxies let this node
    /// forward any write. It applies to the commands whose own quorums
    /// [serialize](Merging::serializes) too.
    #[must_use]
    pub fn orders_all_writes(&self, replica: &Replica) -> bool {
        let is_wanted = replica.settings.replication.ordered_writes() != OrderedWrites::Conditional;
        let quorums = replica.quorums();
        is_wanted
            && (self.serializes(replica, quorums) || self.orders_across_zones(replica, quorums))
    }

    /// The primary of the first of `partitions` if it serves them all, or else the next replica
    /// that does. It starts no election.
    #[must_use]
    pub fn preferred_node(&self, replica: &Replica, partitions: Shards) -> Option<RegionId> {
        self.quorum_core().primaries.preferred_node(self.primary_view(replica), partitions)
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

    /// The member that the slot map lists for a partition: its first replica that is reachable, or
    /// else known. Clients refuse a map with gaps, so the last resort is this node.
    #[must_use]
    pub fn listed_member(&self, partition: ShardId) -> RegionId {
        let own = self.map().own();
        let order = self.map().serving_order(partition);
        let serving = order.filter(|member| self.served_by(*member).has(partition));
        let known = serving.filter(|member| *member == own || self.endpoint(*member).is_some());
        known.min_by_key(|member| *member != own && !self.link(*member).is_up).unwrap_or(own)
    }

    /// The partitions for which the slot map lists a member.
    #[must_use]
    pub fn listed_partitions(&self, member: RegionId) -> Shards {
        Shards::DATA.iter().filter(|partition| self.listed_member(*partition) == member).collect()
    }

    /// The master of a slot map that shows the cluster as one shard. All members choose the same
    /// one while they agree on who is reachable.
    #[must_use]
    pub fn listed_master(&self) -> RegionId {
        self.listed_member(shard_of_slot(0))
    }

    pub(crate) fn primary_view(&self, replica: &Replica) -> PrimaryView<'_> {
        PrimaryView {
            members: self.map(),
            marks: &self.quorum,
            steady_ms: replica.control_plane.lease.now_ms(),
        }
    }

    /// Advances the elections. The caller may write, and publishes the merger's records afterwards.
    pub(crate) fn run_elections(&self, replica: &Replica, merger: &mut Merger, wall_ms: u64) {
        merger.writer.now_ms = wall_ms;
        self.review_provisional(replica);
        let (mut actions, view) = (Vec::new(), self.primary_view(replica));
        let mut core = self.quorum_core();
        replica.provisional().read(|list| {
            core.primaries.on_timeout(view, list, &mut actions);
            if core.primaries.on_undecided(view, list, &mut actions) {
                self.quorum.require_acks(QUORUM);
            }
        });
        drop(core);
        for action in actions {
            match action {
                PrimaryAction::Claim(partitions) => self.claim(replica, merger, partitions),
                PrimaryAction::Begin(partitions) => self.begin_terms(replica, merger, partitions),
                PrimaryAction::Send => replica.host.wake_peers(),
                PrimaryAction::Resume => replica.resume_reads(),
            }
        }
    }

    fn claim(&self, replica: &Replica, merger: &mut Merger, partitions: Shards) {
        // The hybrid clock is past every earlier claim's record, even after a restart.
        let nonce = replica.keyspace.sequencer().last().hlc.0;
        let claim = |partition| {
            let (name, value) = claim_entry(partition, self.map().own(), nonce);
            Change { name, value: Some(value) }
        };
        let changes: Vec<_> = partitions.iter().map(claim).collect();
        let outcome =
            change_catalog(&replica.keyspace, &mut merger.writer, Namespace::Primaries, &changes);
        self.follow_catalog(replica, merger);
        self.quorum_core()
            .primaries
            .on_claimed(partitions, outcome.written.expect("a change is logged"));
    }

    fn begin_terms(&self, replica: &Replica, merger: &mut Merger, partitions: Shards) {
        log_lineages(&replica.keyspace, &mut merger.writer, |clock, stable| {
            self.quorum_core().primaries.lineages(partitions, clock, stable)
        });
        self.follow_catalog(replica, merger);
        self.quorum_core().primaries.on_begun(self.primary_view(replica), partitions);
        replica.resume_reads();
    }

    /// Passes changed claims and lineages to the core. The caller holds the merge lock, so no later
    /// record is merged first, and theirs are not acknowledged.
    #[inline]
    pub(crate) fn follow_catalog(&self, replica: &Replica, merger: &mut Merger) {
        let version = replica.keyspace.catalog().version(Namespace::Primaries);
        if std::mem::replace(&mut merger.primaries_version, version) != version {
            self.load_catalog(replica);
        }
    }

    fn load_catalog(&self, replica: &Replica) {
        let mut entries = Vec::new();
        replica.keyspace.catalog().visit(Namespace::Primaries, |name, dot, value| {
            entries.push((name.to_vec(), dot, value.to_vec()));
        });
        let end = replica.keyspace.sequencer().last_lsn();
        self.drive_quorum(replica, |core, out| {
            replica.provisional().edit(|list| core.primaries.on_catalog(&entries, end, list));
            self.confirm_provisional(replica, core, out);
        });
        self.quorum.note_release();
        replica.host.wake_waiting();
        replica.host.wake_peers();
        replica.resume_reads();
    }
}
