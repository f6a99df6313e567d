//! `OBJECT`: emulates Redis's reports on how a value is stored.
//!
//! The encoding is the one that Redis 7.4 with default settings gives a value with the same
//! contents. Encodings that depend on a value's history, such as `raw` for a short string that was
//! appended to, can't be reproduced.
//!
//! All four subcommands only read. A script can call them, and then every replica must reply alike.
//! So the replies here depend only on the value. The accesses to keys are not replicated: for
//! `FREQ` and `IDLETIME` these functions reply with an error, which the leader replaces if it
//! serves the read outside the log (`node-shards/leader/reads.rs`).
//!
//! A *listpack* is Redis's compact encoding of a small collection. The limits below are the
//! defaults of its settings.

use crate::execute::{Failure, Lookup, ReadCall};
use crate::parse::parse_i64;
use crate::values::{Element, Hash, Kind, Rows, Set, SortedSet, StringView, Value, list};
use flotilla_resp::encode;

/// The longest string that Redis allocates together with its header, bytes.
const EMBEDDED_MAX: usize = 44;

/// The longest text in a compact collection, bytes.
const COMPACT_TEXT_MAX: usize = 64;

/// Maximum number of fields of a compact hash, members of a compact set or sorted set, and integers
/// of an `intset`.
const COMPACT_FIELDS_MAX: usize = 512;
const COMPACT_MEMBERS_MAX: usize = 128;
const INTEGERS_MAX: usize = 512;

/// Maximum bytes of a list in a single listpack.
const LIST_BYTES_MAX: usize = 8 << 10;

/// Bytes of a listpack without elements.
const LISTPACK_FRAME: usize = 7;

/// The reply of `OBJECT FREQ`, as in Redis without an LFU policy. Access counts are not replicated,
/// so only a leader that serves a read can replace this reply.
const NO_FREQUENCY: Failure = Failure::Text(
    b"ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that \
      when switching between policies at runtime LRU and LFU data will take some time to adjust.",
);

/// The reply of `OBJECT IDLETIME`. As for `OBJECT FREQ`, only a leader can replace this reply.
const NO_IDLE_TIME: Failure =
    Failure::Text(b"ERR the time of last access is not kept, so no idle time is known");

/// `OBJECT ENCODING key`
pub(crate) fn encoding(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    match call.entry(call.arg(2)) {
        Some(entry) => encode::bulk(out, encoding_of(call, entry.value)),
        None => encode::null(out),
    }
    Ok(())
}

/// `OBJECT REFCOUNT key`: no two keys share a value that a client could change.
pub(crate) fn refcount(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    match call.entry(call.arg(2)) {
        Some(_) => encode::integer(out, 1),
        None => encode::null(out),
    }
    Ok(())
}

/// `OBJECT IDLETIME key`
pub(crate) fn idletime(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    if call.entry(call.arg(2)).is_some() {
        return Err(NO_IDLE_TIME);
    }
    encode::null(out);
    Ok(())
}

/// `OBJECT FREQ key`
pub(crate) fn freq(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    if call.entry(call.arg(2)).is_some() {
        return Err(NO_FREQUENCY);
    }
    encode::null(out);
    Ok(())
}

/// The name of the encoding. Each arm checks the size first, so a large collection is not walked.
fn encoding_of(call: &ReadCall<'_>, value: Value<'_>) -> &'static str {
    let hasher = call.keyspace.hasher();
    match value.kind() {
        None | Some(Kind::LongString) => {
            match StringView::of(value).and_then(StringView::short_text) {
                Some(text) if parse_i64(&text).is_some() => "int",
                Some(text) if text.len() <= EMBEDDED_MAX => "embstr",
                _ => "raw",
            }
        }
        Some(kind @ (Kind::Hash | Kind::ExpiringHash)) => {
            match Hash::of(hasher, value, call.scope.now_ms) {
                Some(hash)
                    if hash.len() <= COMPACT_FIELDS_MAX
                        && hash.entries().all(|entry| entry.iter().all(is_short)) =>
                {
                    if kind == Kind::Hash { "listpack" } else { "listpackex" }
                }
                _ => "hashtable",
            }
        }
        Some(Kind::Set) => match Set::of(hasher, value) {
            Some(set) if is_intset(set) => "intset",
            Some(set)
                if set.len() <= COMPACT_MEMBERS_MAX
                    && set.rows().entries(0).all(|(_, [member])| is_short(&member)) =>
            {
                "listpack"
            }
            _ => "hashtable",
        },
        Some(Kind::SortedSet) => match SortedSet::of(hasher, value) {
            Some(set)
                if set.len() <= COMPACT_MEMBERS_MAX
                    && set.entries(0).all(|(_, member)| member.len() <= COMPACT_TEXT_MAX) =>
            {
                "listpack"
            }
            _ => "skiplist",
        },
        Some(Kind::Json | Kind::Module) => "raw",
        Some(Kind::Stream) => "stream",
        Some(Kind::List) => match list::rows_of(value) {
            Some(list) if fits_one_listpack(list) => "listpack",
            _ => "quicklist",
        },
    }
}

fn is_intset(set: Set<'_>) -> bool {
    let is_integer = |entry: [Element<'_>; 1]| matches!(entry, [Element::Integer(_)]);
    set.len() <= INTEGERS_MAX && set.rows().entries(0).all(|(_, entry)| is_integer(entry))
}

fn is_short(element: &Element<'_>) -> bool {
    element.text_len() <= COMPACT_TEXT_MAX
}

/// Whether a list fits into one listpack. Examines at most a few thousand elements.
fn fits_one_listpack(list: Rows<'_, 1>) -> bool {
    let mut bytes = LISTPACK_FRAME;
    list.entries(0).all(|(_, [element])| {
        bytes += listpack_bytes(element);
        bytes <= LIST_BYTES_MAX
    })
}

/// Bytes of an element in a listpack: its code, its data, and its trailing length.
fn listpack_bytes(element: Element<'_>) -> usize {
    let bytes = match element {
        Element::Integer(0..=127) => 1,
        // The bits of the number with its sign. Up to 13 share two bytes with the code; more take a
        // byte for the code, and 2, 3, 4 or 8 bytes.
        Element::Integer(value) => match 65 - (value ^ (value >> 63)).leading_zeros() {
            ..=13 => 2,
            bits => 1 + [2, 3, 4].into_iter().find(|&it| bits <= 8 * it).unwrap_or(8) as usize,
        },
        Element::Text(text) if text.len() < 64 => 1 + text.len(),
        Element::Text(text) if text.len() < 4096 => 2 + text.len(),
        Element::Text(text) => 5 + text.len(),
    };
    // The trailing length has 7 bits in each byte.
    let length_bytes = if bytes < 128 { 1 } else { 1 + bytes.ilog2() as usize / 7 };
    bytes + length_bytes
}
