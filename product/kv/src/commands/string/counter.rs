//! Counters: increments of strings, and `HINCRBYFLOAT`.
//!
//! Every replica runs these functions from its log. A missing key or field counts as 0, and an
//! existing one keeps its expiry. An invalid number or an overflow fails the command before the
//! write. Redis adds floats as `long double`; [`LongDouble`] emulates that type in software, so all
//! replicas store the same digits.
//!
//! `LongDouble::parse` returns `None` for a text that is no number, and `Some(Err(_))` for an
//! infinity. Redis has different errors for the two.

use crate::execute::number::integer;
use crate::execute::{Failure, Lookup, WriteCall};
use crate::parse::long_double::LongDouble;
use crate::parse::parse_i64;
use crate::values::Element;
use flotilla_resp::encode;

/// `INCR key`
pub(crate) fn incr(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    add(call, 1, out)
}

/// `DECR key`
pub(crate) fn decr(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    add(call, -1, out)
}

/// `INCRBY key increment`
pub(crate) fn incrby(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let increment = integer(call.arg(2))?;
    add(call, increment, out)
}

/// `DECRBY key decrement`
pub(crate) fn decrby(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let decrement = integer(call.arg(2))?;
    let increment = decrement.checked_neg().ok_or(Failure::DecrementOverflow)?;
    add(call, increment, out)
}

/// Adds to the integer; the key keeps its expiry.
fn add(call: &mut WriteCall<'_>, increment: i64, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let (number, expires_at_ms) = match call.string(key)? {
        Some(found) => {
            let number = found.value.short_text().and_then(|text| parse_i64(&text));
            (number.ok_or(Failure::NotInteger)?, found.expires_at_ms)
        }
        None => (0, None),
    };
    let number = number.checked_add(increment).ok_or(Failure::CounterOverflow)?;
    // The longest `i64` has 20 characters.
    call.set_string(key, Element::Integer(number).text(&mut [0; 20]), expires_at_ms);
    encode::integer(out, number);
    Ok(())
}

const NO_FLOAT: Failure = Failure::Text(b"ERR value is not a valid float");
const INFINITE: Failure = Failure::Text(b"ERR increment would produce NaN or Infinity");
const INFINITE_INCREMENT: Failure = Failure::Text(b"ERR value is NaN or Infinity");
const NO_FLOAT_IN_HASH: Failure = Failure::Text(b"ERR hash value is not a float");

/// `INCRBYFLOAT key increment`: the key keeps its expiry.
pub(crate) fn incrbyfloat(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let found = call.string(call.arg(1))?;
    let expires_at_ms = found.and_then(|found| found.expires_at_ms);
    let before = found
        .map_or(Some(Ok(LongDouble::ZERO)), |found| LongDouble::parse(&found.value.short_text()?));
    let (before, increment) = before.zip(LongDouble::parse(call.arg(2))).ok_or(NO_FLOAT)?;
    let sum = before.and_then(|before| before.plus(increment?)).map_err(|_| INFINITE)?.to_text();
    call.set_string(call.arg(1), sum.as_bytes(), expires_at_ms);
    encode::bulk(out, sum);
    Ok(())
}

/// `HINCRBYFLOAT key field increment`
pub(crate) fn hincrbyfloat(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let field = call.arg(2);
    let increment = LongDouble::parse(call.arg(3)).ok_or(NO_FLOAT)?;
    let increment = increment.map_err(|_| INFINITE_INCREMENT)?;
    let sum = call.edit_hash(call.arg(1), |hash| {
        // `edit_hash` has removed the expired fields, so the view needs no clock.
        let before = hash.view(0).get(field).map_or(Some(Ok(LongDouble::ZERO)), |[_, value]| {
            LongDouble::parse(value.text(&mut [0; 20]))
        });
        let before = before.ok_or(NO_FLOAT_IN_HASH)?;
        let sum = before.and_then(|before| before.plus(increment)).map_err(|_| INFINITE)?.to_text();
        hash.put_value(field, Element::new(sum.as_bytes()));
        Ok::<_, Failure>(sum)
    })??;
    encode::bulk(out, sum);
    Ok(())
}
