//! Geo points and circles, for `GEO` fields, the filter `[longitude latitude radius unit]` and
//! `geodistance`.
//!
//! Distances are those of Redis's `GEO` commands: on a sphere of the same radius. The trigonometry
//! comes from `libm`, so all processors agree on whether a point lies in a circle.

use std::ops::RangeInclusive;

use crate::error::{Error, Result, shown};
use crate::words::{bad_arguments, keyword, magnitude, number};

/// The radius that Redis uses.
const EARTH_RADIUS_METERS: f64 = 6_372_797.560_856;

/// A point, in degrees.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GeoPoint {
    pub(crate) longitude: f64,
    pub(crate) latitude: f64,
}

impl GeoPoint {
    /// Parses a longitude and a latitude, with a comma or a space between them.
    pub(crate) fn parse(text: &[u8]) -> Result<Self> {
        let mut parts = text.trim_ascii().splitn(2, |byte| b", ".contains(byte)).map(number);
        match (parts.next().flatten(), parts.next().flatten()) {
            (Some(longitude @ -180.0..=180.0), Some(latitude @ -90.0..=90.0)) => {
                Ok(Self { longitude, latitude })
            }
            _ => Err(Error::InvalidPoint(shown(text))),
        }
    }

    /// Encodes the point for the forward index (`index/cell.rs`).
    pub(crate) fn to_bytes(self) -> [[u8; 8]; 2] {
        [self.longitude, self.latitude].map(f64::to_le_bytes)
    }

    /// Undoes [`Self::to_bytes`].
    pub(crate) fn from_bytes(bytes: [[u8; 8]; 2]) -> Self {
        let [longitude, latitude] = bytes.map(f64::from_le_bytes);
        Self { longitude, latitude }
    }

    /// Returns the great-circle distance, by the haversine formula.
    pub(crate) fn meters_to(self, other: Self) -> f64 {
        let north = libm::sin((other.latitude - self.latitude).to_radians() / 2.0);
        let east = libm::sin((other.longitude - self.longitude).to_radians() / 2.0);
        let scale = libm::cos(self.latitude.to_radians()) * libm::cos(other.latitude.to_radians());
        let haversine = north * north + scale * east * east;
        // For opposite points, rounding may give a root above 1, whose arcsine is NaN.
        2.0 * EARTH_RADIUS_METERS * libm::asin(haversine.sqrt().min(1.0))
    }
}

/// The area of a geo filter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Circle {
    center: GeoPoint,
    radius_meters: f64,
}

impl Circle {
    /// Parses the four arguments of a geo filter.
    pub(crate) fn parse([longitude, latitude, radius, unit]: [&[u8]; 4]) -> Result<Self> {
        let unit_meters = match keyword(unit).as_str() {
            "M" => 1.0,
            "KM" => 1000.0,
            "MI" => 1609.34,
            "FT" => 0.3048,
            _ => return Err(bad_arguments("a geo filter", "the unit must be m, km, mi or ft")),
        };
        let center = GeoPoint::parse(&[longitude, latitude].join(&b','))?;
        let radius = magnitude(radius, "a geo filter")?;
        if radius == 0.0 {
            return Err(bad_arguments("a geo filter", "the radius must be above 0"));
        }
        Ok(Self { center, radius_meters: radius * unit_meters })
    }

    /// Whether a point lies inside the circle or on it.
    pub(crate) fn contains(&self, point: GeoPoint) -> bool {
        self.center.meters_to(point) <= self.radius_meters
    }

    /// Returns a band of latitudes that has every point which [`Self::contains`] accepts. The index
    /// sorts points by latitude, and tests only those in the band.
    pub(crate) fn latitudes(&self) -> RangeInclusive<f64> {
        /// About a meter, which covers the rounding errors of the distance.
        const ROUNDING_DEGREES: f64 = 1e-5;
        let degrees = (self.radius_meters / EARTH_RADIUS_METERS).to_degrees() + ROUNDING_DEGREES;
        self.center.latitude - degrees..=self.center.latitude + degrees
    }
}
