//! The `math` library, with identical results on every processor. The C library's functions differ
//! between platforms in the last digit.
//!
//! All replicas of a shard run a script, and must agree on every bit. So the functions come from
//! the crate `libm`, which computes in software, or are exact in IEEE 754. The bits of a NaN need
//! care too: scripts see its sign in `tostring`, and all its bits in `struct.pack`. `math.random`
//! is in `random.rs`.

use std::ffi::CStr;

use crate::vm::{CallResult, Fault, Function, Lua};

/// The functions of this file.
pub(crate) const FUNCTIONS: &[(&CStr, Function)] = &[
    (c"abs", |lua| of_one(lua, f64::abs)),
    (c"acos", |lua| of_one_or(lua, POSITIVE_NAN, libm::acos)),
    (c"asin", |lua| of_one_or(lua, POSITIVE_NAN, libm::asin)),
    (c"atan", |lua| of_one(lua, libm::atan)),
    (c"atan2", |lua| of_two(lua, libm::atan2)),
    (c"ceil", |lua| rounded(lua, f64::ceil)),
    (c"cos", |lua| of_one(lua, libm::cos)),
    (c"cosh", |lua| of_one(lua, libm::cosh)),
    (c"deg", |lua| of_one(lua, |number| number / RADIANS_PER_DEGREE)),
    (c"exp", |lua| of_one(lua, libm::exp)),
    (c"floor", |lua| rounded(lua, f64::floor)),
    (c"fmod", |lua| of_two(lua, libm::fmod)),
    (c"frexp", frexp),
    (c"ldexp", |lua| of_two(lua, |number, exponent| libm::ldexp(number, exponent as i32))),
    (c"log", |lua| of_one(lua, libm::log)),
    (c"log10", |lua| of_one_or(lua, POSITIVE_NAN, libm::log10)),
    (c"max", |lua| of_all(lua, |number, best| number > best)),
    (c"min", |lua| of_all(lua, |number, best| number < best)),
    (c"mod", |lua| of_two(lua, libm::fmod)),
    (c"modf", modf),
    (c"pow", |lua| of_two(lua, power)),
    (c"rad", |lua| of_one(lua, |number| number * RADIANS_PER_DEGREE)),
    (c"sin", |lua| of_one(lua, libm::sin)),
    (c"sinh", |lua| of_one(lua, libm::sinh)),
    (c"sqrt", |lua| of_one(lua, f64::sqrt)),
    (c"tan", |lua| of_one(lua, libm::tan)),
    (c"tanh", |lua| of_one(lua, libm::tanh)),
];

/// The cost of a `math` function in instructions, in addition to the call.
const WORK: u64 = 10;

const RADIANS_PER_DEGREE: f64 = std::f64::consts::PI / 180.0;

/// The NaN that the C library returns on x86 for an undefined result. Scripts can see its sign.
const NEGATIVE_NAN: f64 = f64::from_bits(0xFFF8_0000_0000_0000);
/// The NaN without a sign bit, which a few C functions return instead.
const POSITIVE_NAN: f64 = f64::from_bits(0x7FF8_0000_0000_0000);

/// Calls a function of one number.
fn of_one(lua: &mut Lua, function: impl Fn(f64) -> f64) -> Result<CallResult, Fault> {
    of_one_or(lua, NEGATIVE_NAN, function)
}

/// Calls a function of one number. An undefined result becomes `nan`, unless the argument was a
/// NaN.
fn of_one_or(lua: &mut Lua, nan: f64, function: impl Fn(f64) -> f64) -> Result<CallResult, Fault> {
    lua.charge(WORK)?;
    let number = lua.check_number(1)?;
    let result = function(number);
    lua.push_number(if result.is_nan() && !number.is_nan() { nan } else { result });
    Ok(CallResult::Values(1))
}

/// Calls a function of two numbers.
fn of_two(lua: &mut Lua, function: impl Fn(f64, f64) -> f64) -> Result<CallResult, Fault> {
    lua.charge(WORK)?;
    let first = lua.check_number(1)?;
    let second = lua.check_number(2)?;
    lua.push_number(with_fixed_nan(function(first, second), [first, second]));
    Ok(CallResult::Values(1))
}

/// Calls a rounding function. Leaves a NaN as it is; ARM's instructions would make it quiet.
fn rounded(lua: &mut Lua, round: impl Fn(f64) -> f64) -> Result<CallResult, Fault> {
    of_one(lua, |number| if number.is_nan() { number } else { round(number) })
}

/// Replaces a NaN, whose bits depend on processor and compiler, by that of a release build on x86:
/// the first argument that is a NaN, made quiet, or else [`NEGATIVE_NAN`].
fn with_fixed_nan(result: f64, arguments: [f64; 2]) -> f64 {
    if !result.is_nan() {
        return result;
    }
    let first = arguments.into_iter().find(|argument| argument.is_nan());
    first.map_or(NEGATIVE_NAN, |nan| f64::from_bits(nan.to_bits() | POSITIVE_NAN.to_bits()))
}

/// Returns the best argument according to `is_better`. The first one wins a tie.
fn of_all(lua: &mut Lua, is_better: impl Fn(f64, f64) -> bool) -> Result<CallResult, Fault> {
    let mut best = lua.check_number(1)?;
    for argument in 2..=lua.count() {
        let number = lua.check_number(argument)?;
        if is_better(number, best) {
            best = number;
        }
    }
    lua.push_number(best);
    Ok(CallResult::Values(1))
}

/// `^`, which is `math.pow`.
pub(crate) fn power(base: f64, exponent: f64) -> f64 {
    with_fixed_nan(libm::pow(base, exponent), [base, exponent])
}

/// `math.frexp`
fn frexp(lua: &mut Lua) -> Result<CallResult, Fault> {
    let (fraction, exponent) = libm::frexp(lua.check_number(1)?);
    lua.push_number(fraction);
    lua.push_number(f64::from(exponent));
    Ok(CallResult::Values(2))
}

/// `math.modf`
fn modf(lua: &mut Lua) -> Result<CallResult, Fault> {
    let (fraction, whole) = libm::modf(lua.check_number(1)?);
    lua.push_number(whole);
    lua.push_number(fraction);
    Ok(CallResult::Values(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_nan_wins_in_every_build() {
        let signalling = f64::from_bits(0x7FF4 << 48);
        for (arguments, bits) in
            [([NEGATIVE_NAN, signalling], 0xFFF8), ([signalling, NEGATIVE_NAN], 0x7FFC)]
        {
            let result = libm::atan2(arguments[0], arguments[1]);
            assert_eq!(with_fixed_nan(result, arguments).to_bits() >> 48, bits);
        }
    }
}
