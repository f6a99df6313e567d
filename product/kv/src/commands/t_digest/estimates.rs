//! The reads of a t-digest. Unlike in Redis, a read compresses only a copy of the centroids.
//!
//! A read reserves that compression even if the digest has cached the result, since the cache is no
//! replicated state.

use flotilla_resp::encode;
use flotilla_sketches::TDigest;

use super::{digest_at, reserve_compression};
use crate::commands::count_min::write_fields;
use crate::execute::{Failure, ReadCall, check_work, reserve_reply};
use crate::parse::double::parse_double;
use crate::parse::parse_i64;

/// The longest reply for one number.
const NUMBER_REPLY_BYTES_MAX: usize = 32;

/// The rank in an empty digest, and that of a number before all observations.
const NO_RANK: i64 = -2;
const BEFORE_ALL: i64 = -1;

/// The end at which ranks begin.
#[derive(Clone, Copy)]
enum Origin {
    Lowest,
    Highest,
}

/// `TDIGEST.MIN key`
pub(super) fn min(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    encode::double(out, digest_at(call, call.arg(1))?.min());
    Ok(())
}

/// `TDIGEST.MAX key`
pub(super) fn max(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    encode::double(out, digest_at(call, call.arg(1))?.max());
    Ok(())
}

/// `TDIGEST.QUANTILE key quantile [quantile ...]`
pub(super) fn quantile(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    answer_each(call, out, |digest, text, out| {
        let share = number(text, b"ERR T-Digest: error parsing quantile")?;
        if !is_share(share) {
            return Err(Failure::Text(b"ERR T-Digest: quantile should be in [0,1]"));
        }
        encode::double(out, digest.summary().quantile(share));
        Ok(())
    })
}

/// `TDIGEST.CDF key value [value ...]`
pub(super) fn cdf(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    answer_each(call, out, |digest, text, out| {
        let value = number(text, b"ERR T-Digest: error parsing cdf")?;
        encode::double(out, digest.summary().cdf(value));
        Ok(())
    })
}

/// `TDIGEST.RANK key value [value ...]`
pub(super) fn rank(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    answer_each(call, out, |digest, text, out| write_rank(digest, text, Origin::Lowest, out))
}

/// `TDIGEST.REVRANK key value [value ...]`
pub(super) fn reverse_rank(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    answer_each(call, out, |digest, text, out| write_rank(digest, text, Origin::Highest, out))
}

fn write_rank(
    digest: &TDigest,
    text: &[u8],
    origin: Origin,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let value = number(text, b"ERR T-Digest: error parsing value")?;
    let weight = digest.weight() as f64;
    let below = digest.summary().cdf(value) * weight;
    // Both ranks round a half towards their origin.
    let rank = match origin {
        _ if digest.is_empty() => NO_RANK,
        Origin::Lowest if value < digest.min() => BEFORE_ALL,
        Origin::Highest if value > digest.max() => BEFORE_ALL,
        Origin::Lowest => below as i64 + i64::from(below.fract() > 0.5),
        Origin::Highest => (weight - below.round()) as i64,
    };
    encode::integer(out, rank);
    Ok(())
}

/// `TDIGEST.BYRANK key rank [rank ...]`
pub(super) fn by_rank(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    answer_each(call, out, |digest, text, out| write_value(digest, text, Origin::Lowest, out))
}

/// `TDIGEST.BYREVRANK key rank [rank ...]`
pub(super) fn by_reverse_rank(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    answer_each(call, out, |digest, text, out| write_value(digest, text, Origin::Highest, out))
}

fn write_value(
    digest: &TDigest,
    text: &[u8],
    origin: Origin,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let rank = parse_i64(text).ok_or(Failure::Text(b"ERR T-Digest: error parsing rank"))?;
    let Ok(rank) = u64::try_from(rank) else {
        return Err(Failure::Text(b"ERR T-Digest: rank needs to be non negative"));
    };
    let weight = digest.weight();
    let value_at = |rank: u64| digest.summary().quantile(rank as f64 / weight as f64);
    let value = match origin {
        _ if digest.is_empty() => f64::NAN,
        Origin::Lowest if rank >= weight => f64::INFINITY,
        Origin::Lowest => value_at(rank),
        Origin::Highest if rank >= weight => f64::NEG_INFINITY,
        Origin::Highest if rank == 0 => digest.max(),
        Origin::Highest => value_at(weight - 1 - rank),
    };
    encode::double(out, value);
    Ok(())
}

/// `TDIGEST.TRIMMED_MEAN key low high`
pub(super) fn trimmed_mean(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let digest = summarized(call)?;
    let low = number(call.arg(2), b"ERR T-Digest: error parsing low_cut_percentile")?;
    let high = number(call.arg(3), b"ERR T-Digest: error parsing high_cut_percentile")?;
    if !is_share(low) || !is_share(high) {
        return Err(Failure::Text(
            b"ERR T-Digest: low_cut_percentile and high_cut_percentile should be in [0,1]",
        ));
    }
    if low >= high {
        return Err(Failure::Text(
            b"ERR T-Digest: low_cut_percentile should be lower than high_cut_percentile",
        ));
    }
    encode::double(out, digest.summary().trimmed_mean(low, high));
    Ok(())
}

/// `TDIGEST.INFO key`
pub(super) fn info(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let digest = digest_at(call, call.arg(1))?;
    let counts = digest.counts();
    let fields = [
        ("Compression", digest.compression()),
        ("Capacity", digest.capacity() as u64),
        ("Merged nodes", counts.merged),
        ("Unmerged nodes", counts.unmerged),
        ("Merged weight", counts.merged_weight),
        ("Unmerged weight", counts.unmerged_weight),
        ("Observations", digest.weight()),
        ("Total compressions", counts.compressions),
        ("Memory usage", digest.reported_bytes() as u64),
    ];
    encode::map_header(out, fields.len());
    write_fields(&fields, out);
    Ok(())
}

/// Writes the answer to one argument.
type Answer = fn(&TDigest, &[u8], &mut Vec<u8>) -> Result<(), Failure>;

/// Writes an array with the answer to each argument after the key.
fn answer_each(call: &ReadCall<'_>, out: &mut Vec<u8>, answer: Answer) -> Result<(), Failure> {
    let digest = summarized(call)?;
    let mut texts = call.args.iter().skip(2);
    check_work(texts.len())?;
    reserve_reply(texts.len() * NUMBER_REPLY_BYTES_MAX)?;
    encode::array_header(out, texts.len());
    texts.try_for_each(|text| answer(digest, text, out))
}

/// The digest at the command's key, whose summary the command may compute.
fn summarized<'a>(call: &'a ReadCall<'_>) -> Result<&'a TDigest, Failure> {
    let digest = digest_at(call, call.arg(1))?;
    reserve_compression(digest.len(), digest.len())?;
    Ok(digest)
}

fn number(text: &[u8], error: &'static [u8]) -> Result<f64, Failure> {
    parse_double(text).ok_or(Failure::Text(error))
}

fn is_share(number: f64) -> bool {
    (0.0..=1.0).contains(&number)
}
