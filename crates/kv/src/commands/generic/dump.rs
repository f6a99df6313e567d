//! `DUMP` and `RESTORE`: values in the serialization format of Redis.
//!
//! | bytes | field |
//! |---|---|
//! | 1 | the type of the value |
//! | … | the value |
//! | 2 | version of the format, little-endian |
//! | 8 | CRC-64 of all preceding bytes, little-endian |
//!
//! `DUMP` writes the oldest types, which every Redis since 5.0 reads. Only a hash with expiring
//! fields needs a type of 7.4, and a stream needs a type of 7.0 or 7.2 if it has state that older
//! types lack. `RESTORE` reads the types of 5.0 to 7.4, except for modules.

mod compact;
mod payload;
mod stream;

use crate::execute::number::integer;
use crate::execute::options::{Keyword, Unit};
use crate::execute::{Failure, Lookup, ReadCall, WriteCall, reply_max, work_max};
use crate::values::stream::stream_of;
use crate::values::{
    Element, Hash, ListEdit, Set, SetEdit, SortedSet, SortedSetEdit, StreamEdit, Value, list,
};
use flotilla_resp::encode;
use flotilla_shard::LEVEL_2;
use payload::{Content, Type};

/// The format versions that `DUMP` writes: those of Redis 5.0 and of 7.4.
const VERSION: u16 = 9;
const VERSION_OF_FIELD_EXPIRY: u16 = 12;
/// The format version of Redis 7.0.
const VERSION_OF_FUNCTIONS: u16 = 10;

const BUSY: Failure = Failure::Text(b"BUSYKEY Target key name already exists.");
const BAD_CHECKSUM: Failure = Failure::Text(b"ERR DUMP payload version or checksum are wrong");
const BAD_FORMAT: Failure = Failure::Text(b"ERR Bad data format");
const NEGATIVE_TTL: Failure = Failure::Text(b"ERR Invalid TTL value, must be >= 0");
const NEGATIVE_IDLETIME: Failure = Failure::Text(b"ERR Invalid IDLETIME value, must be >= 0");
const WRONG_FREQUENCY: Failure = Failure::Text(b"ERR Invalid FREQ value, must be >= 0 and <= 255");

/// The checksum of Redis.
fn checksum(bytes: &[u8]) -> u64 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc64Redis, bytes)
}

/// `DUMP key`
pub(crate) fn dump(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let Some(entry) = call.entry(call.arg(1)) else {
        encode::null(out);
        return Ok(());
    };
    encode::bulk(out, payload_of(call, entry.value)?);
    Ok(())
}

/// Whether a payload that `DUMP` has written is a hash of which a field has an expiry.
pub fn has_expiring_fields(payload: &[u8]) -> bool {
    payload.first() == Some(&(Type::ExpiringHash as u8))
}

/// Serializes a value.
pub(crate) fn payload_of(call: &ReadCall<'_>, value: Value<'_>) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    let version = write_value(call, value, &mut bytes)?;
    append_footer(&mut bytes, version);
    Ok(bytes)
}

/// Appends the version and the checksum.
fn append_footer(bytes: &mut Vec<u8>, version: u16) {
    bytes.extend_from_slice(&version.to_le_bytes());
    let sum = checksum(bytes);
    bytes.extend_from_slice(&sum.to_le_bytes());
}

/// The payload of `FUNCTION DUMP`: the code of each library after a marker byte.
pub(crate) fn write_functions<'a>(codes: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for code in codes {
        bytes.push(payload::FUNCTIONS);
        payload::write_text(code, &mut bytes);
    }
    append_footer(&mut bytes, VERSION_OF_FUNCTIONS);
    bytes
}

/// Parses the payload of `FUNCTION DUMP`, or returns the error text.
pub(crate) fn read_functions(payload: &[u8]) -> Result<Vec<Vec<u8>>, &'static str> {
    let bytes = strip_footer(payload);
    payload::read_functions(bytes.ok_or("ERR DUMP payload version or checksum are wrong")?)
}

/// Writes type and value; returns the format version that the type requires.
fn write_value(call: &ReadCall<'_>, value: Value<'_>, out: &mut Vec<u8>) -> Result<u16, Failure> {
    let hasher = call.keyspace.hasher();
    if let Value::String(text) = value {
        out.push(Type::String as u8);
        payload::write_text(text, out);
    } else if let Some(list) = list::rows_of(value) {
        begin(Type::List, list.len(), out)?;
        each(list.entries(0), out, |(_, [element]), out| write_element(element, out))?;
    } else if let Some(set) = Set::of(hasher, value) {
        begin(Type::Set, set.len(), out)?;
        each(set.rows().entries(0), out, |(_, [member]), out| write_element(member, out))?;
    } else if let Some(set) = SortedSet::of(hasher, value) {
        begin(Type::SortedSet, set.len(), out)?;
        each(set.entries(0), out, |(score, member), out| {
            payload::write_text(member, out);
            out.extend_from_slice(&score.to_le_bytes());
        })?;
    } else if let Some(hash) = Hash::of(hasher, value, call.scope.now_ms) {
        return write_hash(call, hash, out);
    } else if let Some(stream) = stream_of(value) {
        return stream::write(stream, |at_ms| call.wall_ms(at_ms), out);
    }
    Ok(VERSION)
}

fn write_hash(call: &ReadCall<'_>, hash: Hash<'_>, out: &mut Vec<u8>) -> Result<u16, Failure> {
    let expiry = |field: Element<'_>| hash.expires_at_ms(field.text(&mut [0; 20]));
    let first_ms = hash.entries().filter_map(|[field, _]| expiry(field)).min();
    let Some(first_ms) = first_ms else {
        begin(Type::Hash, hash.len(), out)?;
        each(hash.entries(), out, |entry, out| entry.map(|it| write_element(it, out)))?;
        return Ok(VERSION);
    };
    out.push(Type::ExpiringHash as u8);
    out.extend_from_slice(&call.wall_ms(first_ms).to_le_bytes());
    write_count(hash.len(), out)?;
    each(hash.entries(), out, |entry, out| {
        // 0 means never.
        let after = expiry(entry[0]).map_or(0, |at_ms| at_ms - first_ms + 1);
        payload::write_length(after, out);
        entry.map(|it| write_element(it, out))
    })?;
    Ok(VERSION_OF_FIELD_EXPIRY)
}

fn begin(kind: Type, count: usize, out: &mut Vec<u8>) -> Result<(), Failure> {
    out.push(kind as u8);
    write_count(count, out)
}

fn write_count(count: usize, out: &mut Vec<u8>) -> Result<(), Failure> {
    if count > work_max() {
        return Err(Failure::TooMuchWork);
    }
    payload::write_length(count as u64, out);
    Ok(())
}

fn write_element(element: Element<'_>, out: &mut Vec<u8>) {
    payload::write_text(element.text(&mut [0; 20]), out);
}

/// Writes entries as long as they fit into a reply.
fn each<E, R>(
    entries: impl Iterator<Item = E>,
    out: &mut Vec<u8>,
    write: impl Fn(E, &mut Vec<u8>) -> R,
) -> Result<(), Failure> {
    for entry in entries {
        write(entry, out);
        if out.len() > reply_max() {
            return Err(Failure::ReplyTooLong);
        }
    }
    Ok(())
}

/// `RESTORE key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]`
pub(crate) fn restore(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let (mut may_replace, mut is_absolute) = (false, false);
    let (mut has_idle_time, mut has_frequency) = (false, false);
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
    let key = call.arg(1);
    if !may_replace && call.entry(key).is_some() {
        return Err(BUSY);
    }
    let ttl = integer(call.arg(2))?;
    if ttl < 0 {
        return Err(NEGATIVE_TTL);
    }
    let content = read(call.arg(3))?;
    let unit = if is_absolute { Unit::MillisecondsAt } else { Unit::Milliseconds };
    let expires_at_ms = match ttl {
        0 => None,
        // Redis treats an overflowing time as being in the past.
        _ => Some(call.shard_ms(unit, ttl).map_or(0, |at_ms| at_ms.max(0) as u64)),
    };
    call.remove(key);
    if expires_at_ms.is_none_or(|at_ms| at_ms > call.scope.now_ms) {
        put(call, key, &content)?;
        if expires_at_ms.is_some() {
            call.set_expiry(key, expires_at_ms);
        }
    }
    encode::ok(out);
    Ok(())
}

/// Whether `RESTORE` accepts a payload.
pub(crate) fn is_readable(payload: &[u8]) -> bool {
    read(payload).is_ok()
}

/// Checks version and checksum, and reads the value.
fn read(bytes: &[u8]) -> Result<Content, Failure> {
    let content = payload::read(strip_footer(bytes).ok_or(BAD_CHECKSUM)?)?.ok_or(BAD_FORMAT)?;
    if content.is_empty() { Err(BAD_FORMAT) } else { Ok(content) }
}

/// The bytes before version and checksum, if both are valid.
fn strip_footer(bytes: &[u8]) -> Option<&[u8]> {
    let (summed, sum) = bytes.split_last_chunk::<8>()?;
    let (value, version) = summed.split_last_chunk::<2>()?;
    let is_known = u16::from_le_bytes(*version) <= VERSION_OF_FIELD_EXPIRY;
    (is_known && checksum(summed) == u64::from_le_bytes(*sum)).then_some(value)
}

/// Stores a value at a key that does not exist.
fn put(call: &mut WriteCall<'_>, key: &[u8], content: &Content) -> Result<(), Failure> {
    match content {
        Content::String(text) => {
            call.state.context.generated_bytes += text.len();
            call.set_string(key, text, None);
        }
        Content::List(elements) => {
            call.edit(key, |list: &mut ListEdit| elements.iter().for_each(|it| list.push(it)))?;
        }
        Content::Set(members) => call.edit(key, |set: &mut SetEdit| {
            for member in members {
                set.put([member.as_slice()]);
            }
        })?,
        Content::SortedSet(members) => call.edit(key, |set: &mut SortedSetEdit| {
            for (member, score) in members {
                set.put(*score, member);
            }
        })?,
        Content::Stream(content) => {
            let (ahead_ms, level) = (call.state.keyspace.ahead_ms, call.level());
            call.edit(key, |stream: &mut StreamEdit| {
                content.put(stream, ahead_ms);
                // Below level 2, a stream that has never had an entry and has no group is lost.
                if level >= LEVEL_2 {
                    stream.mark_changed();
                }
            })?;
        }
        Content::Hash(fields) => {
            let (ahead_ms, now_ms) = (call.state.keyspace.ahead_ms, call.scope.now_ms);
            call.edit_hash(key, |hash| {
                for (field, value, expires_at_ms) in fields {
                    let at_ms = expires_at_ms.map(|at_ms| at_ms.saturating_add(ahead_ms));
                    if at_ms.is_none_or(|at_ms| at_ms > now_ms) {
                        hash.put([field, value]);
                        if let Some(at_ms) = at_ms {
                            hash.expire(field, at_ms);
                        }
                    }
                }
            })?;
        }
    }
    Ok(())
}
