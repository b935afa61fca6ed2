//! A slot move that follows a failover in its source.

use trefoil_clock::ShardId;

use super::Script;
use crate::scenario::Topology;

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
        node.control_plane.view().expect("it is a member")
    };
    let owned = |script: &Script| {
        let node = script.cluster.world.machines[0].node().expect("it runs");
        node.sharding.table().expect("it is sharded").owned.slot_count()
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
