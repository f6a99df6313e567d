//! The input string that `cmsgpack` or `struct` decodes while pushing values.

use std::ops::Range;

use crate::dialect::Dialect;
use crate::vm::{Fault, Lua};

/// A longer string is not copied: scripts read such strings value by value, in many calls.
const COPIED_BYTES_MAX: usize = 4096;

/// The bytes of an argument.
pub(crate) enum Input {
    /// A copy.
    Copied(Vec<u8>),
    /// The string stays on the Lua stack, at index 1.
    OnStack,
}

impl Input {
    /// Takes an argument, and removes all others from the stack.
    pub(crate) fn take(lua: &mut Lua, argument: i32) -> Result<Self, Fault> {
        if lua.dialect() >= Dialect::Level2 && lua.string_length(argument) > COPIED_BYTES_MAX {
            lua.set_count(argument);
            lua.push_copy(argument);
            lua.replace(1);
            lua.set_count(1);
            return Ok(Self::OnStack);
        }
        let bytes = lua.check_bytes(argument)?.into_owned();
        lua.count_steps(bytes.len() as u64 / 256)?;
        lua.set_count(0);
        Ok(Self::Copied(bytes))
    }

    /// Pushes a range of the input as a string.
    pub(crate) fn push(&self, lua: &mut Lua, part: Range<usize>) -> Result<(), Fault> {
        match self {
            Self::Copied(bytes) => lua.push_bytes(&bytes[part]),
            Self::OnStack => {
                let part = self.bytes(lua)[part].to_vec();
                lua.push_bytes(&part)
            }
        }
    }

    /// All bytes.
    pub(crate) fn bytes<'a>(&'a self, lua: &'a Lua) -> &'a [u8] {
        match self {
            Self::Copied(bytes) => bytes,
            Self::OnStack => lua.bytes(1).expect("the string stays at the bottom of the stack"),
        }
    }

    /// The number of values pushed since [`Self::take`].
    pub(crate) fn pushed(&self, lua: &Lua) -> i32 {
        lua.count() - i32::from(matches!(self, Self::OnStack))
    }
}
