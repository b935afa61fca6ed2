//! Logs a region's acceptances of rule changes, and the other regions' leaders for its followers.
//!
//! Invariant: an acceptance is logged under the exclusive gate. So it follows every command that
//! was routed by an older rule, and each worker reloads its table before it runs another.

use trefoil_clock::{Dot, RegionId, SortedMap};
use trefoil_config::region_map::Participation;
use trefoil_membership::table::State;
use trefoil_replication::multi_leader::homes::RegionLeader;
use trefoil_store::catalog::{Change, Namespace};
use trefoil_store::txn::change_catalog;

use super::merge::are_writes_paused;
use crate::merging::homes::{Stored, acceptance_change, leaders_change, vote_change};
use crate::merging::state::{HomeProgress, Merging};
use crate::replica::Replica;
use crate::sync::lock;

/// The shortest time between two looks at unchanged rules.
const LOOK_EVERY_MS: u64 = 5;

impl Merging {
    /// Logs whatever is due. Commands wait for it during a change, so it is called often.
    pub(super) fn tick_homes(&self, replica: &Replica, wall_ms: u64) {
        if replica.homes_version() == 0 || !replica.replication.is_leading() {
            return;
        }
        self.confirm_homes(replica, wall_ms);
        let mut merger = self.merger();
        let is_due = merger.homes.version != replica.homes_version()
            || wall_ms.abs_diff(merger.homes.looked_ms) >= LOOK_EVERY_MS;
        if !is_due
            || merger.reserved_by.is_some()
            || self.home_changes(replica, &mut merger.homes, wall_ms).is_empty()
        {
            return;
        }
        merger.gate.begin(&replica.exclusive);
        if merger.gate.is_inside() && merger.try_pause_commands(replica) {
            // The rules and the role can change until the gate is held.
            let changes = self.home_changes(replica, &mut merger.homes, wall_ms);
            merger.writer.now_ms = wall_ms;
            debug_assert!(merger.gate.is_claiming(), "no command runs during an acceptance");
            change_catalog(&replica.keyspace, &mut merger.writer, Namespace::Homes, &changes);
            merger.publish(replica);
            merger.gate.leave_exclusive(&replica.exclusive);
            replica.log.pass_on();
            replica.note_answer();
        }
        replica.wake(merger.gate.end(&replica.exclusive));
    }

    /// Whether a change or a confirmation is under way, which needs frequent ticks.
    pub(super) fn are_homes_unsettled(&self, replica: &Replica) -> bool {
        if replica.homes_version() == 0 || !replica.replication.is_leading() {
            return false;
        }
        let progress = &self.merger().homes;
        replica.homes.is_unconfirmed()
            || progress.version != replica.homes_version()
            || !progress.logged_by.is_empty()
            || progress.stored.majority_home(self.map()).is_none()
                && progress.stored.preferred(self.map()).is_some()
    }

    /// The entries that this node should log now.
    fn home_changes(
        &self,
        replica: &Replica,
        progress: &mut HomeProgress,
        wall_ms: u64,
    ) -> Vec<Change> {
        progress.looked_ms = wall_ms;
        let map = self.map();
        if !replica.replication.is_leading()
            || are_writes_paused(replica, wall_ms)
            || replica.log.is_behind()
            || self.is_joining(replica)
            || map.participation() == Participation::Removed
        {
            return Vec::new();
        }
        reload(replica, map.own(), progress);
        if progress.stored.is_restored() {
            let claims = progress.stored.claims(map);
            if !claims.is_empty() && !replica.topology().is_leaderless() {
                return claims;
            }
        }
        let has_default = replica.homes.has_default();
        let is_leaving = |region: RegionId| {
            replica.control_plane.live.view().is_some_and(|view| {
                let mut members = view.table.live();
                members.any(|(id, it)| RegionId(id.into()) == region && it.state == State::Leaving)
            })
        };
        if has_default && let Some(claim) = progress.stored.claim_of_default(map, is_leaving) {
            return vec![claim];
        }
        let (generation, durable) = *lock(&replica.homes.durable);
        let is_durable = |version: Dot| {
            let lsn = progress.logged_by[&version];
            if replica.log.durable() < lsn {
                replica.log.want_sync();
            }
            // The peer thread publishes the position.
            replica.host.wake_peers();
            generation == replica.replication.role_generation() && lsn <= durable
        };
        let ledger = &progress.stored.ledger;
        let next = || ledger.next_acceptance(map, &replica.keyspace.clock(), is_durable, wall_ms);
        let acceptance = if progress.logged_by.is_empty() { None } else { next() };
        let mut changes = Vec::from_iter(acceptance.map(|it| acceptance_change(map.own(), &it)));
        let logged = progress.stored.leaders(map);
        let leaders = self.leaders(&logged, &self.silent_regions(replica, &progress.stored));
        let has_rules = ledger.rules.values().any(|(_, rule)| rule.home.is_some());
        if leaders != logged && (has_default || has_rules) {
            changes.push(leaders_change(map.own(), &leaders));
        }
        changes.extend(self.intact_change(replica, &progress.stored));
        changes.extend(self.next_vote(replica, progress).map(|it| vote_change(map.own(), it)));
        changes
    }

    /// The other regions' leaders. One that is `silent`, or whose link is down, stays as it was
    /// `logged`.
    fn leaders(
        &self,
        logged: &SortedMap<RegionId, RegionLeader>,
        silent: &[RegionId],
    ) -> SortedMap<RegionId, RegionLeader> {
        let leader_of = |region| match lock(&self.dialed).get(&region).cloned() {
            Some((node, address)) if self.link(region).is_up && !silent.contains(&region) => {
                Some(RegionLeader { node, address, is_reachable: true })
            }
            _ => Some(RegionLeader { is_reachable: false, ..logged.get(&region)?.clone() }),
        };
        self.map().others().filter_map(|region| Some((region, leader_of(region)?))).collect()
    }
}

/// Reads the catalog again if it has changed.
fn reload(replica: &Replica, own: RegionId, progress: &mut HomeProgress) {
    let version = replica.homes_version();
    if std::mem::replace(&mut progress.version, version) != version {
        let before =
            std::mem::replace(&mut progress.stored, Stored::read(replica.keyspace.catalog()));
        if let Some(vote) = progress.stored.vote(own).filter(|it| before.vote(own) != Some(*it)) {
            let name = replica.members().name(vote.region);
            match vote.is_serving {
                true => tracing::info!("region \"{name}\" is the home of the majority rules"),
                false => tracing::info!("the majority rules wait for the election of \"{name}\""),
            }
        }
        let last = replica.keyspace.sequencer().last_lsn();
        let logged_by = |it| (it, progress.logged_by.get(&it).copied().unwrap_or(last));
        let ledger = &progress.stored.ledger;
        let is_open =
            |it: &Dot| ledger.accepted_ms(own, *it).is_none() || !ledger.is_active(own, *it);
        progress.logged_by = ledger.versions().filter(is_open).map(logged_by).collect();
    }
}
