//! `math.random` and `math.randomseed`, with the generator of Redis: 48 bits, linear congruential,
//! as POSIX defines `lrand48`.
//!
//! Each run of a script starts from the seed that its caller gives, so all replicas draw the same
//! numbers. The numbers are not secret.

use crate::vm::{CallResult, Fault, Function, Lua};

/// The functions of this file.
pub(crate) const FUNCTIONS: &[(&std::ffi::CStr, Function)] =
    &[(c"random", random), (c"randomseed", seed)];

/// A pseudorandom number generator. The default seed is 0.
pub(crate) struct Generator {
    /// The low 48 bits are used.
    state: u64,
}

impl Generator {
    /// Creates a generator from a seed, as `srand48` does.
    pub(crate) fn new(seed: u32) -> Self {
        Self { state: u64::from(seed) << 16 | 0x330E }
    }

    /// Advances the state, and returns its highest 31 bits.
    fn next(&mut self) -> u32 {
        self.state = self.state.wrapping_mul(0x5_DEEC_E66D).wrapping_add(0xB) & ((1 << 48) - 1);
        (self.state >> 17) as u32
    }
}

impl Default for Generator {
    fn default() -> Self {
        Self::new(0)
    }
}

/// `math.random()` gives a fraction from 0 to below 1, `math.random(high)` an integer from 1 to
/// `high`, and `math.random(low, high)` one of that range.
fn random(lua: &mut Lua) -> Result<CallResult, Fault> {
    const LARGEST: u32 = i32::MAX as u32;
    // As in Redis, the draw comes first, so a call with wrong arguments advances the state too.
    let fraction = f64::from(lua.session().random.next() % LARGEST) / f64::from(LARGEST);
    let (low, high) = match lua.count() {
        0 => {
            lua.push_number(fraction);
            return Ok(CallResult::Values(1));
        }
        1 => (1.0, integer(lua, 1)?),
        2 => (integer(lua, 1)?, integer(lua, 2)?),
        _ => return Err(Fault::Text("wrong number of arguments".to_owned())),
    };
    if low > high {
        return Err(Fault::Argument(lua.count(), "interval is empty".to_owned()));
    }
    lua.push_number((fraction * (high - low + 1.0)).floor() + low);
    Ok(CallResult::Values(1))
}

/// `math.randomseed`: only the low 32 bits of the seed count.
fn seed(lua: &mut Lua) -> Result<CallResult, Fault> {
    let seed = integer(lua, 1)?;
    lua.session().random = Generator::new(seed as i64 as u32);
    Ok(CallResult::Values(0))
}

/// An argument without its fraction.
fn integer(lua: &Lua, argument: i32) -> Result<f64, Fault> {
    Ok(lua.check_number(argument)?.trunc())
}
