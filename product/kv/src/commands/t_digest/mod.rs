//! The `TDIGEST.*` commands: t-digests, which estimate the quantiles of a stream of numbers.
//!
//! The crate `flotilla-sketches` has the data structure. This file has the writes, and
//! `estimates.rs` the reads. The errors, and the order of the checks, are those of Redis.

mod estimates;
pub(super) mod table;

use flotilla_resp::encode;
use flotilla_sketches::TDigest;
use smallvec::SmallVec;

use crate::execute::{Failure, Lookup, WriteCall, check_work, reserve};
use crate::parse::double::parse_double;
use crate::parse::parse_i64;

const NO_KEY: Failure = Failure::Text(b"ERR T-Digest: key does not exist");
const WRONG_KEYWORD: Failure = Failure::Text(b"ERR T-Digest: wrong keyword");
const OVERFLOW: Failure = Failure::Text(b"ERR T-Digest: overflow detected");

const DEFAULT_COMPRESSION: u64 = 100;

/// Compressing this many centroids costs as much as one element of a collection.
const CENTROIDS_PER_ELEMENT: usize = 4;

/// `TDIGEST.CREATE key [COMPRESSION compression]`
fn create(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    if !matches!(call.args.len(), 2 | 4) {
        return Err(Failure::WrongArity(call.spec));
    }
    let key = call.arg(1);
    if call.module::<TDigest>(key)?.is_some() {
        return Err(Failure::Text(b"ERR T-Digest: key already exists"));
    }
    let compression = match call.args.get(2) {
        None => DEFAULT_COMPRESSION,
        Some(word) if word.eq_ignore_ascii_case(b"compression") => parse_compression(call.arg(3))?,
        Some(_) => return Err(WRONG_KEYWORD),
    };
    call.set_module(key, Box::new(empty_digest(compression)?));
    encode::ok(out);
    Ok(())
}

/// `TDIGEST.RESET key`
fn reset(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let empty = digest_at(call, call.arg(1))?.emptied();
    call.set_module(call.arg(1), Box::new(empty));
    encode::ok(out);
    Ok(())
}

/// `TDIGEST.ADD key value [value ...]`
fn add(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let texts = call.args.iter().skip(2);
    let edited = call.edit_module(call.arg(1), |digest: &mut TDigest| {
        let count = texts.len();
        // The observations exist as a list, and in the digest.
        reserve(2 * count * size_of::<f64>())?;
        if digest.is_compressed_by(count) {
            reserve_compression(digest.len() + count, digest.capacity())?;
        }
        let observations: Result<SmallVec<f64, 8>, _> = texts.map(parse_observation).collect();
        digest.add(&observations?).map_err(|_| OVERFLOW)
    });
    edited?.ok_or(NO_KEY)?;
    encode::ok(out);
    Ok(())
}

fn parse_observation(text: &[u8]) -> Result<f64, Failure> {
    match parse_double(text) {
        Some(number) if number.is_finite() => Ok(number),
        Some(_) => Err(Failure::Text(b"ERR T-Digest: val parameter needs to be a finite number")),
        None => Err(Failure::Text(b"ERR T-Digest: error parsing val parameter")),
    }
}

/// `TDIGEST.MERGE destination numkeys source [source ...] [COMPRESSION compression] [OVERRIDE]`
fn merge(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let old = call.module::<TDigest>(key)?;
    let request = Merge::parse(call)?;
    let old = old.filter(|_| !request.overrides);
    let named = call.args.iter().skip(3).take(request.sources).map(|key| digest_at(call, key));
    let sources = old.map(Ok).into_iter().chain(named).collect::<Result<Vec<_>, _>>()?;
    let highest = sources.iter().map(|source| source.compression()).fold(0, u64::max);
    let compression = request.compression.or(old.map(TDigest::compression)).unwrap_or(highest);
    let mut merged = empty_digest(compression)?;

    let centroids: usize = sources.iter().map(|source| source.len()).sum();
    // The result is compressed again before each source.
    let recompressed = sources.len() * centroids.min(merged.capacity());
    reserve_compression(centroids + recompressed, centroids)?;
    for source in sources {
        merged.merge(source).map_err(|_| OVERFLOW)?;
    }
    // As in Redis, the result has no expiry.
    call.remove(key);
    call.set_module(key, Box::new(merged));
    encode::ok(out);
    Ok(())
}

/// The arguments of a merge.
struct Merge {
    sources: usize,
    compression: Option<u64>,
    overrides: bool,
}

impl Merge {
    fn parse(call: &WriteCall<'_>) -> Result<Self, Failure> {
        let sources = match parse_i64(call.arg(2)) {
            None => return Err(Failure::Text(b"ERR T-Digest: error parsing numkeys")),
            Some(..=0) => {
                return Err(Failure::Text(b"ERR T-Digest: numkeys needs to be a positive integer"));
            }
            Some(sources) => sources as usize,
        };
        if sources > call.args.len() - 3 {
            return Err(Failure::WrongArity(call.spec));
        }
        // As in Redis, other words may stand beside a keyword.
        let options = call.args.iter().skip(3 + sources);
        let overrides = options.clone().any(|word| word.eq_ignore_ascii_case(b"override"));
        let mut rest = options.clone();
        let compression = if rest.any(|word| word.eq_ignore_ascii_case(b"compression")) {
            Some(parse_compression(rest.next().ok_or(Failure::WrongArity(call.spec))?)?)
        } else {
            None
        };
        if options.len() > 0 && !overrides && compression.is_none() {
            return Err(WRONG_KEYWORD);
        }
        Ok(Self { sources, compression, overrides })
    }
}

fn parse_compression(text: &[u8]) -> Result<u64, Failure> {
    match parse_i64(text) {
        None => Err(Failure::Text(b"ERR T-Digest: error parsing compression parameter")),
        Some(..=0) => Err(Failure::Text(
            b"ERR T-Digest: compression parameter needs to be a positive integer",
        )),
        Some(compression) => Ok(compression.cast_unsigned()),
    }
}

fn empty_digest(compression: u64) -> Result<TDigest, Failure> {
    TDigest::new(compression)
        .ok_or(Failure::Text(b"ERR T-Digest: compression parameter needs to be at most 100000"))
}

fn digest_at<'a>(call: &'a impl Lookup, key: &[u8]) -> Result<&'a TDigest, Failure> {
    call.module(key)?.ok_or(NO_KEY)
}

/// Reserves the compression of so many centroids, of which at most `held_max` exist at a time.
fn reserve_compression(centroids: usize, held_max: usize) -> Result<(), Failure> {
    check_work(centroids / CENTROIDS_PER_ELEMENT)?;
    reserve(centroids.min(held_max) * TDigest::WORKING_BYTES_PER_CENTROID)
}
