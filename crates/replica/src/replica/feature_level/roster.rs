//! Collects the members that a node knows of, from all the places that define membership.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::SeqCst;

use trefoil_clock::SortedSet;
use trefoil_cluster::feature_level::{Member, Relation, Role, Roster};
use trefoil_wire::address::join;

use crate::replica::Replica;
use crate::topology::Group;

pub(super) fn roster(replica: &Replica) -> Roster {
    // The role comes first: a node publishes its members before it is ready to lead.
    let mut roster = Roster { role: role(replica), ..Roster::default() };
    let (replication, control) = (&replica.replication, &replica.control_plane);
    let (map, group) = (replica.members(), replica.topology().group);
    let own = Member::Node(replication.identity().node);
    // The first relation of a member counts.
    let mut add = |member: Member, relation: Relation, address: String| {
        if member != own {
            roster.members.entry(member).or_insert((relation, address));
        }
    };
    for member in control.view().iter().flat_map(|view| view.state.members.values()) {
        let address = join(&member.addresses.client_host, member.addresses.client_port);
        add(Member::Node(member.node), Relation::Group, address);
    }
    if let Some(view) = control.live.view() {
        for (node, endpoints) in view.table.live().flat_map(|(_, member)| &member.nodes) {
            add(Member::Node(*node), Relation::Remote, endpoints.client.clone());
        }
    } else {
        for other in map.others() {
            add(Member::Region(map.name(other).into()), Relation::Remote, String::new());
        }
    }
    if let Some(leader) = replication.leader().filter(|_| group != Group::Managed)
        && let Some(node) = leader.node
    {
        add(Member::Node(node), Relation::Group, join(&leader.host, leader.port));
    }
    let followers = replication.followers();
    let address_of = |node| {
        let row = followers.iter().find(|row| row.node == node)?;
        Some(SocketAddr::new(row.ip?, row.port).to_string())
    };
    for row in followers.iter().filter(|row| row.state.is_attached()) {
        add(Member::Node(row.node), Relation::Follower, address_of(row.node).unwrap_or_default());
    }
    if group == Group::Standalone {
        for node in replication.members() {
            let address = address_of(node).unwrap_or_default();
            add(Member::Node(node), Relation::DetachedFollower, address);
        }
    }
    roster.region = map.name(map.own()).into();
    roster
}

pub(super) fn role(replica: &Replica) -> Role {
    let (replication, control) = (&replica.replication, &replica.control_plane);
    let is_managed = replica.topology().is_managed();
    let (view, is_leaving) = (control.view(), &replica.feature_level.is_leaving);
    if view.as_ref().is_some_and(|view| view.state.is_managed()) {
        is_leaving.store(false, SeqCst);
    }
    let knows_members = !is_leaving.load(SeqCst) && (view.is_some() || !is_managed);
    let knows_table = !replica.members().is_live() || control.live.view().is_some();
    if replication.is_leading() && replication.is_ready() && knows_members && knows_table {
        return Role::Leader;
    }
    let leader = replication.leader().and_then(|leader| leader.node);
    leader.filter(|_| !is_managed).map_or(Role::Other, Role::ManualFollower)
}

pub(super) fn peer_addresses(replica: &Replica) -> Vec<String> {
    let (own, control) = (replica.replication.identity().node, &replica.control_plane);
    let mut addresses = SortedSet::new();
    if let Some(view) = control.view() {
        let others = view.state.members.values().filter(|member| member.node != own);
        addresses.extend(others.map(|member| member.addresses.peers.to_string()));
    }
    let map = replica.members();
    let nodes = map.others().flat_map(|other| map.nodes(other));
    addresses.extend(nodes.map(|(host, port)| join(host, *port)));
    addresses.into_iter().collect()
}
