//! The commands that set, remove and read the expiry of a key.
//!
//! Shards call these functions through the rows in `table.rs`. Every replica runs a write from its
//! log, so a result may depend only on the arguments and on replicated state. The caller has
//! checked the arity. A function that fails has changed nothing, and the caller replaces its partly
//! written reply with the error.
//!
//! Three times are involved (P9 in `docs/internals/protocols/determinism.md`):
//!
//! | time | use |
//! |---|---|
//! | the shard's replicated clock, `now_ms` | expiries are stored on it, and it alone decides that a key has expired |
//! | the wall clock | Unix times in arguments and replies; the shard's clock is `ahead_ms` later, after wall clocks were set back |
//! | `ttl_clock_ms` | the present on the shard's clock, from which `TTL` counts; for a read outside the log, it may be later than `now_ms` |

use crate::args::Args;
use crate::execute::number::integer;
use crate::execute::options::{Keyword, Unit};
use crate::execute::{Failure, Lookup, ReadCall, WriteCall};
use crate::parse::until_nul;
use flotilla_resp::encode;

/// The reply for a key that does not exist.
const NO_KEY: i64 = -2;
/// The reply for a key without an expiry.
const NO_EXPIRY: i64 = -1;

/// `EXPIRE key seconds [NX | XX | GT | LT]`
pub(crate) fn expire(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    expire_by(call, Unit::Seconds, out)
}

/// `PEXPIRE key milliseconds [NX | XX | GT | LT]`
pub(crate) fn pexpire(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    expire_by(call, Unit::Milliseconds, out)
}

/// `EXPIREAT key unix-seconds [NX | XX | GT | LT]`
pub(crate) fn expireat(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    expire_by(call, Unit::SecondsAt, out)
}

/// `PEXPIREAT key unix-milliseconds [NX | XX | GT | LT]`
pub(crate) fn pexpireat(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    expire_by(call, Unit::MillisecondsAt, out)
}

/// Sets an expiry; an expiry in the past deletes the key, which also counts as success.
fn expire_by(call: &mut WriteCall<'_>, unit: Unit, out: &mut Vec<u8>) -> Result<(), Failure> {
    let conditions = Conditions::parse(call.args)?;
    let key = call.arg(1);
    let number = integer(call.arg(2))?;
    let at_ms = call.shard_ms(unit, number).ok_or(Failure::InvalidExpire(call.spec.name))?;
    let is_admitted =
        call.entry(key).is_some_and(|found| conditions.admit(found.expires_at_ms, at_ms));
    if is_admitted {
        // A time before 1970 is in the past, just as time 0 is.
        call.set_expiry(key, Some(u64::try_from(at_ms).unwrap_or(0)));
    }
    encode::integer(out, i64::from(is_admitted));
    Ok(())
}

/// The error for an unknown condition, with which the client's node refuses the command. As in
/// Redis, the text has the whole argument, without a final line break. A shard's own error
/// truncates the argument: replicas keep that reply, so its text must not change.
pub(crate) fn argument_error(args: Args<'_>) -> Option<Vec<u8>> {
    match Conditions::parse(args) {
        Err(Failure::UnsupportedOption(word)) => {
            let word = until_nul(&word);
            let is_line_end = |byte: &u8| matches!(byte, b'\r' | b'\n');
            let end = word.iter().rposition(|byte| !is_line_end(byte)).map_or(0, |last| last + 1);
            Some([b"ERR Unsupported option ", &word[..end]].concat())
        }
        _ => None,
    }
}

/// The conditions under which the new expiry is set.
#[derive(Clone, Copy, Debug, Default)]
struct Conditions {
    /// `NX`: the key has no expiry.
    none_before: bool,
    /// `XX`: the key has an expiry.
    some_before: bool,
    /// `GT`: the new expiry is later than the current one; no expiry counts as infinite.
    later: bool,
    /// `LT`: the new expiry is earlier than the current one.
    earlier: bool,
}

impl Conditions {
    fn parse(args: Args<'_>) -> Result<Self, Failure> {
        let mut conditions = Self::default();
        for word in args.iter().skip(3) {
            match Keyword::of(word).as_slice() {
                b"nx" => conditions.none_before = true,
                b"xx" => conditions.some_before = true,
                b"gt" => conditions.later = true,
                b"lt" => conditions.earlier = true,
                _ => return Err(Failure::UnsupportedOption(word.to_vec())),
            }
        }
        let others = conditions.some_before || conditions.later || conditions.earlier;
        if conditions.none_before && others {
            return Err(Failure::NxWithOthers);
        }
        if conditions.later && conditions.earlier {
            return Err(Failure::GtWithLt);
        }
        Ok(conditions)
    }

    /// Whether a key whose expiry is `present_ms` may get the expiry `at_ms`.
    fn admit(self, present_ms: Option<u64>, at_ms: i64) -> bool {
        // A stored expiry came from a signed number, so the cast loses nothing.
        let present_ms = present_ms.map(|ms| ms as i64);
        (!self.none_before || present_ms.is_none())
            && (!self.some_before || present_ms.is_some())
            && (!self.later || present_ms.is_some_and(|present_ms| at_ms > present_ms))
            && (!self.earlier || present_ms.is_none_or(|present_ms| at_ms < present_ms))
    }
}

/// `PERSIST key`
pub(crate) fn persist(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let had_expiry = call.entry(key).is_some_and(|found| found.expires_at_ms.is_some());
    if had_expiry {
        call.set_expiry(key, None);
    }
    encode::integer(out, i64::from(had_expiry));
    Ok(())
}

/// `TTL key`
pub(crate) fn ttl(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let clock_ms = call.scope.ttl_clock_ms;
    reply_time(call, |at_ms| rounded_seconds(at_ms.saturating_sub(clock_ms)), out);
    Ok(())
}

/// `PTTL key`
pub(crate) fn pttl(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let clock_ms = call.scope.ttl_clock_ms;
    reply_time(call, |at_ms| at_ms.saturating_sub(clock_ms), out);
    Ok(())
}

/// `EXPIRETIME key`
pub(crate) fn expiretime(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    reply_time(call, |at_ms| rounded_seconds(call.wall_ms(at_ms)), out);
    Ok(())
}

/// `PEXPIRETIME key`
pub(crate) fn pexpiretime(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    reply_time(call, |at_ms| call.wall_ms(at_ms), out);
    Ok(())
}

impl ReadCall<'_> {
    /// Converts a time of the shard's clock, which may be ahead, to wall-clock time.
    pub(crate) fn wall_ms(&self, at_ms: u64) -> u64 {
        at_ms.saturating_sub(self.keyspace.ahead_ms)
    }
}

/// Replies with the key's expiry as `convert` expresses it, or with one of Redis's two codes.
fn reply_time(call: &ReadCall<'_>, convert: impl Fn(u64) -> u64, out: &mut Vec<u8>) {
    let reply = match call.entry(call.arg(1)).map(|found| found.expires_at_ms) {
        None => NO_KEY,
        Some(None) => NO_EXPIRY,
        Some(Some(at_ms)) => i64::try_from(convert(at_ms)).unwrap_or(i64::MAX),
    };
    encode::integer(out, reply);
}

/// Rounds to the nearest second, halves up, as in Redis.
fn rounded_seconds(ms: u64) -> u64 {
    ms.saturating_add(500) / 1000
}
