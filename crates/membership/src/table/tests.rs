//! Examples of membership changes, and helpers for the simulations.

mod simulation;

use std::net::SocketAddr;

use super::*;
use crate::Message;

pub(crate) fn candidate(number: u16, name: &str) -> Candidate {
    let peer = SocketAddr::from(([127, 0, 0, 1], 1_000 + number)).into();
    let endpoints = Endpoints { peer, client: format!("host:{number}") };
    Candidate { node: NodeId(number.into()), name: name.to_owned(), endpoints }
}

/// Applies a command and completes all of its rounds.
fn complete(table: &mut Table, command: &Command) {
    *table = table.after(command).expect("a valid command");
    while let Some(Round { step, waiting, .. }) = table.round.clone() {
        let node = *waiting.first().expect("a round waits for a node");
        *table = table.after(&Command::Done { node, step }).expect("a report");
    }
}

fn cluster(mode: Mode, n: Option<u8>, names: &[&str]) -> Table {
    let mut table = Table::found(ClusterId(1), mode, n, &candidate(0, names[0])).expect("a name");
    for (number, name) in (0..).zip(names).skip(1) {
        complete(&mut table, &Command::Join(candidate(number, name)));
    }
    table
}

fn replicas(table: &Table) -> Vec<SortedSet<ReplicaId>> {
    let replicas = table.placement.iter().flat_map(|placement| &placement.replicas);
    replicas.map(|replicas| replicas.iter().copied().collect()).collect()
}

#[test]
fn a_new_node_takes_its_share_and_nothing_else_moves() {
    let mut table = cluster(Mode::Leaderless, Some(3), &["a", "b", "c"]);
    for id in 3..9 {
        let before = replicas(&table);
        complete(&mut table, &Command::Join(candidate(id.into(), &format!("n{id}"))));
        let after = replicas(&table);
        let added: Vec<_> = after.iter().zip(&before).flat_map(|(new, old)| new - old).collect();
        assert_eq!(added, vec![id; 96 / usize::from(id + 1)]);
    }
}

#[test]
fn replicas_are_spread_over_zones() {
    let table = cluster(Mode::Leaderless, Some(3), &["x/a", "x/b", "y/a", "y/b", "z/a", "z/b"]);
    for replicas in replicas(&table) {
        assert_eq!(replicas.iter().map(|id| id / 2).collect::<Vec<_>>(), [0, 1, 2]);
    }
}

#[test]
fn a_replacement_gets_the_name_and_shards_of_the_dead_node_but_a_new_id() {
    let mut table = cluster(Mode::Leaderless, Some(3), &["a", "b", "c", "d"]);
    let (before, join) = (replicas(&table), Command::Join(candidate(9, "c")));
    assert_eq!(table.after(&join), Err(Refusal::Taken("c".into())));
    complete(&mut table, &Command::Replace(2));
    complete(&mut table, &join);
    for (old, new) in before.iter().zip(replicas(&table)) {
        assert_eq!(new, old.iter().map(|&id| if id == 2 { 4 } else { id }).collect());
    }
    assert_eq!(table.after(&Command::Join(candidate(2, "e"))), Err(Refusal::Removed));
}

#[test]
fn a_further_node_of_a_region_uses_no_id() {
    let mut table = cluster(Mode::MultiLeader, None, &["us", "eu", "eu"]);
    assert_eq!((table.members.len(), table.nodes().count()), (2, 3));
    assert_eq!(table.find("host:2"), Ok(Target::Node(NodeId(2))));
    assert_eq!(table.find("host:0"), Ok(Target::Member(0)));
    assert_eq!(table.after(&Command::SetN(2)), Err(Refusal::NotSharded));
    complete(&mut table, &Command::Drain(1));
    assert_eq!(table.after(&Command::Drain(0)), Err(Refusal::Last));
    assert_eq!(table.after(&Command::Evict(Target::Member(0))), Err(Refusal::Last));
}

#[test]
fn ids_run_out_after_256_members() {
    let mut table = cluster(Mode::MultiLeader, None, &["us"]);
    for id in 1..=ReplicaId::MAX {
        complete(&mut table, &Command::Join(candidate(id.into(), "eu")));
        complete(&mut table, &Command::Replace(id));
    }
    assert_eq!(table.after(&Command::Join(candidate(999, "eu"))), Err(Refusal::OutOfIds));
}

#[test]
fn a_table_whose_previous_placement_names_an_unknown_member_is_rejected() {
    let mut table = cluster(Mode::Leaderless, Some(2), &["a", "b", "c"]);
    assert!(table.is_valid());
    table.placement.as_mut().expect("keys are sharded").previous[0] = vec![200];
    assert_eq!(Message::decode(&Message::Table(table.into()).encode()), None);
}

#[test]
fn a_table_with_an_impossible_round_is_rejected() {
    let table = cluster(Mode::Leaderless, None, &["a", "b"]);
    let table = table.after(&Command::Drain(1)).expect("a valid command");
    let round = table.round.clone().expect("a drain starts a round");
    assert!(table.is_valid());
    for round in [
        Round { waiting: SortedSet::new(), ..round.clone() },
        Round { waiting: [NodeId(9)].into(), ..round.clone() },
        Round { step: table.version.revision, ..round },
    ] {
        assert!(!Table { round: Some(round), ..table.clone() }.is_valid());
    }
}

#[test]
fn the_last_active_member_is_not_drained() {
    let mut table = cluster(Mode::Leaderless, Some(2), &["a", "b"]);
    table.members[1].state = State::Leaving;
    assert_eq!(table.after(&Command::Drain(0)), Err(Refusal::Last));
}

#[test]
#[should_panic(expected = "one membership change runs at a time")]
fn a_change_does_not_start_during_a_round() {
    let table = cluster(Mode::Leaderless, Some(2), &["a", "b"]);
    table.after(&Command::Drain(1)).expect("a valid command").start_change();
}
