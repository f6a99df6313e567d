//! The library `cmsgpack`: MessagePack, without its binary and extension types.
//!
//! This is a rewrite of lua-cmsgpack 0.4.0 as Redis has it, with its error texts. Each value begins
//! with a type byte, and numbers and lengths are big-endian:
//!
//! | type byte | value |
//! |---|---|
//! | `00`–`7F`, `E0`–`FF` | a small integer, in that byte |
//! | `80`, `90`, `A0`, plus a short length | map, array, string |
//! | `C0`, `C2`, `C3` | nil, false, true |
//! | `CA`, `CB` | float, double |
//! | `CC`–`CF`, `D0`–`D3` | unsigned, signed integer of 1, 2, 4 or 8 bytes |
//! | `D9`–`DB` | string with a length of 1, 2 or 4 bytes |
//! | `DC`–`DD`, `DE`–`DF` | array, map with a length of 2 or 4 bytes |
//!
//! The input comes from a script, so no declared length is trusted. Each value is charged as work.
//! Old log entries are replayed, so the results and the charges must not change.

use std::ffi::CStr;
use std::ops::Range;

use crate::input::Input;
use crate::limits::UNPACK_DEPTH_MAX;
use crate::vm::{CallResult, Fault, Function, Kind, Lua};

/// The functions of this file.
pub(crate) const FUNCTIONS: &[(&CStr, Function)] = &[
    (c"pack", pack),
    (c"unpack", |lua| unpack(lua, None, 0.0)),
    (c"unpack_limit", |lua| {
        let limit = lua.check_number(2)?.trunc();
        let offset = optional(lua, 3)?;
        unpack(lua, Some(limit), offset)
    }),
    (c"unpack_one", |lua| {
        let offset = optional(lua, 2)?;
        unpack(lua, Some(1.0), offset)
    }),
];

/// As in Redis, tables that are nested deeper than this are packed as nil. That also ends a table
/// that contains itself.
const MAX_PACK_DEPTH: usize = 16;
/// The cost of packing or unpacking one value, in instructions.
const VALUE_WORK: u64 = 10;
/// Packing this many bytes of a string costs one instruction.
const STRING_BYTES_PER_WORK: u64 = 16;

/// An optional argument as a whole number; 0 if it is missing or nil.
fn optional(lua: &Lua, argument: i32) -> Result<f64, Fault> {
    match lua.kind(argument) {
        Kind::None | Kind::Nil => Ok(0.0),
        _ => Ok(lua.check_number(argument)?.trunc()),
    }
}

/// `cmsgpack.pack`: all arguments, one after the other, in one string.
fn pack(lua: &mut Lua) -> Result<CallResult, Fault> {
    let count = lua.count();
    if count == 0 {
        return Err(Fault::Argument(0, "MessagePack pack needs input.".to_owned()));
    }
    let mut out = Vec::new();
    lua.reserve(1)?;
    for argument in 1..=count {
        lua.push_copy(argument);
        pack_value(lua, &mut out, 0)?;
        lua.pop(1);
    }
    lua.push_bytes(&out)?;
    Ok(CallResult::Values(1))
}

/// Packs the value on top of the stack, and leaves it there.
fn pack_value(lua: &mut Lua, out: &mut Vec<u8>, depth: usize) -> Result<(), Fault> {
    lua.charge(VALUE_WORK + lua.string_length(-1) as u64 / STRING_BYTES_PER_WORK)?;
    // The output lives outside Lua's heap, but counts against the script's memory limit.
    lua.check_room(out.len())?;
    match lua.kind(-1) {
        Kind::String => {
            let text = lua.bytes(-1).unwrap_or_default();
            match text.len() {
                length @ 0..32 => out.push(0xA0 | length as u8),
                length @ 32..0x100 => out.extend_from_slice(&[0xD9, length as u8]),
                length => header(out, length, 0xDA, 0xDB),
            }
            out.extend_from_slice(text);
        }
        Kind::Number => pack_number(out, lua.number(-1).unwrap_or_default()),
        Kind::Boolean => out.push(if lua.truth(-1) { 0xC3 } else { 0xC2 }),
        Kind::Table if depth < MAX_PACK_DEPTH => pack_table(lua, out, depth + 1)?,
        _ => out.push(0xC0),
    }
    Ok(())
}

/// Appends the type byte `short` and a two-byte length, or `long` and a four-byte length.
fn header(out: &mut Vec<u8>, length: usize, short: u8, long: u8) {
    if let Ok(length) = u16::try_from(length) {
        out.push(short);
        out.extend_from_slice(&length.to_be_bytes());
    } else {
        out.push(long);
        out.extend_from_slice(&(length as u32).to_be_bytes());
    }
}

/// Appends a number in the shortest form that keeps its value.
fn pack_number(out: &mut Vec<u8>, number: f64) {
    // 2^63.
    const END: f64 = 9_223_372_036_854_775_808.0;
    if number.fract() != 0.0 || !(-END..END).contains(&number) {
        let short = number as f32;
        if f64::from(short).to_bits() == number.to_bits() {
            out.push(0xCA);
            out.extend_from_slice(&short.to_be_bytes());
        } else {
            out.push(0xCB);
            out.extend_from_slice(&number.to_be_bytes());
        }
        return;
    }
    let integer = number as i64;
    let (kind, bytes) = match integer {
        -32..0x80 => return out.push(integer as u8),
        0x80..0x100 => (0xCC, 1),
        0x100..0x1_0000 => (0xCD, 2),
        0x1_0000..0x1_0000_0000 => (0xCE, 4),
        0x1_0000_0000.. => (0xCF, 8),
        -0x80..-32 => (0xD0, 1),
        -0x8000..-0x80 => (0xD1, 2),
        -0x8000_0000..-0x8000 => (0xD2, 4),
        _ => (0xD3, 8),
    };
    out.push(kind);
    out.extend_from_slice(&integer.to_be_bytes()[8 - bytes..]);
}

/// Packs the table on top of the stack: as an array if its keys are exactly 1 to n, otherwise as a
/// map. An empty table is an array.
fn pack_table(lua: &mut Lua, out: &mut Vec<u8>, depth: usize) -> Result<(), Fault> {
    lua.reserve(4)?;
    let table = lua.absolute(-1);
    let mut count = 0_usize;
    let mut largest = 0.0_f64;
    let mut is_array = true;
    lua.push_nil();
    while lua.next(table) {
        lua.pop(1);
        count += 1;
        let key = if lua.kind(-1) == Kind::Number { lua.number(-1) } else { None };
        match key.filter(|key| *key > 0.0 && key.fract() == 0.0) {
            Some(key) => largest = largest.max(key),
            None => is_array = false,
        }
    }
    lua.charge(count as u64)?;
    // The keys are distinct positive integers. If the largest equals their number, none is missing.
    if is_array && largest as usize == count {
        match count {
            0..16 => out.push(0x90 | count as u8),
            _ => header(out, count, 0xDC, 0xDD),
        }
        for index in 1..=count {
            lua.push_element(table, index);
            pack_value(lua, out, depth)?;
            lua.pop(1);
        }
        return Ok(());
    }
    match count {
        0..16 => out.push(0x80 | count as u8),
        _ => header(out, count, 0xDE, 0xDF),
    }
    lua.push_nil();
    while lua.next(table) {
        // The traversal still needs the key, so a copy is packed. Then the value is on top.
        lua.push_copy(-2);
        pack_value(lua, out, depth)?;
        lua.pop(1);
        pack_value(lua, out, depth)?;
        lua.pop(1);
    }
    Ok(())
}

/// Unpacks up to `limit` values, or all, from `offset` on. With a limit, the next offset precedes
/// the values, and is -1 at the end of the input.
fn unpack(lua: &mut Lua, limit: Option<f64>, offset: f64) -> Result<CallResult, Fault> {
    let length = lua.check_bytes(1)?.len();
    if offset < 0.0 || limit.is_some_and(|limit| limit < 0.0) {
        // Redis's text also shows the input's length in place of the limit.
        return Err(Fault::Text(format!(
            "Invalid request to unpack with offset of {offset} and limit of {length}."
        )));
    }
    if offset > length as f64 {
        return Err(Fault::Text(format!(
            "Start offset {offset} greater than input length {length}."
        )));
    }
    // As in Redis, a limit of 0 at offset 0 means all values, without a next offset.
    let limit = limit.filter(|&limit| limit > 0.0 || offset > 0.0);
    let input = Input::take(lua, 1)?;
    // A stack slot for the next offset.
    lua.push_nil();
    let mut reader = Reader { lua, input, rest: offset as usize..length };
    let mut count = 0;
    while !reader.rest.is_empty() && limit.is_none_or(|limit| f64::from(count) < limit) {
        reader.value(0)?;
        count += 1;
    }
    let rest = reader.rest.len();
    if limit.is_none() {
        return Ok(CallResult::Values(count));
    }
    lua.push_number(if rest == 0 { -1.0 } else { (length - rest) as f64 });
    // Moves the offset into the slot that was kept for it, below the `count` values.
    lua.replace(-count - 2);
    Ok(CallResult::Values(count + 1))
}

struct Reader<'a> {
    lua: &'a mut Lua,
    input: Input,
    /// The unread part of the input.
    rest: Range<usize>,
}

impl Reader<'_> {
    /// Consumes `bytes` bytes, and returns their range. Fails if the input is shorter.
    fn take(&mut self, bytes: usize) -> Result<Range<usize>, Fault> {
        if bytes > self.rest.len() {
            return Err(Fault::Text("Missing bytes in input.".to_owned()));
        }
        self.rest.start += bytes;
        Ok(self.rest.start - bytes..self.rest.start)
    }

    /// Reads a big-endian number of at most eight bytes.
    fn unsigned(&mut self, bytes: usize) -> Result<u64, Fault> {
        let part = self.take(bytes)?;
        Ok(self.input.bytes(self.lua)[part]
            .iter()
            .fold(0, |number, &byte| number << 8 | u64::from(byte)))
    }

    /// Reads one value, and pushes it. `depth` counts the tables around the value.
    fn value(&mut self, depth: usize) -> Result<(), Fault> {
        self.lua.charge(VALUE_WORK)?;
        self.lua.reserve(4)?;
        if depth > UNPACK_DEPTH_MAX {
            return Err(Fault::Text("stack overflow".to_owned()));
        }
        let kind = self.unsigned(1)? as u8;
        let number = match kind {
            0..0x80 | 0xE0.. => f64::from(kind as i8),
            0x80..0x90 => return self.map(usize::from(kind & 15), depth),
            0x90..0xA0 => return self.array(usize::from(kind & 15), depth),
            0xA0..0xC0 => return self.string(usize::from(kind & 31)),
            0xC0 => {
                self.lua.push_nil();
                return Ok(());
            }
            0xC2 | 0xC3 => {
                self.lua.push_boolean(kind == 0xC3);
                return Ok(());
            }
            0xCA => f64::from(f32::from_bits(self.unsigned(4)? as u32)),
            0xCB => f64::from_bits(self.unsigned(8)?),
            0xCC..=0xCE => self.unsigned(1 << (kind - 0xCC))? as f64,
            0xD0 => f64::from(self.unsigned(1)? as i8),
            0xD1 => f64::from(self.unsigned(2)? as i16),
            0xD2 => f64::from(self.unsigned(4)? as i32),
            // Redis also reads unsigned 64-bit integers as signed.
            0xCF | 0xD3 => self.unsigned(8)? as i64 as f64,
            0xD9..=0xDB => {
                let length = self.unsigned(1 << (kind - 0xD9))? as usize;
                return self.string(length);
            }
            0xDC | 0xDD => {
                let length = self.unsigned(2 << (kind - 0xDC))? as usize;
                return self.array(length, depth);
            }
            0xDE | 0xDF => {
                let length = self.unsigned(2 << (kind - 0xDE))? as usize;
                return self.map(length, depth);
            }
            _ => return Err(Fault::Text("Bad data format in input.".to_owned())),
        };
        self.lua.push_number(number);
        Ok(())
    }

    fn string(&mut self, length: usize) -> Result<(), Fault> {
        let part = self.take(length)?;
        self.input.push(self.lua, part)
    }

    fn array(&mut self, length: usize, depth: usize) -> Result<(), Fault> {
        // The table grows with the elements that are really there, whatever `length` claims.
        self.lua.push_table(0, 0)?;
        let table = self.lua.absolute(-1);
        for index in 1..=length {
            self.value(depth + 1)?;
            self.lua.set_element(table, index)?;
        }
        Ok(())
    }

    fn map(&mut self, length: usize, depth: usize) -> Result<(), Fault> {
        self.lua.push_table(0, 0)?;
        let table = self.lua.absolute(-1);
        for _ in 0..length {
            self.value(depth + 1)?;
            self.value(depth + 1)?;
            self.lua.set(table)?;
        }
        Ok(())
    }
}
