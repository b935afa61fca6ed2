//! Geospatial indexes: sorted sets whose scores are 52-bit geohashes, as in Redis.

mod area;
mod members;
mod point;
mod polygon;
mod query;
mod search;

use trefoil_wire::resp::Reply;

use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::READS;
use crate::numbers::parse_f64;
use crate::spec::{Access, Arg, ArgKind, Command, Group, KeySpec, Spec};
use point::Point;

/// The family's commands.
pub(super) const COMMANDS: &[&Command<DataHandler>] = &[
    &members::GEOADD,
    &members::GEOPOS,
    &members::GEOHASH,
    &members::GEODIST,
    &search::GEOSEARCH,
    &search::GEOSEARCHSTORE,
    &search::GEORADIUS,
    &search::GEORADIUS_RO,
    &search::GEORADIUSBYMEMBER,
    &search::GEORADIUSBYMEMBER_RO,
];

const BASE: Spec = Spec {
    flags: READS,
    keys: &[KeySpec::one(1, Access::Read)],
    group: Group::Geo,
    since: "3.2.0",
    ..Spec::BASE
};

const KEY: Arg = Arg::required("key", ArgKind::Key(0));
const MEMBER: Arg = Arg::required("member", ArgKind::String);
const LONGITUDE: Arg = Arg::required("longitude", ArgKind::Double);
const LATITUDE: Arg = Arg::required("latitude", ArgKind::Double);
const UNIT: Arg = Arg::required(
    "unit",
    ArgKind::OneOf(&[
        Arg::word("m", "M"),
        Arg::word("km", "KM"),
        Arg::word("ft", "FT"),
        Arg::word("mi", "MI"),
    ]),
);

/// Parses a unit of length and returns it in meters.
fn parse_unit(call: &Call<'_, '_>, at: usize) -> Result<f64, CommandError> {
    [("M", 1.0), ("KM", 1_000.0), ("FT", 0.3048), ("MI", 1_609.34)]
        .into_iter()
        .find_map(|(name, meters)| call.is(at, name).then_some(meters))
        .ok_or(CommandError::Other("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

/// Parses a longitude and the latitude after it.
fn parse_point(call: &Call<'_, '_>, at: usize) -> Result<Point, CommandError> {
    let degrees = |at| parse_f64(call.arg(at)).ok_or(CommandError::NotFloat);
    let (longitude, latitude) = (degrees(at)?, degrees(at + 1)?);
    Some(Point { longitude, latitude }).filter(|point| point.is_indexable()).ok_or_else(|| {
        let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        CommandError::Detailed(text)
    })
}

/// Writes both coordinates with up to 17 decimals.
fn reply_point(out: &mut Reply<'_>, point: Point) {
    out.array(2);
    for degrees in [point.longitude, point.latitude] {
        out.formatted_double(format!("{degrees:.17}").trim_end_matches('0').trim_end_matches('.'));
    }
}

/// Writes a distance as a string with four decimals.
fn reply_distance(out: &mut Reply<'_>, distance: f64) {
    let scaled = (distance * 10_000.0).round_ties_even() as u64;
    out.bulk(format!("{}.{:04}", scaled / 10_000, scaled % 10_000).as_bytes());
}
