//! Keeps positions short when inserts nest, by dividing a gap numerically (fractional indexing).
//!
//! Halving the gap costs one bit for each insert. No scheme with fixed positions does better if
//! the next insert falls on a random side. Programs mostly follow a pattern, though, so the side
//! that the pattern predicts gets most of the gap, as in arithmetic coding. Then `n` inserts cost
//! about `log n` bits in all.
//!
//! Such a position ends with digits, a history and the step that makes it unique. The first two
//! are well-formed steps with timestamp 0, so they are stored and compared like any other step.
//!
//! ```text
//! digit    the high and the low half of a u128, as numbers of 8 bytes
//! history  the sides and the streak, as numbers of 4 bytes; it sorts before all digits
//! ```

use super::{AFTER_BIT, LONG, STAMP, steps};

/// The longest pattern that is recognized. A history has room for it twice.
const PERIOD_MAX: u32 = u32::BITS / 2;

/// The steps that extend `start` to a position between two others, if a digit is free there.
pub(super) fn divide(start: &[u8], left: &[u8], right: &[u8], unique: &[u8]) -> Option<Vec<u8>> {
    let low = left.strip_prefix(start).map_or(0, first_digit);
    let high = right.strip_prefix(start).map_or(u128::MAX, first_digit);
    let gap = high.checked_sub(low).filter(|gap| *gap > 1)?;
    let (history, expects_right) = History::between(left, right);
    let share = gap / (u128::from(history.streak) + 2);
    // Concurrent inserts should get different digits, which leaves room between them.
    let jitter = (share >> 19) * u128::from(rapidhash::v3::rapidhash_v3(unique) as u16);
    let share = (share - jitter).max(1);
    let digit = if expects_right { low + share } else { high - share };
    let digit = encode([(digit >> 64) as u64, digit as u64].map(u64::to_be_bytes));
    let history = encode([history.sides, history.streak].map(u32::to_be_bytes));
    Some([&digit, &history, unique].concat())
}

/// Any other step counts as the nearest digit.
fn first_digit(steps: &[u8]) -> u128 {
    match decode(steps).map(|halves| halves.map(u64::from_be_bytes)) {
        Some([high, low]) => u128::from(high) << 64 | u128::from(low),
        None if *steps < *encode([[0; 8]; 2]) => 0,
        None => u128::MAX,
    }
}

/// The nested inserts that led to a position. It affects only the length of later positions.
#[derive(Clone, Copy, Default)]
struct History {
    /// A bit is set if an insert fell to the right of the one before it. The latest is lowest.
    sides: u32,
    /// The number of inserts for which the sides have been periodic.
    streak: u32,
}

impl History {
    /// The history of an insert between two positions, and whether the next should follow it.
    fn between(left: &[u8], right: &[u8]) -> (History, bool) {
        let [left, right] = [left, right].map(History::of);
        let is_right = left.0 > right.0;
        let before = if is_right { left.1 } else { right.1 };
        let sides = before.sides << 1 | u32::from(is_right);
        match (1..=PERIOD_MAX).find(|period| (sides ^ (sides >> period)) << period == 0) {
            Some(period) => {
                let streak = before.streak.saturating_add(1);
                (History { sides, streak }, (sides >> (period - 1)) & 1 == 1)
            }
            None => (History { sides, streak: 0 }, is_right),
        }
    }

    /// The last step of a position, which orders it by age, and its history. Both are empty unless
    /// it ends with a fraction.
    fn of(position: &[u8]) -> (&[u8], History) {
        let [history, unique] = steps(position).fold([&[][..]; 2], |[_, last], step| [last, step]);
        let numbers = decode(history).map(|numbers| numbers.map(u32::from_be_bytes));
        numbers.map(|[sides, streak]| (unique, History { sides, streak })).unwrap_or_default()
    }
}

/// A step with timestamp 0 and two numbers of `N` bytes.
fn encode<const N: usize>([first, second]: [[u8; N]; 2]) -> Vec<u8> {
    let length = [LONG - 1 + N as u8];
    [&AFTER_BIT.to_be_bytes()[..], &length, &first, &length, &second].concat()
}

/// The inverse of [`encode`], for the first of some steps.
fn decode<const N: usize>(steps: &[u8]) -> Option<[[u8; N]; 2]> {
    let number = |at: usize| steps.get(at..)?.first_chunk().copied();
    let numbers = [number(STAMP + 1)?, number(STAMP + N + 2)?];
    steps.starts_with(&encode(numbers)).then_some(numbers)
}
