//! Points on the globe, their geohashes and the distances between them.
//!
//! Each axis is divided into 2^26 cells. A geohash interleaves the two cell numbers, with the
//! longitude in the odd bits.

use trefoil_store::collection::Score;

/// The radius of the sphere that Redis measures on, in meters.
pub(super) const EARTH_RADIUS_M: f64 = 6_372_797.560_856;

const CELLS: f64 = (1 << 26) as f64;

/// An axis from `-limit` to `limit` degrees.
#[derive(Clone, Copy)]
pub(super) struct Axis {
    pub(super) limit: f64,
}

pub(super) const LONGITUDES: Axis = Axis { limit: 180.0 };
/// Scores cover the latitudes of the Web Mercator projection.
pub(super) const LATITUDES: Axis = Axis { limit: 85.051_128_78 };
/// Textual geohashes cover all latitudes.
const STANDARD_LATITUDES: Axis = Axis { limit: 90.0 };

impl Axis {
    /// The cell of a coordinate, clamped to the axis. As in Redis, the upper limit gets an extra
    /// cell, number 2^26.
    pub(super) fn cell(self, degrees: f64) -> u32 {
        ((degrees.clamp(-self.limit, self.limit) + self.limit) / (2.0 * self.limit) * CELLS) as u32
    }

    fn center(self, cell: u32) -> f64 {
        let edge = |cell: f64| cell / CELLS * (2.0 * self.limit) - self.limit;
        let (low, high) = (edge(cell.into()), edge(f64::from(cell) + 1.0));
        low.midpoint(high).min(self.limit)
    }
}

/// A position in degrees.
#[derive(Clone, Copy, Default)]
pub(super) struct Point {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

impl Point {
    pub(super) fn is_indexable(self) -> bool {
        self.longitude.abs() <= LONGITUDES.limit && self.latitude.abs() <= LATITUDES.limit
    }

    /// The center of the cell that a score names. ZADD can store any score, and each one yields
    /// some point.
    pub(super) fn from_score(score: Score) -> Point {
        let hash = score.value() as u64;
        Point {
            longitude: LONGITUDES.center(gather(hash >> 1)),
            latitude: LATITUDES.center(gather(hash)),
        }
    }

    pub(super) fn score(self) -> Score {
        let hash = interleave(LONGITUDES.cell(self.longitude), LATITUDES.cell(self.latitude));
        Score::new(hash as f64).expect("an integer is not NaN")
    }

    /// The standard geohash: ten base-32 digits, padded with a zero as in Redis.
    pub(super) fn text(self) -> [u8; 11] {
        const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let hash =
            interleave(LONGITUDES.cell(self.longitude), STANDARD_LATITUDES.cell(self.latitude));
        std::array::from_fn(|at| {
            if at < 10 { DIGITS[(hash >> (47 - 5 * at)) as usize % 32] } else { b'0' }
        })
    }

    /// The great-circle distance by the haversine formula.
    pub(super) fn distance_m(self, other: Point) -> f64 {
        let (from, to) = (self.latitude.to_radians(), other.latitude.to_radians());
        if self.longitude == other.longitude {
            return EARTH_RADIUS_M * (to - from).abs();
        }
        let north = ((to - from) / 2.0).sin();
        let east = ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        let haversine = north * north + from.cos() * to.cos() * east * east;
        2.0 * EARTH_RADIUS_M * haversine.min(1.0).sqrt().asin()
    }
}

pub(super) fn interleave(column: u32, row: u32) -> u64 {
    spread(column) << 1 | spread(row)
}

/// Alternating groups of `width` ones and zeros.
fn stripes(width: u32) -> u64 {
    u64::MAX / ((1 << width) + 1)
}

/// Moves bit n to bit 2n.
fn spread(bits: u32) -> u64 {
    let step = |bits: u64, width: u32| (bits | bits << width) & stripes(width);
    [16, 8, 4, 2, 1].into_iter().fold(bits.into(), step)
}

/// Moves bit 2n to bit n.
fn gather(bits: u64) -> u32 {
    let step = |bits: u64, width: u32| (bits | bits >> width) & stripes(2 * width);
    [1, 2, 4, 8, 16].into_iter().fold(bits & stripes(1), step) as u32
}
