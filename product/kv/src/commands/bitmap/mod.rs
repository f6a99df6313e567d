//! The commands on single bits and on bit fields of strings. Bit 0 is the highest bit of the first
//! byte. `combine.rs` has `BITOP`.
//!
//! Shards call these functions through the rows in `table.rs`. Every replica runs a write from its
//! log, so a result may depend only on the arguments and on replicated state. The caller has
//! checked the arity. A function that fails has changed nothing, and the caller replaces its partly
//! written reply with the error.
//!
//! A bit beyond the end of a string is 0, and setting such a bit pads the string with zero bytes.
//! All writes of this file go through [`write_part`], which changes a long string in place, keeps
//! the key's expiry, and enforces the limit on the length.

pub(super) mod table;

mod combine;

use std::ops::Range;

use super::string::range::write_part;
use crate::args::{Args, ArgsIter};
use crate::execute::number::integer;
use crate::execute::options::Keyword;
use crate::execute::strings::check_read;
use crate::execute::{
    BYTES_PER_ELEMENT, Failure, Lookup, ReadCall, WriteCall, record_work, reserve_work, value_max,
};
use crate::parse::until_nul;
use crate::values::StringView;
use flotilla_resp::encode;

/// The number of bits in 512 MiB, which limits offsets as in Redis.
const OFFSETS: u64 = 512 << 23;

const NO_BIT: Failure = Failure::Text(b"ERR bit is not an integer or out of range");
const NO_OFFSET: Failure = Failure::Text(b"ERR bit offset is not an integer or out of range");
const NO_BIT_TO_FIND: Failure = Failure::Text(b"ERR The bit argument must be 1 or 0.");

/// The bit at an offset, and the byte that contains it.
fn bit_of(value: StringView<'_>, offset: u64) -> (u8, u8) {
    let byte = value.byte((offset / 8) as usize);
    (byte >> (7 - offset % 8) & 1, byte)
}

/// Parses an offset in bits. For a field of this `width`, `#3` means 3 times the width.
fn offset_of(text: &[u8], width: Option<u32>) -> Result<u64, Failure> {
    let (text, factor) = match (text, width) {
        ([b'#', number @ ..], Some(width)) => (number, width),
        _ => (text, 1),
    };
    let offset = integer(text).ok().and_then(|number| number.checked_mul(i64::from(factor)));
    offset.and_then(|it| u64::try_from(it).ok()).filter(|&it| it < OFFSETS).ok_or(NO_OFFSET)
}

/// `SETBIT key offset value`
pub(crate) fn setbit(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let offset = offset_of(call.arg(2), None)?;
    let bit = integer(call.arg(3)).ok().filter(|bit| matches!(bit, 0 | 1)).ok_or(NO_BIT)? as u8;
    let found = call.string(key)?;
    let value = found.map_or(StringView::EMPTY, |found| found.value);
    let (old, byte) = bit_of(value, offset);
    let at = (offset / 8) as usize;
    // Setting a 0 beyond the end still extends the string.
    if old != bit || at >= value.len() {
        let mask = 0x80 >> (offset % 8);
        let byte = if bit == 1 { byte | mask } else { byte & !mask };
        write_part(call, key, at, &[byte])?;
    }
    encode::integer(out, i64::from(old));
    Ok(())
}

/// `GETBIT key offset`
pub(crate) fn getbit(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let offset = offset_of(call.arg(2), None)?;
    let found = call.string(call.arg(1))?;
    encode::integer(out, found.map_or(0, |found| i64::from(bit_of(found.value, offset).0)));
    Ok(())
}

/// `BITCOUNT key [start end [BYTE | BIT]]`
pub(crate) fn bitcount(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let part = match call.args.len() {
        2 => BitRange { start: 0, end: Some(-1), is_in_bits: false },
        4 | 5 => BitRange {
            start: integer(call.arg(2))?,
            end: Some(integer(call.arg(3))?),
            is_in_bits: call.args.get(4).map_or(Ok(false), unit)?,
        },
        _ => return Err(Failure::Syntax),
    };
    let found = call.string(call.arg(1))?;
    let value = found.map_or(StringView::EMPTY, |found| found.value);
    // Two indexes before the start would both be clamped to the first bit.
    let is_reversed = part.start < 0 && part.end.is_some_and(|end| end < 0 && part.start > end);
    let bits = if is_reversed { 0..0 } else { part.bits_of(value.len()) };
    begin_scan(value, &bits)?;
    encode::integer(out, count_ones(value, bits) as i64);
    Ok(())
}

/// `BITPOS key bit [start [end [BYTE | BIT]]]`
///
/// The string counts as padded with zeros, unless an end was given.
pub(crate) fn bitpos(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let bit = integer(call.arg(2))?;
    if !matches!(bit, 0 | 1) {
        return Err(NO_BIT_TO_FIND);
    }
    if call.args.len() > 6 {
        return Err(Failure::Syntax);
    }
    // The fields are parsed in this order, since Redis reports an invalid unit before an invalid
    // end.
    let part = BitRange {
        start: call.args.get(3).map_or(Ok(0), integer)?,
        is_in_bits: call.args.get(5).map_or(Ok(false), unit)?,
        end: call.args.get(4).map(integer).transpose()?,
    };
    let position = match call.string(call.arg(1))? {
        // All bits of a missing key are 0. So the first 0 is at position 0, and a 1 gives -1.
        None => -bit,
        Some(found) => {
            let bits = part.bits_of(found.value.len());
            begin_scan(found.value, &bits)?;
            // Without an end, the first 0 of a range of ones is the first bit of the padding.
            let if_not_found = if part.end.is_none() && bit == 0 && !bits.is_empty() {
                bits.end as i64
            } else {
                -1
            };
            find_bit(found.value, bits, bit == 1).map_or(if_not_found, |at| at as i64)
        }
    };
    encode::integer(out, position);
    Ok(())
}

/// Counts the work of going through a range of bits, and fails at a lowered limit.
fn begin_scan(value: StringView<'_>, bits: &Range<usize>) -> Result<(), Failure> {
    let bytes = match value {
        // Older entries count the whole string, and their scripts must reach their limits alike.
        StringView::Flat(text) => text.len(),
        StringView::Pieces(_) => bits.len() / 8,
    };
    check_read(value, bytes)?;
    record_work(bytes / BYTES_PER_ELEMENT);
    // A scan of bits takes several times as long as scripts have always counted.
    const FURTHER_PASSES: usize = 3;
    reserve_work(FURTHER_PASSES * bytes / BYTES_PER_ELEMENT)
}

/// Parses the unit of a range; `true` for bits.
fn unit(word: &[u8]) -> Result<bool, Failure> {
    match Keyword::of(word).as_slice() {
        b"bit" => Ok(true),
        b"byte" => Ok(false),
        _ => Err(Failure::Syntax),
    }
}

/// An inclusive range of a string; negative indexes count from the end.
struct BitRange {
    start: i64,
    end: Option<i64>,
    is_in_bits: bool,
}

impl BitRange {
    /// The range as bit positions in a string of `bytes` bytes.
    fn bits_of(&self, bytes: usize) -> Range<usize> {
        let (total, width) = if self.is_in_bits { (bytes * 8, 1) } else { (bytes, 8) };
        let total = total as i64;
        let from_front = |at: i64| if at < 0 { at.saturating_add(total).max(0) } else { at };
        let end = self.end.map_or(total - 1, from_front).min(total - 1);
        let start = from_front(self.start);
        if start > end { 0..0 } else { start as usize * width..(end as usize + 1) * width }
    }
}

/// Sets the bits of a byte outside a range to `others`; `at` is the offset of the byte's first bit.
fn mask_outside(byte: u8, at: usize, bits: &Range<usize>, others: bool) -> u8 {
    let before = bits.start.saturating_sub(at).min(8);
    let behind = (at + 8).saturating_sub(bits.end).min(8);
    let inside = (0xFF_u16 >> before) as u8 & (0xFF_u16 << behind) as u8;
    if others { byte | !inside } else { byte & inside }
}

/// Counts the 1 bits in a range that lies within the string.
fn count_ones(value: StringView<'_>, bits: Range<usize>) -> usize {
    if bits.is_empty() {
        return 0;
    }
    let first = bits.start / 8;
    let last = (bits.end - 1) / 8;
    let edge = |at: usize| mask_outside(value.byte(at), at * 8, &bits, false).count_ones() as usize;
    if first == last {
        return edge(first);
    }
    edge(first) + value.parts(first + 1..last).map(ones_in).sum::<usize>() + edge(last)
}

/// Counts the 1 bits of these bytes.
fn ones_in(bytes: &[u8]) -> usize {
    let (words, rest) = bytes.as_chunks::<8>();
    let words = words.iter().map(|word| u64::from_ne_bytes(*word).count_ones() as usize);
    let rest = rest.iter().map(|byte| byte.count_ones() as usize);
    words.sum::<usize>() + rest.sum::<usize>()
}

/// Returns the position of the first 1 (if `is_one`) or the first 0 in a range.
fn find_bit(value: StringView<'_>, bits: Range<usize>, is_one: bool) -> Option<usize> {
    if bits.is_empty() {
        return None;
    }
    // Flip the bits if necessary, so that the search is always for a 1.
    let flipped = |at: usize| {
        let byte = mask_outside(value.byte(at), at * 8, &bits, !is_one);
        if is_one { byte } else { !byte }
    };
    let first = bits.start / 8;
    let last = (bits.end - 1) / 8;
    let none = if is_one { 0 } else { 0xFF };
    let mut skipped = 0;
    for part in value.parts(first + 1..last) {
        let found = part.iter().position(|&byte| byte != none);
        skipped += found.unwrap_or(part.len());
        if found.is_some() {
            break;
        }
    }
    // Only three bytes can have the bit: the two partial ones at the edges, and the first byte
    // between them that has any such bit.
    let found = [first, first + 1 + skipped, last].into_iter().filter(|&at| at <= last);
    found
        .map(|at| (at, flipped(at)))
        .find(|&(_, byte)| byte != 0)
        .map(|(at, byte)| at * 8 + byte.leading_zeros() as usize)
}

/// The policy for a number that exceeds the range of its field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Overflow {
    /// Keep the lowest bits.
    Wrap,
    /// Clamp to the field's range.
    Saturate,
    /// Change nothing.
    Fail,
}

/// An integer field at a bit offset in a string.
#[derive(Clone, Copy, Debug)]
struct Field {
    is_signed: bool,
    /// 1 to 64 bits; at most 63 if unsigned.
    width: u32,
    offset: u64,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Get,
    Set(i64, Overflow),
    Add(i64, Overflow),
}

/// A parser for the operations of a `BITFIELD`.
struct Actions<'a> {
    words: ArgsIter<'a>,
    overflow: Overflow,
}

impl<'a> Actions<'a> {
    fn of(args: Args<'a>) -> Self {
        let mut words = args.iter();
        words.nth(1);
        Self { words, overflow: Overflow::Wrap }
    }

    /// Parses the next operation; `None` at the end. `OVERFLOW` applies to all later operations.
    fn next(&mut self) -> Result<Option<(Field, Action)>, Failure> {
        while let Some(word) = self.words.next() {
            let keyword = Keyword::of(word);
            if keyword.as_slice() == b"overflow" {
                let word = self.words.next().ok_or(Failure::Syntax)?;
                self.overflow = overflow(word)?;
                continue;
            }
            let wanted = match keyword.as_slice() {
                b"get" => 2,
                b"set" | b"incrby" => 3,
                _ => return Err(Failure::Syntax),
            };
            // A missing operand is a syntax error, even if an earlier operand is invalid.
            if self.words.clone().take(wanted).count() < wanted {
                return Err(Failure::Syntax);
            }
            let mut next = || self.words.next().ok_or(Failure::Syntax);
            let (is_signed, width) = field_type(next()?)?;
            let field = Field { is_signed, width, offset: offset_of(next()?, Some(width))? };
            let action = match keyword.as_slice() {
                b"get" => Action::Get,
                b"set" => Action::Set(integer(next()?)?, self.overflow),
                _ => Action::Add(integer(next()?)?, self.overflow),
            };
            return Ok(Some((field, action)));
        }
        Ok(None)
    }
}

fn overflow(word: &[u8]) -> Result<Overflow, Failure> {
    match Keyword::of(word).as_slice() {
        b"wrap" => Ok(Overflow::Wrap),
        b"sat" => Ok(Overflow::Saturate),
        b"fail" => Ok(Overflow::Fail),
        _ => Err(Failure::Text(b"ERR Invalid OVERFLOW type specified")),
    }
}

/// Parses a type such as `i16` or `u8`. Returns whether the type is signed, and its width.
fn field_type(text: &[u8]) -> Result<(bool, u32), Failure> {
    let (is_signed, digits) = match until_nul(text) {
        [b'i', digits @ ..] => (true, digits),
        [b'u', digits @ ..] => (false, digits),
        _ => (false, &[][..]),
    };
    let width = integer(digits).ok().and_then(|width| u32::try_from(width).ok());
    let width = width.filter(|&width| width >= 1 && width <= 63 + u32::from(is_signed));
    width.map(|width| (is_signed, width)).ok_or(Failure::Text(
        b"ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported \
          but i64 is.",
    ))
}

/// The bytes of a string that hold a field.
struct Extent {
    /// The index of the first byte.
    at: usize,
    /// The number of bytes, at most 9.
    len: usize,
    /// The number of bits after the field in its last byte.
    behind: u32,
}

impl Field {
    fn extent(self) -> Extent {
        let bits = (self.offset % 8) as u32 + self.width;
        Extent {
            at: (self.offset / 8) as usize,
            len: bits.div_ceil(8) as usize,
            behind: bits.wrapping_neg() % 8,
        }
    }

    /// The bytes that hold the field, as one integer; bytes beyond the string's end are zero.
    fn window(self, value: StringView<'_>) -> u128 {
        let Extent { at, len, .. } = self.extent();
        let bytes = (at..at + len).map(|at| value.byte(at));
        bytes.fold(0, |window, byte| window << 8 | u128::from(byte))
    }

    fn mask(self) -> u64 {
        u64::MAX >> (64 - self.width)
    }

    /// Interprets the lowest bits of `bits` as a value of this field.
    fn number(self, bits: u64) -> i64 {
        let unused = 64 - self.width;
        if self.is_signed { (bits << unused) as i64 >> unused } else { (bits & self.mask()) as i64 }
    }

    fn get(self, value: StringView<'_>) -> i64 {
        let behind = self.extent().behind;
        self.number((self.window(value) >> behind) as u64)
    }

    /// The bytes that hold the field, with the field set to `number`.
    fn with(self, value: StringView<'_>, number: i64) -> Vec<u8> {
        let Extent { len, behind, .. } = self.extent();
        let mask = u128::from(self.mask()) << behind;
        let number = u128::from(number as u64) << behind & mask;
        let window = self.window(value) & !mask | number;
        window.to_be_bytes()[size_of::<u128>() - len..].to_vec()
    }

    /// Fits a number into the field's range, according to `overflow`. `None` means that the
    /// operation fails.
    fn fitted(self, number: i128, overflow: Overflow) -> Option<i64> {
        let (least, most) = if self.is_signed {
            (-1 << (self.width - 1), (1 << (self.width - 1)) - 1)
        } else {
            (0, i128::from(self.mask()))
        };
        match overflow {
            _ if (least..=most).contains(&number) => Some(number as i64),
            Overflow::Wrap => Some(self.number(number as u64)),
            Overflow::Saturate => Some(number.clamp(least, most) as i64),
            Overflow::Fail => None,
        }
    }

    /// Interprets a client's number; for an unsigned field, a negative number is very large.
    fn read(self, number: i64) -> i128 {
        if self.is_signed { i128::from(number) } else { i128::from(number as u64) }
    }
}

/// `BITFIELD key [GET encoding offset | [OVERFLOW WRAP | SAT | FAIL] SET encoding offset value |
/// INCRBY encoding offset increment ...]`
pub(crate) fn bitfield(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    // Counting parses all operations, so an invalid one fails the command before any change.
    let key = call.arg(1);
    let count = count_actions(call.args)?;
    let end = written_end(call.args);
    let bytes = call.string(key)?.map_or(0, |found| found.value.len());
    if end > value_max() {
        return Err(Failure::TooLong);
    }
    // As in Redis, the string first grows to hold all written fields, even if their operations then
    // fail.
    if end > bytes {
        write_part(call, key, end - 1, &[0])?;
    }
    let grown_changes = call.state.keyspace.changes;
    encode::array_header(out, count);
    let mut actions = Actions::of(call.args);
    while let Some((field, action)) = actions.next()? {
        let found = call.string(key)?;
        let value = found.map_or(StringView::EMPTY, |found| found.value);
        let old = field.get(value);
        // `new` is the number to store. With `OVERFLOW FAIL`, both are `None` for an overflow.
        let (new, reply) = match action {
            Action::Get => (Some(old), Some(old)),
            Action::Set(number, overflow) => {
                let new = field.fitted(field.read(number), overflow);
                (new, new.map(|_| old))
            }
            Action::Add(number, overflow) => {
                let new = field.fitted(i128::from(old) + i128::from(number), overflow);
                (new, new)
            }
        };
        if let Some(new) = new.filter(|&new| new != old) {
            let part = field.with(value, new);
            write_part(call, key, field.extent().at, &part)?;
        }
        match reply {
            Some(number) => encode::integer(out, number),
            None => encode::null(out),
        }
    }
    // This corrects only the statistic of changes. The growth counts as a change only if no field
    // has changed.
    let changes = &mut call.state.keyspace.changes;
    if end > bytes && *changes > grown_changes {
        *changes -= 1;
    }
    Ok(())
}

/// `BITFIELD_RO key [GET encoding offset [GET encoding offset ...]]`
pub(crate) fn bitfield_ro(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let count = count_actions(call.args)?;
    let found = call.string(call.arg(1));
    // As in Redis, this error precedes `WRONGTYPE`.
    if written_end(call.args) > 0 {
        return Err(Failure::Text(b"ERR BITFIELD_RO only supports the GET subcommand"));
    }
    let found = found?;
    let value = found.map_or(StringView::EMPTY, |found| found.value);
    encode::array_header(out, count);
    let mut actions = Actions::of(call.args);
    while let Some((field, _)) = actions.next()? {
        encode::integer(out, field.get(value));
    }
    Ok(())
}

/// Checks all operations, and returns the number of those with a reply: `GET`, `SET` and `INCRBY`.
fn count_actions(args: Args<'_>) -> Result<usize, Failure> {
    let mut actions = Actions::of(args);
    let mut count = 0;
    while actions.next()?.is_some() {
        count += 1;
    }
    Ok(count)
}

/// The minimum string length that the written fields need, in bytes; 0 if no field is written.
/// Ignores the operations from the first invalid one on.
pub(super) fn written_end(args: Args<'_>) -> usize {
    let mut actions = Actions::of(args);
    let mut end = 0;
    while let Ok(Some((field, action))) = actions.next() {
        if !matches!(action, Action::Get) {
            let Extent { at, len, .. } = field.extent();
            end = end.max(at + len);
        }
    }
    end
}
