//! The commands that set, get and delete whole strings.
//!
//! Shards call these functions through the rows in `table.rs`. Every replica runs a write from its
//! log, so a result may depend only on the arguments and on replicated state. The caller has
//! checked the arity. A function that fails has changed nothing, and the caller replaces its partly
//! written reply with the error. Times are on the shard's replicated clock, and a key that has
//! expired is absent.
//!
//! A `SET` without options mostly takes a shortcut in [`crate::execute`], which must have the same
//! result as [`set`]. For `MGET` and `MSET`, the client's node splits the keys of several shards,
//! so a function here sees only one part.

pub(crate) mod bounded;
pub(crate) mod counter;
pub(crate) mod lcs;
pub(crate) mod range;
pub(super) mod table;

use crate::args::Args;
use crate::execute::options::{Comparison, Condition, Expiry, Options, OptionsOf, Unit, digest};
use crate::execute::strings::write_range;
use crate::execute::{Failure, Lookup, ReadCall, WriteCall, reply_max};
use crate::keyspace::{Found, Upcoming};
use crate::parse::parse_i64;
use flotilla_resp::encode;
use flotilla_shard::slot_of;

/// Before a multi-value reply grows beyond this many bytes, the total length is checked. Otherwise
/// each oversized request would copy its values only to be rejected.
const UNCHECKED_REPLY_BYTES: usize = 1 << 20;

/// `GET key`
pub(crate) fn get(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    value_or_null(call.string(call.arg(1))?, out)
}

/// `MGET key [key ...]`
pub(crate) fn mget(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let start = out.len();
    let keys = || call.args.iter().skip(1);
    let length = |found: &Option<Found<'_>>| found.as_ref().map_or(0, |found| found.value.len());
    // A value of another type counts as absent here.
    let string = |key| call.string(key).unwrap_or(None);
    // The lengths of all values are added up at most once, and only for a long reply.
    let mut is_checked = false;
    // The keys are in different tables, so their cache misses can overlap.
    if call.has_several_slots {
        call.keyspace.prefetch(keys().map(|key| Upcoming::key(key, slot_of(key))));
    }
    encode::array_header(out, call.args.len() - 1);
    for key in keys() {
        let found = string(key);
        if !is_checked && out.len() - start + length(&found) > UNCHECKED_REPLY_BYTES {
            is_checked = true;
            if keys().map(|key| length(&string(key))).sum::<usize>() > reply_max() {
                return Err(Failure::ReplyTooLong);
            }
        }
        value_or_null(found, out)?;
    }
    if out.len() - start > reply_max() { Err(Failure::ReplyTooLong) } else { Ok(()) }
}

/// The feature level that a `SET` needs: 1 with a comparison such as `IFEQ`, and otherwise 0.
pub(crate) fn level_of_set(args: Args<'_>) -> u8 {
    u8::from(args.iter().skip(3).any(|word| Comparison::of(word).is_some()))
}

/// `SET key value [NX | XX | IFEQ … | IFNE … | IFDEQ … | IFDNE …] [GET] [EX … | PX … | EXAT … |
/// PXAT … | KEEPTTL]`
pub(crate) fn set(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let value = call.arg(2);
    let mut words = call.args.iter();
    // Skips the name, the key and the value.
    words.nth(2);
    let options = Options::parse(words, OptionsOf::Set)?;
    let given_ms = new_expiry(call, options.expiry)?;

    // A plain SET does not need to look up the old value.
    let is_plain = !options.get
        && matches!(options.condition, Condition::None)
        && !matches!(options.expiry, Expiry::Keep);
    let before = if is_plain { None } else { call.entry(key) };
    let is_admitted = match options.condition {
        Condition::None => true,
        Condition::Absent => before.is_none(),
        Condition::Present => before.is_some(),
        Condition::Holds(comparison, other) => {
            comparison.holds(call.string(key)?.map(|found| found.value), other)?
        }
    };
    let kept_ms = match options.expiry {
        Expiry::Keep => before.as_ref().and_then(|found| found.expires_at_ms),
        _ => given_ms,
    };
    // With `GET`, a value of another type fails the command here, before anything is stored.
    if options.get {
        value_or_null(call.string(key)?, out)?;
    } else if is_admitted {
        encode::ok(out);
    } else {
        encode::null(out);
    }
    if is_admitted {
        call.set_string(key, value, kept_ms);
    }
    Ok(())
}

/// Whether a `SET` has the option `GET`.
pub(crate) fn returns_old_value(args: Args<'_>) -> bool {
    args.iter().skip(3).any(|word| word.eq_ignore_ascii_case(b"get"))
}

/// `SETNX key value`
pub(crate) fn setnx(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let value = call.arg(2);
    let is_absent = call.entry(key).is_none();
    if is_absent {
        call.set_string(key, value, None);
    }
    encode::integer(out, i64::from(is_absent));
    Ok(())
}

/// `SETEX key seconds value`
pub(crate) fn setex(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    set_with_expiry(call, Unit::Seconds, out)
}

/// `PSETEX key milliseconds value`
pub(crate) fn psetex(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    set_with_expiry(call, Unit::Milliseconds, out)
}

fn set_with_expiry(call: &mut WriteCall<'_>, unit: Unit, out: &mut Vec<u8>) -> Result<(), Failure> {
    let at_ms = new_expiry(call, Expiry::New(unit, call.arg(2)))?;
    call.set_string(call.arg(1), call.arg(3), at_ms);
    encode::ok(out);
    Ok(())
}

/// `GETSET key value`
pub(crate) fn getset(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    value_or_null(call.string(call.arg(1))?, out)?;
    call.set_string(call.arg(1), call.arg(2), None);
    Ok(())
}

/// `GETDEL key`
pub(crate) fn getdel(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    value_or_null(call.string(call.arg(1))?, out)?;
    call.remove(call.arg(1));
    Ok(())
}

/// `GETEX key [EX … | PX … | EXAT … | PXAT … | PERSIST]`
///
/// As in Redis, an invalid expiry is an error only if the key exists.
pub(crate) fn getex(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let mut words = call.args.iter();
    words.nth(1);
    let options = Options::parse(words, OptionsOf::Getex)?;
    let before = call.string(key)?;
    if before.is_some() {
        let at_ms = new_expiry(call, options.expiry)?;
        value_or_null(before, out)?;
        if options.expiry != Expiry::Unspecified {
            call.set_expiry(key, at_ms);
        }
    } else {
        encode::null(out);
    }
    Ok(())
}

/// `MSET key value [key value ...]`
pub(crate) fn mset(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let mut words = call.args.iter();
    words.next();
    while let (Some(key), Some(value)) = (words.next(), words.next()) {
        call.set_string(key, value, None);
    }
    encode::ok(out);
    Ok(())
}

/// `MSETNX key value [key value ...]`: all or none.
pub(crate) fn msetnx(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let is_free = call.args.iter().skip(1).step_by(2).all(|key| call.entry(key).is_none());
    if is_free {
        let mut words = call.args.iter().skip(1);
        while let (Some(key), Some(value)) = (words.next(), words.next()) {
            call.set_string(key, value, None);
        }
    }
    encode::integer(out, i64::from(is_free));
    Ok(())
}

/// `MSETEX numkeys key value [key value ...] [NX | XX] [EX … | PX … | EXAT … | PXAT … | KEEPTTL]`:
/// all or none.
pub(crate) fn msetex(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let count = pairs_of(call.args)?;
    let pairs = || call.args.iter().skip(2).take(2 * count);
    let mut words = call.args.iter();
    words.nth(1 + 2 * count);
    let options = Options::parse(words, OptionsOf::Msetex)?;
    let at_ms = new_expiry(call, options.expiry)?;
    let mut keys = pairs().step_by(2);
    let is_admitted = match options.condition {
        Condition::Absent => keys.all(|key| call.entry(key).is_none()),
        Condition::Present => keys.all(|key| call.entry(key).is_some()),
        // The parser refuses a comparison for this command.
        Condition::None | Condition::Holds(..) => true,
    };
    if is_admitted {
        let mut words = pairs();
        while let (Some(key), Some(value)) = (words.next(), words.next()) {
            let at_ms = match options.expiry {
                Expiry::Keep => call.entry(key).and_then(|entry| entry.expires_at_ms),
                _ => at_ms,
            };
            call.set_string(key, value, at_ms);
        }
    }
    encode::integer(out, i64::from(is_admitted));
    Ok(())
}

/// Parses the number of pairs of an `MSETEX`, and checks that the command has that many.
fn pairs_of(args: Args<'_>) -> Result<usize, Failure> {
    let count = args.get(1).and_then(parse_i64).and_then(|count| i32::try_from(count).ok());
    let count = count.filter(|&count| count > 0);
    let count = count.ok_or(Failure::Text(b"ERR invalid numkeys value"))? as usize;
    if args.len() < 2 + 2 * count {
        return Err(Failure::Text(b"ERR wrong number of key-value pairs"));
    }
    Ok(count)
}

/// The error for an invalid number of keys.
pub(crate) fn msetex_error(args: Args<'_>) -> Option<Vec<u8>> {
    pairs_of(args).err().map(Failure::into_text)
}

/// `DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]`
pub(crate) fn delex(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    const NO_STRING: Failure =
        Failure::Text(b"ERR Key should be of string type if conditions are specified");
    const NO_CONDITION: Failure =
        Failure::Text(b"ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
    let is_admitted = match call.args.len() {
        // Without a condition, a key of any type is deleted.
        2 => true,
        4 => match call.string(call.arg(1)).map_err(|_| NO_STRING)? {
            None => false,
            Some(found) => Comparison::of(call.arg(2))
                .ok_or(NO_CONDITION)?
                .holds(Some(found.value), call.arg(3))?,
        },
        _ => return Err(Failure::WrongArity(call.spec)),
    };
    let is_deleted = is_admitted && call.remove(call.arg(1));
    encode::integer(out, i64::from(is_deleted));
    Ok(())
}

/// `DELIFEQ key value`
pub(crate) fn delifeq(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let is_equal = call.string(call.arg(1))?.is_some_and(|found| found.value.equals(call.arg(2)));
    encode::integer(out, i64::from(is_equal && call.remove(call.arg(1))));
    Ok(())
}

/// `DIGEST key`
pub(crate) fn digest_of(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    match call.string(call.arg(1))? {
        Some(found) => encode::bulk(out, digest(found.value)?),
        None => encode::null(out),
    }
    Ok(())
}

/// The time of the new expiry, if the options have one.
fn new_expiry(call: &WriteCall<'_>, expiry: Expiry<'_>) -> Result<Option<u64>, Failure> {
    let Expiry::New(unit, number) = expiry else { return Ok(None) };
    call.expires_at_ms(unit, number).map(Some)
}

#[inline]
fn value_or_null(found: Option<Found<'_>>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let Some(Found { value, .. }) = found else {
        encode::null(out);
        return Ok(());
    };
    write_range(value, 0..value.len(), out)
}

#[cfg(test)]
pub(super) mod tests;
