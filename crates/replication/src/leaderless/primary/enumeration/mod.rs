//! Enumerates the production core at small bounds, with two partitions of one key each.
//!
//! To save states, the search allows more than a cluster does, and takes some steps at once:
//!
//! * Every node is a candidate at any time.
//! * A node receives any record whose causal past it has, from its writer or any other peer.
//! * A barrier, an acknowledgement or a progress report is read from the peer's current state.
//!
//! Lost disks, state transfers and imports are left to the simulator.

mod node;
mod world;

use std::collections::{BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use trefoil_clock::defect::{Defect, plant};
use trefoil_clock::{ShardId, Shards};

use Step::{Begin, Claim, Confirm, Depend, Follow, Grow, Report, Restart, Write};
use Violation::{
    CleanPartitionStops, ConfirmedFateChanged, Diverged, HalfRecord, MajorityStops, NotSerializable,
};
use world::{Tables, World};

const P: ShardId = ShardId(1);
const Q: ShardId = ShardId(2);
const ONLY_P: Shards = Shards::of_bits(0b010);
const ONLY_Q: Shards = Shards::of_bits(0b100);
const BOTH: Shards = Shards::of_bits(0b110);

/// Something that one node does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// It logs a claim, because a command needs these partitions.
    Claim(Shards),
    /// It wins its election, and begins its term if it may.
    Begin,
    /// As the primary, it runs a conditional command.
    Write(Shards),
    /// It runs a plain write that builds on a provisional one.
    Depend(Shards),
    /// It gets a record of a peer's log. A late one has waited for a lineage in vain.
    Receive {
        from: usize,
        lsn: usize,
        partitions: Shards,
        is_late: bool,
    },
    /// It gets all records that a peer has written. Only [`Bounds::start`] has this.
    Follow(usize),
    Confirm,
    Correct {
        from: usize,
        partition: ShardId,
    },
    /// It crashes, and starts from its log.
    Restart,
    /// It learns that a node has joined, so that the cluster has more than `n`.
    Grow,
    /// It advances causal stability.
    Report,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Violation {
    /// A write has not ended as a node that took it for final had it.
    ConfirmedFateChanged,
    /// A valid write did not run on exactly the valid writes before it.
    NotSerializable,
    /// A write has taken effect in only one of its partitions.
    HalfRecord,
    /// The replicas differ for good.
    Diverged,
    /// After a crash, the other nodes cannot serve.
    MajorityStops,
    /// A tainted key stops another partition.
    CleanPartitionStops,
}

/// How often the steps that need no cause may still be taken.
#[derive(Clone, Copy, Hash, Default, Debug)]
struct Budget {
    claims: u8,
    writes: u8,
    restarts: u8,
}

#[derive(Clone, Copy, Default, Debug)]
struct Bounds {
    nodes: usize,
    budget: Budget,
    /// The steps that come first, each with its node.
    start: &'static [(usize, Step)],
    /// The steps that are tried besides deliveries, corrections and elections.
    steps: &'static [Step],
    /// Records can arrive one partition at a time, as in a state transfer.
    has_parts: bool,
    /// These nodes take no further step until the others have all records.
    passive: &'static [usize],
    /// No node gives up waiting for an election, and so any one may crash for good without stopping
    /// the others.
    checks_service: bool,
}

impl Bounds {
    fn new(nodes: usize, claims: u8, writes: u8, steps: &'static [Step]) -> Bounds {
        Bounds { nodes, budget: Budget { claims, writes, restarts: 1 }, steps, ..Bounds::default() }
    }

    fn steps_of(&self, world: &World<'_>, at: usize) -> Vec<Step> {
        let node = world.node(at);
        let mut steps = world.deliveries(at, self.has_parts, !self.checks_service);
        steps.extend(world.corrections(at));
        steps.extend(node.core.is_electing().then_some(Step::Begin));
        let is_useful = |step: &&Step| match **step {
            Step::Write(partitions) => node.core.active().includes(partitions),
            Step::Confirm | Step::Depend(_) => !node.list.unconfirmed().is_empty(),
            Step::Claim(_) => !self.checks_service || node.core.decisions.contested.is_empty(),
            _ => true,
        };
        steps.extend(self.steps.iter().filter(is_useful));
        steps
    }
}

impl Budget {
    fn after(mut self, step: Step) -> Option<Budget> {
        let left = match step {
            Step::Claim(_) => &mut self.claims,
            Step::Write(_) | Step::Depend(_) => &mut self.writes,
            Step::Restart => &mut self.restarts,
            _ => return Some(self),
        };
        *left = left.checked_sub(1)?;
        Some(self)
    }
}

fn hash(world: &World<'_>, more: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    world.hashes().for_each(|it| it.hash(&mut hasher));
    more.hash(&mut hasher);
    hasher.finish()
}

/// Returns the number of states, or a violation and a shortest trace to it.
fn search(bounds: Bounds) -> Result<usize, (Violation, Vec<(usize, Step)>)> {
    let tables = Tables::new(bounds.nodes);
    let mut first = World::new(&tables);
    for &(at, step) in bounds.start {
        // Only a defect lets some reports through.
        assert!(first.take(at, step) || step == Step::Report, "{at} cannot {step:?}");
    }
    let mut queue = VecDeque::from([(first, bounds.budget, 0)]);
    // For each state but the first, its predecessor and the step from there.
    let mut origins: Vec<(usize, (usize, Step))> = Vec::new();
    let mut seen = BTreeSet::new();
    while let Some((world, budget, number)) = queue.pop_front() {
        let active = || world.present().filter(|at| !bounds.passive.contains(at));
        let mut result = world.check_outcome();
        if !bounds.passive.is_empty()
            && active().all(|at| world.deliveries(at, false, true).is_empty())
        {
            let mut end = world.clone();
            end.deliver_all();
            result = end.check_outcome();
        }
        for away in world.present().filter(|_| bounds.checks_service) {
            let survivors = world.without(away);
            if seen.insert(hash(&survivors, away)) {
                result = result.and_then(|()| survivors.check_service());
            }
        }
        if let Err(violation) = result {
            let before = |number: &usize| Some(origins[number.checked_sub(1)?].0);
            let numbers = std::iter::successors(Some(number), before).filter(|it| *it > 0);
            let mut trace = Vec::from_iter(numbers.map(|number| origins[number - 1].1));
            trace.reverse();
            return Err((violation, trace));
        }
        for at in active() {
            for step in bounds.steps_of(&world, at) {
                let Some(budget) = budget.after(step) else { continue };
                let mut next = world.clone();
                if next.take(at, step) && seen.insert(hash(&next, budget)) {
                    origins.push((number, (at, step)));
                    queue.push_back((next, budget, origins.len()));
                }
            }
        }
    }
    Ok(origins.len() + 1)
}

/// The search finds no violation, but the expected one for each planted defect. The number of
/// states is pinned, so that a change that empties the search is noticed.
#[track_caller]
fn check(bounds: Bounds, states: usize, defects: &[(Defect, Violation)]) {
    assert_eq!(search(bounds), Ok(states));
    for &(defect, violation) in defects {
        plant(Some(defect));
        let found = search(bounds);
        plant(None);
        assert!(matches!(found, Err((it, _)) if it == violation), "{defect:?}: {found:?}");
    }
}

#[test]
fn a_record_that_arrives_in_parts_takes_effect_whole_or_not_at_all() {
    let steps = &[Claim(BOTH), Write(BOTH), Confirm, Restart];
    let bounds = Bounds { has_parts: true, ..Bounds::new(3, 1, 1, steps) };
    check(bounds, 118_944, &[(Defect::BeginsOnHalfRecord, HalfRecord)]);
}

#[test]
fn a_majority_serves_whichever_node_crashes() {
    let steps = &[Claim(BOTH), Write(BOTH), Write(ONLY_P), Confirm];
    let bounds = Bounds { checks_service: true, ..Bounds::new(3, 1, 2, steps) };
    let defects = &[
        (Defect::TakeoverNotAwaited, MajorityStops),
        (Defect::TaintBlocksAll, CleanPartitionStops),
    ];
    check(bounds, 37_797, defects);
}

#[test]
fn a_majority_serves_after_two_takeovers() {
    let start = &[(0, Write(BOTH)), (1, Claim(BOTH)), (2, Follow(1)), (1, Begin), (1, Write(BOTH))];
    let bounds = Bounds { checks_service: true, start, ..Bounds::new(3, 1, 0, &[Claim(BOTH)]) };
    check(bounds, 5_403, &[(Defect::TaintedPeerElects, MajorityStops)]);
}

#[test]
fn a_record_keeps_one_fate_while_the_cluster_outgrows_full_replication() {
    let steps = &[Claim(ONLY_P), Claim(ONLY_Q), Grow, Confirm];
    let bounds = Bounds { start: &[(0, Write(BOTH))], ..Bounds::new(3, 1, 0, steps) };
    check(bounds, 12_000, &[(Defect::SharedTermSplit, HalfRecord)]);
}

#[test]
fn confirmed_writes_survive_a_takeover() {
    let steps = &[Claim(BOTH), Write(BOTH), Depend(ONLY_P), Confirm];
    let defects = &[
        (Defect::BeginsWithoutCatchingUp, ConfirmedFateChanged),
        (Defect::LaterClaimIgnored, ConfirmedFateChanged),
        (Defect::DeposedRecordsApplied, NotSerializable),
    ];
    check(Bounds::new(3, 1, 2, steps), 67_230, defects);
}

#[test]
fn a_clean_copy_survives_two_takeovers() {
    let start = &[(0, Write(BOTH))];
    let bounds = Bounds { start, ..Bounds::new(3, 2, 1, &[Claim(BOTH), Write(BOTH)]) };
    check(bounds, 250_943, &[(Defect::BeginsWhileTainted, Diverged)]);
}

/// Node 1 has voided a write, node 2 has kept it, and neither lineage has left its writer.
const RIVAL_LINEAGES: &[(usize, Step)] = &[
    (0, Write(BOTH)),
    (1, Claim(BOTH)),
    (2, Follow(1)),
    (0, Follow(1)),
    (1, Begin),
    (2, Claim(BOTH)),
    (2, Follow(0)),
    (0, Follow(2)),
    (2, Begin),
];

#[test]
fn a_write_is_confirmed_only_under_a_lineage_that_a_majority_has() {
    let bounds = Bounds { start: RIVAL_LINEAGES, ..Bounds::new(3, 1, 0, &[Claim(BOTH), Confirm]) };
    check(bounds, 76_090, &[(Defect::ConfirmsWithoutLineage, ConfirmedFateChanged)]);
}

/// Node 1 has skipped a write under its own lineage, and node 2 has kept it under a later one.
#[test]
fn a_stable_write_has_one_fate() {
    let start = &[
        (0, Write(BOTH)),
        (1, Claim(BOTH)),
        (2, Follow(1)),
        (0, Follow(1)),
        (1, Begin),
        (1, Follow(0)),
        (2, Follow(0)),
        (1, Report),
        (2, Claim(BOTH)),
        (0, Follow(2)),
        (2, Begin),
        (0, Follow(2)),
        (0, Follow(1)),
        (2, Follow(1)),
    ];
    let bounds = Bounds { start, ..Bounds::new(3, 1, 0, &[Claim(BOTH), Report, Restart]) };
    check(bounds, 14_236, &[(Defect::SkippedRecordSettles, ConfirmedFateChanged)]);
}

#[test]
fn confirmed_writes_survive_a_takeover_among_five() {
    let start = &[(0, Write(BOTH)), (2, Claim(BOTH)), (3, Follow(2))];
    let bounds = Bounds { start, passive: &[3], ..Bounds::new(5, 0, 0, &[Confirm]) };
    check(bounds, 14_918, &[(Defect::ArrivalConfirmsAmongFive, ConfirmedFateChanged)]);
}

/// Nodes 2 to 4 know a lineage that keeps a write, but lack that write.
#[test]
fn a_write_that_a_successor_lacks_never_takes_effect_later() {
    let start = &[
        (0, Write(BOTH)),
        (1, Claim(BOTH)),
        (1, Follow(0)),
        (3, Follow(1)),
        (4, Follow(1)),
        (1, Begin),
        (2, Follow(1)),
        (2, Claim(BOTH)),
        (3, Follow(1)),
        (3, Follow(2)),
        (4, Follow(1)),
        (4, Follow(2)),
    ];
    let bounds =
        Bounds { start, passive: &[3, 4], ..Bounds::new(5, 0, 1, &[Write(BOTH), Confirm]) };
    check(bounds, 4_347, &[(Defect::MissingRecordStaysValid, NotSerializable)]);
}
