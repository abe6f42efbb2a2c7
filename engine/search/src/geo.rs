//! Points on the earth, and the rectangles of a grid that cover a circle. Distances are those of `GEODIST`.

use std::ops::RangeInclusive;

use crate::options::number_of;

const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
/// The border of the map of Web Mercator.
const MOST_LATITUDE: f64 = 85.051_128_78;
/// A row of the grid is a band of latitudes, about 2 km high.
const ROWS_PER_DEGREE: f64 = 50.0;
/// Rounding must not leave a point of a circle outside its rectangles.
const MARGIN_DEGREES: f64 = 1e-6;

/// Longitude and latitude, in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct IndexedPoint {
    pub(crate) longitude: f64,
    pub(crate) latitude: f64,
}

impl IndexedPoint {
    /// `None` if it is not on the map.
    pub(crate) fn new(longitude: f64, latitude: f64) -> Option<IndexedPoint> {
        (longitude.abs() <= 180.0 && latitude.abs() <= MOST_LATITUDE).then_some(IndexedPoint { longitude, latitude })
    }

    /// Reads `longitude,latitude`, or the same with a space.
    pub(crate) fn parse(text: &[u8]) -> Option<IndexedPoint> {
        let text = Some(text).filter(|text| text.len() <= 256)?.trim_ascii();
        let at = memchr::memchr(b',', text).or_else(|| memchr::memchr(b' ', text))?;
        IndexedPoint::new(number_of(&text[..at])?, number_of(&text[at + 1..])?)
    }

    pub(crate) fn row(self) -> u16 {
        row_of(self.latitude)
    }

    /// By the haversine formula.
    pub(crate) fn metres_to(self, other: IndexedPoint) -> f64 {
        let [own, others] = [self.latitude, other.latitude].map(f64::to_radians);
        let across = ((other.longitude - self.longitude).to_radians() / 2.0).sin();
        let along = ((others - own) / 2.0).sin();
        2.0 * EARTH_RADIUS_M * (along * along + own.cos() * others.cos() * across * across).sqrt().min(1.0).asin()
    }
}

fn row_of(latitude: f64) -> u16 {
    ((latitude.clamp(-90.0, 90.0) + 90.0) * ROWS_PER_DEGREE) as u16
}

/// The points within so many metres of a centre.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SearchCircle {
    pub(crate) centre: IndexedPoint,
    pub(crate) metres: f64,
}

impl SearchCircle {
    /// Reads longitude, latitude, radius and unit.
    pub(crate) fn parse([longitude, latitude, radius, unit]: [&[u8]; 4]) -> Option<SearchCircle> {
        let units = [("m", 1.0), ("km", 1000.0), ("mi", 1609.34), ("ft", 0.3048)];
        let (_, metres) = units.iter().find(|(name, _)| unit.eq_ignore_ascii_case(name.as_bytes()))?;
        let centre = IndexedPoint::new(number_of(longitude)?, number_of(latitude)?)?;
        Some(SearchCircle { centre, metres: number_of(radius).filter(|radius| *radius >= 0.0)? * metres })
    }

    pub(crate) fn contains(&self, point: IndexedPoint) -> bool {
        self.centre.metres_to(point) <= self.metres
    }

    /// The rows that it touches, and in each of them the same one or two ranges of longitudes, ascending.
    pub(crate) fn cover(&self) -> (RangeInclusive<u16>, Vec<(f64, f64)>) {
        let IndexedPoint { longitude, latitude } = self.centre;
        let north = (self.metres / EARTH_RADIUS_M).to_degrees() + MARGIN_DEGREES;
        // Degrees of longitude are shortest on the side of the pole. A circle around the pole has them all.
        let east = north / (latitude.abs() + north).min(90.0).to_radians().cos();
        let longitudes = match (longitude - east, longitude + east) {
            _ if east >= 179.0 => vec![(-180.0, 180.0)],
            (west, east) if west <= -180.0 => vec![(-180.0, east), (west + 360.0, 180.0)],
            (west, east) if east >= 180.0 => vec![(-180.0, east - 360.0), (west, 180.0)],
            whole => vec![whole],
        };
        (row_of(latitude - north)..=row_of(latitude + north), longitudes)
    }
}
