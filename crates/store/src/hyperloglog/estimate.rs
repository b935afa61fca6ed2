//! The improved raw estimator of Ertl, "New cardinality estimation algorithms for HyperLogLog
//! sketches" (2017).

use std::f64::consts::LOG2_E;

use super::{INDEX_BITS, REGISTERS};

/// The number of registers with each rank.
pub(super) type Histogram = [u32; 64];

/// The rank of an element whose remaining hash bits are all zero.
const SATURATED: usize = (u64::BITS - INDEX_BITS) as usize + 1;

/// The result fits a signed reply, even for a crafted sketch whose estimate is infinite.
pub(super) fn cardinality(histogram: &Histogram) -> u64 {
    let m = REGISTERS as f64;
    let saturated = m * tau(1.0 - f64::from(histogram[SATURATED]) / m);
    let ranked = histogram[1..SATURATED].iter().rfold(saturated, |z, &n| (z + f64::from(n)) / 2.0);
    let z = ranked + m * sigma(f64::from(histogram[0]) / m);
    ((LOG2_E / 2.0 * m * m / z).round() as i64).unsigned_abs()
}

/// The correction for the share `x` of registers that are zero.
fn sigma(x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut power, mut weight) = (x, 0.5);
    sum_series(x, || {
        power *= power;
        weight *= 2.0;
        power * weight
    })
}

/// The correction for saturated registers; `x` is the share of the others.
fn tau(x: f64) -> f64 {
    if x == 0.0 {
        return 0.0;
    }
    let (mut root, mut weight) = (x, -1.0);
    let sum = sum_series(1.0 - x, || {
        root = root.sqrt();
        weight /= 2.0;
        (1.0 - root).powi(2) * weight
    });
    sum / 3.0
}

/// Adds terms until they no longer change the sum.
fn sum_series(mut sum: f64, mut next_term: impl FnMut() -> f64) -> f64 {
    loop {
        let next = sum + next_term();
        if next == sum {
            return sum;
        }
        sum = next;
    }
}
