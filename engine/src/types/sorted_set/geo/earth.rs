//! Geometry: points, their scores, distances, and the cells that cover an area.
//!
//! A score is a geohash: 26 bits of the longitude and of the latitude in turn. So a cell of a coarser grid is a range
//! of scores. A search reads the cell of its centre and up to eight around it. Constants, rounding and the order of
//! cells agree with Valkey, because scores are exchanged with it and clients see that order.

use std::ops::Range;

const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
const HALF_EQUATOR_M: f64 = 20_037_726.37;
/// Longitude and latitude of the border of the map: that of Web Mercator.
const LIMITS: [f64; 2] = [180.0, 85.051_128_78];
const FINEST: u32 = 26;
/// Steps to the east and to the north.
const NEIGHBOURS: [[i32; 2]; 9] = [[0, 0], [0, 1], [0, -1], [1, 0], [-1, 0], [1, 1], [-1, 1], [1, -1], [-1, -1]];
/// Groups of 1, 2, 4 … bits, with gaps of the same width.
const COMBS: [u64; 6] = [u64::MAX / 3, u64::MAX / 5, u64::MAX / 17, u64::MAX / 257, u64::MAX / 65537, u32::MAX as u64];

/// Longitude and latitude, in degrees.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct GeoPoint(pub(super) [f64; 2]);

impl GeoPoint {
    pub(super) fn is_on_map(self) -> bool {
        self.0[0].abs() <= LIMITS[0] && self.0[1].abs() <= LIMITS[1]
    }

    pub(super) fn score(self) -> f64 {
        GeoCell::around(self, FINEST, LIMITS).hash() as f64
    }

    /// The middle of the cell of a score.
    pub(super) fn of_score(score: f64) -> GeoPoint {
        let gather = |bits: u64| (0..5).fold(bits & COMBS[0], |bits, at| (bits | bits >> (1 << at)) & COMBS[at + 1]);
        let cell = GeoCell { index: [score as u64 >> 1, score as u64].map(gather), bits: FINEST };
        GeoPoint([0, 1].map(|axis| {
            let Range { start, end } = cell.degrees(axis);
            start.midpoint(end).clamp(-LIMITS[axis], LIMITS[axis])
        }))
    }

    /// The standard geohash, whose latitudes reach the poles. There are no bits for its last letter.
    pub(super) fn geohash(self) -> [u8; 11] {
        let hash = GeoCell::around(self, FINEST, [180.0, 90.0]).hash() >> 2 << 5;
        std::array::from_fn(|at| b"0123456789bcdefghjkmnpqrstuvwxyz"[(hash >> (50 - 5 * at) & 31) as usize])
    }

    /// The distance on a sphere, by the haversine formula.
    pub(super) fn metres_to(self, other: GeoPoint) -> f64 {
        let ([x, y], [other_x, other_y]) = (self.0.map(f64::to_radians), other.0.map(f64::to_radians));
        let across = ((other_x - x) / 2.0).sin();
        if across.abs() <= 1e-15 {
            return EARTH_RADIUS_M * (other_y - y).abs();
        }
        let along = ((other_y - y) / 2.0).sin();
        2.0 * EARTH_RADIUS_M * (along * along + y.cos() * other_y.cos() * across * across).sqrt().min(1.0).asin()
    }

    /// The point above the centre of mass of some points.
    pub(super) fn amid(points: &[GeoPoint]) -> GeoPoint {
        let [x, y, z] = points.iter().fold([0.0_f64; 3], |[x, y, z], point| {
            let [east, north] = point.0.map(f64::to_radians);
            [x + north.cos() * east.cos(), y + north.cos() * east.sin(), z + north.sin()]
        });
        GeoPoint([y.atan2(x), z.atan2((x * x + y * y).sqrt())].map(|angle| angle / 1_f64.to_radians()))
    }
}

/// A cell of the grid that has so many bits for each axis.
#[derive(Clone, Copy, Debug)]
struct GeoCell {
    index: [u64; 2],
    bits: u32,
}

impl GeoCell {
    fn around(point: GeoPoint, bits: u32, limits: [f64; 2]) -> GeoCell {
        let share = |axis: usize| (point.0[axis] + limits[axis]) / (2.0 * limits[axis]);
        GeoCell { index: [0, 1].map(|axis| (share(axis) * f64::from(1 << bits)) as u64), bits }
    }

    fn hash(self) -> u64 {
        let spread = |index| (0..5).rev().fold(index, |bits: u64, at| (bits | bits << (1 << at)) & COMBS[at]);
        spread(self.index[0]) << 1 | spread(self.index[1])
    }

    fn scores(self) -> Range<f64> {
        let score = |hash: u64| (hash << (2 * (FINEST - self.bits))) as f64;
        score(self.hash())..score(self.hash() + 1)
    }

    fn degrees(self, axis: usize) -> Range<f64> {
        let border = |index: u64| index as f64 / f64::from(1 << self.bits) * (2.0 * LIMITS[axis]) - LIMITS[axis];
        border(self.index[axis])..border(self.index[axis] + 1)
    }

    /// The grid wraps around.
    fn moved(self, steps: [i32; 2]) -> GeoCell {
        let index = [0, 1].map(|axis| self.index[axis].wrapping_add_signed(steps[axis].into()) % (1 << self.bits));
        GeoCell { index, ..self }
    }

    /// Itself and, if it is the last on an axis, the cells beyond it: points on the border of the map are in those.
    fn with_border(self) -> impl Iterator<Item = GeoCell> {
        let [columns, rows] = self.index.map(|index| index..=index + u64::from(index + 1 == 1 << self.bits));
        columns.flat_map(move |column| rows.clone().map(move |row| GeoCell { index: [column, row], ..self }))
    }
}

/// An area around a centre. Lengths are in metres.
#[derive(Clone, Debug)]
pub(super) enum GeoArea {
    Circle(f64),
    /// Half the width and half the height.
    Box(f64, f64),
    /// Its edges are straight on a map of longitudes and latitudes.
    Polygon(Vec<GeoPoint>),
}

impl GeoArea {
    /// The distance of a point from the centre, if it is inside.
    pub(super) fn distance_inside(&self, centre: GeoPoint, point: GeoPoint) -> Option<f64> {
        let [x, y] = point.0;
        let is_inside = match self {
            GeoArea::Circle(radius) => return Some(centre.metres_to(point)).filter(|distance| distance <= radius),
            GeoArea::Box(width, height) => {
                let corner = GeoPoint([centre.0[0], y]);
                corner.metres_to(centre) <= *height && point.metres_to(corner) <= *width
            }
            GeoArea::Polygon(corners) => {
                let edges = corners.iter().cycle().skip(1).zip(corners);
                let to_the_east = edges.filter(|(GeoPoint(a), GeoPoint(b))| {
                    (a[1] > y) != (b[1] > y) && x < (b[0] - a[0]) * (y - a[1]) / (b[1] - a[1]) + a[0]
                });
                to_the_east.count() % 2 == 1
            }
        };
        is_inside.then(|| centre.metres_to(point))
    }

    /// The work of [`GeoArea::distance_inside`], in elements.
    pub(super) fn cost(&self) -> usize {
        if let GeoArea::Polygon(corners) = self { corners.len().div_ceil(64) } else { 1 }
    }

    /// The longitudes and latitudes that it touches, and how far it reaches from the centre.
    fn extent(&self, centre: GeoPoint) -> ([Range<f64>; 2], f64) {
        let (width, height, reach) = match *self {
            GeoArea::Circle(radius) => (radius, radius, radius),
            GeoArea::Box(width, height) => (width, height, width.hypot(height)),
            GeoArea::Polygon(ref corners) => {
                let [xs, ys] = [0, 1].map(|axis| {
                    let all = corners.iter().map(|corner| corner.0[axis]);
                    all.clone().fold(f64::MAX, f64::min)..all.fold(f64::MIN, f64::max)
                });
                let frame = [[xs.start, ys.start], [xs.start, ys.end], [xs.end, ys.start], [xs.end, ys.end]];
                return ([xs, ys], frame.iter().map(|corner| centre.metres_to(GeoPoint(*corner))).fold(0.0, f64::max));
            }
        };
        let ([x, y], north) = (centre.0, (height / EARTH_RADIUS_M).to_degrees());
        // Degrees of longitude are shortest on the side of the pole. An area around the pole has them all.
        let east = (width / EARTH_RADIUS_M / (y.abs() + north).min(90.0).to_radians().cos()).to_degrees();
        ([x - east..x + east, y - north..y + north], reach)
    }

    /// Disjoint ranges of scores that contain all its points.
    pub(super) fn cover(&self, centre: GeoPoint) -> Vec<Range<f64>> {
        let (extent, reach) = self.extent(centre);
        let halvings = (0..32).take_while(|times| reach * 2_f64.powi(*times) < HALF_EQUATOR_M).count();
        let near_pole = [66.0, 80.0].iter().filter(|latitude| centre.0[1].abs() > **latitude).count();
        let bits = (halvings.saturating_sub(1 + near_pole) as u32).clamp(1, FINEST);
        let mut middle = GeoCell::around(centre, bits, LIMITS);
        let exceeds = |axis: usize, from: f64, to: f64| extent[axis].start < from || extent[axis].end > to;
        let wraps_or_exceeds =
            |axis| exceeds(axis, middle.moved([-1; 2]).degrees(axis).start, middle.moved([1; 2]).degrees(axis).end);
        let mut is_too_fine = (0..2).any(wraps_or_exceeds);
        while is_too_fine && middle.bits > 1 {
            middle = GeoCell::around(centre, middle.bits - 1, LIMITS);
            is_too_fine = (0..2).any(|axis| {
                let Range { start, end } = middle.degrees(axis);
                exceeds(axis, 2.0 * start - end, 2.0 * end - start)
            });
        }
        let is_needed = |steps: &[i32; 2]| {
            (0..2).all(|axis| match steps[axis] {
                -1 if middle.bits > 1 => extent[axis].start <= middle.degrees(axis).start,
                1 if middle.bits > 1 => extent[axis].end >= middle.degrees(axis).end,
                _ => true,
            })
        };
        let mut cover = Vec::new();
        for cell in NEIGHBOURS.into_iter().filter(is_needed).flat_map(|steps| middle.moved(steps).with_border()) {
            if !cover.contains(&cell.scores()) {
                cover.push(cell.scores());
            }
        }
        cover
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hot::splitmix;

    #[test]
    fn a_cover_has_each_point_of_its_area_once_also_at_the_borders_of_the_map() {
        let (mut seed, mut inside) = (38, 0);
        let mut near = |point: GeoPoint, degrees: f64| {
            let shifts = [(); 2].map(|()| splitmix(&mut seed) as i64 as f64 / i64::MAX as f64 * degrees);
            GeoPoint([0, 1].map(|axis| (point.0[axis] + shifts[axis]).clamp(-LIMITS[axis], LIMITS[axis])))
        };
        for round in 0..3000 {
            let (centre, degrees) = (near(GeoPoint::default(), 200.0), 300.0 / 1.7_f64.powi(round % 20));
            let corners = vec![near(centre, degrees), near(centre, degrees), near(centre, degrees)];
            let (centre, area) = match round % 3 {
                0 => (centre, GeoArea::Circle(degrees * 5e4)),
                1 => (centre, GeoArea::Box(degrees * 5e4, degrees * 2e4)),
                _ => (GeoPoint::amid(&corners), GeoArea::Polygon(corners)),
            };
            let cover = area.cover(centre);
            for score in (1..50).map(|far| near(centre, degrees * f64::from(far) / 10.0).score()) {
                if area.distance_inside(centre, GeoPoint::of_score(score)).is_some() {
                    assert_eq!(cover.iter().filter(|scores| scores.contains(&score)).count(), 1, "{centre:?} {area:?}");
                    inside += 1;
                }
            }
        }
        assert!(inside > 10_000, "{inside}");
    }
}
