//! `math.random` and `math.randomseed`, with the generator of Redis: 48 bits, linear congruential,
//! as POSIX defines `lrand48`.

use crate::vm::{Answer, Fault, Function, Lua};

/// The functions of this file.
pub(crate) const FUNCTIONS: &[(&std::ffi::CStr, Function)] =
    &[(c"random", random), (c"randomseed", seed)];

/// A pseudorandom number generator. The default seed is 0.
pub(crate) struct Generator {
    state: u64,
}

impl Generator {
    /// Creates a generator from a seed.
    pub(crate) fn new(seed: u32) -> Self {
        Self { state: u64::from(seed) << 16 | 0x330E }
    }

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

fn random(lua: &mut Lua) -> Result<Answer, Fault> {
    const LARGEST: u32 = i32::MAX as u32;
    let fraction = f64::from(lua.session().random.next() % LARGEST) / f64::from(LARGEST);
    let (low, high) = match lua.count() {
        0 => {
            lua.push_number(fraction);
            return Ok(Answer::Values(1));
        }
        1 => (1.0, integer(lua, 1)?),
        2 => (integer(lua, 1)?, integer(lua, 2)?),
        _ => return Err(Fault::Text("wrong number of arguments".to_owned())),
    };
    if low > high {
        return Err(Fault::Argument(lua.count(), "interval is empty".to_owned()));
    }
    lua.push_number((fraction * (high - low + 1.0)).floor() + low);
    Ok(Answer::Values(1))
}

fn seed(lua: &mut Lua) -> Result<Answer, Fault> {
    let seed = integer(lua, 1)?;
    lua.session().random = Generator::new(seed as i64 as u32);
    Ok(Answer::Values(0))
}

fn integer(lua: &Lua, argument: i32) -> Result<f64, Fault> {
    Ok(lua.check_number(argument)?.trunc())
}
