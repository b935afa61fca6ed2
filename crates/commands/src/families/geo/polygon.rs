//! The area of BYPOLYGON.
//!
//! As in Valkey, an edge is a straight line on a flat map of longitudes and latitudes, so it never
//! crosses the antimeridian.

use super::point::Point;

/// A closed path through at least three vertices, which may intersect itself.
pub(super) struct Polygon {
    pub(super) vertices: Vec<Point>,
}

impl Polygon {
    /// The origin of distances: the mean direction of the vertices from the Earth's center.
    pub(super) fn center(&self) -> Point {
        let [x, y, z] = self.vertices.iter().fold([0.0_f64; 3], |[x, y, z], vertex| {
            let (height, radius) = vertex.latitude.to_radians().sin_cos();
            let (sine, cosine) = vertex.longitude.to_radians().sin_cos();
            [x + radius * cosine, y + radius * sine, z + height]
        });
        Point { longitude: y.atan2(x).to_degrees(), latitude: z.atan2(x.hypot(y)).to_degrees() }
    }

    /// The even-odd rule: a point is inside if an odd number of edges pass to the east of it.
    pub(super) fn contains(&self, point: Point) -> bool {
        let passes_east = |(from, to): &(&Point, &Point)| {
            (from.latitude > point.latitude) != (to.latitude > point.latitude) && {
                let share = (point.latitude - from.latitude) / (to.latitude - from.latitude);
                from.longitude + share * (to.longitude - from.longitude) > point.longitude
            }
        };
        let edges = self.vertices.iter().zip(self.vertices.iter().cycle().skip(1));
        edges.filter(passes_east).count() % 2 == 1
    }

    /// The middle of the vertices' range along an axis, and half of its length.
    pub(super) fn extent(&self, axis: fn(&Point) -> f64) -> (f64, f64) {
        let all = || self.vertices.iter().map(axis);
        let (low, high) = (all().fold(f64::MAX, f64::min), all().fold(f64::MIN, f64::max));
        (low.midpoint(high), (high - low) / 2.0)
    }
}
