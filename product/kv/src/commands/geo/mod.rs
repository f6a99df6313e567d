//! The geospatial commands that add and look up members. `search.rs` has the searches.
//!
//! A geo key is an ordinary sorted set, and each score encodes a *point*, a longitude and a
//! latitude (`grid.rs`). The encoding keeps only the point's cell, so a reply has the cell's
//! centre.
//!
//! Shards call these functions through the rows in `table.rs`. Every replica runs a write from its
//! log, so a result may depend only on the arguments and on replicated state. The caller has
//! checked the arity. A function that fails has changed nothing, and the caller replaces its partly
//! written reply with the error. Units and the digits of replies are those of Redis.

pub(crate) mod search;
pub(super) mod table;

mod angle;
mod grid;

use super::sorted_set::{parse_zadd_flag, put, zadd_flags};
use crate::execute::number::double;
use crate::execute::options::Keyword;
use crate::execute::{Failure, Lookup, ReadCall, WriteCall, null_array};
use flotilla_resp::encode;
use grid::{LATITUDE_MAX, LONGITUDE_MAX, Point};

/// `GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]`
pub(crate) fn geoadd(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let mut words = call.args.iter();
    words.nth(1);
    let mut options = 0;
    let mut triples = words.clone();
    let known = zadd_flags::NX | zadd_flags::XX | zadd_flags::CH;
    while let Some(option) = words.next().and_then(parse_zadd_flag).filter(|it| it & known != 0) {
        options |= option;
        triples = words.clone();
    }
    let has_both = options & zadd_flags::NX != 0 && options & zadd_flags::XX != 0;
    if triples.len() == 0 || !triples.len().is_multiple_of(3) || has_both {
        return Err(Failure::Syntax);
    }
    // All points are parsed first, so that an invalid one leaves the set unchanged.
    let mut members = Vec::with_capacity(triples.len() / 3);
    while let (Some(longitude), Some(latitude), Some(member)) =
        (triples.next(), triples.next(), triples.next())
    {
        members.push((point(longitude, latitude)?.score(), member));
    }
    put(call, options, members.into_iter(), out)
}

/// Parses a point from two arguments.
fn point(longitude: &[u8], latitude: &[u8]) -> Result<Point, Failure> {
    let longitude = double(longitude)?;
    let latitude = double(latitude)?;
    if longitude.abs() > LONGITUDE_MAX || latitude.abs() > LATITUDE_MAX {
        let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        return Err(Failure::Rejected(text.into_bytes()));
    }
    Ok(Point { longitude, latitude })
}

/// The length of a unit in metres.
fn metres(unit: &[u8]) -> Result<f64, Failure> {
    match Keyword::of(unit).as_slice() {
        b"m" => Ok(1.0),
        b"km" => Ok(1_000.0),
        b"ft" => Ok(0.3048),
        b"mi" => Ok(1_609.34),
        _ => Err(Failure::Text(b"ERR unsupported unit provided. please use M, KM, FT, MI")),
    }
}

/// Appends a distance with four decimal places.
fn write_distance(distance: f64, out: &mut Vec<u8>) {
    let parts = (distance * 10_000.0).round_ties_even() as i64;
    encode::bulk(out, format!("{}.{:04}", parts / 10_000, parts % 10_000));
}

/// Appends longitude and latitude, with up to 17 decimal places.
fn write_point(point: Point, out: &mut Vec<u8>) {
    encode::array_header(out, 2);
    for degrees in [point.longitude, point.latitude] {
        let digits = format!("{degrees:.17}");
        let digits = digits.trim_end_matches('0').trim_end_matches('.');
        // A RESP3 double, written here since the encoder would choose the shortest digits.
        out.push(b',');
        out.extend_from_slice(if digits == "-0" { b"0" } else { digits.as_bytes() });
        out.extend_from_slice(b"\r\n");
    }
}

/// `GEODIST key member1 member2 [M | KM | FT | MI]`
pub(crate) fn geodist(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let metres = match call.args.get(4) {
        None => 1.0,
        Some(unit) if call.args.len() == 5 => metres(unit)?,
        Some(_) => return Err(Failure::Syntax),
    };
    let set = call.sorted_set(call.arg(1))?;
    let point_of = |member| set.and_then(|set| set.score(member)).map(Point::of_score);
    match point_of(call.arg(2)).zip(point_of(call.arg(3))) {
        Some((from, to)) => write_distance(from.distance(to) / metres, out),
        None => encode::null(out),
    }
    Ok(())
}

/// `GEOHASH key [member [member ...]]`
pub(crate) fn geohash(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    each_point(call, out, |point, out| match point {
        Some(point) => encode::bulk(out, point.geohash()),
        None => encode::null(out),
    })
}

/// `GEOPOS key [member [member ...]]`
pub(crate) fn geopos(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    each_point(call, out, |point, out| match point {
        Some(point) => write_point(point, out),
        None => null_array(call.args, out),
    })
}

/// Appends an array with one element for each named member. `write` gets the member's point, or
/// `None` for a missing member.
fn each_point(
    call: &ReadCall<'_>,
    out: &mut Vec<u8>,
    write: impl Fn(Option<Point>, &mut Vec<u8>),
) -> Result<(), Failure> {
    let set = call.sorted_set(call.arg(1))?;
    encode::array_header(out, call.args.len() - 2);
    for member in call.args.iter().skip(2) {
        write(set.and_then(|set| set.score(member)).map(Point::of_score), out);
    }
    Ok(())
}
