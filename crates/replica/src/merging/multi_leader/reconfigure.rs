//! Replaces the member map at run time, and tests the conditions that a membership change waits
//! for.

use trefoil_clock::{Origin, RegionId, Shards, VersionVector};
use trefoil_config::region_map::{Participation, RegionMap};

use crate::merging::state::{Merger, Merging};
use crate::replica::Replica;
use crate::sync::lock;

impl Merging {
    /// Puts a map in force. When this returns, causal stability waits for its new members, nothing
    /// more is merged from its removed ones, and held read leases are void.
    pub fn set_map(&self, replica: &Replica, map: RegionMap) {
        if map == *self.map() {
            return;
        }
        let mut merger = self.merger();
        for peer in self.map().others().filter(|peer| map.is_gone(*peer)) {
            self.forget(peer);
        }
        merger.stability.on_membership(&replica.keyspace.clock(), &map);
        self.quorum_core().on_membership(&map);
        replica.topology.on_member_map(&map);
        self.maps.push(map);
        replica.homes.invalidate(replica.keyspace.catalog());
        self.publish_ownership(&merger);
        for (peer, (origin, names)) in std::mem::take(&mut merger.subscribers) {
            self.compare_members(&mut merger, peer, origin, names);
        }
        merger.tick_at_ms = 0;
        drop(merger);
        replica.replication.note_change();
        replica.host.wake_waiting();
        replica.host.wake_peers();
        self.wake_receivers.call();
    }

    /// Compares a subscriber's member list with the local one, now and after every change.
    pub(crate) fn compare_members(
        &self,
        merger: &mut Merger,
        peer: RegionId,
        origin: Origin,
        names: Vec<u8>,
    ) {
        let map = self.map();
        merger.orphans.on_subscribe(peer, map.gives_up_the_same(&names).then_some(origin));
        self.quorum_core().on_subscribe(peer, map.names().as_bytes() == names);
        merger.subscribers.insert(peer, (origin, names));
    }

    /// Starts looking for state that a removed member had transferred only in part.
    pub fn watch_orphans(&self, replica: &Replica) {
        self.merger().orphans.on_epoch_start(replica.keyspace.ahead());
    }

    /// Whether this member stores exactly the data that the map assigns to it.
    pub fn is_placed(&self, replica: &Replica) -> bool {
        let map = self.map();
        let assigned = map.shards_of(map.own()).among(Shards::DATA);
        let is_linked = |peer| lock(&self.links).get(&peer).is_some_and(|link| link.is_up);
        map.others().all(is_linked)
            && !self.is_joining(replica)
            && replica
                .keyspace
                .holdings()
                .is_none_or(|it| it.serves == assigned && it.all().among(Shards::DATA) == assigned)
    }

    /// The writes that this member has now. A leaving member first waits for its running commands,
    /// which may have been admitted before it began to refuse them; None means "try again".
    pub fn sync_point(&self, replica: &Replica) -> Option<VersionVector> {
        if self.map().participation() == Participation::Leaving {
            let mut merger = self.merger();
            merger.reserved_by.is_none().then_some(())?;
            merger.gate.begin(&replica.exclusive);
            let is_idle = merger.gate.is_inside() && merger.try_pause_commands(replica);
            if is_idle {
                merger.gate.leave_exclusive(&replica.exclusive);
            }
            replica.wake(merger.gate.end(&replica.exclusive));
            is_idle.then_some(())?;
        }
        Some(replica.keyspace.clock_within(self.shards()))
    }

    /// Whether all replicas have durably acknowledged the writes up to a sync point.
    pub fn is_synced(&self, replica: &Replica, point: &VersionVector) -> bool {
        replica.keyspace.held_by_all(self.shards()).includes(point)
    }
}
