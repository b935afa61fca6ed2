//! Tests of each command's effect and preconditions.

use trefoil_clock::{ClusterId, Epoch, NodeId, ShardId, SortedSet};
use trefoil_replication::single_leader::Acks;

use crate::raft::Index;
use crate::state::{
    Addresses, Command, ControlState, DEFAULT_KEYSPACE, Directive, Granted, KeyspacePolicy,
    Location, Member, MemberKind, PolicyOrigin, Refusal, RevokeReason,
};

const SHARD: ShardId = ShardId(0);

fn member(node: u128) -> Member {
    Member {
        node: NodeId(node),
        generation: 1,
        kind: MemberKind::Data,
        addresses: Addresses {
            peers: ([127, 0, 0, 1], 7_000 + node as u16).into(),
            client_host: "127.0.0.1".into(),
            client_port: 6_000 + node as u16,
            client_tls_port: 0,
        },
        location: Location::default(),
    }
}

/// Node 1 leads in epoch 4; 2 and 3 have joined.
fn three() -> ControlState {
    let mut state = ControlState::new(ClusterId(9));
    let policy = KeyspacePolicy::alone();
    let found = Command::Found { member: member(1), shard: SHARD, epoch: Epoch(4), policy };
    state.apply(&found).expect("a new cluster can be founded");
    assert_eq!(state.apply(&found), Err(Refusal::Founded));
    for node in [2, 3] {
        state.apply(&Command::Join(member(node))).expect("the cluster has room for the node");
    }
    state.validate();
    state
}

fn electable(nodes: &[u128], acks: Acks, epoch: u64) -> Command {
    change(nodes, acks, epoch, 1)
}

fn change(nodes: &[u128], acks: Acks, epoch: u64, version: u64) -> Command {
    let electable = nodes.iter().copied().map(NodeId).collect();
    let epoch = Epoch(epoch);
    Command::Electable { shard: SHARD, epoch, generation: 1, version, electable, acks }
}

fn revoke(epoch: u64) -> Command {
    Command::Revoke { shard: SHARD, epoch: Epoch(epoch), reason: RevokeReason::Silent }
}

fn grant(epoch: u64, leader: u128) -> Command {
    Command::Grant { shard: SHARD, epoch: Epoch(epoch), leader: NodeId(leader), generation: 1 }
}

#[test]
fn a_founder_starts_epochs_by_itself_until_a_node_joins() {
    let mut state = ControlState::new(ClusterId(9));
    let policy = KeyspacePolicy::alone();
    let found = Command::Found { member: member(1), shard: SHARD, epoch: Epoch(1), policy };
    state.apply(&found).expect("a new cluster can be founded");
    let advance = |epoch| Command::Advance { shard: SHARD, epoch: Epoch(epoch) };
    assert_eq!(state.apply(&advance(3)), Ok(()));
    assert!(state.apply(&advance(2)).is_err());
    state.apply(&Command::Join(member(2))).expect("the cluster has room for the node");
    assert_eq!(state.apply(&advance(5)), Err(Refusal::Managed));
    assert_eq!(state.shards[&SHARD].epoch, Epoch(3));
}

#[test]
fn an_epoch_is_granted_only_after_the_one_before_it_was_revoked() {
    let mut state = three();
    state.apply(&electable(&[1, 2], Acks::SemiSync(1), 4)).expect("the leader may change the set");
    assert_eq!(state.apply(&grant(5, 2)), Err(Refusal::NotRevoked(Epoch(4))));
    assert_eq!(state.apply(&revoke(4)), Ok(()));
    assert_eq!(state.apply(&revoke(4)), Err(Refusal::Revoked(Epoch(4))));
    assert_eq!(state.apply(&grant(5, 3)), Err(Refusal::NotElectable(NodeId(3))));
    assert!(state.apply(&grant(6, 2)).is_err());
    assert_eq!(state.apply(&grant(5, 2)), Ok(()));
    assert!(state.apply(&grant(5, 1)).is_err(), "an epoch has one leader");
    let shard = &state.shards[&SHARD];
    assert_eq!((shard.epoch, shard.leader, shard.granted), (Epoch(5), NodeId(2), Granted::Yes));
    assert_eq!(shard.electable, SortedSet::from([NodeId(1), NodeId(2)]));
    state.validate();
}

#[test]
fn only_the_leader_of_the_current_epoch_sets_the_electable_set() {
    let mut state = three();
    assert!(state.apply(&electable(&[1, 2], Acks::Sync, 3)).is_err());
    let without_leader = electable(&[2, 3], Acks::Sync, 4);
    assert_eq!(state.apply(&without_leader), Err(Refusal::BadElectable(NodeId(1))));
    let stranger = electable(&[1, 7], Acks::Sync, 4);
    assert_eq!(state.apply(&stranger), Err(Refusal::BadElectable(NodeId(7))));
    state.apply(&revoke(4)).expect("the epoch is granted");
    assert_eq!(state.apply(&electable(&[1, 2], Acks::Sync, 4)), Err(Refusal::Revoked(Epoch(4))));
}

#[test]
fn a_duplicate_change_of_the_electable_set_undoes_nothing() {
    let mut state = three();
    let (wide, narrow) = (&[1, 2, 3][..], &[1, 2][..]);
    assert_eq!(state.apply(&change(wide, Acks::Sync, 4, 1)), Ok(()));
    assert_eq!(state.apply(&change(narrow, Acks::Sync, 4, 2)), Ok(()));
    let again = state.apply(&change(wide, Acks::Sync, 4, 1));
    assert_eq!(again, Err(Refusal::OldVersion { given: 1, present: 2 }));
    state.apply(&Command::Join(Member { generation: 2, ..member(1) })).expect("it started again");
    assert!(state.apply(&change(wide, Acks::Sync, 4, 3)).is_err(), "its earlier start asked");
    assert_eq!(state.shards[&SHARD].electable.len(), 2);
}

#[test]
fn the_number_of_voters_is_odd() {
    let mut state = three();
    assert_eq!(state.apply(&Command::SetVoters(4)), Err(Refusal::BadVoters(4)));
    assert_eq!(state.apply(&Command::SetVoters(5)), Ok(()));
    assert_eq!(state.voters, 5);
}

#[test]
fn an_electable_member_cannot_leave() {
    let mut state = three();
    assert_eq!(state.apply(&Command::Leave(NodeId(1))), Err(Refusal::StillElectable(NodeId(1))));
    assert_eq!(state.apply(&Command::Leave(NodeId(3))), Ok(()));
    assert_eq!(state.apply(&Command::Leave(NodeId(3))), Err(Refusal::NoMember(NodeId(3))));
}

#[test]
fn an_older_start_of_a_node_changes_nothing() {
    let mut state = three();
    state.apply(&Command::Join(Member { generation: 5, ..member(2) })).expect("it started again");
    assert!(state.apply(&Command::Join(member(2))).is_err());
    assert_eq!(state.members[&NodeId(2)].generation, 5);
}

#[test]
fn an_epoch_belongs_to_one_start_of_its_leader() {
    let mut state = three();
    state
        .apply(&electable(&[1, 2, 3], Acks::SemiSync(1), 4))
        .expect("the leader may change the set");
    state.apply(&revoke(4)).expect("the epoch is granted");
    state.apply(&Command::Join(Member { generation: 2, ..member(2) })).expect("it started again");
    let (node, given, present) = (NodeId(2), 1, 2);
    let refusal = Refusal::OldGeneration { node, given, present };
    assert_eq!(state.apply(&grant(5, 2)), Err(refusal), "it may have less than it had then");
    state.apply(&grant(5, 3)).expect("node 3 is unchanged");
    state.apply(&Command::Join(Member { generation: 2, ..member(3) })).expect("it started again");
    assert_eq!(state.directive(SHARD, NodeId(3)), Directive::Decline { epoch: Epoch(5) });
}

#[test]
fn a_directive_follows_from_the_state() {
    let mut state = three();
    state.apply(&electable(&[1, 2], Acks::SemiSync(1), 4)).expect("the leader may change the set");
    let leads = Directive::Lead {
        epoch: Epoch(4),
        members: SortedSet::from([NodeId(2)]),
        acks: Acks::SemiSync(1),
    };
    assert_eq!(state.directive(SHARD, NodeId(1)), leads);
    let follows =
        Directive::Follow { epoch: Epoch(4), leader: NodeId(1), addresses: member(1).addresses };
    assert_eq!(state.directive(SHARD, NodeId(3)), follows);
    assert_eq!(state.directive(SHARD, NodeId(8)), Directive::Nothing);
    state.apply(&revoke(4)).expect("the epoch is granted");
    for node in 1..=3 {
        assert_eq!(state.directive(SHARD, NodeId(node)), Directive::Fence { epoch: Epoch(4) });
    }
}

#[test]
fn a_command_round_trips_through_its_encoding() {
    for command in [electable(&[1, 2], Acks::SemiSync(2), 7), revoke(1), grant(2, 3)] {
        assert_eq!(Command::decode(&command.encode()), Ok(command));
    }
    assert!(Command::decode(&[255, 1, 2]).is_err());
}

#[test]
fn a_third_member_makes_the_default_policy_semi_sync() {
    let acks = |state: &ControlState| state.keyspaces[DEFAULT_KEYSPACE].acks.acks;
    assert_eq!(acks(&three()), Acks::SemiSync(1));
    let mut state = ControlState::new(ClusterId(9));
    let policy = KeyspacePolicy { origin: PolicyOrigin::Chosen, ..KeyspacePolicy::alone() };
    let found = Command::Found { member: member(1), shard: SHARD, epoch: Epoch(4), policy };
    let witness = Member { kind: MemberKind::Witness, ..member(2) };
    for command in [found, Command::Join(witness), Command::Join(member(3))] {
        state.apply(&command).expect("the cluster has room for the node");
    }
    assert_eq!(acks(&state), Acks::Async, "a witness holds no data");
    state.apply(&Command::Join(member(4))).expect("the cluster has room for the node");
    assert_eq!(acks(&state), Acks::Async, "an explicit policy is kept");
    let mut state = three();
    let keyspace = DEFAULT_KEYSPACE.to_owned();
    let policy = KeyspacePolicy::alone();
    state.apply(&Command::SetPolicy { keyspace, policy }).expect("the keyspace exists");
    state.apply(&Command::Join(member(4))).expect("the cluster has room for the node");
    assert_eq!(acks(&state), Acks::Async, "set by hand it stays");
}

#[test]
fn a_synced_index_is_kept_until_the_member_is_removed() {
    let mut state = three();
    let held = |upto, nodes: &[u128]| Command::Synced {
        upto: Index(upto),
        nodes: nodes.iter().copied().map(NodeId).collect(),
    };
    state.apply(&held(20, &[2, 3, 9])).expect("always");
    state.apply(&held(10, &[3])).expect("always");
    state.validate();
    assert_eq!(state.synced.get(&NodeId(3)), Some(&Index(20)), "it had more before");
    let again = Member { generation: 2, ..member(3) };
    state.apply(&Command::Join(again)).expect("it has started again");
    assert_eq!(state.synced.get(&NodeId(3)), Some(&Index(20)), "a restart keeps the index");
    state.apply(&Command::Leave(NodeId(3))).expect("the node is not electable");
    assert_eq!(state.synced.keys().collect::<Vec<_>>(), [&NodeId(2)], "9 is no member");
    state.validate();
}
