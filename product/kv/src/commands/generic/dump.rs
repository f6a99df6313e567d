//! `DUMP` and `RESTORE`: values in the serialization format of Redis.
//!
//! `DUMP` writes the oldest types, which every Redis since 5.0 reads. Only a hash with expiring
//! fields needs a type of 7.4, and a stream needs a type of 7.0 or 7.2 if it has state that older
//! types lack. `RESTORE` reads the types of Redis 5 to 8 and Valkey 7 to 9, except for arrays and
//! modules other than JSON; below feature level 2, only those of Redis 5.0 to 7.4.
//!
//! A *payload* is one value in the RDB format, followed by a version and a checksum; the crate
//! `rdb` reads it. Shards also send each other values as payloads, for a call over several shards
//! (`execute/lending.rs`).
//!
//! Every replica runs `RESTORE` from its log, so the entry's feature level decides which payloads
//! are valid, and not the program's version. The payload is decoded completely before the key
//! changes, so an invalid one changes nothing.

mod content;

use crate::execute::number::integer;
use crate::execute::options::{Keyword, Unit};
use crate::execute::{
    ELEMENT_BYTES, Failure, Lookup, MAX_REPLY_BYTES, ReadCall, WriteCall, event_loop::check_step,
    json_bytes_max, reply_max, work_max,
};
use crate::values::Value;
use crate::values::module::MODULE_TYPES;
use crate::values::serialize::{Excess, Serializer, Server};
use content::Content;
use flotilla_rdb::write::{self, Type};
use flotilla_rdb::{Payload, Problem, append_footer};
use flotilla_resp::encode;

use crate::level::Gate;

/// The format version of Redis 7.0.
const VERSION_OF_FUNCTIONS: u16 = 10;

const BUSY: Failure = Failure::Text(b"BUSYKEY Target key name already exists.");
const BAD_CHECKSUM: Failure = Failure::Text(b"ERR DUMP payload version or checksum are wrong");
const NEGATIVE_TTL: Failure = Failure::Text(b"ERR Invalid TTL value, must be >= 0");
const NEGATIVE_IDLETIME: Failure = Failure::Text(b"ERR Invalid IDLETIME value, must be >= 0");
const WRONG_FREQUENCY: Failure = Failure::Text(b"ERR Invalid FREQ value, must be >= 0 and <= 255");

/// `DUMP key`
pub(crate) fn dump(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let Some(entry) = call.entry(call.arg(1)) else {
        encode::null(out);
        return Ok(());
    };
    encode::bulk(out, payload_of(call, call.arg(1), entry.value)?);
    Ok(())
}

/// Whether a payload that `DUMP` has written is a hash of which a field has an expiry.
pub(crate) fn has_expiring_fields(payload: &[u8]) -> bool {
    payload.first() == Some(&(Type::ExpiringHash as u8))
}

/// Whether a payload that `DUMP` has written has a module's type, such as JSON.
pub fn is_module_dump(payload: &[u8]) -> bool {
    payload.first() == Some(&write::MODULE_TYPE)
}

/// Serializes a value, with Unix times for the expiries of its fields. Fails at the limits on the
/// work and on the reply.
pub(crate) fn payload_of(
    call: &ReadCall<'_>,
    key: &[u8],
    value: Value<'_>,
) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    let mut serializer = Serializer {
        server: Server::Redis8,
        has_latest_streams: true,
        guards_lengths: Gate::GuardedDumps.is_open(call.level()),
        hasher: call.keyspace.hasher(),
        now_ms: call.scope.now_ms,
        wall_ms: &|at_ms| call.wall_ms(at_ms),
        elements_max: work_max(),
        bytes_max: reply_max(),
        losses: Vec::new(),
    };
    let version = serializer.write(key, value, &mut bytes).map_err(|excess| match excess {
        Excess::Elements => Failure::TooMuchWork,
        Excess::Bytes => Failure::ReplyTooLong,
    })?;
    append_footer(&mut bytes, version);
    Ok(bytes)
}

/// The payload of `FUNCTION DUMP`.
pub(crate) fn write_functions<'a>(codes: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut bytes = Vec::new();
    codes.for_each(|code| write::functions(code, &mut bytes));
    append_footer(&mut bytes, VERSION_OF_FUNCTIONS);
    bytes
}

/// Parses the payload of `FUNCTION DUMP`, or returns the error text.
pub(crate) fn read_functions(bytes: &[u8], level: u8) -> Result<Vec<Vec<u8>>, &'static str> {
    let payload = open(bytes, level).ok_or("ERR DUMP payload version or checksum are wrong")?;
    payload.functions(MAX_REPLY_BYTES).map_err(|problem| match problem {
        Problem::Type(_) => "ERR given type is not a function",
        _ => "ERR Failed loading library payload",
    })
}

/// The payload, if its checksum is right and this feature level knows its version.
fn open(bytes: &[u8], level: u8) -> Option<Payload<'_>> {
    let payload = Payload::open(bytes)?;
    if Gate::Redis8Options.is_open(level) { Some(payload) } else { payload.frozen() }
}

/// `RESTORE key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]`
pub(crate) fn restore(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let mut may_replace = false;
    let mut is_absolute = false;
    let mut has_idle_time = false;
    let mut has_frequency = false;
    let mut words = call.args.iter().skip(4);
    while let Some(word) = words.next() {
        match Keyword::of(word).as_slice() {
            b"replace" => may_replace = true,
            b"absttl" => is_absolute = true,
            // The key's access statistics are validated, but not stored.
            b"idletime" if !has_frequency => {
                has_idle_time = true;
                if integer(words.next().ok_or(Failure::Syntax)?)? < 0 {
                    return Err(NEGATIVE_IDLETIME);
                }
            }
            b"freq" if !has_idle_time => {
                has_frequency = true;
                if !(0..=255).contains(&integer(words.next().ok_or(Failure::Syntax)?)?) {
                    return Err(WRONG_FREQUENCY);
                }
            }
            _ => return Err(Failure::Syntax),
        }
    }
    // From here on, the order of the errors is that of Redis.
    let key = call.arg(1);
    if !may_replace && call.entry(key).is_some() {
        return Err(BUSY);
    }
    let ttl = integer(call.arg(2))?;
    if ttl < 0 {
        return Err(NEGATIVE_TTL);
    }
    // A compressed payload shows its work only as it is read.
    check_step(call.arg(3).len() / ELEMENT_BYTES)?;
    let mut payload = open(call.arg(3), call.level()).ok_or(BAD_CHECKSUM)?;
    // A quiet command (`args.rs`) carries a value of another shard. That shard may have committed
    // already, while this entry's leader had yet to learn of the feature level. So such a
    // value is accepted at any level.
    let is_carried = call.args.is_quiet();
    if is_carried {
        payload = payload.with_json();
    } else if Gate::Json.is_open(call.level()) {
        payload = payload.with_json_within(json_bytes_max());
    }
    if is_carried || Gate::ModuleTypes.is_open(call.level()) {
        payload = payload.with_modules(MODULE_TYPES);
    }
    let content = Content::read(payload)?;
    let unit = if is_absolute { Unit::MillisecondsAt } else { Unit::Milliseconds };
    let expires_at_ms = match ttl {
        0 => None,
        // Redis treats an overflowing time as being in the past.
        _ => Some(call.shard_ms(unit, ttl).map_or(0, |at_ms| at_ms.max(0) as u64)),
    };
    call.remove(key);
    // A key that would have expired already only removes the old one.
    if expires_at_ms.is_none_or(|at_ms| at_ms > call.scope.now_ms) {
        content.put(call, key)?;
        if expires_at_ms.is_some() {
            call.set_expiry(key, expires_at_ms);
        }
    }
    encode::ok(out);
    Ok(())
}

/// Whether `RESTORE` accepts a payload of another shard, from feature level 2 on. A cross-shard
/// call checks that before it commits, since the receiving shard can no longer refuse.
pub(crate) fn is_readable(bytes: &[u8]) -> bool {
    let payload = Payload::open(bytes).map(|it| it.with_json().with_modules(MODULE_TYPES));
    payload.is_some_and(|payload| Content::read(payload).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ArgsBuf, Scope, ShardState, SlotSet};

    #[test]
    fn dump_of_a_disputed_length_needs_redis_8_8_from_level_3() {
        let version = |level, len| {
            let (mut state, mut out) = (ShardState::new(7), Vec::new());
            state.set_level(level);
            let (slot, owned) = (Some(flotilla_shard::slot_of(b"s")), SlotSet::all());
            let scope = Scope { slot, now_ms: 0, ttl_clock_ms: 0, owned };
            let value = vec![b'x'; len];
            for words in [&[&b"XADD"[..], b"s", b"1", b"f", &value][..], &[b"DUMP", b"s"]] {
                out.clear();
                state.write(&scope, ArgsBuf::from_slices(words).as_args(), &mut out);
            }
            // The version, the checksum and a line break end the reply.
            out[out.len() - 12]
        };
        assert_eq!([version(3, 16_378), version(3, 2_097_146)], [14, 14]);
        assert_eq!([version(2, 16_378), version(3, 16_377)], [9, 9]);
    }

    /// Entries of older levels must replay as they did.
    #[test]
    fn later_versions_and_types_count_from_level_2() {
        let zipmap = &b"\x09\x07\x01\x01f\x01\x00v\xff"[..];
        for (body, version) in [(&b"\x00\x01a"[..], 13), (b"\x00\x01a", 80), (zipmap, 9)] {
            let mut bytes = body.to_vec();
            append_footer(&mut bytes, version);
            let is_read = |level| open(&bytes, level).is_some_and(|it| Content::read(it).is_ok());
            assert_eq!([1, Gate::Redis8Options.level()].map(is_read), [false, true], "{bytes:?}");
        }
    }
}
