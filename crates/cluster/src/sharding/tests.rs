//! Tests of the slot map, the rebalance plan, shard assignment and the routing table.

use proptest::prelude::*;
use trefoil_clock::{ClusterId, Epoch, NodeId, ShardId, SortedSet};

use super::*;
use crate::state::{
    Addresses, Command, ControlState, FIRST_SHARD, KeyspacePolicy, Location, Member, MemberKind,
    Migration, RevokeReason, ShardCommand, SlotSet,
};

fn member(node: u128) -> Member {
    let addresses = Addresses {
        peers: format!("127.0.0.1:{}", 9_000 + node).parse().expect("an address"),
        client_host: "127.0.0.1".into(),
        client_port: 1,
        client_tls_port: 0,
    };
    let (kind, location) = (MemberKind::Data, Location::default());
    Member { node: NodeId(node), generation: 1, kind, addresses, location }
}

fn change(state: &mut ControlState, command: ShardCommand) {
    state.apply(&Command::Shards(command)).expect("the command is valid");
    state.validate();
}

/// Adds a shard whose only node has the shard's number.
fn add_shard(state: &mut ControlState) {
    let shard = ShardId(state.sharding.last_shard + 1);
    change(state, ShardCommand::Add { shard, size: 1 });
    state.apply(&Command::JoinShard(member(shard.0.into()), shard)).expect("the shard exists");
}

pub(crate) fn cluster(shards: u32) -> ControlState {
    let mut state = ControlState::new(ClusterId(1));
    let (shard, policy) = (FIRST_SHARD, KeyspacePolicy::alone());
    let found = Command::Found { member: member(0), shard, epoch: Epoch(1), policy };
    state.apply(&found).expect("an empty state accepts Found");
    (1..shards).for_each(|_| add_shard(&mut state));
    state
}

fn begin(state: &mut ControlState) -> Migration {
    change(state, ShardCommand::StartRebalance);
    change(state, next_step(state).expect("slots have to move"));
    state.sharding.migration.clone().expect("a migration has begun")
}

/// Runs a rebalance to its end, and returns the number of groups that moved.
fn rebalance(state: &mut ControlState) -> usize {
    change(state, ShardCommand::StartRebalance);
    let mut moved = 0;
    while let Some(step) = next_step(state) {
        change(state, step);
        if let Some(migration) = state.sharding.migration.clone() {
            moved += migration.groups.len();
            change(state, ShardCommand::Commit(migration.id));
        }
    }
    assert_eq!(state.sharding.rebalance, None);
    moved
}

#[test]
fn three_shards_get_contiguous_thirds() {
    let mut state = cluster(3);
    rebalance(&mut state);
    let slots = [0, 1, 2].map(|shard| state.sharding.slots_of(ShardId(shard)).to_string());
    assert_eq!(slots, ["0-5471", "5472-10927", "10928-16383"]);
}

#[test]
fn a_revocation_aborts_the_migration_and_a_late_commit_is_refused() {
    for shard in [ShardId(0), ShardId(1)] {
        let mut state = cluster(2);
        let migration = begin(&mut state);
        let revoke = Command::Revoke { shard, epoch: Epoch(1), reason: RevokeReason::Silent };
        state.apply(&revoke).expect("the epoch is current");
        assert!(state.apply(&Command::Shards(ShardCommand::Commit(migration.id))).is_err());
        assert_eq!(state.sharding.slots_of(FIRST_SHARD), SlotSet::ALL);
    }
}

#[test]
fn a_freeze_lasts_until_the_outcome_is_applied() {
    let mut state = cluster(2);
    let migration = begin(&mut state);
    let slot = migration.groups.start * 16;
    let table = SlotTable::new(&state, FIRST_SHARD, None).expect("the cluster is sharded");
    assert_eq!(table.access(slot), Access::Serve);
    let frozen = table.enter(migration.id, Phase::Frozen);
    let access = |state: &ControlState| {
        SlotTable::new(state, FIRST_SHARD, frozen.as_ref())
            .expect("the cluster is sharded")
            .access(slot)
    };
    change(&mut state, ShardCommand::SetThrottle(1));
    assert_eq!(access(&state), Access::Hold);
    let mut aborted = state.clone();
    change(&mut aborted, ShardCommand::Abort(migration.id, String::new()));
    begin(&mut aborted);
    assert_eq!(access(&aborted), Access::Serve);
    change(&mut state, ShardCommand::Commit(migration.id));
    assert_eq!(access(&state), Access::Moved(ShardId(1)));
}

#[test]
fn the_nodes_of_a_shard_are_in_different_zones() {
    for (size, order) in [(3, "abcabcabc"), (3, "aaabbbccc"), (3, "aabcbccab"), (2, "abcabc")] {
        let mut state = cluster(3);
        state.sharding.shard_size = size;
        let mut residents = Vec::new();
        for zone in order.split_inclusive(|_| true) {
            let shard = choose_shard(&state.sharding, &residents, zone).expect("there are shards");
            residents.push(Resident { shard, zone });
        }
        for shard in state.sharding.shards.keys() {
            let own = residents.iter().filter(|resident| resident.shard == *shard);
            let zones: SortedSet<&str> = own.map(|resident| resident.zone).collect();
            assert_eq!(zones.len(), usize::from(size), "{order}: {residents:?}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_rebalance_evens_the_shards_out_and_moves_no_more_than_planned(
        changes in proptest::collection::vec((0..4_usize, any::<Option<u8>>()), 1..6),
    ) {
        let mut state = cluster(2);
        for (added, removed) in changes {
            (0..added).for_each(|_| add_shard(&mut state));
            let shards: Vec<ShardId> = state.sharding.shards.keys().copied().collect();
            if let Some(nth) = removed.filter(|_| shards.len() > 1) {
                change(&mut state, ShardCommand::Drain(shards[usize::from(nth) % shards.len()]));
            }
            let planned: usize = plan(&state.sharding).iter().map(|it| it.groups.len()).sum();
            prop_assert_eq!(rebalance(&mut state), planned);
            let sharding = &state.sharding;
            let sizes = || sharding.shards.keys().map(|it| sharding.slots_of(*it).slot_count());
            prop_assert!(sizes().max() <= sizes().min().map(|least| least + 16));
        }
    }
}
