//! A seeded simulation of rolling upgrades, and the cases that it reaches only rarely.

use rand::{RngExt as _, SeedableRng as _};
use rand_xoshiro::Xoshiro256PlusPlus;

use super::*;

const OLD: FeatureLevel = FeatureLevel::PREVIOUS;
const NEW: FeatureLevel = FeatureLevel::CURRENT;
const NEXT: FeatureLevel = FeatureLevel(NEW.0 + 1);
const TICK_MS: u64 = 100;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Kind {
    /// One Raft group.
    Managed,
    /// A leader and followers that only know their leader.
    Replicaof,
    /// A static list of three regions, each a leader and a REPLICAOF follower.
    Regions,
}

struct Process {
    supported: FeatureLevel,
    /// The stored levels.
    levels: Levels,
    /// `None` while the node is stopped.
    survey: Option<Survey>,
}

struct World {
    kind: Kind,
    nodes: Vec<Process>,
    /// Reports in flight: the receiver, the time at which the report was made, and the report.
    network: Vec<(usize, u64, Report)>,
    /// How long a poll takes. The next one starts when it ends.
    poll_ms: u64,
    now_ms: u64,
    rng: Xoshiro256PlusPlus,
}

fn id(index: usize) -> NodeId {
    NodeId(index as u128 + 1)
}

impl World {
    fn new(kind: Kind, seed: u64) -> World {
        let stopped = |_| Process { supported: OLD, levels: Levels::default(), survey: None };
        let (nodes, rng) = ((0..6).map(stopped).collect(), Xoshiro256PlusPlus::seed_from_u64(seed));
        let mut world = World { kind, nodes, network: Vec::new(), poll_ms: 0, now_ms: 0, rng };
        (0..6).for_each(|index| world.start(index, OLD));
        world
    }

    /// Restarts a node. Its data directory refuses a release that is too old.
    fn start(&mut self, index: usize, release: FeatureLevel) {
        let node = &mut self.nodes[index];
        node.survey = None;
        if release >= node.levels.required {
            node.supported = release;
            node.survey = Some(Survey::new(id(index), release, SortedMap::new()));
        }
    }

    fn leader_of(&self, index: usize) -> usize {
        if self.kind == Kind::Regions { index & !1 } else { 0 }
    }

    fn roster(&self, index: usize) -> Roster {
        let leader = self.leader_of(index);
        let role = match self.kind {
            _ if index == leader => Role::Leader,
            Kind::Managed => Role::Other,
            Kind::Replicaof | Kind::Regions => Role::ManualFollower(id(leader)),
        };
        let mut roster = Roster { role, ..Roster::default() };
        for other in (0..self.nodes.len()).filter(|other| *other != index) {
            let (node, region) = (Member::Node(id(other)), format!("r{}", self.leader_of(other)));
            let (member, relation) = match self.kind {
                Kind::Managed => (node, Relation::Group),
                _ if other == leader => (node, Relation::Group),
                _ if self.leader_of(other) != leader => (Member::Region(region), Relation::Remote),
                _ if index == leader => (node, Relation::Follower),
                _ => continue,
            };
            roster.members.insert(member, (relation, String::new()));
        }
        if self.kind == Kind::Regions {
            roster.region = format!("r{leader}");
        }
        roster
    }

    /// Advances the time. Each report is lost or delayed with probability `loss`.
    fn tick(&mut self, loss: f64) {
        self.now_ms += TICK_MS;
        for index in 0..self.nodes.len() {
            let roster = self.roster(index);
            let Process { survey: Some(survey), levels, .. } = &mut self.nodes[index] else {
                continue;
            };
            let next = survey.step(self.now_ms, roster, *levels);
            assert!(next.required >= levels.required && next.agreed >= levels.agreed, "it fell");
            *levels = next;
            let report = survey.report(next);
            // Only leaders are in a static list, so only they hear from other regions.
            for to in 0..self.nodes.len() {
                let is_linked = self.kind == Kind::Managed
                    || [(index, to), (to, index)].iter().any(|(a, b)| self.leader_of(*a) == *b)
                    || (self.leader_of(index) == index && self.leader_of(to) == to);
                let is_due = self.now_ms.is_multiple_of(self.poll_ms.max(TICK_MS));
                if is_linked && is_due && !self.rng.random_bool(loss) {
                    self.network.push((to, self.now_ms, report.clone()));
                }
            }
        }
        for (to, at_ms, report) in std::mem::take(&mut self.network) {
            if self.now_ms < at_ms + self.poll_ms || self.rng.random_bool(loss) {
                self.network.push((to, at_ms, report));
            } else if let Some(survey) = &mut self.nodes[to].survey {
                survey.on_report(at_ms, None, Report::decode(&report.encode()).expect("valid"));
            }
        }
        let in_force = self.nodes.iter().map(|node| node.levels.agreed).max();
        for node in &self.nodes {
            assert!(Some(node.levels.required) >= in_force, "a member could still be rolled back");
        }
    }

    fn run(&mut self, millis: u64) {
        (0..millis / TICK_MS).for_each(|_| self.tick(0.0));
    }

    fn is_at(&self, level: FeatureLevel) -> bool {
        self.nodes.iter().all(|node| node.levels == Levels::at(level))
    }
}

const KINDS: [Kind; 3] = [Kind::Managed, Kind::Replicaof, Kind::Regions];

#[test]
fn no_level_is_in_force_before_every_member_requires_it() {
    let mut rose_under_faults = 0;
    for (seed, kind) in (0..60).zip(KINDS.into_iter().cycle()) {
        let mut world = World::new(kind, seed);
        for _ in 0..400 {
            let (index, roll) = (world.rng.random_range(0..6), world.rng.random_range(0..100));
            match roll {
                0 => world.nodes[index].survey = None,
                1 => world.start(index, OLD),
                2..8 => world.start(index, NEW),
                8..14 => world.start(index, NEXT),
                _ => {}
            }
            world.tick(0.3);
        }
        rose_under_faults += u32::from(world.nodes.iter().any(|node| node.levels.agreed > OLD));
        (0..6).for_each(|index| world.start(index, NEXT));
        world.run(3_000);
        assert!(world.is_at(NEXT), "{kind:?}, seed {seed}");
    }
    assert!(rose_under_faults >= 20, "the level rose in only {rose_under_faults} runs");
}

#[test]
fn any_one_old_or_stopped_member_keeps_all_others_free_to_roll_back() {
    for (kind, last) in KINDS.into_iter().flat_map(|kind| (0..6).map(move |last| (kind, last))) {
        let mut world = World::new(kind, 1);
        (0..6).filter(|index| *index != last).for_each(|index| world.start(index, NEW));
        world.run(8_000);
        world.nodes[last].survey = None;
        world.run(8_000);
        assert!(world.is_at(OLD), "{kind:?} without node {last}");
        world.start(last, NEW);
        world.run(2_000);
        assert!(world.is_at(NEW), "{kind:?} with node {last}");
    }
}

#[test]
fn an_old_follower_that_stops_reporting_is_still_listed_with_its_release() {
    let (mut world, newest) = (World::new(Kind::Replicaof, 1), NEXT);
    (0..6).for_each(|index| world.start(index, if index == 5 { NEW } else { newest }));
    world.run(3_000);
    world.nodes[5].survey = None;
    world.run(2 * FRESH_MS);
    assert!(world.is_at(NEW));
    for survey in world.nodes.iter().filter_map(|node| node.survey.as_ref()) {
        let releases = survey.holdouts(newest).into_iter().map(|it| it.supported);
        assert_eq!(Vec::from_iter(releases), [Some(NEW)]);
    }
    world.start(5, newest);
    world.run(3_000);
    assert!(world.is_at(newest));
}

#[test]
fn the_level_rises_over_slow_links() {
    for (kind, poll_ms) in KINDS.into_iter().flat_map(|it| [(it, 3_000), (it, 8_000), (it, 12_000)])
    {
        let mut world = World { poll_ms, ..World::new(kind, 1) };
        (0..6).for_each(|index| world.start(index, NEW));
        world.run(20 * poll_ms);
        assert!(world.is_at(NEW), "{kind:?} with polls of {poll_ms} ms");
    }
}

#[test]
fn a_report_from_before_a_rollback_does_not_count() {
    for kind in KINDS {
        let mut world = World::new(kind, 1);
        (0..5).for_each(|index| world.start(index, NEW));
        world.run(2_000);
        world.nodes[1].survey = None;
        world.start(5, NEW);
        world.run(3_000);
        world.start(1, OLD);
        world.run(3_000);
        assert!(world.is_at(OLD), "{kind:?}");
        let holdouts = world.nodes[0].survey.as_ref().expect("running").holdouts(NEW);
        let old =
            Holdout { member: Member::Node(id(1)), address: String::new(), supported: Some(OLD) };
        assert_eq!(holdouts, [old]);
    }
}

fn roster(role: Role, members: &[(usize, Relation)]) -> Roster {
    let member = |(index, relation): &(usize, Relation)| {
        (Member::Node(id(*index)), (*relation, String::new()))
    };
    Roster { role, region: String::new(), members: members.iter().map(member).collect() }
}

#[test]
fn a_promoted_follower_waits_for_the_group_that_it_followed() {
    let (mut survey, base) = (Survey::new(id(0), NEW, SortedMap::new()), Levels::default());
    let following = roster(Role::ManualFollower(id(1)), &[(1, Relation::Group)]);
    survey.step(0, following.clone(), base);
    let mut leader = Survey::new(id(1), OLD, SortedMap::new());
    leader.step(0, roster(Role::Leader, &[(0, Relation::Follower), (2, Relation::Follower)]), base);
    survey.on_report(0, None, leader.report(base));
    survey.step(1, following, base);

    let mut restarted = Survey::new(id(0), NEW, survey.former().clone());
    for node in [id(1), id(2)] {
        assert_eq!(restarted.step(60_000, roster(Role::Leader, &[]), base), base);
        assert_eq!(restarted.holdouts(NEW)[0].member, Member::Node(node));
        assert!(restarted.forget(node));
    }
    assert_eq!(restarted.step(60_001, roster(Role::Leader, &[]), base), Levels::at(NEW));
}

#[test]
fn the_level_of_a_stranger_or_a_new_follower_is_not_copied() {
    let (mut survey, base) = (Survey::new(id(0), NEW, SortedMap::new()), Levels::default());
    let members = roster(Role::Leader, &[(1, Relation::Follower), (2, Relation::Group)]);
    for (index, expected) in [(1, base), (9, base), (2, Levels::at(NEW))] {
        survey.step(0, members.clone(), base);
        let report = Survey::new(id(index), NEW, SortedMap::new()).report(Levels::at(NEW));
        survey.on_report(0, None, report);
        assert_eq!(survey.step(1, members.clone(), base), expected, "node {index}");
    }
}

#[test]
fn a_level_is_not_copied_while_a_member_is_known_to_be_older() {
    for levels in [Levels { required: NEW, agreed: OLD }, Levels::at(NEW)] {
        let (mut survey, base) = (Survey::new(id(0), NEW, SortedMap::new()), Levels::default());
        let members = roster(Role::Other, &[(1, Relation::Remote), (2, Relation::Group)]);
        survey.step(0, members.clone(), base);
        survey.on_report(0, None, Survey::new(id(1), NEW, SortedMap::new()).report(levels));
        survey.on_report(0, None, Survey::new(id(2), OLD, SortedMap::new()).report(base));
        assert_eq!(survey.step(1, members.clone(), base), base);
        survey.on_report(2, None, Survey::new(id(2), NEW, SortedMap::new()).report(base));
        assert_eq!(survey.step(3, members, base), levels);
    }
}

#[test]
fn only_a_joining_node_copies_a_level_while_a_member_is_silent() {
    let report = |index, release| {
        Survey::new(id(index), release, SortedMap::new()).report(Levels::at(release))
    };
    let members = roster(Role::Other, &[(1, Relation::Remote), (2, Relation::Remote)]);
    for (is_joining, has_met_older, expected) in
        [(false, false, OLD), (true, false, NEW), (true, true, OLD)]
    {
        let (mut survey, base) = (Survey::new(id(0), NEW, SortedMap::new()), Levels::default());
        if is_joining {
            survey.mark_joining();
        }
        survey.step(0, members.clone(), base);
        if has_met_older {
            survey.on_report(0, Some("b:1"), report(2, OLD));
        }
        survey.step(1, members.clone(), base);
        survey.on_unreachable("b:1");
        survey.on_report(1, None, report(1, NEW));
        assert_eq!(survey.step(2, members.clone(), base), Levels::at(expected));
    }
}

#[test]
fn a_cluster_is_new_once_every_member_is_silent_or_new() {
    let addresses = ["a:1".to_owned(), "b:1".to_owned()];
    let known = Survey::new(id(1), NEW, SortedMap::new()).report(Levels::default());
    let new = Report { is_new: true, ..known.clone() };
    let (silent, refused) = (Err(&PollFailure::Silent), Err(&PollFailure::Refused));
    for (answers, is_due) in [
        (&[silent][..], true),
        (&[Ok(&new)], true),
        (&[Ok(&known)], false),
        (&[refused], false),
        (&[refused, Ok(&new)], true),
    ] {
        let mut founding = Founding::default();
        answers.iter().for_each(|answer| founding.on_poll("a:1", *answer));
        assert!(!founding.is_due(&addresses, &[]) && !founding.is_due(&[], &[]));
        addresses.iter().for_each(|address| founding.on_poll(address, silent));
        for (supported, is_due) in [(None, is_due), (Some(OLD), false)] {
            let holdout =
                Holdout { member: Member::Node(id(2)), address: String::new(), supported };
            assert_eq!(founding.is_due(&addresses, &[holdout]), is_due, "{answers:?}");
        }
    }
}

#[test]
fn the_bytes_of_a_report_are_pinned() {
    let sighting =
        Some(Sighting { supported: FeatureLevel(6), required: FeatureLevel(5), age_ms: 300 });
    let report = Report {
        node: NodeId(7),
        supported: FeatureLevel(7),
        levels: Levels { required: FeatureLevel(6), agreed: FeatureLevel(5) },
        region: "us".into(),
        leads: true,
        group: vec![GroupMember { node: NodeId(8), address: "h:1".into(), sighting }],
        is_new: true,
    };
    let bytes = b"\x07\x07\x06\x05\x02us\x01\x01\x08\x03h:1\x01\x06\x05\xac\x02\x01";
    assert_eq!(report.encode(), bytes);
    assert_eq!(Report::decode(&[&bytes[..], b"later"].concat()), Some(report));
    // A new node of release 0.6.0 is at level 5.
    assert!(Report::decode(b"\x07\x06\x05\x05\x00\x01\x00\x01").is_some());
    assert!((0..bytes.len()).all(|end| Report::decode(&bytes[..end]).is_none()));
    assert_eq!(
        Report::decode(b"\x07\x06\x05\x06\x00\x01\x00\x00"),
        None,
        "agreed exceeds required"
    );
}
