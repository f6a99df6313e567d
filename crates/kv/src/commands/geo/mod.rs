//! Geospatial commands: members of sorted sets whose scores encode their positions.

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
    let (mut options, mut places) = (0, words.clone());
    let known = zadd_flags::NX | zadd_flags::XX | zadd_flags::CH;
    while let Some(option) = words.next().and_then(parse_zadd_flag).filter(|it| it & known != 0) {
        options |= option;
        places = words.clone();
    }
    let has_both = options & zadd_flags::NX != 0 && options & zadd_flags::XX != 0;
    if places.len() == 0 || !places.len().is_multiple_of(3) || has_both {
        return Err(Failure::Syntax);
    }
    let mut members = Vec::with_capacity(places.len() / 3);
    while let (Some(longitude), Some(latitude), Some(member)) =
        (places.next(), places.next(), places.next())
    {
        members.push((point(longitude, latitude)?.score(), member));
    }
    put(call, options, members.into_iter(), out)
}

/// Parses a point from two arguments.
fn point(longitude: &[u8], latitude: &[u8]) -> Result<Point, Failure> {
    let (longitude, latitude) = (double(longitude)?, double(latitude)?);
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
    let place = |member| set.and_then(|set| set.score(member)).map(Point::of_score);
    match place(call.arg(2)).zip(place(call.arg(3))) {
        Some((from, to)) => write_distance(from.distance(to) / metres, out),
        None => encode::null(out),
    }
    Ok(())
}

/// `GEOHASH key [member [member ...]]`
pub(crate) fn geohash(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    each_place(call, out, |place, out| match place {
        Some(place) => encode::bulk(out, place.geohash()),
        None => encode::null(out),
    })
}

/// `GEOPOS key [member [member ...]]`
pub(crate) fn geopos(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    each_place(call, out, |place, out| match place {
        Some(place) => write_point(place, out),
        None => null_array(call.args, out),
    })
}

/// Appends an array with one element per named member.
fn each_place(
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
