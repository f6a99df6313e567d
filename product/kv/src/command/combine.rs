//! Merges the replies of a command's parts.
//!
//! The client's node splits a command with keys in several slots into parts (`split.rs`), or sends
//! a command such as `DBSIZE` to every shard. The command's row in the command table names the rule
//! that makes one reply of the parts' replies.
//!
//! Replies are RESP3 as [`crate::execute`] writes them. If any part fails, the first error in the
//! order of the parts is the whole reply, so the result is deterministic. A part's reply comes from
//! another node, and is not trusted: each function below returns `None` for an unexpected shape.

use crate::execute::compound::next_bulk;
use crate::hashing::hash_words;
use crate::keyspace::ScanPosition;
use flotilla_resp::{Value, encode, parse_value};
use flotilla_shard::slot_of;

use crate::level::Gate;

/// The rule for merging the replies of a command's parts into one reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Combine {
    /// Integers, added up: `DEL`, `EXISTS`, `DBSIZE`.
    Sum,
    /// `OK` from every part: `MSET`, `FLUSHALL`.
    AllOk,
    /// Arrays in the order of each part's keys, merged into the request's key order: `MGET`,
    /// `TS.MADD`.
    Interleave,
    /// Arrays, one after the other: `KEYS`.
    Concat,
}

/// Any rule for merging replies: a [`Combine`], or a rule that single commands need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Merge {
    /// One of the general rules.
    Combine(Combine),
    /// One of the shards' chosen keys, weighted by each shard's number of keys: `RANDOMKEY`.
    Choose,
    /// Entries by stream, one after the other; null if all parts are null: `XREAD`, `XREADGROUP`.
    /// The parts may also be in RESP2.
    Streams,
    /// Time series by name, or reduced by group: `TS.MRANGE` and the other selections by labels.
    Series,
    /// The pages that several shards gave for one cursor, as one page: `SCAN`.
    Pages {
        /// The number of keys after which the page ends with the slot.
        count: u32,
    },
}

/// The reply of one part.
#[derive(Clone, Copy, Debug)]
pub struct PartReply<'a> {
    /// The part's reply in RESP3.
    pub reply: &'a [u8],
    /// [`super::Part::positions`] of the part; only [`Combine::Interleave`] uses them.
    pub positions: &'a [u32],
}

impl<'a> PartReply<'a> {
    /// Replies whose positions don't matter.
    pub fn all(replies: &'a [Vec<u8>]) -> Vec<Self> {
        replies.iter().map(|reply| Self { reply, positions: &[] }).collect()
    }
}

impl Combine {
    /// Appends the reply of the whole command, as [`Merge::replies`] does.
    pub fn replies(self, parts: &[PartReply<'_>], out: &mut Vec<u8>) {
        Merge::Combine(self).replies(parts, out);
    }
}

impl Merge {
    /// Appends the reply of the whole command.
    ///
    /// If a part's reply has an unexpected shape, the result is an error: the reply came from
    /// another node, which may run another version.
    pub fn replies(self, parts: &[PartReply<'_>], out: &mut Vec<u8>) {
        if let Some(error) = parts.iter().find(|part| part.reply.starts_with(b"-")) {
            out.extend_from_slice(error.reply);
            return;
        }
        let start = out.len();
        let combined = match self {
            Self::Combine(Combine::Sum) => sum(parts, out),
            Self::Combine(Combine::AllOk) => all_ok(parts, out),
            Self::Combine(Combine::Interleave) => interleave(parts, out),
            Self::Combine(Combine::Concat) => concat(parts, out),
            Self::Choose => choose(parts, out),
            Self::Streams => streams(parts, out),
            Self::Series => series(parts, out),
            Self::Pages { count } => pages(parts, count as usize, out),
        };
        if combined.is_none() {
            out.truncate(start);
            encode::error(out, "ERR a shard gave a reply of an unexpected form");
        }
    }
}

fn sum(parts: &[PartReply<'_>], out: &mut Vec<u8>) -> Option<()> {
    let mut total = 0_i64;
    for part in parts {
        let (number, rest) = parse_header(part.reply, b':')?;
        if !rest.is_empty() {
            return None;
        }
        total = total.checked_add(number)?;
    }
    encode::integer(out, total);
    Some(())
}

fn all_ok(parts: &[PartReply<'_>], out: &mut Vec<u8>) -> Option<()> {
    if parts.iter().any(|part| part.reply != b"+OK\r\n") {
        return None;
    }
    encode::ok(out);
    Some(())
}

fn concat(parts: &[PartReply<'_>], out: &mut Vec<u8>) -> Option<()> {
    let mut total = 0_usize;
    let mut bodies = Vec::with_capacity(parts.len());
    for part in parts {
        let (count, body) = parse_header(part.reply, b'*')?;
        total = total.checked_add(usize::try_from(count).ok()?)?;
        bodies.push(body);
    }
    encode::array_header(out, total);
    for body in bodies {
        out.extend_from_slice(body);
    }
    Some(())
}

/// Joins the shards' pages of `SCAN` for one cursor. Each shard has scanned its own slots, from
/// that cursor up to the cursor that it returns.
///
/// The joint page ends where the shortest part ends: behind that slot, keys may be missing.
fn pages(parts: &[PartReply<'_>], count: usize, out: &mut Vec<u8>) -> Option<()> {
    let mut keys = Vec::new();
    let mut ends = Vec::new();
    for part in parts {
        let (Value::Array(page), _) = parse_value(part.reply).ok()?? else { return None };
        let [Value::Bulk(cursor), Value::Array(found)] = <[Value; 2]>::try_from(page).ok()? else {
            return None;
        };
        // A shard that returns 0 has reached the end, and sets no bound.
        if cursor != b"0" {
            let cursor = crate::execute::cursor(&cursor)?;
            ends.push(ScanPosition::of_cursor(cursor, Gate::WideScans.level())?);
        }
        for key in found {
            let Value::Bulk(key) = key else { return None };
            keys.push((slot_of(&key), key));
        }
    }
    let mut end = ends.into_iter().min();
    // The next page gives the dropped keys again.
    keys.retain(|(slot, _)| end.is_none_or(|end| ScanPosition::start_of(*slot) < end));
    keys.sort_by_key(|(slot, _)| *slot);
    // Beyond `count` keys, the page ends at the next start of a slot. This function lacks the keys'
    // hashes, and so can't make a cursor within a slot.
    if let Some(cut) = (count.max(1)..keys.len()).find(|&at| keys[at].0 != keys[at - 1].0) {
        end = Some(ScanPosition::start_of(keys[cut].0));
        keys.truncate(cut);
    }
    encode::array_header(out, 2);
    encode::bulk(out, end.map_or(0, |end| end.cursor(Gate::WideScans.level())).to_string());
    encode::array_header(out, keys.len());
    for (_, key) in &keys {
        encode::bulk(out, key);
    }
    Some(())
}

/// Each part is null, or a map in RESP3, or an array of pairs in RESP2.
fn streams(parts: &[PartReply<'_>], out: &mut Vec<u8>) -> Option<()> {
    let first = parts.first()?.reply;
    let is_resp2 = first.starts_with(b"*");
    let mut total = 0_usize;
    let mut bodies = Vec::new();
    for part in parts.iter().filter(|part| !matches!(part.reply, b"_\r\n" | b"*-1\r\n")) {
        let (count, body) = parse_header(part.reply, if is_resp2 { b'*' } else { b'%' })?;
        total = total.checked_add(usize::try_from(count).ok()?)?;
        bodies.push(body);
    }
    match (total, is_resp2) {
        // All parts are null, and the first one has the null of the client's protocol.
        (0, _) => out.extend_from_slice(first),
        (_, true) => encode::array_header(out, total),
        (_, false) => encode::map_header(out, total),
    }
    for body in bodies {
        out.extend_from_slice(body);
    }
    Some(())
}

/// Each part is a bulk string, which `flotilla-series` has written.
fn series(parts: &[PartReply<'_>], out: &mut Vec<u8>) -> Option<()> {
    let bodies = parts.iter().map(|part| next_bulk(&mut { part.reply }));
    flotilla_series::parts::merge(&bodies.collect::<Option<Vec<_>>>()?, out).ok()
}

/// Chooses one shard's key for `RANDOMKEY`, weighted by the shards' numbers of keys. Each part is
/// null, or the number of keys, a random number and a key. The random numbers come from the shards,
/// so the merge needs no randomness of its own.
fn choose(parts: &[PartReply<'_>], out: &mut Vec<u8>) -> Option<()> {
    let mut choices = Vec::new();
    let mut total = 0;
    let mut random = 0;
    for part in parts.iter().filter(|part| part.reply != b"_\r\n") {
        let (keys, rest) = parse_header(part.reply.strip_prefix(b"*3\r\n")?, b':')?;
        let (drawn, key) = parse_header(rest, b':')?;
        total += u128::from(u64::try_from(keys).ok()?);
        random = hash_words(random, drawn as u64, 0);
        choices.push((total, key));
    }
    let chosen =
        u128::from(random).checked_rem(total).and_then(|at| choices.iter().find(|it| at < it.0));
    match chosen {
        Some((_, key)) => out.extend_from_slice(key),
        None => encode::null(out),
    }
    Some(())
}

/// Puts each element of each part at the position that its key has in the whole command.
fn interleave(parts: &[PartReply<'_>], out: &mut Vec<u8>) -> Option<()> {
    let total = parts.iter().map(|part| part.positions.len()).sum();
    out.reserve(parts.iter().map(|part| part.reply.len()).sum());
    let mut elements: Vec<&[u8]> = vec![&[]; total];
    for part in parts {
        let (count, mut rest) = parse_header(part.reply, b'*')?;
        if usize::try_from(count).ok()? != part.positions.len() {
            return None;
        }
        for position in part.positions {
            let (element, after) = scalar(rest)?;
            *elements.get_mut(*position as usize)? = element;
            rest = after;
        }
        if !rest.is_empty() {
            return None;
        }
    }
    encode::array_header(out, total);
    for element in elements {
        out.extend_from_slice(element);
    }
    Some(())
}

/// Parses a line of a type byte and a number; returns the number and the remaining bytes.
fn parse_header(reply: &[u8], kind: u8) -> Option<(i64, &[u8])> {
    let line_bytes = reply.iter().position(|&byte| byte == b'\r')?;
    let (line, rest) = reply.split_at(line_bytes);
    let rest = rest.strip_prefix(b"\r\n")?;
    let number = crate::parse::parse_i64(line.strip_prefix(&[kind])?)?;
    Some((number, rest))
}

/// Splits the first element off a sequence of bulk strings, nulls, integers and errors.
fn scalar(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    if matches!(bytes.first()?, b'_' | b':' | b'-') {
        let line_end = bytes.iter().position(|&byte| byte == b'\n')?;
        return Some(bytes.split_at(line_end + 1));
    }
    let (length, body) = parse_header(bytes, b'$')?;
    let header_bytes = bytes.len() - body.len();
    let element_bytes = usize::try_from(length).ok()?.checked_add(header_bytes + 2)?;
    bytes.split_at_checked(element_bytes)
}
