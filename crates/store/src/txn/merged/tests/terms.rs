//! The writes of a deposed primary lose to those of its successor.

use std::sync::Arc;

use proptest::prelude::*;

use super::histories::{Step, command, go_through, steps};
use super::*;

impl Region {
    /// Makes the following commands conditional ones of this term, or plain ones if it is 0.
    pub(super) fn set_term(&mut self, term: u64) {
        let dot = Dot { stamp: Hlc(term), origin: Origin(0) };
        self.writer.terms = (term > 0).then(|| Arc::new([(ShardId(0), dot)].into()));
    }
}

#[test]
fn the_later_term_wins_although_its_timestamp_is_earlier() {
    use Command::{Expire, Set, SetField};
    // The deposed primary's commands, the successor's, and plain ones that follow those.
    let cases: [[&[Command]; 3]; 7] = [
        [&[Set(1)], &[Set(2)], &[]],
        [&[Set(1), Expire(Some(50))], &[Set(2)], &[]],
        [&[Set(1), Expire(Some(50))], &[Set(2)], &[Expire(Some(200))]],
        [&[Set(1)], &[Set(2), Expire(Some(200))], &[Set(3)]],
        [&[SetField(0, 1)], &[SetField(0, 2)], &[]],
        [&[SetField(0, 1), Expire(Some(50))], &[SetField(0, 2)], &[]],
        [&[SetField(0, 1)], &[Set(2)], &[]],
    ];
    for ([deposed, successor, plain], by_state) in
        cases.into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        let mut regions = regions();
        regions[0].writer.now_ms += 10;
        for (at, term, commands) in [(0, 1, deposed), (1, 2, successor), (1, 0, plain)] {
            regions[at].set_term(term);
            regions[at].run(b"k", commands);
        }
        let expected = regions[1].contents();
        if by_state {
            for (from, to) in [(0, 1), (0, 1), (1, 0), (1, 0)] {
                transfer(&mut regions, from, to);
            }
        }
        deliver_all(&mut regions);
        for region in &regions {
            assert_eq!(region.contents(), expected, "{deposed:?} against {successor:?}, {plain:?}");
        }
    }
}

#[test]
fn a_plain_write_competes_with_a_term_by_its_timestamp() {
    for later in [0, 1] {
        let mut regions = regions();
        regions[0].set_term(1);
        regions[later].writer.now_ms += 10;
        regions[0].run(b"k", &[Command::Set(0)]);
        regions[1].run(b"k", &[Command::Set(1)]);
        deliver_all(&mut regions);
        assert_eq!(show(&regions[2].contents()), later.to_string());
    }
}

#[test]
fn a_plain_deadline_applies_to_a_concurrent_value_with_a_term() {
    let mut regions = regions();
    regions[0].set_term(1);
    regions[0].writer.now_ms += 10;
    regions[0].run(b"k", &[Command::Set(0)]);
    regions[1].run(b"k", &[Command::Increase(1), Command::Expire(Some(200))]);
    let expected = regions[1].contents();
    deliver_all(&mut regions);
    assert_eq!(regions[0].contents(), expected);
}

proptest! {
    #[test]
    fn writes_of_any_terms_converge(
        steps in steps(command()),
        terms in prop::collection::vec((0..REGIONS, 0u64..4), 60),
    ) {
        let steps = steps.into_iter().zip(terms);
        let steps: Vec<_> = steps.flat_map(|(step, (at, term))| [Step::Term(at, term), step]).collect();
        let contents: Vec<_> = go_through(&steps, true).iter().map(Region::contents).collect();
        prop_assert_eq!(&contents[0], &contents[1]);
        prop_assert_eq!(&contents[0], &contents[2]);
    }
}
