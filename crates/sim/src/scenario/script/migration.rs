//! Slot moves that meet a failover in their source or target.

use trefoil_clock::ShardId;
use trefoil_clock::defect::{Defect, plant};

use super::Script;
use crate::scenario::Topology;
use crate::scenario::nemesis::strand_until;
use crate::world::MS;

const TARGET: ShardId = ShardId(0);
const SOURCE: ShardId = ShardId(1);

#[test]
fn slots_stay_while_a_leader_of_an_older_epoch_could_be_elected() {
    let mut script = Script::forwarding(Topology::Sharded, 1);
    assert_eq!(script.call(0, "KEYSPACE ALTER default acks async"), "OK");
    script.run(3_000);
    let former = script.cluster.leader_of(SOURCE).expect("the cluster has formed");
    let former_id = script.id(former);
    let view = |script: &Script| {
        let node = script.cluster.world.machines[0].node().expect("it runs");
        node.replica.control_plane.view().expect("it is a member")
    };
    let owned = |script: &Script| {
        let node = script.cluster.world.machines[0].node().expect("it runs");
        node.replica.sharding.table().expect("it is sharded").owned.slot_count()
    };
    let before = owned(&script);

    script.kill(former);
    script.wait(5_000, |it| it.cluster.leader_of(SOURCE).is_some());
    assert_eq!(script.call(0, "CLUSTER REMOVE-SHARD 1"), "OK");
    let is_electable = |it: &Script| view(it).state.shards[&SOURCE].electable.contains(&former_id);
    assert!(is_electable(&script));
    script.wait(20_000, |it| owned(it) > before);
    assert!(!is_electable(&script));
}

/// The target's leader imports slots that its followers do not receive, and is then lost.
fn import_on_a_stranded_leader(defect: Option<Defect>) {
    let mut script = Script::forwarding(Topology::Sharded, 1);
    assert_eq!(script.call(0, "KEYSPACE ALTER default acks async"), "OK");
    let keys = || (0..40).map(|number| format!("key{number}"));
    keys().for_each(|key| assert_eq!(script.call(0, &format!("SET {key} kept")), "OK"));
    script.run(3_000);
    plant(defect);
    let former = script.cluster.leader_of(TARGET).expect("the cluster has formed");
    let until = script.cluster.world.now + 3_000 * MS;
    strand_until(&mut script.cluster, former, until);
    assert_eq!(script.call(0, "CLUSTER REMOVE-SHARD 1"), "OK");
    script.run(1_500);
    script.kill(former);
    let successor = script.wait_for_successor(10_000, former);
    script.wait(30_000, |it| {
        let view = it.cluster.checker.agreed.newest().expect("the cluster has formed");
        !view.state.sharding.shards.contains_key(&SOURCE)
    });
    for key in keys() {
        assert_eq!(script.call(successor, &format!("GET {key}")), "kept", "a moved key is lost");
    }
}

#[test]
fn moved_keys_survive_a_failover_in_the_target() {
    import_on_a_stranded_leader(None);
}

#[test]
#[should_panic(expected = "a moved key is lost")]
fn detects_an_import_that_is_not_replicated() {
    import_on_a_stranded_leader(Some(Defect::ImportUnreplicated));
}
