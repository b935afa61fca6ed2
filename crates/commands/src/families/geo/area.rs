//! Search areas, and the ranges of scores that cover them.
//!
//! Invariant: every point inside an area has its score in one of the area's ranges, also across the
//! antimeridian and near the poles.

use std::f64::consts::PI;
use std::ops::Range;

use super::point::{EARTH_RADIUS_M, LATITUDES, LONGITUDES, Point, interleave};
use super::polygon::Polygon;

/// Added to a bounding box to absorb rounding errors: about one cell.
const MARGIN_DEGREES: f64 = 1e-5;

/// A bounding box is covered by at most this many tiles along each axis.
const TILES_MAX: u32 = 3;

/// This many edges of a polygon are tested in the time of one element read.
const EDGES_PER_READ: usize = 16;

pub(super) enum Shape {
    Circle { radius_m: f64 },
    Box { width_m: f64, height_m: f64 },
    Polygon(Polygon),
}

pub(super) struct Area {
    pub(super) center: Point,
    pub(super) shape: Shape,
}

impl Area {
    /// The distance from the center to a point, or None if the point is outside.
    pub(super) fn distance_m(&self, point: Point) -> Option<f64> {
        let center = self.center;
        match self.shape {
            Shape::Circle { radius_m } => Some(center.distance_m(point)).filter(|&m| m <= radius_m),
            Shape::Box { width_m, height_m } => {
                // The width is measured at the latitude of the point.
                let corner = Point { latitude: point.latitude, ..center };
                let is_inside = center.distance_m(corner) <= height_m / 2.0
                    && point.distance_m(corner) <= width_m / 2.0;
                is_inside.then(|| center.distance_m(point))
            }
            Shape::Polygon(ref polygon) => {
                polygon.contains(point).then(|| center.distance_m(point))
            }
        }
    }

    /// The cost of testing one point, in element reads.
    pub(super) fn reads_per_point(&self) -> u64 {
        match &self.shape {
            Shape::Polygon(polygon) => polygon.vertices.len().div_ceil(EDGES_PER_READ) as u64,
            _ => 1,
        }
    }

    /// Disjoint ranges of scores in ascending order.
    pub(super) fn score_ranges(&self) -> Vec<Range<u64>> {
        let [(longitude, east), (latitude, north)] =
            self.bounding_box().map(|(middle, reach)| (middle, reach + MARGIN_DEGREES));
        let rows = [latitude - north, latitude + north].map(|edge| LATITUDES.cell(edge));
        let mut ranges = Vec::new();
        for center in [longitude - 360.0, longitude, longitude + 360.0] {
            if center.abs() - east <= LONGITUDES.limit {
                let columns = [center - east, center + east].map(|edge| LONGITUDES.cell(edge));
                push_tiles(columns, rows, &mut ranges);
            }
        }
        ranges.sort_unstable_by_key(|range| range.start);
        ranges.dedup_by(|next, kept| {
            let touches = next.start <= kept.end;
            if touches {
                kept.end = kept.end.max(next.end);
            }
            touches
        });
        ranges
    }

    /// A longitude and a latitude, each with a bound on how far a point inside differs from it.
    fn bounding_box(&self) -> [(f64, f64); 2] {
        let (east_m, north_m) = match self.shape {
            Shape::Circle { radius_m } => (radius_m, radius_m),
            Shape::Box { width_m, height_m } => (width_m / 2.0, height_m / 2.0),
            Shape::Polygon(ref polygon) => {
                return [polygon.extent(|it| it.longitude), polygon.extent(|it| it.latitude)];
            }
        };
        let angle = |meters: f64| (meters / EARTH_RADIUS_M).min(PI);
        let north = angle(north_m).to_degrees();
        // Meridians are closest together at the edge nearest to a pole.
        let polar_edge = (self.center.latitude.abs() + north).min(LATITUDES.limit);
        let half_sine = (angle(east_m) / 2.0).sin() / polar_edge.to_radians().cos();
        let east = 2.0 * half_sine.min(1.0).asin().to_degrees();
        [(self.center.longitude, east), (self.center.latitude, north)]
    }
}

/// Covers a rectangle of cells with tiles: aligned squares, whose scores are consecutive.
fn push_tiles(columns: [u32; 2], rows: [u32; 2], ranges: &mut Vec<Range<u64>>) {
    let mut level = 0;
    while [columns, rows]
        .iter()
        .any(|[first, last]| (last >> level) - (first >> level) >= TILES_MAX)
    {
        level += 1;
    }
    for column in columns[0] >> level..=columns[1] >> level {
        for row in rows[0] >> level..=rows[1] >> level {
            let tile = interleave(column, row);
            ranges.push(tile << (2 * level)..(tile + 1) << (2 * level));
        }
    }
}
