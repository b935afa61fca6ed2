//! Tests of which node is elected for a given set of reports.

use trefoil_clock::{ClusterId, Epoch, Lsn, NodeId, Position, ShardId, SortedMap, SortedSet};
use trefoil_replication::single_leader::Acks;

use super::{Choice, ElectionRules, FencedReport, Wanted, choose, lacks, successor};
use crate::controller::ElectionBlocker;
use crate::state::{
    Addresses, Command, ControlState, Granted, KeyspacePolicy, Location, Member, MemberKind, Shard,
};

const SHARD: ShardId = ShardId(0);
const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);

fn member(node: NodeId) -> Member {
    Member {
        node,
        generation: 1,
        kind: MemberKind::Data,
        addresses: Addresses {
            peers: ([127, 0, 0, 1], 7_000).into(),
            client_host: "127.0.0.1".into(),
            client_port: 6_000,
            client_tls_port: 0,
        },
        location: Location::default(),
    }
}

/// A led in epoch 4, which is revoked. B and C are also electable.
struct Case {
    state: ControlState,
    shard: Shard,
    reports: SortedMap<NodeId, FencedReport>,
    rules: ElectionRules,
}

fn case(acks: Acks) -> Case {
    let mut state = ControlState::new(ClusterId(9));
    let policy = KeyspacePolicy::alone();
    let found = Command::Found { member: member(A), shard: SHARD, epoch: Epoch(4), policy };
    state.apply(&found).expect("a new cluster can be founded");
    for node in [B, C] {
        state.apply(&Command::Join(member(node))).expect("the cluster has room for the node");
    }
    let shard = Shard {
        electable: SortedSet::from([A, B, C]),
        granted: Granted::Revoked,
        ..Shard::founded(Epoch(4), A, 1, acks)
    };
    let rules = ElectionRules {
        wanted: Wanted::Any,
        forced: false,
        was_interim: false,
        excluded: None,
        final_end: None,
        leader_end: at(4, 100),
        max_loss: None,
        waited: false,
        controller: NodeId(9),
    };
    Case { state, shard, reports: SortedMap::new(), rules }
}

fn at(epoch: u64, lsn: u64) -> Position {
    Position { epoch: Epoch(epoch), lsn: Lsn(lsn) }
}

impl Case {
    fn received(mut self, node: NodeId, end: Position) -> Case {
        let report = FencedReport {
            generation: 1,
            end,
            whole: true,
            intact: true,
            healthy: true,
            present: true,
        };
        self.reports.insert(node, report);
        self
    }

    fn report(&mut self, node: NodeId) -> &mut FencedReport {
        self.reports.get_mut(&node).expect("it has reported")
    }

    fn place(&mut self, node: NodeId, region: &str, zone: &str) {
        let place = Location { region: region.into(), zone: zone.into() };
        self.state.members.get_mut(&node).expect("the node is a member").location = place;
    }

    fn choose(&self) -> Choice {
        choose(&self.state, &self.shard, &self.reports, &self.rules)
    }
}

#[test]
fn one_report_is_enough_only_if_all_members_had_to_acknowledge() {
    assert_eq!(case(Acks::Sync).received(C, at(4, 90)).choose(), Choice::Elect(C));
    let semi = case(Acks::SemiSync(1)).received(C, at(4, 90));
    assert_eq!(semi.choose(), Choice::Nobody(ElectionBlocker::Reports { have: 1, need: 2 }));
    assert_eq!(semi.received(B, at(4, 80)).choose(), Choice::Elect(C));
}

#[test]
fn a_later_epoch_beats_a_longer_log() {
    let case = case(Acks::SemiSync(1)).received(B, at(4, 50)).received(C, at(3, 90));
    assert_eq!(case.choose(), Choice::Elect(B));
}

#[test]
fn among_equals_the_old_leader_and_the_controller_come_last() {
    let equal = || {
        case(Acks::SemiSync(1)).received(A, at(4, 9)).received(B, at(4, 9)).received(C, at(4, 9))
    };
    assert_eq!(equal().choose(), Choice::Elect(B), "the lower name");
    let mut decides = equal();
    decides.rules.controller = B;
    assert_eq!(decides.choose(), Choice::Elect(C));
    let mut sick = equal();
    sick.report(B).healthy = false;
    sick.report(C).healthy = false;
    assert_eq!(sick.choose(), Choice::Elect(A), "a sick one is worse than the old one");
    let mut placed = equal();
    placed.place(A, "north", "a");
    placed.place(B, "north", "b");
    placed.place(C, "north", "a");
    assert_eq!(placed.choose(), Choice::Elect(C), "the zone of the old leader");
}

#[test]
fn an_unreachable_remote_or_incomplete_node_is_not_elected() {
    let ready = || case(Acks::Sync).received(B, at(4, 90));
    let mut away = ready();
    away.report(B).present = false;
    assert_eq!(away.choose(), Choice::Nobody(ElectionBlocker::NoCandidate));
    let mut broken = ready();
    broken.report(B).whole = false;
    assert_eq!(broken.choose(), Choice::Nobody(ElectionBlocker::Reports { have: 0, need: 1 }));
    let mut far = ready();
    far.place(B, "south", "");
    assert_eq!(far.choose(), Choice::Nobody(ElectionBlocker::OtherRegion));
    far.rules.wanted = Wanted::Prefer(B);
    assert_eq!(far.choose(), Choice::Elect(B), "an operator requested this node");
    let mut witness = ready();
    witness.state.members.get_mut(&B).expect("the node is a member").kind = MemberKind::Witness;
    assert_eq!(witness.choose(), Choice::Nobody(ElectionBlocker::NoCandidate));
}

#[test]
fn reports_of_absent_nodes_still_determine_the_end_of_the_log() {
    let mut case = case(Acks::SemiSync(1)).received(B, at(4, 90)).received(C, at(4, 80));
    case.report(B).present = false;
    assert_eq!(
        case.choose(),
        Choice::Nobody(ElectionBlocker::Behind),
        "B may have records that C lacks"
    );
    let case = case.received(C, at(4, 90));
    assert_eq!(case.choose(), Choice::Elect(C));
}

#[test]
fn a_log_that_reaches_the_resigned_leaders_end_is_complete() {
    let mut case = case(Acks::SemiSync(1)).received(B, at(4, 100));
    case.rules.final_end = Some(at(4, 100));
    case.rules.excluded = Some(A);
    assert_eq!(case.choose(), Choice::Elect(B));
    case.rules.final_end = Some(at(4, 101));
    assert_eq!(case.choose(), Choice::Nobody(ElectionBlocker::Reports { have: 1, need: 2 }));
}

#[test]
fn the_requested_node_is_elected_if_it_is_equally_up_to_date() {
    let mut case = case(Acks::SemiSync(1)).received(B, at(4, 90)).received(C, at(4, 90));
    case.rules.wanted = Wanted::Prefer(C);
    assert_eq!(case.choose(), Choice::Elect(C));
    case.report(C).end = at(4, 89);
    assert_eq!(case.choose(), Choice::Elect(B));
    case.rules.wanted = Wanted::Only(C);
    assert_eq!(case.choose(), Choice::Nobody(ElectionBlocker::Behind));
    case.rules.forced = true;
    assert_eq!(case.choose(), Choice::ElectLacking(C), "an operator accepts the loss");
}

#[test]
fn an_async_election_needs_all_other_reports_or_half_after_a_timeout() {
    let one = case(Acks::Async).received(B, at(4, 90));
    assert_eq!(
        one.choose(),
        Choice::Nobody(ElectionBlocker::Reports { have: 1, need: 1 }),
        "C may come"
    );
    let mut waited = case(Acks::Async).received(B, at(4, 90));
    waited.rules.waited = true;
    assert_eq!(waited.choose(), Choice::ElectLacking(B));
    let both = case(Acks::Async).received(B, at(4, 90)).received(C, at(4, 95));
    assert_eq!(both.choose(), Choice::ElectLacking(C));
    let all = both.received(A, at(4, 95));
    assert_eq!(all.choose(), Choice::Elect(C), "nothing can be missing");
    let mut nobody = case(Acks::Async);
    nobody.rules.waited = true;
    assert_eq!(nobody.choose(), Choice::Nobody(ElectionBlocker::NoCandidate));
}

#[test]
fn max_loss_needs_all_reports_and_bounds_the_loss() {
    let mut case = case(Acks::Async).received(B, at(4, 90));
    (case.rules.max_loss, case.rules.waited) = (Some(10), true);
    assert_eq!(case.choose(), Choice::Nobody(ElectionBlocker::Reports { have: 1, need: 2 }));
    let mut case = case.received(C, at(4, 80));
    assert_eq!(case.choose(), Choice::ElectLacking(B), "10 of 100 are allowed");
    case.rules.max_loss = Some(9);
    assert_eq!(case.choose(), Choice::Nobody(ElectionBlocker::MaxLoss { lacks: 10, allowed: 9 }));
    assert_eq!((lacks(at(4, 100), at(4, 90)), lacks(at(4, 100), at(5, 7))), (10, 0));
}

#[test]
fn with_max_loss_only_the_most_advanced_node_is_known_to_be_within_the_limit() {
    let mut case = case(Acks::Async).received(B, at(4, 95)).received(C, at(4, 99));
    case.rules.max_loss = Some(10);
    assert_eq!(case.choose(), Choice::ElectLacking(C));
    // A may have acknowledged 109 by now, ten more than C has.
    case.state.members.get_mut(&C).expect("a member").location.region = "far".into();
    assert_eq!(case.choose(), Choice::Nobody(ElectionBlocker::MaxLoss { lacks: 14, allowed: 10 }));
    let case = case.received(A, at(4, 100));
    assert_eq!(case.choose(), Choice::Elect(A), "the old leader is back");
}

#[test]
fn with_max_loss_a_log_that_ended_in_an_older_epoch_may_lack_anything() {
    let mut case = case(Acks::Async).received(B, at(3, 103)).received(C, at(4, 101));
    case.state.members.get_mut(&C).expect("a member").location.region = "far".into();
    (case.rules.max_loss, case.rules.leader_end) = (Some(10), at(4, 101));
    assert_eq!(case.choose(), Choice::Nobody(ElectionBlocker::MaxLoss { lacks: 111, allowed: 10 }));
}

#[test]
fn with_max_loss_a_leader_without_followers_may_have_written_past_its_epoch_start() {
    let mut case = case(Acks::Async).received(B, at(3, 98)).received(C, at(3, 98));
    (case.rules.max_loss, case.rules.leader_end) = (Some(10), at(3, 100));
    assert_eq!(case.choose(), Choice::Nobody(ElectionBlocker::MaxLoss { lacks: 12, allowed: 10 }));
    case.rules.leader_end = at(3, 98);
    assert_eq!(case.choose(), Choice::ElectLacking(B), "it began with no more than they have");
}

#[test]
fn with_max_loss_a_loss_that_was_already_accepted_does_not_block_the_next_election() {
    // A was forced on the cluster, and crashed before it had begun its epoch.
    let mut case = case(Acks::Async).received(A, at(3, 80)).received(B, at(3, 80));
    (case.rules.max_loss, case.rules.leader_end) = (Some(10), at(3, 100));
    let mut case = case.received(C, at(3, 70));
    case.report(C).intact = false;
    assert_eq!(case.choose(), Choice::ElectLacking(B));
}

#[test]
fn with_max_loss_the_log_end_of_an_old_leader_is_not_trusted_after_a_power_failure() {
    let mut case =
        case(Acks::Async).received(A, at(4, 80)).received(B, at(4, 99)).received(C, at(4, 95));
    case.reports.get_mut(&A).expect("the node has reported").intact = false;
    case.rules.max_loss = Some(10);
    case.rules.leader_end = Position::default();
    case.rules.wanted = Wanted::Only(A);
    assert_eq!(case.choose(), Choice::Nobody(ElectionBlocker::MaxLoss { lacks: 29, allowed: 10 }));
}

#[test]
fn a_node_that_lost_power_proves_nothing_but_may_lead() {
    // A record that A and C acknowledged may survive only on C, because A lost its log tail.
    let mut one = case(Acks::SemiSync(1)).received(A, at(4, 80)).received(B, at(4, 80));
    one.report(A).intact = false;
    assert_eq!(one.choose(), Choice::Nobody(ElectionBlocker::Doubtful { have: 1, need: 2 }));
    let mut all = one.received(C, at(4, 90));
    assert_eq!(all.choose(), Choice::Elect(C));
    all.report(A).end = at(4, 95);
    assert_eq!(all.choose(), Choice::Elect(A), "the others prove that it has everything");
}

#[test]
fn after_a_total_power_failure_all_must_report_or_an_operator_decides() {
    let mut some = case(Acks::SemiSync(1)).received(B, at(4, 80)).received(C, at(4, 90));
    some.report(B).intact = false;
    some.report(C).intact = false;
    assert_eq!(some.choose(), Choice::Nobody(ElectionBlocker::Doubtful { have: 0, need: 2 }));
    let mut all = some.received(A, at(4, 85));
    all.report(A).intact = false;
    assert_eq!(all.choose(), Choice::ElectLacking(C));
    all.report(C).present = false;
    assert_eq!(all.choose(), Choice::Nobody(ElectionBlocker::Doubtful { have: 0, need: 2 }));
    all.reports.remove(&A);
    all.report(C).present = true;
    all.rules.forced = true;
    assert_eq!(all.choose(), Choice::ElectLacking(C));
}

#[test]
fn an_async_election_does_not_choose_a_node_that_emptied_its_log() {
    let mut emptied = case(Acks::Async).received(B, Position::default());
    emptied.report(B).intact = false;
    emptied.rules.waited = true;
    assert_eq!(emptied.choose(), Choice::Nobody(ElectionBlocker::Doubtful { have: 0, need: 3 }));
    emptied.report(B).end = at(4, 80);
    assert_eq!(emptied.choose(), Choice::ElectLacking(B), "it only lags behind this leader");
    emptied.report(B).end = Position::default();
    let mut both = emptied.received(C, at(3, 50));
    assert_eq!(both.choose(), Choice::ElectLacking(C));
    both.report(B).end = at(3, 60);
    assert_eq!(both.choose(), Choice::ElectLacking(B), "it has all that C has");
}

#[test]
fn an_old_leader_that_lost_nothing_proves_by_itself_what_was_acknowledged() {
    let back = case(Acks::Async).received(A, at(4, 90));
    assert_eq!(back.choose(), Choice::Elect(A), "no other report is needed");
    assert_eq!(back.received(B, at(4, 90)).choose(), Choice::Elect(B), "nor has it to be the one");
    let mut semi = case(Acks::SemiSync(1)).received(A, at(4, 90));
    assert_eq!(semi.choose(), Choice::Elect(A));
    semi.report(A).intact = false;
    assert!(matches!(semi.choose(), Choice::Nobody(_)), "its power went");
    let unbegun = case(Acks::SemiSync(1)).received(A, at(3, 90));
    assert!(matches!(unbegun.choose(), Choice::Nobody(_)), "it never led in this epoch");
}

#[test]
fn a_node_loading_a_snapshot_counts_but_does_not_lead() {
    let mut loads = case(Acks::SemiSync(1)).received(B, at(4, 90)).received(C, at(4, 80));
    loads.report(C).whole = false;
    assert_eq!(loads.choose(), Choice::Elect(B));
    loads.report(C).end = at(4, 95);
    assert_eq!(loads.choose(), Choice::Nobody(ElectionBlocker::Behind), "it has more than B");
}

impl Case {
    /// Puts A, B and C into these zones.
    fn in_zones(mut self, zones: [&str; 3]) -> Case {
        for (member, zone) in self.state.members.values_mut().zip(zones) {
            member.location.zone = zone.into();
        }
        self
    }

    fn with_end(mut self, node: NodeId, lsn: u64) -> Case {
        let (end, generation) = (at(4, lsn), 1);
        let report = FencedReport {
            generation,
            end,
            whole: true,
            intact: true,
            healthy: true,
            present: true,
        };
        self.reports.insert(node, report);
        self
    }

    /// The choice, and the node that it hands over to.
    fn placed(&self) -> (Choice, Option<NodeId>) {
        let Case { state, shard, reports, rules } = self;
        match choose(state, shard, reports, rules) {
            choice @ (Choice::Elect(node) | Choice::ElectLacking(node)) => {
                (choice, successor(state, shard, reports, rules, node))
            }
            choice @ Choice::Nobody(_) => (choice, None),
        }
    }
}

#[test]
fn a_barred_node_leads_only_to_pass_on_its_writes() {
    for (acks, elect) in
        [(Acks::SemiSync(1), Choice::Elect as fn(_) -> _), (Acks::Async, Choice::ElectLacking)]
    {
        let mut case = case(acks).with_end(B, 100).with_end(C, 100);
        case.state.placement.priorities.insert(B, 0);
        assert_eq!(case.placed(), (elect(C), None));
        let mut case = case.with_end(C, 99);
        assert_eq!(case.placed(), (elect(B), Some(C)));
        case.state.placement.priorities.insert(C, 0);
        assert_eq!(case.placed(), (Choice::Nobody(ElectionBlocker::Placement), None));
        case.rules.wanted = Wanted::Prefer(B);
        assert_eq!(case.placed(), (elect(B), None), "an operator overrides the policy");
    }
}

#[test]
fn zones_come_before_priorities_and_the_old_leader_may_continue() {
    let mut case = case(Acks::Sync).in_zones(["a", "b", "c"]).with_end(B, 9).with_end(C, 9);
    case.state.placement.priorities.insert(B, 1);
    assert_eq!(case.placed(), (Choice::Elect(B), None));
    case.state.placement.leader_zones = vec!["c".into(), "b".into()];
    assert_eq!(case.placed(), (Choice::Elect(C), None));
    case.reports.clear();
    let mut case = case.with_end(A, 9);
    assert_eq!(case.placed(), (Choice::Elect(A), None));
    case.rules.was_interim = true;
    assert_eq!(case.placed().0, Choice::Nobody(ElectionBlocker::Placement));
}

#[test]
fn a_cross_zone_election_needs_all_other_zones() {
    let lost_zone = case(Acks::CrossZone).in_zones(["a", "a", "b"]).with_end(C, 9);
    assert_eq!(lost_zone.placed().0, Choice::Elect(C));
    let neighbor = case(Acks::CrossZone).in_zones(["a", "a", "b"]).with_end(B, 9);
    assert_eq!(neighbor.placed().0, Choice::Nobody(ElectionBlocker::Zones));
}
