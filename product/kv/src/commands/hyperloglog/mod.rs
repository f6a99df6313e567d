//! `PFADD`, `PFCOUNT` and `PFMERGE`: HyperLogLog strings, which estimate the number of distinct
//! elements.
//!
//! Such a string is a *sketch*, and has 16,384 registers, in a *sparse* or a *dense* encoding.
//! `sketch.rs` has the format, which is Redis's, so strings can move between the two systems
//! unchanged.
//!
//! Every replica runs the writes from its log. A client can store any bytes with `SET`, so each
//! command checks the sketch, and fails before any change if it is invalid. A write keeps the key's
//! expiry.
//!
//! The header of a sketch can cache the count. Every change marks that count as stale. Unlike in
//! Redis, `PFCOUNT` does not store a new count, since a read may change nothing. Each thread
//! remembers its recent counts instead.

pub(super) mod table;

mod sketch;

use std::cell::Cell;

use super::string::range::write_part;
use crate::execute::{Failure, Lookup, ReadCall, WriteCall, reserve_work};
use crate::hashing::KeyHasher;
use crate::limits::SOURCE_BYTES_MAX;
use crate::values::StringView;
use flotilla_resp::encode;
use sketch::{Corrupted, REGISTERS, Registers, Sketch, register_of};

const NO_SKETCH: Failure = Failure::Text(b"WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPTED: Failure = Failure::Text(b"INVALIDOBJ Corrupted HLL object detected");

fn corrupted(_: Corrupted) -> Failure {
    CORRUPTED
}

fn open(string: StringView<'_>) -> Result<Sketch<'_>, Failure> {
    string.short_text().and_then(Sketch::open).ok_or(NO_SKETCH)
}

/// The work of a pass over the registers of one sketch.
const SKETCH_ELEMENTS: usize = 700;
/// Raising all registers of a sketch takes as long as this many passes.
const RAISING_PASSES: usize = 4;

/// Maximum number of keys in one command: each key costs as much as `REGISTERS` source bytes.
const KEYS_MAX: usize = SOURCE_BYTES_MAX / REGISTERS;
const TOO_MANY: Failure =
    Failure::Text(b"ERR too many HyperLogLogs for one command: merge fewer at once");

/// `PFADD key [element [element ...]]`
pub(crate) fn pfadd(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let found = call.string(key)?;
    let expires_at_ms = found.and_then(|found| found.expires_at_ms);
    let mut is_changed = found.is_none();
    let mut sketch = match found {
        Some(found) => open(found.value)?,
        None => Sketch::new(),
    };
    let mut registers = call.args.iter().skip(2).map(register_of);
    // A change of one register needs no copy of the string. Each write hashes the whole string for
    // the digest, so several changes are written at once.
    if sketch.is_dense() && sketch.is_count_stale() {
        // Only here can the header stay as it is. `find_map` consumes the elements up to the first
        // that raises a register.
        let Some(patch) = registers.find_map(|(index, value)| sketch.patch(index, value)) else {
            encode::integer(out, 0);
            return Ok(());
        };
        // No later element raises a register, so the patch is the whole change.
        if registers.clone().all(|(index, value)| sketch.patch(index, value).is_none()) {
            write_part(call, key, patch.offset, patch.bytes())?;
            encode::integer(out, 1);
            return Ok(());
        }
        sketch.apply(patch);
        is_changed = true;
    }
    for (index, value) in registers {
        is_changed |= sketch.raise(index, value).map_err(corrupted)?;
    }
    if is_changed {
        sketch.invalidate_count();
        let bytes = sketch.into_bytes();
        call.set_string(key, &bytes, expires_at_ms);
    }
    encode::integer(out, i64::from(is_changed));
    Ok(())
}

/// `PFCOUNT key [key ...]`
pub(crate) fn pfcount(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let count = if call.args.len() == 2 {
        match call.string(call.arg(1))? {
            Some(found) => {
                let sketch = open(found.value)?;
                if sketch.cached_count().is_none() {
                    reserve_work(SKETCH_ELEMENTS)?;
                }
                count_of(&sketch, call.keyspace.hasher()).ok_or(CORRUPTED)?
            }
            None => 0,
        }
    } else {
        let (union, _) = union_of(call, call.args.iter().skip(1))?;
        union.count()
    };
    encode::integer(out, count as i64);
    Ok(())
}

/// The count of a sketch, which is remembered if the sketch is dense; `None` if it is corrupted.
fn count_of(sketch: &Sketch<'_>, hasher: &KeyHasher) -> Option<u64> {
    const REMEMBERED_COUNTS: usize = 256;
    thread_local! {
        /// The hash of a whole string, and its count. The hash also chooses the place.
        static COUNTS: [Cell<Option<(u64, u64)>>; REMEMBERED_COUNTS] =
            const { [const { Cell::new(None) }; REMEMBERED_COUNTS] };
    }
    if !sketch.is_dense() || !sketch.is_count_stale() {
        return sketch.count();
    }
    let hash = hasher.hash(sketch.bytes());
    COUNTS.with(|counts| {
        let place = &counts[hash as usize % REMEMBERED_COUNTS];
        let known = place.get().filter(|(known, _)| *known == hash);
        let count = known.map(|(_, count)| count).or_else(|| sketch.count())?;
        place.set(Some((hash, count)));
        Some(count)
    })
}

/// `PFMERGE destkey [sourcekey [sourcekey ...]]`
pub(crate) fn pfmerge(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    reserve_work(RAISING_PASSES * SKETCH_ELEMENTS)?;
    // The destination is a source too.
    let (union, is_dense) = union_of(call, call.args.iter().skip(1))?;
    let found = call.string(key)?;
    let expires_at_ms = found.and_then(|found| found.expires_at_ms);
    let mut sketch = match found {
        Some(found) => open(found.value)?,
        None => Sketch::new(),
    };
    // As in Redis, one dense source makes the result dense.
    if is_dense {
        sketch.make_dense().map_err(corrupted)?;
    }
    for (index, value) in union.nonzero() {
        sketch.raise(index, value).map_err(corrupted)?;
    }
    sketch.invalidate_count();
    let bytes = sketch.into_bytes();
    call.set_string(key, &bytes, expires_at_ms);
    encode::ok(out);
    Ok(())
}

/// The maximum of each register over all keys, and whether any key is dense.
fn union_of<'a>(
    call: &impl Lookup,
    keys: impl ExactSizeIterator<Item = &'a [u8]>,
) -> Result<(Registers, bool), Failure> {
    if keys.len() > KEYS_MAX {
        // Entries below feature level 2 must replay with the text that they had.
        return Err(if crate::execute::has_large_limit() {
            TOO_MANY
        } else {
            Failure::TooMuchWork
        });
    }
    reserve_work(keys.len() * SKETCH_ELEMENTS)?;
    let mut union = Registers::default();
    let mut is_dense = false;
    for key in keys {
        if let Some(found) = call.string(key)? {
            let sketch = open(found.value)?;
            is_dense |= sketch.is_dense();
            union.merge(&sketch).ok_or(CORRUPTED)?;
        }
    }
    Ok((union, is_dense))
}

#[cfg(test)]
mod tests {
    use flotilla_shard::slot_of;

    use super::*;
    use crate::scope::{Scope, SlotSet};
    use crate::{ArgsBuf, ShardState};

    #[test]
    fn writes_in_place_equal_those_to_a_copy() {
        let slot = slot_of(b"p");
        let scope = Scope { slot: Some(slot), now_ms: 1, ttl_clock_ms: 1, owned: SlotSet::all() };
        let mut state = ShardState::new(1);
        let mut run = |words: &[&[u8]]| {
            let mut out = Vec::new();
            state.write(&scope, ArgsBuf::from_slices(words).as_args(), &mut out);
            out
        };
        let mut twin = Sketch::new();
        twin.make_dense().expect("an empty sketch is valid");
        run(&[b"SET", b"p", &twin.clone().into_bytes()]);
        let of_last_register =
            (0..u32::MAX).find(|it| register_of(&it.to_le_bytes()).0 == REGISTERS - 1);
        let last = of_last_register.expect("some element has that register");
        for numbers in [&[1][..], &[1], &[2], &[2, 3, 1], &[4, 4], &[5, 6, 7], &[last], &[]] {
            let elements: Vec<_> = numbers.iter().map(|it| it.to_le_bytes()).collect();
            let mut words: Vec<&[u8]> = vec![b"PFADD", b"p"];
            let mut is_changed = false;
            for element in &elements {
                let (index, value) = register_of(element);
                is_changed |= twin.raise(index, value).expect("the sketch is valid");
                words.push(element);
            }
            twin.invalidate_count();
            assert_eq!(run(&words), if is_changed { b":1\r\n" } else { b":0\r\n" });
            let mut expected = Vec::new();
            encode::bulk(&mut expected, twin.clone().into_bytes());
            assert!(run(&[b"GET", b"p"]) == expected, "{numbers:?}");
        }
    }
}
