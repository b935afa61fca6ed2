//! During an outage, expired keys and deleted counters leave no metadata, and no write is lost.

use proptest::prelude::*;

use super::expiry::{LONG, SHORT, converged, deliver_from, holding, pass_first_deadline, values};
use super::histories::{Step, cases, command, go_through, steps};
use super::*;
use crate::crdt::{Absence, Horizon};
use Command::*;

const ABSENT: usize = 2;

impl Region {
    /// Purges with the knowledge that the absent region has no write after `since`, and that the
    /// others have all records. Returns the number of purges.
    pub(super) fn purge(&mut self, since: Hlc) -> usize {
        let absence = Some(Absence { since, until: Hlc(u64::MAX) });
        self.purge_within(&Horizon { received: self.keyspace.clock(), absence })
    }

    fn purge_within(&mut self, horizon: &Horizon) -> usize {
        // Deferred writes have a limit of their own, and are not searched.
        while self.keyspace.compact_metadata(0) {}
        let cursor = &mut PurgeCursor::default();
        let step = purge_tombstones(&self.keyspace, &mut self.writer, horizon, cursor);
        assert!(step.is_complete);
        self.publish();
        step.purged
    }
}

/// The last timestamp that the absent region has.
fn cut(regions: &[Region]) -> Hlc {
    regions[ABSENT].clock.ends().map(|end| end.stamp).max().unwrap_or_default()
}

fn exchange(regions: &mut [Region]) {
    while deliver(regions, 0, 1) | deliver(regions, 1, 0) {}
}

/// Both survivors purge. Returns whether they and their followers are then free of metadata.
fn purge_all(regions: &mut [Region]) -> bool {
    let since = cut(regions);
    for at in [0, 1] {
        exchange(regions);
        regions[at].purge(since);
    }
    exchange(regions);
    regions[..ABSENT].iter().flat_map(|it| [&it.keyspace, &it.follower]).all(|keyspace| {
        while keyspace.compact_metadata(0) {}
        keyspace.metadata_memory() == 0
    })
}

fn end_outage(regions: &mut [Region], by_state: bool) -> String {
    (0..2).filter(|_| by_state).for_each(|_| transfer(regions, 0, ABSENT));
    show(&converged(regions)).trim_end().into()
}

#[test]
fn a_key_of_any_type_that_comes_and_goes_leaves_nothing() {
    let more = [vec![Json(json::JsonCommand::Set("", r#"{"a":1}"#))], vec![Set(1), Append]];
    let endings: [&[(usize, Command)]; 6] = [
        &[(0, Sweep)],
        &[(1, Sweep)],
        &[(0, Sweep), (1, Sweep)],
        &[(1, Delete)],
        &[(0, Sweep), (1, Delete)],
        &[(1, Increase(1)), (1, Delete)],
    ];
    for (value, ending) in values().iter().chain(&more).flat_map(|it| endings.map(|end| (it, end)))
    {
        for [is_ordered, is_script] in [[false, false], [true, false], [false, true]] {
            let mut regions = regions();
            regions[0].writer.is_ordered = is_ordered;
            value.iter().for_each(|command| regions[0].run(b"k", &[*command]));
            regions[0].run(b"k", &[Expire(Some(1))]);
            exchange(&mut regions);
            regions[1].run(b"k", &[Expire(Some(SHORT))]);
            exchange(&mut regions);
            pass_first_deadline(&mut regions);
            for &(at, command) in ending {
                match is_script {
                    true => regions[at].run_tentatively(b"k", &[command]),
                    false => regions[at].run(b"k", &[command]),
                }
            }
            assert!(purge_all(&mut regions), "{value:?} {ending:?} {is_ordered} {is_script}");
            assert_eq!(end_outage(&mut regions, is_script), "");
        }
    }
}

#[test]
fn counters_that_both_survivors_increment_leave_nothing_once_they_are_removed() {
    for (increment, removal) in [
        (Increase(1), Delete),
        (IncreaseField(0, 1), RemoveField(0)),
        (IncreaseScore(0, 1), RemoveScored(0)),
    ] {
        for is_alone in [true, false] {
            // A stable element keeps the key in existence.
            let mut regions = regions();
            match increment {
                IncreaseField(..) if !is_alone => regions[0].run(b"k", &[SetField(1, 1)]),
                IncreaseScore(..) if !is_alone => regions[0].run(b"k", &[Score(1, 1)]),
                _ => {}
            }
            let before = converged(&mut regions);
            (0..2).for_each(|at| regions[at].run(b"k", &[increment]));
            exchange(&mut regions);
            regions[0].run(b"k", &[removal]);
            assert!(purge_all(&mut regions), "{increment:?} {is_alone}");
            assert_eq!(converged(&mut regions), before);
        }
    }
}

#[test]
fn the_absent_region_keeps_what_it_has_renewed() {
    for (value, bits) in values().iter().flat_map(|it| (0..8).map(move |bits| (it, bits))) {
        let [is_stable, by_state, is_reused] = [1, 2, 4].map(|bit| bits & bit != 0);
        let mut regions = holding(value, is_stable);
        regions[ABSENT].run(b"k", &[Expire(Some(LONG))]);
        let renewed = show(&regions[ABSENT].contents());
        pass_first_deadline(&mut regions);
        regions[0].run(b"k", &[Sweep]);
        if is_reused {
            // A later value that only the survivors have does not hide the first expiry.
            regions[0].run(b"k", &[value, &[Expire(Some(1))][..]].concat());
            regions[0].writer.now_ms += 2;
            regions[0].run(b"k", &[Sweep]);
        }
        assert!(!purge_all(&mut regions), "{value:?} {bits}");
        let result = end_outage(&mut regions, by_state);
        // The log also has the creation of the later value, which replaces the renewed one.
        assert!(is_reused && !by_state || result == renewed.trim_end(), "{value:?} {bits}");
    }
}

#[test]
fn a_stable_element_keeps_the_expiry_of_a_key_that_was_written_since() {
    let mut regions = holding(&[AddMember(0)], true);
    regions[0].run(b"k", &[AddMember(1), Expire(Some(SHORT))]);
    regions[ABSENT].writer.now_ms += 1;
    regions[ABSENT].run(b"k", &[Expire(Some(LONG))]);
    pass_first_deadline(&mut regions);
    regions[0].run(b"k", &[Sweep]);
    assert_eq!(regions[0].purge(Hlc(1)), 0);
    assert!(end_outage(&mut regions, true).starts_with('a'));
}

#[test]
fn an_expiry_stays_until_the_survivors_have_it_and_have_reported_since() {
    let mut regions = regions();
    regions[0].run(b"k", &[Set(1), Expire(Some(SHORT))]);
    let before = regions[0].keyspace.clock();
    let created = regions[0].log[0].0.stamp;
    pass_first_deadline(&mut regions);
    regions[0].run(b"k", &[Sweep]);
    let (after, expired) = (regions[0].keyspace.clock(), regions[0].log[1].0.stamp);
    for (received, since, until, purged) in [
        (&before, Hlc(1), expired, 0),
        (&after, created, expired, 0),
        (&after, Hlc(1), created, 0),
        (&after, Hlc(1), expired, 1),
    ] {
        let horizon =
            Horizon { received: received.clone(), absence: Some(Absence { since, until }) };
        assert_eq!(regions[0].purge_within(&horizon), purged, "{horizon:?}");
    }
}

#[test]
fn the_absent_region_keeps_its_own_writes_of_a_purged_key() {
    for by_state in [false, true] {
        let mut regions = regions();
        regions[ABSENT].run(b"k", &[Increase(5)]);
        regions[0].run(b"k", &[CountRequest(SHORT)]);
        pass_first_deadline(&mut regions);
        regions[0].run(b"k", &[Sweep]);
        assert_eq!(regions[0].purge(Hlc(0)), 1);
        assert_eq!(end_outage(&mut regions, by_state), "5");
    }
}

#[test]
fn the_absent_region_continues_its_run_of_a_deleted_counter() {
    for by_state in [false, true] {
        let mut regions = regions();
        regions[ABSENT].run(b"k", &[Increase(1)]);
        deliver_from(&mut regions, ABSENT, 0);
        regions[0].run(b"k", &[Increase(2)]);
        regions[0].run(b"k", &[Delete]);
        regions[ABSENT].run(b"k", &[Increase(4)]);
        assert_eq!([(); 2].map(|()| regions[0].purge(Hlc(0))), [1, 0]);
        assert_eq!(end_outage(&mut regions, by_state), "4");
    }
}

/// Mostly what leaves tombstones.
fn removing_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        4 => (0u8..20).prop_map(|ms| Expire(Some(ms))),
        1 => prop::option::of(200u8..).prop_map(Expire),
        4 => Just(Sweep),
        3 => Just(Delete),
        3 => (1u8..20).prop_map(CountRequest),
        2 => (0u8..2).prop_map(|name| IncreaseField(name, 1)),
        2 => (0u8..2).prop_map(RemoveField),
        6 => command(),
    ]
}

/// Random steps, with purges that take no care of the other regions.
fn with_purges(
    command: impl Strategy<Value = Command> + 'static,
) -> impl Strategy<Value = Vec<Step>> {
    let purges = prop::collection::vec((any::<prop::sample::Index>(), 0..REGIONS), 1..16);
    (steps(command), purges).prop_map(|(mut steps, purges)| {
        for (index, at) in purges {
            steps.insert(index.index(steps.len() + 1), Step::Purge(at));
        }
        steps
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases(200)))]

    #[test]
    fn regions_converge_whatever_they_purge(steps in with_purges(removing_command())) {
        let contents: Vec<_> = go_through(&steps, true).iter().map(Region::contents).collect();
        prop_assert_eq!(&contents[0], &contents[1]);
        prop_assert_eq!(&contents[0], &contents[2]);
    }

    #[test]
    fn a_rate_limiter_keeps_a_deadline(steps in with_purges(super::deadlines::limiter_command())) {
        for region in go_through(&steps, true) {
            prop_assert!(region.contents().iter().all(|(.., deadline)| deadline.is_some()));
        }
    }
}
