//! The commands for keys of any type. This file has existence, type, memory usage and deletion, and
//! `table.rs` has the rows of all files here.
//!
//! A key that has expired by the shard's replicated clock is absent. For `EXISTS` and `DEL`, the
//! client's node splits the keys of several shards and adds up the replies, so a function here sees
//! only one part.

pub(crate) mod dump;
pub(crate) mod expiry;
pub(crate) mod object;
pub(crate) mod rename_copy;
pub(crate) mod sort;
pub(super) mod table;
pub(crate) mod whole;

use crate::execute::event_loop::{FRESH_BYTES_PER_ELEMENT, reserve_work};
use crate::execute::number::integer;
use crate::execute::strings::check_read;
use crate::execute::{Failure, Lookup, ReadCall, WriteCall};
use crate::values::StringView;
use flotilla_resp::encode;

/// `EXISTS key [key ...]`, and `TOUCH`, which counts the same.
pub(crate) fn exists(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let count = call.args.iter().skip(1).filter(|key| call.entry(key).is_some()).count();
    encode::integer(out, count as i64);
    Ok(())
}

/// `DEL key [key ...]`, and `UNLINK`, which does the same.
pub(crate) fn del(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let count = call.args.iter().skip(1).filter(|key| call.remove(key)).count();
    encode::integer(out, count as i64);
    Ok(())
}

/// `TYPE key`
pub(crate) fn kind(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let kind = call.entry(call.arg(1)).map_or("none", |entry| entry.value.type_name());
    encode::simple(out, kind);
    Ok(())
}

/// `MEMORY USAGE key [SAMPLES count]`: the size of a collection is known without sampling.
pub(crate) fn memory_usage(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let mut words = call.args.iter().skip(3);
    while let Some(word) = words.next() {
        if !word.eq_ignore_ascii_case(b"samples") {
            return Err(Failure::Syntax);
        }
        if integer(words.next().ok_or(Failure::Syntax)?)? < 0 {
            return Err(Failure::Syntax);
        }
    }
    match call.entry(call.arg(2)) {
        Some(found) => encode::integer(out, found.memory_bytes(call.arg(2)) as i64),
        None => encode::null(out),
    }
    Ok(())
}

/// `FLOTILLA DIGEST key`: a 16-digit hash of a value's type and contents, equal in all clusters.
/// `flotilla restore` uses it to compare values.
pub(crate) fn digest(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    match call.entry(call.arg(2)) {
        Some(entry) => {
            match StringView::of(entry.value) {
                Some(string) => check_read(string, string.len())?,
                None => reserve_work(entry.value.bytes() as usize / FRESH_BYTES_PER_ELEMENT)?,
            }
            encode::bulk(out, format!("{:016x}", entry.value.contents_digest()));
        }
        None => encode::null(out),
    }
    Ok(())
}
