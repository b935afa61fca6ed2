//! Chooses the node of a leaderless cluster that gets a proxy's commands.
//!
//! Any member can route any command, so the proxy needs no placement and no primaries. It keeps one
//! node until another is clearly better, because a move aborts the transactions that watch keys.

use serde::{Deserialize, Serialize};
use trefoil_clock::{ClusterId, NodeId, SortedMap, SortedSet};
use trefoil_cluster::state::PeerAddress;
use trefoil_config::region_map::Participation;
use trefoil_replica::health::Cause;
use trefoil_replica::health::readiness::readiness;
use trefoil_wire::address::join;

use crate::auth::read;
use crate::node::{Node, ProxyView};

/// A node that has not reported for this long counts as down.
pub(super) const SILENCE_MS_MAX: u64 = 1_000;
/// The commands in flight on a node are given up once it has not worked for this long.
const WORKING_MS: u64 = 2_000;
/// Round trips within the same multiple of this count as equal, so that proxies spread out.
const ROUND_TRIP_STEP_US: u64 = 5_000;

/// How well a member can serve a proxy. The best comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) enum Fitness {
    Ready,
    /// Its commands work, but it is about to stop or leave.
    Draining,
    /// Some commands fail, for example for lack of a quorum.
    Unready,
    /// It may lack the data or the users, so it is never chosen.
    Unfit,
}

/// The part of a report that only a region or a leaderless node sends.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Member {
    /// The id of the member table. A static list has none, so the first 16 bytes of the SHA-256 of
    /// its first two names, joined by a comma, stand in.
    pub(super) cluster: ClusterId,
    pub(super) is_leaderless: bool,
    /// The cluster has more nodes than `n`.
    is_partitioned: bool,
    zone: Vec<u8>,
    /// The peer addresses of all members' nodes.
    peers: Vec<PeerAddress>,
    pub(super) fitness: Fitness,
    /// Why it is not ready.
    pub(super) problem: Option<String>,
}

impl Member {
    pub(super) fn of(node: &Node) -> Option<Member> {
        let replica = &node.replica;
        let topology = Some(replica.topology()).filter(|it| it.merges())?;
        let merging = &replica.merging;
        let (map, problem) = (merging.map(), readiness(replica).err());
        let is_fit = replica.replication.is_leading()
            && map.participation() == Participation::Active
            && !merging.is_joining(replica);
        let fitness = match problem.as_ref().map(|problem| problem.cause) {
            _ if !is_fit => Fitness::Unfit,
            None => Fitness::Ready,
            Some(Cause::Draining | Cause::Evacuated) => Fitness::Draining,
            Some(Cause::LostData) => Fitness::Unfit,
            Some(_) => Fitness::Unready,
        };
        let of_names = || {
            let names: Vec<_> = map.all().take(2).map(|member| map.name(member)).collect();
            let digest = ring::digest::digest(&ring::digest::SHA256, names.join(",").as_bytes());
            ClusterId(u128::from_le_bytes(std::array::from_fn(|at| digest.as_ref()[at])))
        };
        let nodes = map.all().flat_map(|member| map.nodes(member));
        Some(Member {
            cluster: replica.control_plane.live.view().map_or_else(of_names, |it| it.table.cluster),
            is_leaderless: topology.is_leaderless(),
            is_partitioned: !map.is_fully_replicated(),
            zone: match map.name(map.own()).split_once('/') {
                Some((zone, _)) => zone.into(),
                None => read(&replica.settings.replication.zone),
            },
            peers: nodes.filter_map(|(host, port)| join(host, *port).parse().ok()).collect(),
            fitness,
            problem: problem.map(|problem| problem.to_string()),
        })
    }
}

/// A node's last report, and how it arrived.
pub(super) struct Heard {
    pub(super) member: Member,
    pub(super) address: PeerAddress,
    /// When it was asked for, on the lease clock.
    pub(super) at_ms: u64,
    pub(super) round_trip_us: u64,
}

struct Known {
    last: Heard,
    /// The link has not failed since that report.
    is_linked: bool,
    /// When the node last reported that its commands work.
    worked_ms: Option<u64>,
}

impl Known {
    fn responds(&self, now_ms: u64) -> bool {
        self.is_linked && now_ms < self.last.at_ms + SILENCE_MS_MAX
    }

    fn can_serve(&self, now_ms: u64) -> bool {
        self.responds(now_ms) && self.last.member.fitness != Fitness::Unfit
    }
}

/// A proxy's knowledge of a leaderless cluster.
#[derive(Default)]
pub(super) struct Members {
    known: SortedMap<NodeId, Known>,
    /// The addresses that the responding nodes list. They outlast an outage.
    peers: SortedSet<PeerAddress>,
}

impl Members {
    pub(super) fn peers(&self) -> impl Iterator<Item = &PeerAddress> {
        self.peers.iter()
    }

    /// The members that have reported, including those that are down.
    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.known.keys().copied()
    }

    pub(super) fn on_report(&mut self, node: NodeId, heard: Heard) {
        let now_ms = heard.at_ms;
        // A seed's name may lead to another node next time, so a listed address is better.
        let has_better_link =
            |it: &Known| it.responds(now_ms) && self.peers.contains(&it.last.address);
        if !self.peers.contains(&heard.address)
            && self.known.get(&node).is_some_and(has_better_link)
        {
            return;
        }
        let before = self.known.get(&node).and_then(|it| it.worked_ms);
        let worked_ms = (heard.member.fitness <= Fitness::Draining).then_some(now_ms).or(before);
        self.known.retain(|_, it| it.last.address != heard.address);
        self.known.insert(node, Known { last: heard, is_linked: true, worked_ms });
    }

    pub(super) fn on_failure(&mut self, address: &PeerAddress) {
        let failed = self.known.values_mut().filter(|it| it.last.address == *address);
        failed.for_each(|it| it.is_linked = false);
    }

    /// Follows the member lists, and publishes the state of the members.
    pub(super) fn update(&mut self, view: &mut ProxyView, now_ms: u64) {
        let serving = || self.known.iter().filter(|(_, it)| it.can_serve(now_ms));
        view.members = serving().map(|(node, _)| *node).collect();
        if !view.members.is_empty() {
            view.is_partitioned = serving().any(|(_, it)| it.last.member.is_partitioned);
            self.peers = serving().flat_map(|(_, it)| it.last.member.peers.clone()).collect();
        }
        self.known.retain(|_, it| it.responds(now_ms) || self.peers.contains(&it.last.address));
        let works = |it: &Known| it.worked_ms.is_some_and(|at_ms| now_ms < at_ms + WORKING_MS);
        view.working = self.known.iter().filter(|(_, it)| works(it)).map(|(id, _)| *id).collect();
        view.addresses = self.known.iter().map(|(id, it)| (*id, it.last.address.clone())).collect();
    }

    /// Prefers the fittest node, then the proxy's zone, then the current choice, then a short round
    /// trip. The proxy's own id breaks ties.
    pub(super) fn choose(
        &self,
        proxy: NodeId,
        zone: &[u8],
        current: Option<NodeId>,
        now_ms: u64,
    ) -> Option<(NodeId, &PeerAddress)> {
        let candidates = self.known.iter().filter(|(_, it)| it.can_serve(now_ms));
        let best = candidates.min_by_key(|(node, Known { last, .. })| {
            let is_far = !zone.is_empty() && last.member.zone != zone;
            let distance = last.round_trip_us / ROUND_TRIP_STEP_US;
            (last.member.fitness, is_far, current != Some(**node), distance, node.0 ^ proxy.0)
        });
        best.map(|(node, it)| (*node, &it.last.address))
    }
}

#[cfg(test)]
mod tests {
    use super::Fitness::{Draining, Ready, Unfit, Unready};
    use super::*;

    fn address(node: u16) -> PeerAddress {
        PeerAddress::Name("db".into(), node)
    }

    /// Nodes 1 to 3 report at `at_ms`. Only node 3 is in zone `east`.
    fn report(members: &mut Members, at_ms: u64, states: &[Fitness]) {
        for (node, &fitness) in (1..).zip(states) {
            let member = Member {
                cluster: ClusterId(1),
                is_leaderless: true,
                is_partitioned: false,
                zone: if node == 3 { b"east".into() } else { Vec::new() },
                peers: (1..=states.len() as u16).map(address).collect(),
                fitness,
                problem: None,
            };
            let heard = Heard { member, address: address(node), at_ms, round_trip_us: 100 };
            members.on_report(NodeId(node.into()), heard);
        }
    }

    #[test]
    fn fitness_outranks_the_zone_and_the_zone_the_current_node() {
        for (states, zone, expected) in [
            ([Ready, Ready, Ready], "", Some(2)),
            ([Ready, Ready, Ready], "east", Some(3)),
            ([Ready, Draining, Unready], "east", Some(1)),
            ([Unready, Unready, Draining], "", Some(3)),
            ([Unready, Unready, Unfit], "east", Some(2)),
            ([Unfit, Unfit, Unfit], "", None),
        ] {
            let mut members = Members::default();
            report(&mut members, 0, &states);
            let chosen = members.choose(NodeId(0), zone.as_bytes(), Some(NodeId(2)), 0);
            assert_eq!(chosen.map(|(node, _)| node.0), expected, "{states:?} from {zone:?}");
        }
    }

    #[test]
    fn a_silent_member_is_left_before_its_commands_are_given_up() {
        let (mut members, mut view) = (Members::default(), ProxyView::default());
        report(&mut members, 0, &[Ready; 3]);
        members.update(&mut view, 0);
        members.update(&mut view, SILENCE_MS_MAX);
        assert_eq!((view.members.len(), view.working.len()), (0, 3));
        members.update(&mut view, WORKING_MS);
        assert_eq!((view.working.len(), members.peers().count()), (0, 3));
        report(&mut members, WORKING_MS, &[Ready; 2]);
        members.update(&mut view, WORKING_MS);
        assert_eq!((members.nodes().count(), members.peers().count()), (2, 2), "3 was removed");
    }
}
