//! `PFADD`, `PFCOUNT` and `PFMERGE`: HyperLogLog strings, which estimate the number of distinct
//! elements. The format is Redis's, so strings can move between the two systems unchanged.

pub(super) mod table;

mod sketch;

use super::string::range::write_part;
use crate::execute::{Failure, Lookup, ReadCall, WriteCall};
use crate::limits::SOURCE_BYTES_MAX;
use flotilla_resp::encode;
use sketch::{Corrupted, REGISTERS, Registers, Sketch};

const NO_SKETCH: Failure = Failure::Text(b"WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPTED: Failure = Failure::Text(b"INVALIDOBJ Corrupted HLL object detected");

fn corrupted(_: Corrupted) -> Failure {
    CORRUPTED
}

/// Maximum number of changes to a dense string that are written in place, one by one.
const SINGLE_CHANGES_MAX: usize = 64;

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
        Some(found) => Sketch::open(found.value).ok_or(NO_SKETCH)?,
        None => Sketch::new(),
    };
    let was_dense = sketch.is_dense();
    let mut changes = Vec::new();
    for element in call.args.iter().skip(2) {
        if let Some(change) = sketch.add(element).map_err(corrupted)? {
            is_changed = true;
            changes.push(change);
        }
    }
    if is_changed {
        changes.push(sketch.invalidate_count());
        let bytes = sketch.into_bytes();
        if was_dense && changes.len() <= SINGLE_CHANGES_MAX {
            for change in changes {
                write_part(call, key, change.start, &bytes[change])?;
            }
        } else {
            call.set_string(key, &bytes, expires_at_ms);
        }
    }
    encode::integer(out, i64::from(is_changed));
    Ok(())
}

/// `PFCOUNT key [key ...]`
pub(crate) fn pfcount(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let count = if call.args.len() == 2 {
        match call.string(call.arg(1))? {
            Some(found) => {
                let sketch = Sketch::open(found.value).ok_or(NO_SKETCH)?;
                sketch.count().ok_or(CORRUPTED)?
            }
            None => 0,
        }
    } else {
        union_of(call, call.args.iter().skip(1))?.0.count()
    };
    encode::integer(out, count as i64);
    Ok(())
}

/// `PFMERGE destkey [sourcekey [sourcekey ...]]`
pub(crate) fn pfmerge(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let (union, is_dense) = union_of(call, call.args.iter().skip(1))?;
    let found = call.string(key)?;
    let expires_at_ms = found.and_then(|found| found.expires_at_ms);
    let mut sketch = match found {
        Some(found) => Sketch::open(found.value).ok_or(NO_SKETCH)?,
        None => Sketch::new(),
    };
    if is_dense {
        sketch.make_dense().map_err(corrupted)?;
    }
    for (index, value) in union.set() {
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
        return Err(if crate::execute::has_large_limit() {
            TOO_MANY
        } else {
            Failure::TooMuchWork
        });
    }
    let (mut union, mut is_dense) = (Registers::default(), false);
    for key in keys {
        if let Some(found) = call.string(key)? {
            let sketch = Sketch::open(found.value).ok_or(NO_SKETCH)?;
            is_dense |= sketch.is_dense();
            union.merge(&sketch).ok_or(CORRUPTED)?;
        }
    }
    Ok((union, is_dense))
}
