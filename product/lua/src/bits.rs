//! The `bit` library: operations on 32-bit integers, as LuaBitOp documents them.
//!
//! Each function takes its arguments from the Lua stack, and pushes one result (`vm.rs`). A result
//! is a signed number, so `bit.bnot(0)` is -1. The work is constant or follows the number of
//! arguments, for which the entry point has already charged.

use std::ffi::CStr;

use crate::vm::{CallResult, Fault, Function, Lua};

/// The functions of this file.
pub(crate) const FUNCTIONS: &[(&CStr, Function)] = &[
    (c"arshift", |lua| shift(lua, |bits, by| (bits as i32 >> by) as u32)),
    (c"band", |lua| fold(lua, |left, right| left & right)),
    (c"bnot", |lua| unary(lua, |bits| !bits)),
    (c"bor", |lua| fold(lua, |left, right| left | right)),
    (c"bswap", |lua| unary(lua, u32::swap_bytes)),
    (c"bxor", |lua| fold(lua, |left, right| left ^ right)),
    (c"lshift", |lua| shift(lua, |bits, by| bits << by)),
    (c"rol", |lua| shift(lua, u32::rotate_left)),
    (c"ror", |lua| shift(lua, u32::rotate_right)),
    (c"rshift", |lua| shift(lua, |bits, by| bits >> by)),
    (c"tobit", |lua| unary(lua, |bits| bits)),
    (c"tohex", to_hex),
];

/// The lowest 32 bits of an argument, rounded to the nearest integer.
fn bits(lua: &Lua, argument: i32) -> Result<u32, Fault> {
    // Adding this constant, 2^52 + 2^51, leaves the integer in the low mantissa bits, in two's
    // complement. Beyond 2^51 the result is meaningless, but matches LuaBitOp.
    const SHIFT: f64 = 6_755_399_441_055_744.0;
    Ok((lua.check_number(argument)? + SHIFT).to_bits() as u32)
}

fn push(lua: &mut Lua, bits: u32) -> CallResult {
    lua.push_number(f64::from(bits as i32));
    CallResult::Values(1)
}

fn unary(lua: &mut Lua, operation: fn(u32) -> u32) -> Result<CallResult, Fault> {
    let bits = bits(lua, 1)?;
    Ok(push(lua, operation(bits)))
}

/// Combines one or more arguments from left to right.
fn fold(lua: &mut Lua, operation: fn(u32, u32) -> u32) -> Result<CallResult, Fault> {
    let mut result = bits(lua, 1)?;
    for argument in 2..=lua.count() {
        result = operation(result, bits(lua, argument)?);
    }
    Ok(push(lua, result))
}

/// Shifts or rotates the first argument. As in LuaBitOp, only five bits of the distance count.
fn shift(lua: &mut Lua, operation: fn(u32, u32) -> u32) -> Result<CallResult, Fault> {
    let value = bits(lua, 1)?;
    let by = bits(lua, 2)?;
    Ok(push(lua, operation(value, by & 31)))
}

/// `bit.tohex(value, digits)`: the last digits, at most eight. A negative count asks for upper
/// case.
fn to_hex(lua: &mut Lua) -> Result<CallResult, Fault> {
    let value = bits(lua, 1)?;
    let digits = if lua.count() < 2 { 8 } else { bits(lua, 2)? as i32 };
    let text = if digits < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    let shown = digits.unsigned_abs().min(8) as usize;
    lua.push_bytes(&text.as_bytes()[8 - shown..])?;
    Ok(CallResult::Values(1))
}
