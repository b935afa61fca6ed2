//! Node 0 returns from a copy of its disk on which it was the only voter.

use super::*;

impl Cluster {
    fn restart(&mut self, slot: usize) {
        self.nodes[slot] = self.boot(slot, self.nodes[slot].disk.clone());
    }

    fn commit(&mut self, slot: usize, entries: usize) {
        (0..entries).for_each(|_| _ = self.propose(slot).expect("the node leads"));
        self.run(300);
    }
}

/// The cluster goes on for two terms and moves the votes to `voters`. The copy then commits
/// `entries` entries, while it is cut off.
fn restored(seed: u64, voters: &[usize], entries: usize) -> Cluster {
    println!("seed {seed}, voters {voters:?}, {entries} entries");
    let mut cluster = Cluster::of(4, seed);
    cluster.set_voters(0, &[0]).expect("all nodes run");
    cluster.run(500);
    let copy = cluster.nodes[0].disk.clone();
    for _ in 0..2 {
        cluster.restart(0);
        cluster.run(500);
        cluster.commit(0, 3);
    }
    if voters != [0] {
        cluster.set_voters(0, voters).expect("all nodes run");
        cluster.run(3_000);
    }
    (cluster.is_forked, cluster.isolated) = (true, [0].into());
    cluster.nodes[0] = cluster.boot(0, copy);
    cluster.run(500);
    cluster.commit(0, entries);
    cluster
}

#[test]
fn two_sole_voters_keep_their_logs_whichever_is_elected_first() {
    for seed in 0..12 {
        let mut cluster = restored(seed, &[1], [0, 30][seed as usize % 2]);
        let before = [0, 1].map(|slot| cluster.nodes[slot].disk.entries.clone());
        cluster.isolated.clear();
        cluster.sync_rate = 0.2;
        cluster.restart(1);
        cluster.run(5_000);
        for (node, before) in cluster.nodes.iter().zip(before) {
            assert!(node.disk.entries.starts_with(&before), "{:?}", node.raft);
            assert!(node.raft.is_sole_voter(), "{:?}", node.raft);
        }
        assert!(cluster.nodes.iter().any(|node| node.raft.rival(cluster.now_ms).is_some()));
    }
}

#[test]
fn members_ignore_a_leader_that_lacks_their_committed_entries() {
    for (seed, voters) in [&[0][..], &[1], &[1, 2, 3]].into_iter().enumerate() {
        for entries in [0, 5, 30] {
            let mut cluster = restored(seed as u64, voters, entries);
            let before = cluster.nodes[3].disk.entries.clone();
            cluster.isolated.clear();
            cluster.run(5_000);
            let member = &cluster.nodes[3];
            assert!(member.disk.entries.starts_with(&before), "{:?}", member.raft);
            assert_eq!(member.raft.rival(cluster.now_ms), Some(id(0)));
            cluster.isolated.insert(0);
            cluster.run(5_000);
            assert!(cluster.nodes.iter().all(|node| node.raft.rival(cluster.now_ms).is_none()));
            if let Some(leader) = (1..4).find(|&slot| cluster.nodes[slot].raft.is_ready()) {
                cluster.commit(leader, 1);
                assert_eq!(cluster.nodes[3].raft.last(), cluster.nodes[leader].raft.committed());
            } else {
                assert_eq!(voters, [0]);
            }
        }
    }
}

#[test]
fn a_restarted_member_keeps_the_handover_of_the_vote() {
    let mut cluster = restored(0, &[1], 30);
    let before = cluster.nodes[3].disk.entries.clone();
    cluster.isolated.insert(3);
    cluster.restart(3);
    cluster.run(5_000);
    assert_eq!(cluster.nodes[3].disk.entries, before);
    assert_eq!(cluster.nodes[3].raft.rival(cluster.now_ms), Some(id(0)));
}

#[test]
fn a_restarted_member_keeps_the_entries_that_it_knows_to_be_committed() {
    let mut cluster = restored(0, &[0], 30);
    let (before, committed) =
        (cluster.nodes[3].disk.entries.clone(), cluster.nodes[3].raft.committed());
    cluster.restart(3);
    cluster.nodes[3].raft.protect_committed(committed);
    cluster.isolated.clear();
    cluster.run(5_000);
    assert_eq!(cluster.nodes[3].disk.entries, before);
    assert_eq!(cluster.nodes[3].raft.rival(cluster.now_ms), Some(id(0)));
}

#[test]
fn a_rival_is_followed_again_once_it_has_its_latest_disk() {
    let mut cluster = restored(0, &[0], 30);
    // Its log was the same as a member's.
    let latest = cluster.nodes[3].disk.clone();
    cluster.isolated.clear();
    cluster.run(5_000);
    assert_eq!(cluster.nodes[3].raft.rival(cluster.now_ms), Some(id(0)));
    cluster.nodes[0] = cluster.boot(0, latest);
    cluster.run(6_000);
    cluster.assert_available();
}

#[test]
fn a_copy_that_knows_no_other_node_reports_a_leader_of_an_earlier_term() {
    let mut cluster = restored(0, &[1], 0);
    let mut first = Start::founding(id(0), Vec::new());
    first.hard.term = Term(100);
    cluster.nodes[0] = cluster.boot(0, first);
    cluster.isolated.clear();
    for (for_ms, rival) in [(2_000, None), (5_000, Some(id(1)))] {
        cluster.run(for_ms);
        assert_eq!(cluster.nodes[0].raft.rival(cluster.now_ms), rival);
    }
}
