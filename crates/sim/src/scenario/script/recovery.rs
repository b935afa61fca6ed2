//! Old copies of a data directory, and recovery from the loss of a majority.

use trefoil_replica::control::recover::recover_cluster;

use super::Script;

/// Restores n1 from a copy of its disk. The synced indexes are committed twice after the copy is
/// made, because the first entry records an index that the copy still has.
fn restored() -> Script {
    let mut script = Script::new(1);
    let copy = script.cluster.world.machines[1].copy_disk().expect("a healthy disk");
    script.run(21_000);
    script.cluster.checker.promises.restored.insert(script.id(1));
    script.cluster.replace_disk(1, copy);
    script
}

#[test]
fn an_old_copy_is_refused_and_follows_no_leader() {
    let mut script = restored();
    script.wait_for_log(5_000, 1, "is an old copy");
    script.run(2_000);
    assert!(!script.has_logged(1, "this node follows"), "{:#?}", script.logged);
}

#[test]
fn an_old_copy_of_a_voter_makes_no_majority() {
    let mut script = restored();
    script.kill(0);
    assert!(!script.run_until(20_000, |it| it.leader().is_some()), "{:#?}", script.logged);
}

#[test]
fn a_recovered_follower_leads_and_fences_the_old_majority() {
    let mut script = Script::new(1);
    assert_eq!(script.call(0, "SET k v"), "OK");
    script.run(100);
    (0..3).for_each(|host| script.kill(host));
    script.cluster.checker.promises.is_forced = true;
    script.expected_exit = Some("this node is fenced");
    recover_cluster(&script.cluster.world.machines[2].disk, 1, |_| true).expect("a data node");
    (0..3).for_each(|host| script.start(host));
    for old in [0, 1] {
        script.wait_for_log(3_000, old, "was recovered without this node");
    }
    script.wait_for_log(3_000, 2, "this node leads in epoch 1002");
    assert_eq!(script.call(2, "GET k"), "v");
}
