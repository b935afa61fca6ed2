//! Builds the first member table from the nodes that bootstrap a cluster together.
//!
//! A node that joins must copy its shards, which takes seconds even if they are empty. Nodes that
//! bootstrap together are all empty, and none has run yet, so they are active and store their
//! shards from the start. A node that is left out here simply joins afterwards.

use trefoil_clock::{NodeId, SortedMap, SortedSet};
use trefoil_cluster::state::PeerAddress;

use crate::message::JoinRequest;
use crate::table::Table;

/// The join requests that a node has received before any cluster exists.
#[derive(Default, Debug)]
pub struct Founding {
    requests: SortedMap<NodeId, JoinRequest>,
}

impl Founding {
    /// Records the request of an authenticated node.
    pub fn on_request(&mut self, from: NodeId, request: JoinRequest) {
        if request.candidate.node == from {
            self.requests.insert(from, request);
        }
    }

    /// Whether all of `nodes` but `founder` have sent a request.
    #[must_use]
    pub fn has_all(&self, nodes: &SortedSet<NodeId>, founder: NodeId) -> bool {
        nodes.iter().all(|node| *node == founder || self.requests.contains_key(node))
    }

    /// Adds the bootstrapping `nodes` that asked for its mode to a table from [`Table::found`].
    /// Replica ids follow the order of `seeds`, and then of the names.
    #[must_use]
    pub fn extend(&self, table: Table, nodes: &SortedSet<NodeId>, seeds: &[PeerAddress]) -> Table {
        let position = |peer: &PeerAddress| seeds.iter().position(|seed| seed == peer);
        let requests = nodes.iter().filter_map(|node| self.requests.get(node));
        let mut others: Vec<_> = requests
            .filter(|request| request.mode == Some(table.mode))
            .map(|request| request.candidate_in(table.mode))
            .collect();
        others.sort_by_key(|it| position(&it.endpoints.peer));
        table.with_initial_members(&others, |member| {
            (member.nodes.values().find_map(|at| position(&at.peer)), member.name.clone())
        })
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::ClusterId;
    use trefoil_cluster::state::NodeName;

    use super::*;
    use crate::table::tests::candidate;
    use crate::table::{Command, Mode, State};

    /// Node `founder` bootstraps with all nodes but the last, which only asks to join.
    fn bootstrap(mode: Mode, n: Option<u8>, names: &[&str], founder: usize) -> Table {
        let all: Vec<_> = (0..).zip(names).map(|(number, name)| candidate(number, name)).collect();
        let initial = &all[..all.len() - 1];
        let nodes = initial.iter().map(|it| it.node).collect();
        let mut founding = Founding::default();
        assert!(!founding.has_all(&nodes, all[founder].node));
        for candidate in all.iter().filter(|it| **it != all[founder]).cloned() {
            let (node, zone) = (candidate.node, String::new());
            let request = JoinRequest { candidate, zone, is_named: true, mode: Some(mode) };
            founding.on_request(node, request);
        }
        assert!(founding.has_all(&nodes, all[founder].node));
        let seeds: Vec<_> = initial.iter().map(|it| it.endpoints.peer.clone()).collect();
        let table = Table::found(ClusterId(1), mode, n, &all[founder]).expect("a valid name");
        let table = founding.extend(table, &nodes, &seeds);
        assert!(table.is_valid() && table.round.is_none());
        assert!(table.members.iter().all(|member| member.state == State::Active));
        table
    }

    #[test]
    fn only_names_leave_a_table_as_it_was_founded() {
        let name = |table: Table, number| {
            let name = NodeName { text: format!("host-{number}"), is_configured: false };
            table.after(&Command::Name(candidate(number, "any").node, name)).expect("a valid name")
        };
        let founded = bootstrap(Mode::Leaderless, Some(2), &["a", "b", "c", "late"], 0);
        let named = (0..2).fold(founded, name);
        assert!(named.version.revision == 3 && named.is_as_founded());
        for change in [Command::Join(candidate(3, "late")), Command::SetN(3)] {
            let changed = named.after(&change).expect("a valid change");
            assert!(!changed.is_as_founded() && !(2..4).fold(changed, name).is_as_founded());
        }
    }

    #[test]
    fn initial_members_get_equal_shares_in_different_zones() {
        let names = ["z/a", "z/b", "y/a", "y/b", "x/a", "x/b", "late"];
        let table = bootstrap(Mode::Leaderless, Some(3), &names, 4);
        assert_eq!(table.members.iter().map(|it| &it.name).collect::<Vec<_>>(), names[..6]);
        let placement = table.placement.expect("keys are sharded");
        assert_eq!(placement.quorum_n, 3);
        assert_eq!((0..6).map(|id| placement.load(id)).collect::<Vec<_>>(), [16; 6]);
        for replicas in &placement.replicas {
            assert_eq!(replicas.iter().map(|id| id / 2).collect::<SortedSet<_>>().len(), 3);
        }
    }

    #[test]
    fn a_region_starts_with_one_node_and_an_invalid_name_is_left_out() {
        let table = bootstrap(Mode::MultiLeader, None, &["us", "eu", "us", "eu", "?", "late"], 2);
        let members: Vec<_> = table.members.iter().map(|it| (&*it.name, it.first_node.0)).collect();
        assert_eq!(members, [("eu", 1), ("us", 2)]);
        assert_eq!(table.nodes().count(), 2);
    }
}
