//! Packing is invisible, and the memory count stays exact.

use proptest::prelude::*;
use trefoil_clock::{Dot, Hlc, Origin};

use super::*;
use crate::Kind;
use crate::crdt::cell::Cell;
use crate::crdt::{Place, Write};

#[derive(Clone, Debug)]
enum Step {
    /// Concurrent writes with values of these lengths.
    Write(Place, Vec<usize>),
    Add(Place),
    Remove(Place),
    Clear,
    /// A write that keeps a deadline, or sees none.
    KeepDeadline(Option<u64>),
    KeepUntilNow,
    /// The stable frontier advances to this many steps ago.
    Settle(u64),
}

fn step() -> impl Strategy<Value = Step> {
    let field = |name| Place::In(Kind::Hash, [name].into());
    let place = || prop::sample::select(vec![Place::Deadline, Place::string(), field(1), field(2)]);
    let lens = prop::collection::vec(prop::sample::select(vec![1, 1, 2, PACKED_BYTES_MAX]), 1..3);
    prop_oneof![
        3 => (place(), lens).prop_map(|(place, lens)| Step::Write(place, lens)),
        2 => place().prop_map(Step::Add),
        2 => place().prop_map(Step::Remove),
        1 => Just(Step::Clear),
        2 => prop::option::of(Just(9)).prop_map(Step::KeepDeadline),
        1 => Just(Step::KeepUntilNow),
        3 => (0u64..6).prop_map(Step::Settle),
    ]
}

fn dot(stamp: u64, origin: u32) -> Dot {
    Dot { stamp: Hlc(stamp), origin: Origin(origin) }
}

fn clock(stamp: u64) -> VersionVector {
    let mut clock = VersionVector::default();
    (0..2).for_each(|origin| clock.advance(dot(stamp, origin)));
    clock
}

fn apply(dots: &mut DotMap, step: &Step, now: u64, stable: &VersionVector) {
    match step {
        Step::Write(place, lens) => {
            let write = |(origin, &len)| Write::new(dot(now, origin), vec![1; len].into());
            let cell = Cell::of_parts((0..).zip(lens).map(write).collect(), Vec::new());
            dots.cells.insert(place.clone(), Box::new(cell));
        }
        Step::Add(place) => _ = dots.add(place, dot(now, 0), stable, 1.into(), None, None),
        Step::Remove(place) => _ = dots.hold(place, None),
        Step::Clear => _ = dots.clear(),
        Step::KeepDeadline(ms) => dots.keep_deadline(dot(now, 0), ms.zip(Some(&clock(now)))),
        Step::KeepUntilNow => dots.keep_until(&clock(now)),
        Step::Settle(_) => _ = dots.compact(stable),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn stored_metadata_matches_a_plain_copy(steps in prop::collection::vec(step(), 0..40)) {
        let (mut store, mut plain) = (DotStore::default(), DotMap::default());
        let mut stable = VersionVector::default();
        for (now, step) in (10..).zip(&steps) {
            if let Step::Settle(ago) = step {
                stable.join(&clock(now - ago));
                store.compact(&stable);
            } else {
                store.update(b"key", |dots| apply(dots, step, now, &stable));
            }
            apply(&mut plain, step, now, &stable);
            if plain.is_empty() {
                plain = DotMap::default();
            }
            prop_assert_eq!(&*store.get(b"key").unwrap_or_default(), &plain);
            prop_assert_eq!(store.memory() == 0, plain.is_empty());
            let recounted = DotMap::of_bytes(&plain.to_bytes()).expect("the encoding is valid");
            prop_assert_eq!(recounted.cells.memory(), plain.cells.memory());
        }
    }
}
