//! Tests of the adapter: five nodes on a lossy network, with disks that lose unsynced writes.

mod rivals;

use std::collections::VecDeque;

use rand::seq::IteratorRandom;
use trefoil_clock::{SortedMap, SortedSet};

use super::*;
use crate::action::Write;
use crate::entry::{Entry, LogPosition, Payload, Snapshot};
use crate::message::CallId;

const NODES: usize = 5;
/// Enough for the longest interval between the learners' heartbeats.
const MANY_NODES: usize = 27;

struct Node {
    raft: Raft,
    disk: Start,
    unsynced: VecDeque<(Ticket, Write)>,
    /// When the disk last had no write in progress.
    idle_at_ms: u64,
}

struct Cluster {
    now_ms: u64,
    rng: Xoshiro256PlusPlus,
    nodes: Vec<Node>,
    /// Arrival time, sender, recipient and message.
    network: Vec<(u64, usize, usize, Message)>,
    delay_ms: std::ops::Range<u64>,
    /// The probability that a message is lost, and that it arrives a second time much later.
    loss: f64,
    /// The probability that a disk completes a write in one step.
    sync_rate: f64,
    /// The time that a write takes on the nodes with a slow disk.
    sync_ms: SortedMap<usize, u64>,
    isolated: SortedSet<usize>,
    committed: SortedMap<Index, Entry>,
    leaders: SortedMap<Term, usize>,
    /// A disk has been replaced by an old copy, so terms and entries can repeat.
    is_forked: bool,
    installs: usize,
    /// The messages that each node has been sent.
    addressed: Vec<u64>,
}

fn id(slot: usize) -> NodeId {
    NodeId(slot as u128)
}

fn with_voters(voters: &[usize]) -> Config {
    with_voters_of(NODES, voters)
}

fn with_voters_of(nodes: usize, voters: &[usize]) -> Config {
    let learners = (0..nodes).filter(|slot| !voters.contains(slot));
    Config::new(voters.iter().copied().map(id).collect(), learners.map(id).collect())
}

impl Cluster {
    /// Node 0 leads, and nodes 0 to 2 vote.
    fn new(seed: u64) -> Cluster {
        Cluster::of(NODES, seed)
    }

    fn of(nodes: usize, seed: u64) -> Cluster {
        let mut cluster = Cluster {
            now_ms: 0,
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            nodes: Vec::new(),
            network: Vec::new(),
            delay_ms: 0..20,
            loss: 0.0,
            sync_rate: 1.0,
            sync_ms: SortedMap::new(),
            isolated: SortedSet::new(),
            committed: SortedMap::new(),
            leaders: SortedMap::new(),
            is_forked: false,
            installs: 0,
            addressed: vec![0; nodes],
        };
        for slot in 0..nodes {
            let disk =
                if slot == 0 { Start::founding(id(0), Vec::new()) } else { Start::default() };
            let node = cluster.boot(slot, disk);
            cluster.nodes.push(node);
        }
        cluster.run(500);
        assert_eq!(cluster.nodes[0].raft.deadline(), None, "a cluster of one sleeps");
        for voters in [&[0][..], &[0, 1, 2]] {
            cluster.set_voters(0, voters).expect("the learners have caught up");
            cluster.run(400);
        }
        cluster
    }

    fn boot(&mut self, slot: usize, disk: Start) -> Node {
        let options = Options::new(id(slot), self.rng.random());
        let options = Options { tail_entries: 1, learner_rounds_max: 6, ..options };
        let raft = Raft::new(options, disk.clone(), self.now_ms).expect("every write leaves a log");
        Node { raft, disk, unsynced: VecDeque::new(), idle_at_ms: self.now_ms }
    }

    fn with<T>(
        &mut self,
        slot: usize,
        act: impl FnOnce(&mut Raft, u64, &mut Vec<Action>) -> T,
    ) -> T {
        let mut out = Vec::new();
        let result = act(&mut self.nodes[slot].raft, self.now_ms, &mut out);
        assert!(self.is_forked || self.nodes[slot].raft.rival(self.now_ms).is_none());
        for action in out {
            match action {
                Action::Send { to, message } => {
                    self.addressed[to.0 as usize] += 1;
                    let at_ms = self.now_ms + self.rng.random_range(self.delay_ms.clone());
                    if self.rng.random_bool(self.loss) {
                        let late_ms = at_ms + self.rng.random_range(0..1_500);
                        self.network.push((late_ms, slot, to.0 as usize, message.clone()));
                    }
                    if !self.rng.random_bool(self.loss) {
                        self.network.push((at_ms, slot, to.0 as usize, message));
                    }
                }
                Action::Persist { ticket, write } => {
                    self.nodes[slot].unsynced.push_back((ticket, write));
                }
                Action::Commit(_) | Action::Role(_) if self.is_forked => {}
                Action::Commit(entries) => {
                    entries.iter().for_each(|entry| self.on_commit(slot, entry));
                }
                Action::Install(_) => self.installs += 1,
                Action::Role(Role::Leader) => {
                    let term = self.nodes[slot].raft.term();
                    assert_eq!(self.leaders.insert(term, slot), None, "a term is won once");
                }
                Action::Role(Role::Follower { .. }) => {}
            }
        }
        result
    }

    fn on_commit(&mut self, slot: usize, entry: &Entry) {
        if let Some(earlier) = self.committed.insert(entry.index, entry.clone()) {
            return assert_eq!(earlier, *entry, "all nodes commit the same entries");
        }
        let is_durable = |node: NodeId| {
            let Start { snapshot, entries, .. } = &self.nodes[node.0 as usize].disk;
            entries.contains(entry) || snapshot.as_ref().is_some_and(|it| it.index >= entry.index)
        };
        assert!(self.nodes[slot].raft.quorum().is_met(is_durable), "{entry:?} is not durable");
    }

    fn run(&mut self, for_ms: u64) {
        for _ in 0..for_ms / 10 {
            self.now_ms += 10;
            let due: Vec<_> = self.network.extract_if(.., |it| it.0 <= self.now_ms).collect();
            for (_, from, to, message) in due {
                if self.isolated.contains(&from) == self.isolated.contains(&to) {
                    self.with(to, |raft, now_ms, out| {
                        raft.on_message(now_ms, id(from), message, out);
                    });
                }
            }
            for slot in 0..self.nodes.len() {
                let node = &mut self.nodes[slot];
                if node.unsynced.is_empty() {
                    node.idle_at_ms = self.now_ms - 1;
                }
                if self.rng.random_bool(self.sync_rate)
                    && self.now_ms - node.idle_at_ms > self.sync_ms.get(&slot).copied().unwrap_or(0)
                    && let Some((ticket, write)) = self.nodes[slot].unsynced.pop_front()
                {
                    self.nodes[slot].disk.apply(write);
                    self.nodes[slot].idle_at_ms = self.now_ms;
                    self.with(slot, |raft, now_ms, out| raft.on_persisted(now_ms, ticket, out));
                }
                self.with(slot, Raft::on_timeout);
            }
        }
    }

    fn leader(&self) -> Option<usize> {
        self.nodes.iter().position(|node| node.raft.is_ready())
    }

    fn set_voters(&mut self, slot: usize, voters: &[usize]) -> Result<Index, Refused> {
        let config = with_voters_of(self.nodes.len(), voters);
        for _ in 0..100 {
            match self
                .with(slot, |raft, now_ms, out| raft.change_config(now_ms, config.clone(), out))
            {
                Err(Refused::Unconfirmed) => self.run(10),
                result => return result,
            }
        }
        Err(Refused::Unconfirmed)
    }

    fn propose(&mut self, slot: usize) -> Result<Index, Refused> {
        let command = self.rng.random::<[u8; 4]>().to_vec();
        self.with(slot, |raft, now_ms, out| raft.propose(now_ms, command, out))
    }

    fn assert_available(&mut self) {
        let index = self.propose(self.leader().expect("a leader")).expect("a quorum");
        self.run(600);
        for slot in (0..self.nodes.len()).filter(|slot| !self.isolated.contains(slot)) {
            assert_eq!(self.nodes[slot].raft.committed(), index, "{:?}", self.nodes[slot].raft);
        }
    }

    fn disturb(&mut self) {
        let slot = self.rng.random_range(0..self.nodes.len());
        let leader = self.leader().unwrap_or(slot);
        let some = (0..self.nodes.len()).sample(&mut self.rng, slot % NODES + 1);
        let _ = self.propose(leader);
        match self.rng.random_range(0..12) {
            0 | 1 => self.nodes[slot] = self.boot(slot, self.nodes[slot].disk.clone()),
            2 => self.isolated = some.into_iter().collect(),
            3 => self.isolated.clear(),
            4 | 5 => _ = self.set_voters(leader, &some),
            6 => _ = self.with(leader, |raft, now_ms, out| raft.transfer(now_ms, id(slot), out)),
            _ => {
                _ = self.with(slot, |raft, _, out| raft.compact(raft.committed(), Vec::new(), out));
            }
        }
    }
}

fn storm(seed: u64) -> Cluster {
    println!("seed {seed}");
    // Every fifth cluster has enough learners for sparse heartbeats.
    let mut cluster = Cluster::of(if seed % 5 == 4 { 3 * NODES } else { NODES }, seed);
    cluster.loss = 0.1;
    cluster.sync_rate = cluster.rng.random_range(0.1..0.6);
    for _ in 0..120 {
        cluster.disturb();
        let gap_ms = cluster.rng.random_range(0..200);
        cluster.run(gap_ms);
    }
    cluster.loss = 0.0;
    cluster.sync_rate = 1.0;
    cluster.isolated.clear();
    cluster.run(4_000);
    cluster.assert_available();
    cluster
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the environment sets the length of the test")]
fn commits_survive_crashes_partitions_snapshots_and_membership_changes() {
    let seeds = std::env::var("TREFOIL_RAFT_SEEDS").map_or(20, |it| it.parse().expect("a number"));
    let (mut joint, mut installs) = (0, 0);
    for cluster in (0..seeds).map(storm) {
        let configs = cluster.committed.values().filter_map(Entry::config);
        joint += configs.filter(|config| !config.outgoing.is_empty()).count() as u64;
        installs += cluster.installs as u64;
    }
    assert!(joint > 2 * seeds && installs > 5 * seeds, "{joint} changes, {installs} snapshots");
}

#[test]
fn a_seed_replays_exactly() {
    let (first, second) = (storm(7), storm(7));
    assert_eq!((first.committed, first.network), (second.committed, second.network));
}

#[test]
fn all_voters_are_replaced_in_one_change() {
    let mut cluster = Cluster::new(1);
    cluster.set_voters(0, &[3, 4]).expect("both have caught up");
    assert_eq!(cluster.set_voters(0, &[0]), Err(Refused::Pending));
    cluster.run(1_000);
    cluster.isolated.extend([0, 1, 2]);
    assert_eq!(*cluster.nodes[4].raft.config(), with_voters(&[3, 4]));
    cluster.assert_available();
}

#[test]
fn a_change_of_voters_relies_on_no_node_that_has_just_died() {
    let changes = [(&[0, 2][..], &[2][..]), (&[0, 3, 4], &[3, 4]), (&[0, 1, 2, 3], &[2, 3])];
    for (voters, dead) in changes {
        let mut cluster = Cluster::new(1);
        cluster.isolated.extend(dead);
        assert!(cluster.set_voters(0, voters).is_err(), "{voters:?}");
        cluster.assert_available();
    }
}

#[test]
fn an_isolated_leader_steps_down_and_does_not_disrupt_its_successor() {
    let mut cluster = Cluster::new(2);
    cluster.isolated.insert(0);
    cluster.run(3_000);
    assert_eq!(cluster.propose(0), Err(Refused::NotLeader));
    let leaders = cluster.leaders.clone();
    cluster.isolated.clear();
    cluster.assert_available();
    assert_eq!(cluster.leaders, leaders);
}

#[test]
fn a_transfer_to_a_dead_node_ends_in_an_election() {
    let mut cluster = Cluster::new(3);
    cluster.isolated.insert(1);
    cluster.with(0, |raft, now_ms, out| raft.transfer(now_ms, id(1), out)).expect("a voter");
    assert_eq!(cluster.propose(0), Err(Refused::Transferring));
    cluster.run(2_000);
    cluster.assert_available();
}

#[test]
fn round_trips_may_exceed_the_heartbeat_interval() {
    let mut cluster = Cluster::new(4);
    cluster.delay_ms = 40..41;
    cluster.run(2_000);
    cluster.assert_available();
    assert_eq!(cluster.leaders.len(), 1);
}

/// The heartbeats that a voter and a learner get in three seconds. No node may lose its leader.
fn heartbeats(cluster: &mut Cluster) -> (u64, u64) {
    cluster.delay_ms = 0..1;
    cluster.run(300);
    cluster.addressed.fill(0);
    for _ in 0..300 {
        cluster.run(10);
        assert!(cluster.nodes.iter().all(|node| node.raft.leader() == Some(id(0))));
    }
    (cluster.addressed[1], cluster.addressed[3])
}

#[test]
fn learners_get_fewer_heartbeats_the_more_there_are() {
    let counts = [7, 11, MANY_NODES, 40].map(|nodes| heartbeats(&mut Cluster::of(nodes, 1)));
    assert_eq!(counts, [(60, 60), (60, 30), (60, 10), (60, 10)]);
}

#[test]
fn a_commit_reaches_learners_without_a_heartbeat() {
    let mut cluster = Cluster::of(MANY_NODES, 2);
    cluster.delay_ms = 0..1;
    cluster.run(300);
    for _ in 0..6 {
        let index = cluster.propose(0).expect("node 0 leads");
        cluster.run(70);
        assert!(cluster.nodes.iter().all(|node| node.raft.committed() == index));
    }
}

#[test]
fn learners_can_become_voters_at_any_time_between_sparse_heartbeats() {
    for wait_ms in (0..300).step_by(50) {
        let mut cluster = Cluster::of(MANY_NODES, 3);
        cluster.run(300 + wait_ms);
        cluster.set_voters(0, &[0, 3, 4]).expect("both are reachable");
        cluster.run(500);
        assert_eq!(cluster.leaders.len(), 1);
        cluster.isolated.insert(0);
        cluster.run(3_000);
        cluster.assert_available();
    }
}

#[test]
fn a_learner_with_sparse_heartbeats_notices_that_its_leader_is_gone() {
    let mut cluster = Cluster::of(MANY_NODES, 4);
    cluster.isolated.insert(3);
    cluster.run(1_000);
    assert_eq!(cluster.nodes[3].raft.leader(), None);
}

/// Isolates the leader, and checks that a successor commits and then keeps its term.
fn assert_stable_successor(mut cluster: Cluster) {
    cluster.isolated.insert(0);
    cluster.run(60_000);
    if cluster.leader().is_none() {
        // At the longest back-off, each split vote costs up to 14 seconds.
        cluster.run(60_000);
    }
    let leader = cluster.leader().expect("a leader is elected");
    let term = cluster.nodes[leader].raft.term();
    for _ in 0..5 {
        let mut attempts = (0..30).map(|_| {
            cluster.run(500);
            cluster.propose(leader)
        });
        let index = attempts.find_map(Result::ok).expect("a proposal is accepted");
        cluster.run(6_000);
        assert!(cluster.committed.contains_key(&index));
    }
    assert_eq!(cluster.nodes[leader].raft.term(), term);
}

#[test]
fn elections_back_off_until_they_succeed_on_slow_disks() {
    for (seed, sync_ms) in (0..12).zip([500, 900, 2_000].into_iter().cycle()) {
        let mut cluster = Cluster::new(seed);
        cluster.sync_ms = (0..NODES).map(|slot| (slot, sync_ms)).collect();
        assert_stable_successor(cluster);
    }
}

#[test]
fn elections_back_off_until_they_succeed_over_long_round_trips() {
    for (seed, one_way_ms) in (0..12).zip([100, 300, 800].into_iter().cycle()) {
        let mut cluster = Cluster::new(seed);
        cluster.delay_ms = one_way_ms..one_way_ms + 20;
        assert_stable_successor(cluster);
    }
}

#[test]
fn a_leader_with_a_hung_disk_gives_way() {
    let mut cluster = Cluster::new(1);
    cluster.sync_ms.insert(0, u64::MAX);
    cluster.propose(0).expect("node 0 leads");
    cluster.run(5_000);
    let leader = cluster.leader().expect("another voter is elected");
    assert_ne!(leader, 0);
    let index = cluster.propose(leader).expect("it leads");
    cluster.run(500);
    assert!(cluster.committed.contains_key(&index));
}

#[test]
fn malformed_appends_are_dropped() {
    let mut cluster = Cluster::new(5);
    let raft = &mut cluster.nodes[1].raft;
    let (term, last) = (raft.term(), raft.last());
    let valid = Entry { index: last.next(), term, payload: Payload::Blank };
    let entries = [
        Entry { index: Index(u64::MAX), ..valid.clone() },
        Entry { term: Term(0), ..valid.clone() },
        Entry { term: Term(term.0 + 1), ..valid.clone() },
        Entry { payload: Payload::Config(Config::default()), ..valid.clone() },
        valid,
    ];
    let appended = entries.map(|entry| {
        let prev = Some(LogPosition { term, index: last });
        let body = Body::Request(Request::Append { prev, entries: vec![entry], commit: None });
        raft.on_message(0, id(0), Message { call: CallId { term, seq: 0 }, body }, &mut Vec::new());
        raft.last() > last
    });
    assert_eq!(appended, [false, false, false, false, true]);
}

#[test]
fn a_snapshot_replaces_a_conflicting_log_with_unapplied_membership_changes() {
    let mut start = Start::founding(id(0), Vec::new());
    let entry = |index| Entry {
        index: Index(index),
        term: Term(1),
        payload: Payload::Config(with_voters(&[0])),
    };
    start.entries = (2..=4).map(entry).collect();
    let snapshot = Snapshot {
        index: Index(4),
        term: Term(2),
        config: with_voters(&[0]),
        config_at: entry(3).position(),
        data: vec![1],
    };
    let mut raft = Raft::new(Options::new(id(1), 0), start.clone(), 0).expect("a valid log");
    let body = Body::Request(Request::Snapshot(Box::new(snapshot.clone())));
    let mut out = Vec::new();
    raft.on_message(0, id(0), Message { call: CallId { term: Term(2), seq: 0 }, body }, &mut out);
    while !out.is_empty() {
        if let Action::Persist { ticket, write } = out.remove(0) {
            start.apply(write);
            raft.on_persisted(0, ticket, &mut out);
        }
    }
    assert_eq!((start.snapshot, start.entries), (Some(snapshot), Vec::new()));
}
