//! Enumerates the protocol of ADR 76 at small bounds, and pins the encodings of its records.
//!
//! The model has one partition. A real [`Lineage`] decides the fate of every record. To save
//! states, the model allows more than the protocol does:
//!
//! * A node receives any record whose causal past it has, so direct and relayed delivery are alike.
//! * A node learns any claim at any time. A term belongs to the first node that logs its lineage.
//! * A record counts as confirmed as soon as any node could confirm it, but stays listed. The
//!   search shows that no later lineage contradicts it, so it never taints a key.
//!
//! A barrier, an acknowledgement or a progress report is read in one step from the peer's state.
//! Records on several partitions, lost disks and state transfers are left to the simulator.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use trefoil_clock::{Dot, Hlc, Lsn, Origin, ShardId, Shards, VersionVector};

use super::{Part, ProvisionalWrite};
use crate::crdt::{Fate, Lineage};

/// A set of records: a bit for each write, and then one for the lineage of each term.
type Set = u8;

const WRITES_MAX: u8 = 4;
const TERMS_MAX: u8 = 4;
const NODES_MAX: usize = 5;
const WRITES: Set = (1 << WRITES_MAX) - 1;
/// The writes to each of the two keys.
const KEYS: [Set; 2] = [0b0101, 0b1010];

const fn lineage_of(term: u8) -> Set {
    1 << (WRITES_MAX + term)
}

fn count(set: Set) -> u8 {
    u8::try_from(set.count_ones()).unwrap()
}

#[derive(Clone, Copy, Debug)]
struct Bounds {
    nodes: usize,
    takeovers: u8,
    writes: u8,
    /// Any node may write a plain record that builds on a provisional one.
    has_dependents: bool,
    /// Records become causally stable.
    has_stability: bool,
}

impl Bounds {
    const fn new(nodes: usize, takeovers: u8, writes: u8) -> Bounds {
        Bounds { nodes, takeovers, writes, has_dependents: false, has_stability: false }
    }

    const fn with_dependents(self) -> Bounds {
        Bounds { has_dependents: true, ..self }
    }

    const fn with_stability(self) -> Bounds {
        Bounds { has_stability: true, ..self }
    }
}

/// A departure from the protocol, which the search must expose.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Variant {
    BeginsWithoutCatchingUp,
    BeginsWhileTainted,
    ConfirmsDespiteLaterClaim,
    ConfirmsWithoutLineage,
    ArrivalIgnoresLaterClaim,
    ArrivalConfirmsAmongFive,
    OrdersLineagesByTime,
    CorrectsFromUnequalClock,
    /// A node reports a write as held although it has skipped it under an unconfirmed lineage.
    HoldsSkippedWrites,
    /// The protocol is unchanged, but must correct all keys without the newest lineage's writer.
    LosesLastPrimary,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Violation {
    /// A later lineage changes the fate of a record that a node had confirmed.
    ConfirmedFateChanged,
    /// A valid record did not run on exactly the valid records before it.
    NotSerializable,
    /// All records are delivered and no correction is possible, but the nodes' states differ.
    Diverged,
    /// A majority has all records, but no copy of a key that is not tainted.
    MajorityTainted,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    LearnClaim { node: usize, term: u8 },
    LogLineage { node: usize, term: u8 },
    Write { node: usize, is_conditional: bool },
    ReceiveWrite { node: usize, write: u8 },
    ReceiveLineage { node: usize, term: u8 },
    Correct { node: usize, peer: usize },
    ReportHeld { node: usize },
}

/// A write or a lineage, with the state of its writer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
struct Record {
    /// The term of the lineage that the writer followed.
    follows: u8,
    claim: u8,
    past: Set,
    applied: Set,
    /// For a write: it is a primary's conditional command.
    is_conditional: bool,
    /// For a lineage: the writer's stable frontier.
    stable: Set,
    /// For a lineage: the nodes follow the one with the highest rank.
    rank: u8,
}

type Records = [Option<Record>; (WRITES_MAX + TERMS_MAX) as usize];

/// The records that were written so far, and their fates. Many states share one history.
#[derive(Clone, Copy)]
struct History {
    records: Records,
    all: Set,
    /// By term, the writes that take effect under its lineage, and those that it has settled.
    valid: [Set; TERMS_MAX as usize],
    settled: [Set; TERMS_MAX as usize],
    is_serializable: bool,
}

impl History {
    fn new(records: Records) -> History {
        let (valid, settled) = Default::default();
        let mut history = History { records, all: 0, valid, settled, is_serializable: true };
        history.all = (0..).zip(records).map(|(at, it)| Set::from(it.is_some()) << at).sum();
        for term in 0..TERMS_MAX {
            let Some(start) = history.start(term) else { continue };
            let (lineage, at) = (history.lineage(term), usize::from(term));
            for (write, record) in history.writes() {
                let fate = lineage.fate(history.dot(write), term_dot(record.follows));
                let was_applied = start.applied >> write & 1 == 1;
                let is_valid = fate == Fate::Valid || (fate == Fate::Settled && was_applied);
                history.valid[at] |= Set::from(is_valid) << write;
                history.settled[at] |= Set::from(fate == Fate::Settled) << write;
            }
            history.is_serializable &= history.is_serializable_in(term);
        }
        history
    }

    fn start(&self, term: u8) -> Option<Record> {
        self.records[usize::from(WRITES_MAX + term)]
    }

    fn writes(&self) -> impl Iterator<Item = (u8, Record)> + use<> {
        (0..WRITES_MAX).zip(self.records).filter_map(|(write, it)| Some((write, it?)))
    }

    /// A term's conditional writes share an origin. No origin names a node, so nodes are symmetric.
    fn dot(&self, write: u8) -> Dot {
        let record = self.records[usize::from(write)].expect("the write exists");
        let origin = if record.is_conditional { record.follows } else { TERMS_MAX + write };
        dot(u64::from(write) + 1, origin.into())
    }

    fn clock(&self, set: Set) -> VersionVector {
        clock_of(self.writes().filter(|(at, _)| set >> at & 1 == 1).map(|(at, _)| self.dot(at)))
    }

    fn lineage(&self, term: u8) -> Lineage {
        let start = self.start(term).expect("the term has begun");
        let previous = (term > 0).then(|| self.lineage(start.follows));
        let (end, stable) = (self.clock(start.past), self.clock(start.stable));
        Lineage::new(previous.as_ref(), term_dot(term), &end, &stable)
    }

    /// A conditional write follows all writes of earlier terms, and the conditional ones before it
    /// in its own. Any write follows its causal past.
    fn is_serializable_in(&self, term: u8) -> bool {
        let is_valid = |&(write, record): &(u8, Record)| {
            record.follows <= term && self.valid[usize::from(term)] >> write & 1 == 1
        };
        self.writes().filter(is_valid).all(|(write, record)| {
            let is_before = |&(at, other): &(u8, Record)| {
                let is_ordered = other.follows < record.follows
                    || (other.follows == record.follows && other.is_conditional && at < write);
                record.past >> at & 1 == 1 || (record.is_conditional && is_ordered)
            };
            let before = self.writes().filter(is_valid).filter(is_before);
            record.applied == before.map(|(at, _)| 1 << at).sum::<Set>()
        })
    }
}

fn dot(stamp: u64, origin: u32) -> Dot {
    Dot { stamp: Hlc(stamp), origin: Origin(origin) }
}

fn term_dot(term: u8) -> Dot {
    dot(u64::from(term) + 1, 0)
}

fn clock_of(dots: impl IntoIterator<Item = Dot>) -> VersionVector {
    let mut clock = VersionVector::default();
    dots.into_iter().for_each(|dot| clock.advance(dot));
    clock
}

#[derive(Clone, Copy, Default)]
struct Node {
    has: Set,
    applied: Set,
    tainted: Set,
    /// The highest term that it knows a claim for, and the term of the lineage that it follows.
    claim: u8,
    follows: u8,
    is_primary: bool,
    /// With stability: its own records, and the writes that it has reported as held by all nodes.
    wrote: Set,
    held: Set,
}

impl Node {
    fn learn(&mut self, claim: u8) {
        if claim > self.claim {
            self.claim = claim;
            self.is_primary = false;
        }
    }

    /// Like `Partition::open_term`.
    fn is_open(self) -> bool {
        self.claim == self.follows && self.tainted == 0
    }

    fn to_bits(self) -> u64 {
        let Node { has, applied, tainted, claim, follows, is_primary, wrote, held } = self;
        u64::from_le_bytes([has, applied, tainted, claim, follows, is_primary.into(), wrote, held])
    }
}

#[derive(Clone, Copy)]
struct State {
    /// An index into [`Search::histories`].
    history: usize,
    nodes: [Node; NODES_MAX],
    /// By term, the writes whose fate a node has treated as final in that term or an earlier one.
    confirmed: [Set; TERMS_MAX as usize],
}

impl State {
    fn confirm(&mut self, term: u8, writes: Set) {
        let added = u32::from_le_bytes([writes & WRITES; 4]) << (8 * term);
        self.confirmed = (u32::from_le_bytes(self.confirmed) | added).to_le_bytes();
    }
}

/// A breadth-first search, so the first violation has a shortest trace.
struct Search {
    bounds: Bounds,
    variant: Option<Variant>,
    histories: Vec<History>,
    history_ids: BTreeMap<Records, usize>,
    /// Caches the history that results from adding a record to another.
    extensions: BTreeMap<(usize, u8, Record), usize>,
    /// By history, the states that were reached, with their nodes sorted.
    seen: Vec<BTreeSet<(u32, [u64; NODES_MAX])>>,
    /// For each state but the first, its predecessor and the step from there.
    steps: Vec<(usize, Step)>,
    queue: VecDeque<State>,
    /// The number of the state that is being expanded.
    current: usize,
}

impl Search {
    /// Returns the number of states, or a violation and its trace. Node 0 starts as the primary.
    fn run(bounds: Bounds, variant: Option<Variant>) -> Result<usize, (Violation, Vec<Step>)> {
        let mut records = Records::default();
        records[usize::from(WRITES_MAX)] = Some(Record::default());
        let mut nodes = [Node { has: lineage_of(0), ..Node::default() }; NODES_MAX];
        nodes[0].is_primary = true;
        let mut search = Search {
            bounds,
            variant,
            histories: vec![History::new(records)],
            history_ids: BTreeMap::new(),
            extensions: BTreeMap::new(),
            seen: vec![BTreeSet::new()],
            steps: Vec::new(),
            queue: [State { history: 0, nodes, confirmed: Default::default() }].into(),
            current: 0,
        };
        while let Some(state) = search.queue.pop_front() {
            let history = search.histories[state.history];
            search.check(&state, &history).map_err(|violation| (violation, search.trace()))?;
            for node in 0..bounds.nodes {
                search.elect(&state, &history, node);
                search.write(&state, &history, node);
                search.receive(&state, &history, node);
                search.correct(&state, node);
                search.report(&state, node);
            }
            search.current += 1;
        }
        Ok(search.current)
    }

    fn is(&self, variant: Variant) -> bool {
        self.variant == Some(variant)
    }

    fn trace(&self) -> Vec<Step> {
        let (mut trace, mut at) = (Vec::new(), self.current);
        while at > 0 {
            trace.insert(0, self.steps[at - 1].1);
            at = self.steps[at - 1].0;
        }
        trace
    }

    fn push(&mut self, step: Step, mut state: State) {
        self.confirm(&mut state);
        let mut nodes = [0; NODES_MAX];
        for (bits, node) in nodes.iter_mut().zip(&state.nodes[..self.bounds.nodes]) {
            *bits = node.to_bits();
        }
        nodes[..self.bounds.nodes].sort_unstable();
        if self.seen[state.history].insert((u32::from_le_bytes(state.confirmed), nodes)) {
            self.steps.push((self.current, step));
            self.queue.push_back(state);
        }
    }

    /// Has `node` log `record` as the bit `at`.
    fn log(&mut self, state: &mut State, node: usize, at: u8, record: Record) {
        let Search { histories, history_ids, extensions, seen, .. } = self;
        state.history = *extensions.entry((state.history, at, record)).or_insert_with(|| {
            let mut records = histories[state.history].records;
            records[usize::from(at)] = Some(record);
            *history_ids.entry(records).or_insert_with(|| {
                histories.push(History::new(records));
                seen.push(BTreeSet::new());
                histories.len() - 1
            })
        });
        state.nodes[node].has |= 1 << at;
        state.nodes[node].wrote |= Set::from(self.bounds.has_stability) << at;
    }

    fn is_majority(&self, state: &State, counts: impl Fn(&Node) -> bool) -> bool {
        let mut count = 0;
        for node in &state.nodes[..self.bounds.nodes] {
            count += usize::from(counts(node));
        }
        count > self.bounds.nodes / 2
    }

    /// The writes in `set` of all nodes. A peer's report follows the records that it wrote before.
    fn reported(&self, state: &State, node: usize, set: impl Fn(&Node) -> Set) -> Set {
        let (nodes, has) = (&state.nodes[..self.bounds.nodes], state.nodes[node].has);
        nodes.iter().fold(WRITES, |all, it| if it.wrote & !has == 0 { all & set(it) } else { 0 })
    }

    fn stable(&self, state: &State, node: usize) -> Set {
        let may_advance = self.bounds.has_stability && state.nodes[node].tainted == 0;
        if may_advance { self.reported(state, node, |it| it.held) } else { 0 }
    }
}

/// The protocol.
impl Search {
    /// A node learns a claim, or has caught up with a majority that knows its claim and begins.
    fn elect(&mut self, state: &State, history: &History, node: usize) {
        let Node { has, applied, tainted, claim, follows, .. } = state.nodes[node];
        for term in claim + 1..=self.bounds.takeovers {
            let mut next = *state;
            next.nodes[node].learn(term);
            self.push(Step::LearnClaim { node, term }, next);
        }
        if history.all & lineage_of(claim) != 0
            || (tainted != 0 && !self.is(Variant::BeginsWhileTainted))
        {
            return;
        }
        let is_hasty = self.is(Variant::BeginsWithoutCatchingUp);
        if !self.is_majority(state, |it| it.claim >= claim && (it.has & !has == 0 || is_hasty)) {
            return;
        }
        let time = count(history.all & !WRITES);
        let rank = if self.is(Variant::OrdersLineagesByTime) { time } else { claim };
        // The node's stable frontier may lag.
        for stable in BTreeSet::from([0, self.stable(state, node)]) {
            let (mut next, is_conditional) = (*state, false);
            let record =
                Record { follows, claim, past: has, applied, is_conditional, stable, rank };
            self.log(&mut next, node, WRITES_MAX + claim, record);
            next.nodes[node].is_primary = true;
            self.follow(&mut next, node, claim);
            self.push(Step::LogLineage { node, term: claim }, next);
        }
    }

    /// Like `Provisional::follow` and `ProvisionalWrite::contradicts`.
    fn follow(&self, state: &mut State, node: usize, term: u8) {
        let (history, it) = (&self.histories[state.history], &mut state.nodes[node]);
        let (valid, settled) =
            (history.valid[usize::from(term)], history.settled[usize::from(term)]);
        it.tainted = (it.applied ^ valid) & it.has & WRITES & !settled;
        it.follows = term;
    }

    fn write(&mut self, state: &State, history: &History, node: usize) {
        let Node { has, applied, tainted, claim, follows, is_primary, .. } = state.nodes[node];
        let write = count(history.all & WRITES);
        let is_dependent = self.bounds.has_dependents && has & WRITES != 0 && tainted == 0;
        if write == self.bounds.writes || !(is_primary || is_dependent) {
            return;
        }
        let (mut next, is_conditional) = (*state, is_primary);
        let record =
            Record { follows, claim, past: has, applied, is_conditional, ..Record::default() };
        self.log(&mut next, node, write, record);
        next.nodes[node].applied |= 1 << write;
        self.push(Step::Write { node, is_conditional }, next);
    }

    fn receive(&mut self, state: &State, history: &History, node: usize) {
        let Node { has, follows, .. } = state.nodes[node];
        let mut missing = history.all & !has;
        while missing != 0 {
            let at = u8::try_from(missing.trailing_zeros()).unwrap();
            missing &= missing - 1;
            let record = history.records[usize::from(at)].expect("the record exists");
            if record.past & !has != 0 {
                continue;
            }
            let mut next = *state;
            let it = &mut next.nodes[node];
            it.learn(record.claim);
            it.has |= 1 << at;
            if let Some(term) = at.checked_sub(WRITES_MAX) {
                if history.start(follows).is_some_and(|current| current.rank < record.rank) {
                    self.follow(&mut next, node, term);
                }
                self.push(Step::ReceiveLineage { node, term }, next);
                continue;
            }
            it.applied |= history.valid[usize::from(follows)] & (1 << at);
            // Like `Provisional::add_remote`.
            let is_paired = self.bounds.nodes <= 3 || self.is(Variant::ArrivalConfirmsAmongFive);
            let is_open = it.is_open() || self.is(Variant::ArrivalIgnoresLaterClaim);
            if is_paired && is_open && record.follows == follows {
                next.confirm(follows, 1 << at);
            }
            self.push(Step::ReceiveWrite { node, write: at }, next);
        }
    }

    /// Confirms every write that any node could, like `Provisional::confirm` and `forget_stable`.
    fn confirm(&self, state: &mut State) {
        let ignores_claims = self.is(Variant::ConfirmsDespiteLaterClaim);
        let needs_lineage = !self.is(Variant::ConfirmsWithoutLineage);
        for node in 0..self.bounds.nodes {
            let own = state.nodes[node];
            state.confirm(own.follows, self.stable(state, node));
            let mut listed = own.has & WRITES & !state.confirmed[usize::from(own.follows)];
            while listed != 0 && own.is_open() {
                let write = 1 << listed.trailing_zeros();
                listed &= !write;
                let needs = write | if needs_lineage { lineage_of(own.follows) } else { 0 };
                let agrees =
                    |it: &Node| (it.claim == own.claim || ignores_claims) && it.tainted == 0;
                if self.is_majority(state, |it| needs & !it.has == 0 && agrees(it)) {
                    state.confirm(own.follows, write);
                }
            }
        }
    }

    fn may_correct(&self, own: Node, peer: Node, key: Set) -> bool {
        let is_level = own.has == peer.has || self.is(Variant::CorrectsFromUnequalClock);
        own.tainted & key != 0 && peer.tainted & key == 0 && is_level
    }

    fn correct(&mut self, state: &State, node: usize) {
        let own = state.nodes[node];
        if own.tainted == 0 {
            return;
        }
        for (peer, &other) in state.nodes[..self.bounds.nodes].iter().enumerate() {
            for key in KEYS {
                if self.may_correct(own, other, key) {
                    let mut next = *state;
                    next.nodes[node].applied = (own.applied & !key) | (other.applied & key);
                    next.nodes[node].tainted &= !key;
                    self.push(Step::Correct { node, peer }, next);
                }
            }
        }
    }

    /// Like `Stability::on_timeout`.
    fn report(&mut self, state: &State, node: usize) {
        let own = state.nodes[node];
        let skipped = own.has & WRITES & !own.applied & !state.confirmed[usize::from(own.follows)];
        if self.bounds.has_stability
            && own.tainted == 0
            && (skipped == 0 || self.is(Variant::HoldsSkippedWrites))
            && let held = self.reported(state, node, |it| it.has)
            && held & !own.held != 0
        {
            let mut next = *state;
            next.nodes[node].held |= held;
            self.push(Step::ReportHeld { node }, next);
        }
    }
}

/// The invariants.
impl Search {
    fn check(&self, state: &State, history: &History) -> Result<(), Violation> {
        if !history.is_serializable {
            return Err(Violation::NotSerializable);
        }
        let nodes = &state.nodes[..self.bounds.nodes];
        // The confirmed sets only grow with the term, so it suffices to compare neighbors.
        let mut earlier = 0;
        for term in 1..=self.bounds.takeovers {
            if history.all & lineage_of(term) != 0 {
                let changed = history.valid[earlier] ^ history.valid[usize::from(term)];
                if changed & state.confirmed[earlier] != 0 {
                    return Err(Violation::ConfirmedFateChanged);
                }
                earlier = usize::from(term);
            }
        }
        let is_stuck = |it: &Node| it.has == history.all && it.tainted & KEYS[0] != 0;
        if self.is(Variant::LosesLastPrimary) && self.is_majority(state, is_stuck) {
            return Err(Violation::MajorityTainted);
        }
        if nodes.iter().any(|it| it.has != history.all) {
            return Ok(());
        }
        let has_source = |own, key| nodes.iter().any(|&peer| self.may_correct(own, peer, key));
        let is_correctable = |own: &Node| KEYS.iter().any(|&key| has_source(*own, key));
        let is_final = |it: &Node| it.tainted == 0 && it.applied == nodes[0].applied;
        if nodes.iter().any(is_correctable) {
            Ok(())
        } else if !nodes.iter().all(is_final) {
            Err(Violation::Diverged)
        } else if (nodes[0].applied ^ history.valid[earlier]) & state.confirmed[earlier] != 0 {
            Err(Violation::ConfirmedFateChanged)
        } else {
            Ok(())
        }
    }
}

/// The number of states is pinned, so that a change that empties the search is noticed.
#[track_caller]
fn assert_safe(bounds: Bounds, states: usize) {
    assert_eq!(Search::run(bounds, None), Ok(states), "{bounds:?}");
}

#[track_caller]
fn assert_finds(bounds: Bounds, variant: Variant, violation: Violation) {
    let outcome = Search::run(bounds, Some(variant));
    assert!(matches!(outcome, Err((it, _)) if it == violation), "{variant:?}: {outcome:?}");
}

#[test]
fn three_nodes_are_safe_through_two_takeovers() {
    assert_safe(Bounds::new(3, 2, 2).with_dependents(), 28_477);
}

#[test]
fn three_writes_are_safe_through_a_takeover() {
    assert_safe(Bounds::new(3, 1, 3).with_dependents(), 15_719);
}

#[test]
fn five_nodes_are_safe_through_a_takeover() {
    assert_safe(Bounds::new(5, 1, 2), 10_418);
}

#[test]
fn pruning_stable_records_is_safe() {
    assert_safe(Bounds::new(3, 2, 1).with_stability(), 8_457);
}

#[test]
fn the_search_exposes_each_broken_variant() {
    use Violation::{ConfirmedFateChanged, Diverged, NotSerializable};
    let (one, two) = (Bounds::new(3, 1, 1), Bounds::new(3, 2, 1));
    assert_finds(one, Variant::BeginsWithoutCatchingUp, ConfirmedFateChanged);
    assert_finds(Bounds::new(3, 2, 2), Variant::BeginsWhileTainted, NotSerializable);
    assert_finds(one, Variant::ConfirmsDespiteLaterClaim, ConfirmedFateChanged);
    assert_finds(two, Variant::ConfirmsWithoutLineage, ConfirmedFateChanged);
    assert_finds(one, Variant::ArrivalIgnoresLaterClaim, ConfirmedFateChanged);
    assert_finds(Bounds::new(5, 1, 1), Variant::ArrivalConfirmsAmongFive, ConfirmedFateChanged);
    assert_finds(two, Variant::OrdersLineagesByTime, ConfirmedFateChanged);
    assert_finds(one, Variant::CorrectsFromUnequalClock, Diverged);
}

/// The third node applies the old primary's write after it has answered the new primary's barrier.
/// Only the new primary can then correct the key, which is why replicas delay such a write.
#[test]
fn a_key_can_be_tainted_on_all_nodes_but_the_new_primary() {
    assert_finds(Bounds::new(3, 1, 1), Variant::LosesLastPrimary, Violation::MajorityTainted);
}

#[test]
fn a_stable_write_has_one_fate_through_three_takeovers() {
    let bounds = Bounds::new(3, 3, 1).with_stability();
    assert_safe(bounds, 154_549);
    assert_finds(bounds, Variant::HoldsSkippedWrites, Violation::Diverged);
}

#[test]
fn a_lineage_keeps_its_bytes() {
    let (none, stable) = (VersionVector::default(), clock_of([dot(5, 1)]));
    let first = Lineage::new(None, dot(2, 1), &none, &none);
    let second = Lineage::new(Some(&first), dot(8, 2), &clock_of([dot(7, 1)]), &none);
    let end = clock_of([dot(7, 1), dot(300, 2)]);
    let third = Lineage::new(Some(&second), dot(400, 3), &end, &stable);
    let end = |origin: u8, stamp: u64| [&[origin][..], &stamp.to_le_bytes()].concat();
    let parts =
        [vec![9], end(1, 5), vec![2, 1, 9], end(1, 7), vec![8, 2, 18], end(1, 7), end(2, 300)];
    let bytes = parts.concat();
    assert_eq!(first.to_bytes(), [0]);
    assert_eq!(third.to_bytes(), bytes);
    assert!(Lineage::of_bytes(third.term, &bytes[..bytes.len() - 1]).is_err());
    for lineage in [first, second, third] {
        assert_eq!(Lineage::of_bytes(lineage.term, &lineage.to_bytes()), Ok(lineage));
    }
}

#[test]
fn a_provisional_write_keeps_its_bytes() {
    let dot_in_partition = Dot { stamp: Hlc(7), origin: Origin(2).in_shard(ShardId(1)) };
    let (lsn, term, spans) = (Lsn(300), dot(5, 2), Shards::of_bits(0b110));
    let applied = Part { lsn, dot: dot_in_partition, term, spans, is_applied: true };
    let skipped = Part { is_applied: false, ..applied };
    let writes = [applied.write((3, b"key"), false), skipped.write((0, b""), false)];
    let mut bytes = Vec::new();
    for write in &writes {
        write.encode(&mut bytes);
    }
    let part = &b"\xac\x02\x07\x82\x80\x80\x20\x05\x02\x06"[..];
    assert_eq!(bytes, [part, b"\x01\x03\x03key", part, b"\x00\x00\x00"].concat());
    assert_eq!(ProvisionalWrite::decode_all(&bytes), Ok(writes.to_vec()));
    assert!(ProvisionalWrite::decode_all(&bytes[..bytes.len() - 1]).is_err());
    assert!(ProvisionalWrite::decode_all(&[part, b"\x01\xff\x00"].concat()).is_err());
}
