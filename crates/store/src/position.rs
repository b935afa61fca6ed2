//! Position identifiers for the list CRDT: byte strings that sort in list order.
//!
//! A position is a path of *steps*, each made unique by a dot, and another always fits between two.
//! A push takes a single step, so queues and stacks keep positions of about ten bytes. An insert
//! extends the shortest usable prefix of a neighbour, so consecutive inserts stay at one depth. See
//! Preguiça, Marquès, Shapiro and Letia, "A Commutative Replicated Data Type for Cooperative
//! Editing" (2009).
//!
//! ```text
//! step   u64 timestamp, with bit 63 set
//!        origin, index in the record: each 1 byte if below 248, else 247 + length, then the bytes
//! ```
//!
//! Numbers are big-endian, so a later step sorts after its siblings. Inverted, it sorts before.
//!
//! Inserts that keep falling between the two newest elements would add a step every other time.
//! From `FRACTION_DEPTH` on, the `fraction` module divides such a gap instead.

mod fraction;

use trefoil_clock::{Dot, Hlc, ShardId};

const AFTER_BIT: u64 = 1 << 63;
/// The length of a step's timestamp, in bytes.
const STAMP: usize = 8;
/// The length of a step with the longest origin and index.
const STEP_BYTES_MAX: usize = STAMP + 2 * 5;
/// A first byte of at least this value encodes a length.
const LONG: u8 = 248;
/// The steps that a position has before any fraction. A fraction takes as much room as four steps.
const FRACTION_DEPTH: usize = 6;

/// Uniquely identifies an inserted element.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Inserted {
    /// The inserting record, which is later than those that inserted the neighbours.
    pub dot: Dot,
    /// The element's index among those that the record inserts.
    pub index: u32,
}

/// Returns the position of a new element between two others. `None` stands for an end of the list.
///
/// # Panics
/// If the neighbours are not in order, or one of them was inserted by a later record.
#[must_use]
pub fn between(left: Option<&[u8]>, right: Option<&[u8]>, new: Inserted) -> Vec<u8> {
    try_between(left, right, new, FRACTION_DEPTH).expect("a later step fits between two neighbours")
}

fn try_between(
    left: Option<&[u8]>,
    right: Option<&[u8]>,
    new: Inserted,
    fraction_depth: usize,
) -> Option<Vec<u8>> {
    let (left, right) = (left.unwrap_or_default(), right.unwrap_or_default());
    let fits =
        |position: &Vec<u8>| left < &position[..] && (right.is_empty() || &position[..] < right);
    // A push needs only the first of the candidates below.
    if left.is_empty() || right.is_empty() {
        let after = step(new);
        if fits(&after) {
            return Some(after);
        }
        let before = after.into_iter().map(|byte| !byte).collect();
        if fits(&before) {
            return Some(before);
        }
    }
    // Every position between them starts with the steps that they share.
    let shared = steps(left).zip(steps(right)).take_while(|(a, b)| a == b).count();
    let starts = [left, right]
        .into_iter()
        .flat_map(|side| depths(side).map(|len| &side[..len]).enumerate().skip(shared));
    let mut starts: Vec<_> = starts.collect();
    starts.sort_by_key(|(_, start)| start.len());
    let after = step(new);
    let before: Vec<_> = after.iter().map(|byte| !byte).collect();
    starts.into_iter().find_map(|(depth, start)| {
        let fraction = (depth >= fraction_depth)
            .then(|| fraction::divide(start, left, right, &after))
            .flatten();
        fraction.iter().chain([&after, &before]).map(|end| [start, end].concat()).find(fits)
    })
}

/// Like [`between`], for neighbours that may come from a clock that was ahead.
#[must_use]
pub fn between_any(left: Option<&[u8]>, right: Option<&[u8]>, new: Inserted) -> Vec<u8> {
    force_between(left, right, new, FRACTION_DEPTH)
}

/// Like [`between_any`], for one of several adjacent elements that a command inserts. It takes no
/// fraction, because those of a concurrent command would interleave with them.
pub(crate) fn in_run(left: Option<&[u8]>, right: Option<&[u8]>, new: Inserted) -> Vec<u8> {
    force_between(left, right, new, usize::MAX)
}

fn force_between(
    left: Option<&[u8]>,
    right: Option<&[u8]>,
    mut new: Inserted,
    fraction_depth: usize,
) -> Vec<u8> {
    try_between(left, right, new, fraction_depth).unwrap_or_else(|| {
        let latest = left.into_iter().chain(right).flat_map(stamps).max().unwrap_or_default();
        new.dot.stamp = Hlc(latest.0 + 1);
        try_between(left, right, new, fraction_depth).expect("the step is later than all others")
    })
}

fn steps(mut position: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || position.split_off(..depths(position).nth(1)?))
}

/// The timestamps of the steps.
fn stamps(position: &[u8]) -> impl Iterator<Item = Hlc> {
    let stamps = depths(position).filter_map(|at| position[at..].first_chunk().copied());
    stamps.map(u64::from_be_bytes).map(|it| Hlc(if it < AFTER_BIT { !it } else { it } & !AFTER_BIT))
}

/// The lengths of the prefixes that consist of whole steps, starting with 0.
fn depths(position: &[u8]) -> impl Iterator<Item = usize> {
    std::iter::successors(Some(0), |&at| {
        let rest = &position[at..];
        let invert = if rest.first()? & 0x80 == 0 { 0xff } else { 0 };
        let number = |at: usize| match rest.get(at)? ^ invert {
            ..LONG => Some(1),
            long => Some(usize::from(long - LONG) + 2),
        };
        let index = STAMP + number(STAMP)?;
        Some(at + index + number(index)?).filter(|end| *end <= position.len())
    })
}

/// Whether `position` consists of whole steps no later than `latest`, as [`between`] requires.
pub(crate) fn is_valid(position: &[u8], latest: Hlc) -> bool {
    !position.is_empty()
        && depths(position).last() == Some(position.len())
        && stamps(position).all(|stamp| stamp <= latest)
}

/// Encodes a step that sorts after all earlier ones.
fn step(Inserted { dot, index }: Inserted) -> Vec<u8> {
    assert!(dot.stamp.0 < AFTER_BIT, "stamps are below 2^63 until the year 6400");
    let mut step = Vec::with_capacity(STEP_BYTES_MAX);
    step.extend_from_slice(&(dot.stamp.0 | AFTER_BIT).to_be_bytes());
    for number in [dot.origin.in_shard(ShardId(0)).0, index] {
        let bytes = number.to_be_bytes();
        let bytes = &bytes[number.leading_zeros() as usize / 8..];
        if number >= u32::from(LONG) {
            step.push(LONG + bytes.len() as u8 - 1);
        }
        step.extend_from_slice(if number == 0 { &[0] } else { bytes });
    }
    step
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use trefoil_clock::Origin;

    use super::*;

    /// Builds a list from (index, origin, whether the insert continues the previous record).
    fn build(places: impl Iterator<Item = (usize, u32, bool)>) -> Vec<Vec<u8>> {
        let mut list: Vec<Vec<u8>> = Vec::new();
        let mut new = Inserted { dot: Dot { stamp: Hlc(1 << 40), origin: Origin(0) }, index: 0 };
        for (place, origin, same_record) in places {
            new = match same_record {
                true => Inserted { index: new.index + 1, ..new },
                false => {
                    let dot = Dot { stamp: Hlc(new.dot.stamp.0 + 1), origin: Origin(origin) };
                    Inserted { dot, index: 0 }
                }
            };
            let at = place.min(list.len());
            let left = at.checked_sub(1).map(|left| &*list[left]);
            let position = between(left, list.get(at).map(Vec::as_slice), new);
            list.insert(at, position);
        }
        assert!(list.is_sorted_by(|a, b| a < b));
        list
    }

    #[test]
    fn invalid_positions_are_rejected() {
        let new =
            |stamp| Inserted { dot: Dot { stamp: Hlc(stamp), origin: Origin(300) }, index: 7 };
        let first = between(None, None, new(5));
        let before = between(None, Some(&first), new(6));
        for position in [&first, &before, &between(Some(&before), Some(&first), new(9))] {
            assert!(is_valid(position, Hlc(9)) && !is_valid(position, Hlc(4)));
            for len in 0..position.len() {
                let is_step = depths(position).any(|end| end == len && len > 0);
                assert_eq!(is_valid(&position[..len], Hlc(9)), is_step, "{len}");
            }
        }
        assert!(!is_valid(b"a", Hlc(9)) && !is_valid(&[0xff; 20], Hlc(9)));
    }

    fn longest(list: &[Vec<u8>]) -> usize {
        list.iter().map(Vec::len).max().unwrap_or(0)
    }

    #[test]
    fn a_push_takes_one_step_from_any_origin() {
        let ends = (0..10_000).map(|i| (if i % 3 == 0 { 0 } else { usize::MAX }, i % 5, false));
        assert_eq!(longest(&build(ends)), 10);
        let one_record = (0..10_000).map(|i| (usize::MAX, 7, i > 0));
        assert_eq!(longest(&build(one_record)), 12);
    }

    #[test]
    fn consecutive_inserts_in_the_middle_stay_at_one_depth() {
        let middle = (0..2).map(|_| (usize::MAX, 1, false));
        let forward = middle.chain((1..5_000).map(|at| (at, 2, false)));
        assert!(longest(&build(forward)) <= 20);
        let middle = (0..2).map(|_| (usize::MAX, 1, false));
        let backward = middle.chain((1..5_000).map(|_| (1, 2, false)));
        assert!(longest(&build(backward)) <= 20);
    }

    fn nth(nth: u64) -> Inserted {
        Inserted {
            dot: Dot { stamp: Hlc((1 << 41) + nth), origin: Origin(nth as u32 % 3) },
            index: 0,
        }
    }

    /// Moves elements of a list of five from one index to another.
    fn moved(moves: impl Iterator<Item = (usize, usize)>) -> Vec<Vec<u8>> {
        let mut list = build((0..5).map(|at| (at, 1, false)));
        for (count, (from, to)) in (0..).zip(moves) {
            list.remove(from);
            let left = to.checked_sub(1).map(|left| &*list[left]);
            list.insert(to, between(left, list.get(to).map(Vec::as_slice), nth(count)));
            assert!(list.is_sorted_by(|a, b| a < b));
        }
        list
    }

    fn zigzag(count: usize) -> Vec<Vec<u8>> {
        moved([(1, 2), (3, 2)].into_iter().cycle().take(count))
    }

    #[test]
    fn nested_inserts_keep_positions_short() {
        assert_eq!(longest(&zigzag(10_000)), longest(&zigzag(30)));
        for same_record in [false, true] {
            assert!(longest(&build((0..3_000).map(|len| (len / 2, 1, same_record)))) < 150);
        }
    }

    #[test]
    fn random_moves_cost_under_two_bits_each_and_only_while_they_nest() {
        let draw = |seed: u32| rapidhash::v3::rapidhash_v3(&seed.to_le_bytes()) as usize;
        let nested = || (0..3_000).map(|it| (draw(it) % 5, 2));
        assert!(longest(&moved(nested())) < 3_000 * 2 / 8);
        let anywhere = (0..300).map(|it| (draw(it) % 5, draw(!it) % 5));
        assert!(longest(&moved(nested().chain(anywhere))) < 150);
    }

    #[test]
    fn concurrent_runs_between_fractions_do_not_interleave() {
        let list = zigzag(100);
        let [first, second] = [100, 101].map(|at| {
            let next = |left: &[u8], index| {
                in_run(Some(left), Some(&list[2]), Inserted { index, ..nth(at) })
            };
            let start = next(&list[1], 0);
            let end = next(&next(&start, 1), 2);
            start..end
        });
        assert!(first.end < second.start || second.end < first.start);
    }

    proptest! {
        #[test]
        fn repeated_moves_keep_positions_short(
            pattern in prop::collection::vec((0usize..5, prop_oneof![9 => Just(2), 1 => 0usize..5]), 1..12),
        ) {
            prop_assert!(longest(&moved(pattern.into_iter().cycle().take(600))) < 150);
        }

        /// `in_run` stands for an earlier release, and a wide gap for inserts that are in flight.
        #[test]
        fn fractions_mix_with_plain_steps_and_concurrent_inserts(
            inserts in prop::collection::vec((0usize..2, 0u8..30), 0..300),
        ) {
            let (mut list, mut newest) = (zigzag(20), 2);
            for (count, (side, kind)) in (20..).zip(inserts) {
                let at = (newest + side).clamp(2, list.len() - 1);
                let (left, right) = (&list[at - 1 - usize::from(kind < 5)], &list[at]);
                let place = if kind == 5 { in_run } else { between };
                let position = place(Some(left), Some(right), nth(count));
                prop_assert!(*left < position && position < *right);
                prop_assert!(is_valid(&position, nth(count).dot.stamp));
                newest = list.binary_search(&position).expect_err("it is unique");
                list.insert(newest, position);
            }
        }

        #[test]
        fn a_position_exists_between_any_two_others(
            places in prop::collection::vec((0usize..40, 0u32..1_000, any::<bool>()), 0..300),
        ) {
            build(places.into_iter());
        }

        /// Concurrent inserts between the same neighbours get distinct positions.
        #[test]
        fn concurrent_inserts_get_distinct_positions(
            origins in prop::collection::vec(0u32..300, 2..9),
            stamp in 5u64..1 << 62,
        ) {
            let ends = build([(0, 1, false), (1, 1, false)].into_iter());
            let mut positions: Vec<_> = origins.iter().enumerate().map(|(i, &origin)| {
                let dot = Dot { stamp: Hlc((1 << 41) + stamp), origin: Origin(origin) };
                between(Some(&ends[0]), Some(&ends[1]), Inserted { dot, index: i as u32 })
            }).collect();
            positions.sort();
            prop_assert!(positions.windows(2).all(|pair| pair[0] != pair[1]));
            prop_assert!(ends[0] < positions[0] && positions[positions.len() - 1] < ends[1]);
        }
    }
}
