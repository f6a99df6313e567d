//! The `struct` library, which packs and unpacks binary data.
//!
//! | option | value |
//! |---|---|
//! | `<` `>` | little or big endian from here on; little is the default |
//! | `!n` | align to n bytes from here on; 8 without a number |
//! | `x` | a byte that is zero, or skipped |
//! | `b` `B`, `h` `H`, `l` `L`, `in` `In` | signed or unsigned integer of 1, 2, 8 or n bytes |
//! | `T` | unsigned integer of 8 bytes |
//! | `f` `d` | number of 4 or 8 bytes |
//! | `s` | string that ends with a zero |
//! | `cn` | string of n bytes; `c0` packs a whole string, or unpacks the length that the preceding integer gives |
//!
//! This is a rewrite of the library in Redis, with its error texts. Formats and data come from
//! scripts, so no size or offset is trusted. The output lives outside Lua's heap, and is checked
//! against the script's memory limit. Old log entries are replayed, so the results and the charges
//! must not change.

use std::ffi::CStr;

use crate::input::Input;
use crate::vm::{CallResult, Fault, Function, Lua};

/// The functions of this file.
pub(crate) const FUNCTIONS: &[(&CStr, Function)] =
    &[(c"pack", pack), (c"size", size), (c"unpack", unpack)];

/// Redis's limit on the `n` of `in` and `In`.
const MAX_INTEGER_BYTES: usize = 32;

/// The meaning of one format option.
enum Item {
    Padding,
    Integer {
        is_signed: bool,
        bytes: usize,
    },
    Float,
    Double,
    /// `s`.
    Terminated,
    /// `cn`, with `n`.
    Fixed(usize),
}

/// A format string, with the state that its options have set so far.
struct Format {
    text: Vec<u8>,
    /// The offset in `text` of the next option.
    position: usize,
    is_big_endian: bool,
    /// The value of the last `!`: a power of two. An item is aligned to its own size, at most to
    /// this. The default 1 aligns nothing.
    alignment: usize,
}

impl Format {
    /// Takes the format from the first argument.
    fn new(lua: &mut Lua) -> Result<Self, Fault> {
        let text = lua.check_bytes(1)?.into_owned();
        lua.count_steps(text.len() as u64)?;
        Ok(Self { text, position: 0, is_big_endian: false, alignment: 1 })
    }

    /// Reads the number after an option; `None` if no digit follows.
    fn number(&mut self) -> Result<Option<usize>, Fault> {
        let digits = self.text[self.position..].iter().take_while(|byte| byte.is_ascii_digit());
        let end = self.position + digits.count();
        if end == self.position {
            return Ok(None);
        }
        let digits = String::from_utf8_lossy(&self.text[self.position..end]).into_owned();
        self.position = end;
        let number = digits.parse::<i32>().ok().filter(|&number| number < i32::MAX);
        number
            .map(|number| Some(number as usize))
            .ok_or_else(|| Fault::Text("integral size overflow".to_owned()))
    }

    /// Returns the next item, and the padding that aligns the item at `offset`; `None` at the
    /// format's end.
    fn next(&mut self, offset: usize) -> Result<Option<(Item, usize)>, Fault> {
        while let Some(&option) = self.text.get(self.position) {
            self.position += 1;
            // `bytes` only decides the alignment. Strings are not aligned, and have 0.
            let (item, bytes) = match option {
                b'<' | b'>' => {
                    self.is_big_endian = option == b'>';
                    continue;
                }
                b' ' => continue,
                b'!' => {
                    self.alignment = self.number()?.unwrap_or(8);
                    if !self.alignment.is_power_of_two() {
                        let text = format!("alignment {} is not a power of 2", self.alignment);
                        return Err(Fault::Text(text));
                    }
                    continue;
                }
                b'x' => (Item::Padding, 1),
                b'b' | b'B' => integer(option, 1),
                b'h' | b'H' => integer(option, 2),
                b'l' | b'L' | b'T' => integer(option, 8),
                b'i' | b'I' => {
                    let bytes = self.number()?.unwrap_or(4);
                    if bytes > MAX_INTEGER_BYTES {
                        return Err(Fault::Text(format!(
                            "integral size {bytes} is larger than limit of {MAX_INTEGER_BYTES}"
                        )));
                    }
                    integer(option, bytes)
                }
                b'f' => (Item::Float, 4),
                b'd' => (Item::Double, 8),
                b's' => (Item::Terminated, 0),
                b'c' => (Item::Fixed(self.number()?.unwrap_or(1)), 0),
                other => {
                    let text = format!("invalid format option '{}'", char::from(other));
                    return Err(Fault::Argument(1, text));
                }
            };
            // Sizes that are not a power of two use the same alignment formula.
            let size = bytes.min(self.alignment);
            let mask = size.saturating_sub(1);
            let padding = (size - (offset & mask)) & mask;
            return Ok(Some((item, padding)));
        }
        Ok(None)
    }
}

/// An integer item, and its size. A lower case option is signed.
fn integer(option: u8, bytes: usize) -> (Item, usize) {
    (Item::Integer { is_signed: option.is_ascii_lowercase(), bytes }, bytes)
}

/// `struct.pack(format, …)`.
fn pack(lua: &mut Lua) -> Result<CallResult, Fault> {
    let mut format = Format::new(lua)?;
    let mut out = Vec::new();
    let mut argument = 2;
    // A missing argument is nil.
    lua.reserve(1)?;
    lua.push_nil();
    while let Some((item, padding)) = format.next(out.len())? {
        let start = out.len();
        out.resize(start + padding, 0);
        lua.charge(10)?;
        match item {
            Item::Padding => {
                out.push(0);
                continue;
            }
            Item::Integer { bytes, .. } => {
                let value = whole(lua.check_number(argument)?);
                let mut digits = value.to_le_bytes().to_vec();
                // Beyond eight bytes even a negative number is padded with zeros.
                digits.resize(bytes.max(8), 0);
                digits.truncate(bytes);
                append(&mut out, &digits, format.is_big_endian);
            }
            Item::Float => {
                let number = lua.check_number(argument)? as f32;
                append(&mut out, &number.to_le_bytes(), format.is_big_endian);
            }
            Item::Double => {
                let number = lua.check_number(argument)?;
                append(&mut out, &number.to_le_bytes(), format.is_big_endian);
            }
            Item::Terminated => {
                out.extend_from_slice(&lua.check_bytes(argument)?);
                out.push(0);
            }
            Item::Fixed(bytes) => {
                let text = lua.check_bytes(argument)?;
                let bytes = if bytes == 0 { text.len() } else { bytes };
                // As in Redis, the error names the argument after the string.
                let taken = text
                    .get(..bytes)
                    .ok_or_else(|| Fault::Argument(argument + 1, "string too short".to_owned()))?;
                out.extend_from_slice(taken);
            }
        }
        lua.count_steps((out.len() - start) as u64 / 32)?;
        lua.check_room(out.len())?;
        argument += 1;
    }
    lua.push_bytes(&out)?;
    Ok(CallResult::Values(1))
}

/// Truncates a number to an integer. A number too large for `i64` yields its `u64` bit pattern, and
/// one from 2^64 on yields 0.
fn whole(number: f64) -> i64 {
    const END: f64 = 18_446_744_073_709_551_616.0;
    match number {
        END.. => 0,
        0.0.. => number as u64 as i64,
        _ => number as i64,
    }
}

fn append(out: &mut Vec<u8>, little_endian: &[u8], is_big_endian: bool) {
    if is_big_endian {
        out.extend(little_endian.iter().rev());
    } else {
        out.extend_from_slice(little_endian);
    }
}

/// `struct.size(format)`.
fn size(lua: &mut Lua) -> Result<CallResult, Fault> {
    let mut format = Format::new(lua)?;
    let mut total = 0;
    while let Some((item, padding)) = format.next(total)? {
        total += padding;
        total += match item {
            Item::Padding => 1,
            Item::Integer { bytes, .. } | Item::Fixed(bytes @ 1..) => bytes,
            Item::Float => 4,
            Item::Double => 8,
            Item::Terminated => return no_size("s"),
            Item::Fixed(0) => return no_size("c0"),
        };
    }
    lua.push_number(total as f64);
    Ok(CallResult::Values(1))
}

fn no_size(option: &str) -> Result<CallResult, Fault> {
    Err(Fault::Argument(1, format!("option '{option}' has no fixed size")))
}

/// `struct.unpack(format, data, start)`: returns the values, and then the position after them.
/// Positions count from 1.
fn unpack(lua: &mut Lua) -> Result<CallResult, Fault> {
    let mut format = Format::new(lua)?;
    let length = lua.check_bytes(2)?.len();
    let start = if lua.count() < 3 { 1.0 } else { lua.check_number(3)?.trunc() };
    if start < 1.0 {
        return Err(Fault::Argument(3, "offset must be 1 or greater".to_owned()));
    }
    // A NaN offset is treated as 1.
    let mut position = (start as usize).saturating_sub(1);
    let input = Input::take(lua, 2)?;
    while let Some((item, padding)) = format.next(position)? {
        position = position.saturating_add(padding);
        lua.charge(1)?;
        lua.reserve(2)?;
        let bytes = match item {
            Item::Padding => 1,
            Item::Integer { bytes, .. } | Item::Fixed(bytes @ 1..) => bytes,
            Item::Float => 4,
            Item::Double => 8,
            Item::Terminated => {
                let rest = input.bytes(lua).get(position..).unwrap_or_default();
                let end = rest.iter().position(|&byte| byte == 0);
                lua.count_steps(end.unwrap_or(rest.len()) as u64 / 8)?;
                end.ok_or_else(|| Fault::Text("unfinished string in data".to_owned()))?
            }
            Item::Fixed(0) => {
                // The value before `c0` is the string's length, and is no result itself.
                let size = if input.pushed(lua) > 0 { lua.number(-1) } else { None };
                let size = size
                    .ok_or_else(|| Fault::Text("format 'c0' needs a previous size".to_owned()))?;
                lua.pop(1);
                // A negative size fails the check of the length below.
                if size < 0.0 { usize::MAX } else { size as usize }
            }
        };
        let end = position.checked_add(bytes).filter(|&end| end <= length);
        let end = end.ok_or_else(|| Fault::Argument(2, "data string too short".to_owned()))?;
        let taken = position..end;
        position = end;
        // Only numbers use these bytes, so a long string is not copied.
        let mut digits = input.bytes(lua)[taken.clone()][..bytes.min(MAX_INTEGER_BYTES)].to_vec();
        if format.is_big_endian {
            digits.reverse();
        }
        match item {
            Item::Padding => {}
            Item::Integer { is_signed, .. } => lua.push_number(read(&digits, is_signed)),
            Item::Float => {
                let digits = digits.try_into().expect("four bytes were taken");
                lua.push_number(f64::from(f32::from_le_bytes(digits)));
            }
            Item::Double => {
                let digits = digits.try_into().expect("eight bytes were taken");
                lua.push_number(f64::from_le_bytes(digits));
            }
            Item::Terminated => {
                input.push(lua, taken)?;
                // Skips the zero that ends the string.
                position += 1;
            }
            Item::Fixed(_) => input.push(lua, taken)?,
        }
    }
    lua.push_number(position as f64 + 1.0);
    Ok(CallResult::Values(input.pushed(lua)))
}

/// Converts an integer of any size to a number. Only its low eight bytes count.
fn read(little_endian: &[u8], is_signed: bool) -> f64 {
    let mut bytes = [0; 8];
    let length = little_endian.len().min(8);
    bytes[..length].copy_from_slice(&little_endian[..length]);
    let value = u64::from_le_bytes(bytes);
    let unused = 64 - 8 * length as u32;
    match (length, is_signed) {
        (0, _) => 0.0,
        (_, true) => ((value << unused) as i64 >> unused) as f64,
        (_, false) => value as f64,
    }
}
