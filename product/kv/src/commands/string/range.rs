//! The commands on parts of strings, and the padding of commands.
//!
//! Shards call these functions through the rows in `table.rs`. Every replica runs a write from its
//! log, so a result may depend only on the arguments and on replicated state. The caller has
//! checked the arity. A function that fails has changed nothing, and the caller replaces its partly
//! written reply with the error. `APPEND` and `SETRANGE` change a long string in place. They bypass
//! `WriteCall::set_string`, so they check themselves that the key is writable. No string grows
//! beyond [`value_max`].
//!
//! A short command such as `SETRANGE key 100000000 x` can create much data. Its *padding* is an
//! estimate of these bytes from the arguments alone. A node counts the padding in its request
//! queue, and below level 6 refuses a command whose padding exceeds its free memory. The column
//! `padding` of the command table names the estimating function.

use std::ops::Range;

use crate::args::Args;
use crate::command::{Family, Spec, find};
use crate::execute::number::integer;
use crate::execute::strings::write_range;
use crate::execute::{Failure, Lookup, MAX_VALUE_BYTES, ReadCall, WriteCall, reserve, value_max};
use crate::rare::Branch;
use crate::values::StringView;
use crate::values::string::needs_pieces;
use flotilla_resp::encode;

/// `STRLEN key`
pub(crate) fn strlen(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let bytes = call.string(call.arg(1))?.map_or(0, |found| found.value.len());
    encode::integer(out, bytes as i64);
    Ok(())
}

/// `GETRANGE key start end`: both ends are inclusive; negative indexes count from the end.
pub(crate) fn getrange(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let start = integer(call.arg(2))?;
    let end = integer(call.arg(3))?;
    let value = call.string(call.arg(1))?.map_or(StringView::EMPTY, |found| found.value);
    write_range(value, range_of(value.len(), start, end), out)
}

/// The bytes from `start` to `end`, both included, with the indexes clamped as in Redis.
fn range_of(length: usize, start: i64, end: i64) -> Range<usize> {
    let length = length as i64;
    let from_front = |at: i64| if at < 0 { at.saturating_add(length) } else { at };
    // Two indexes before the start would both be clamped to the first byte.
    if start < 0 && end < 0 && start > end {
        return 0..0;
    }
    let start = from_front(start).max(0);
    let end = from_front(end).max(0).min(length - 1);
    if start > end { 0..0 } else { start as usize..end as usize + 1 }
}

/// `APPEND key value`
pub(crate) fn append(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let tail = call.arg(2);
    let before = call.string(key)?.map_or(StringView::EMPTY, |found| found.value);
    let before_bytes = before.len();
    check_length(before_bytes, tail.len())?;
    let bytes = if ends_in_pieces(before, before_bytes + tail.len(), call.level()) {
        write_part(call, key, before_bytes, tail)?
    } else {
        call.check_writable(key)?;
        call.state.keyspace.append(call.table_of(key), key, tail, call.scope.now_ms)
    };
    encode::integer(out, bytes as i64);
    Ok(())
}

/// `SETRANGE key offset value`: pads with zero bytes up to the offset; an empty value changes and
/// creates nothing. The cost depends on the changed bytes, not on the whole value, since one entry
/// may hold thousands of these commands.
pub(crate) fn setrange(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let patch = call.arg(3);
    let offset = integer(call.arg(2))?;
    let offset = usize::try_from(offset).map_err(|_| Failure::OffsetOutOfRange)?;
    let before_bytes = call.string(key)?.map_or(0, |found| found.value.len());
    if patch.is_empty() {
        encode::integer(out, before_bytes as i64);
        return Ok(());
    }
    let bytes = write_part(call, key, offset, patch)?;
    encode::integer(out, bytes as i64);
    Ok(())
}

/// Writes `patch` into a string at `offset`. Creates or extends the string if necessary, and keeps
/// its expiry. Returns the new length. Only `APPEND` may pass an empty patch.
pub(crate) fn write_part(
    call: &mut WriteCall<'_>,
    key: &[u8],
    offset: usize,
    patch: &[u8],
) -> Result<usize, Failure> {
    check_length(offset, patch.len())?;
    call.check_writable(key)?;
    let found = call.string(key)?;
    let expires_at_ms = found.and_then(|found| found.expires_at_ms);
    let before = found.map_or(StringView::EMPTY, |found| found.value);
    let before_bytes = before.len();
    let bytes = before_bytes.max(offset + patch.len());
    let gap = offset.saturating_sub(before_bytes);
    let is_in_pieces = ends_in_pieces(before, bytes, call.level());
    // A flat string is copied once, when it is cut into pieces.
    let is_cut = is_in_pieces && matches!(before, StringView::Flat(_));
    reserve(if is_cut { bytes } else { bytes - before_bytes })?;
    // The host paces itself by the bytes that an entry creates beyond its payload.
    call.state.context.generated_bytes += gap;
    if is_in_pieces {
        Branch::StringPiecesWritten.note();
        call.state.keyspace.write_pieces(call.table_of(key), key, offset, patch, call.scope.now_ms);
        return Ok(bytes);
    }
    // Split the patch into the part inside the value and the part that extends it.
    let (within, beyond) = patch.split_at(before_bytes.saturating_sub(offset).min(patch.len()));
    if !within.is_empty() && !call.state.keyspace.overwrite(call.table_of(key), key, offset, within)
    {
        // The value is short, or a snapshot still needs the old one. So a changed copy replaces it.
        let mut value = call.string(key)?.map_or_default(|found| found.value.contiguous().to_vec());
        value[offset..offset + within.len()].copy_from_slice(within);
        call.set_string(key, &value, expires_at_ms);
    }
    if !beyond.is_empty() {
        let mut tail = vec![0; gap + beyond.len()];
        tail[gap..].copy_from_slice(beyond);
        call.state.keyspace.append(call.table_of(key), key, &tail, call.scope.now_ms);
    }
    Ok(bytes)
}

/// Whether a write that leaves a string with this length leaves it in pieces.
fn ends_in_pieces(before: StringView<'_>, bytes: usize, level: u8) -> bool {
    matches!(before, StringView::Pieces(_)) || needs_pieces(bytes, level)
}

/// The bytes charged to a command that copies values of unknown length, so that only a few such
/// commands can be pending at once.
const COPIED_BYTES: usize = 1 << 20;

/// Estimates the bytes that a command may generate beyond its payload, such as the zeros of
/// `SETRANGE`. The result is at most [`MAX_VALUE_BYTES`]. If the shard `is_metered`, an offset
/// counts as nothing: most far offsets lie within their string, and the meter knows which.
#[inline(always)]
pub fn padding(args: Args<'_>, is_metered: bool) -> usize {
    // This spares `SET` and `GET` the lookup. No command with padding has such a short name.
    let spec = args.name().filter(|name| name.len() > 3).and_then(find);
    let spec = spec.filter(|spec| !(is_metered && spec.pads_string()));
    spec.map_or(0, |spec| spec.padding_of(args).min(MAX_VALUE_BYTES))
}

impl Spec {
    /// Whether the command may extend the string at its key up to an offset, as `SETRANGE` does.
    pub(crate) fn pads_string(&self) -> bool {
        self.padding.is_some()
            && matches!(self.family, Family::String | Family::Bitmap)
            && self.has_one_key()
    }

    /// Like [`padding`], without an upper bound.
    #[inline]
    #[must_use]
    pub fn padding_of(&self, args: Args<'_>) -> usize {
        self.padding.map_or(0, |padding_of| padding_of(args))
    }
}

/// The padding of a write whose second argument is an offset. `PER_BYTE` is 1 for an offset in
/// bytes, and 8 for one in bits. An invalid offset gives 0.
pub(crate) fn offset_padding<const PER_BYTE: i64>(args: Args<'_>) -> usize {
    let offset = args.get(2).and_then(|offset| integer(offset).ok()).unwrap_or(0);
    usize::try_from(offset / PER_BYTE).unwrap_or(0)
}

/// The padding of a command that copies or expands a value of unknown length.
pub(crate) fn copy_padding(_: Args<'_>) -> usize {
    COPIED_BYTES
}

/// Refuses a string of `before_bytes` followed by `more_bytes` that would be too long.
fn check_length(before_bytes: usize, more_bytes: usize) -> Result<(), Failure> {
    match before_bytes.checked_add(more_bytes) {
        Some(bytes) if bytes <= value_max() => Ok(()),
        _ => Err(Failure::TooLong),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ArgsBuf;

    #[test]
    fn what_a_command_pads_is_known_before() {
        let padding_of = |line: &str| {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            padding(ArgsBuf::from_slices(&words).as_args(), false)
        };
        assert_eq!(padding_of("setRange key 4096 x"), 4_096);
        assert_eq!(padding_of("SETRANGE key 99999999999 x"), MAX_VALUE_BYTES);
        assert_eq!(padding_of("SETBIT key 4096 1"), 512);
        assert_eq!(padding_of("BITFIELD key GET u8 99 SET u8 #3 1 INCRBY i16 4 1"), 4);
        assert_eq!(padding_of("copy a b"), COPIED_BYTES);
        for line in ["SETRANGE key -1 x", "SETRANGE", "GETRANGE key 4096 5000", "SET key 4096"] {
            assert_eq!(padding_of(line), 0, "{line}");
        }
    }
}
