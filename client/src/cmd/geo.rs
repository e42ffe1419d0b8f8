//! Positions on the globe, stored in sorted sets. A position is `(longitude, latitude)`.

use super::*;

keywords! {
    /// A unit of distance.
    Unit {
        /// Meters.
        Meters = "M",
        /// Kilometers.
        Kilometers = "KM",
        /// Feet.
        Feet = "FT",
        /// Miles.
        Miles = "MI",
    }
}

options! {
    /// The query of [`geosearch`]. It needs a center and a shape.
    GeoQuery {
        /// The center is this member.
        fn around_member(member: impl ToArg) = ["FROMMEMBER", member];
        /// The center is this position.
        fn around(longitude: f64, latitude: f64) = ["FROMLONLAT", longitude, latitude];
        /// The shape is a circle.
        fn radius(radius: f64, unit: Unit) = ["BYRADIUS", radius, unit];
        /// The shape is a rectangle.
        fn rectangle(width: f64, height: f64, unit: Unit) = ["BYBOX", width, height, unit];
        /// Starts with the nearest member.
        fn nearest_first() = ["ASC"];
        /// Starts with the farthest member.
        fn farthest_first() = ["DESC"];
        /// Returns the first `count` members.
        fn count(count: usize) = ["COUNT", count];
        /// Returns any `count` members, which is faster.
        fn any(count: usize) = ["COUNT", count, "ANY"];
    }
}

/// A member that a search found.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct GeoMatch {
    /// Its name.
    pub member: Bytes,
    /// Its distance from the center, in the query's unit.
    pub distance: f64,
    /// Its longitude and latitude.
    pub position: (f64, f64),
}

impl FromReply for GeoMatch {
    fn from_reply(reply: Frame) -> Result<Self, Error> {
        let (member, distance, position) = FromReply::from_reply(reply)?;
        Ok(Self { member, distance, position })
    }
}

fn places(places: impl IntoIterator<Item = (f64, f64, impl ToArg)>) -> Args {
    places.into_iter().fold(Args::default(), |args, (x, y, member)| args.arg(x).arg(y).arg(member))
}

commands! {
    /// Adds or moves members, given as `(longitude, latitude, member)`; how many are new.
    fn geoadd(key: impl ToArg, members: impl IntoIterator<Item = (f64, f64, impl ToArg)>) -> i64
        = "GEOADD" [key, places(members)];
    /// Like `geoadd`, under conditions other than those on scores.
    fn geoadd_with(key: impl ToArg, members: impl IntoIterator<Item = (f64, f64, impl ToArg)>, options: &ZAddOptions) -> i64
        = "GEOADD" [key, options, places(members)];
    /// The distance between two members.
    fn geodist(key: impl ToArg, first: impl ToArg, second: impl ToArg, unit: Unit) -> Option<f64>
        = "GEODIST" [key, first, second, unit];
    /// The geohashes of members.
    fn geohash(key: impl ToArg, members: impl ArgList) -> Vec<Option<String>>
        = "GEOHASH" [key, Each(members)];
    /// The longitudes and latitudes of members.
    fn geopos(key: impl ToArg, members: impl ArgList) -> Vec<Option<(f64, f64)>>
        = "GEOPOS" [key, Each(members)];
    /// The members within a shape.
    fn geosearch(key: impl ToArg, query: &GeoQuery) -> Vec<GeoMatch>
        = "GEOSEARCH" [key, query, "WITHDIST", "WITHCOORD"];
    /// Stores the members within a shape; how many.
    fn geosearchstore(destination: impl ToArg, key: impl ToArg, query: &GeoQuery) -> i64
        = "GEOSEARCHSTORE" [destination, key, query];
    /// The old form of `geosearch` around a position.
    fn georadius(key: impl ToArg, center: (f64, f64), radius: f64, unit: Unit) -> Vec<GeoMatch>
        = "GEORADIUS" [key, center.0, center.1, radius, unit, "WITHDIST", "WITHCOORD"];
    /// Like `georadius`, and can run on replicas.
    fn georadius_ro(key: impl ToArg, center: (f64, f64), radius: f64, unit: Unit) -> Vec<GeoMatch>
        = "GEORADIUS_RO" [key, center.0, center.1, radius, unit, "WITHDIST", "WITHCOORD"];
    /// The old form of `geosearch` around a member.
    fn georadiusbymember(key: impl ToArg, member: impl ToArg, radius: f64, unit: Unit) -> Vec<GeoMatch>
        = "GEORADIUSBYMEMBER" [key, member, radius, unit, "WITHDIST", "WITHCOORD"];
    /// Like `georadiusbymember`, and can run on replicas.
    fn georadiusbymember_ro(key: impl ToArg, member: impl ToArg, radius: f64, unit: Unit) -> Vec<GeoMatch>
        = "GEORADIUSBYMEMBER_RO" [key, member, radius, unit, "WITHDIST", "WITHCOORD"];
}
