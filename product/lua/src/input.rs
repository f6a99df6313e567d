//! The input string that `cmsgpack` or `struct` decodes while pushing values.
//!
//! A slice of a Lua string borrows the stack, so a decoder can't push values while it holds one. A
//! short string is therefore copied. From feature level 2 on, a long string stays on the stack, and
//! the decoder borrows it anew for each read.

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
    /// Takes the argument at this index, and removes all others from the stack. Fails unless the
    /// argument is a string or a number.
    pub(crate) fn take(lua: &mut Lua, argument: i32) -> Result<Self, Fault> {
        if lua.dialect() >= Dialect::Level2 && lua.string_length(argument) > COPIED_BYTES_MAX {
            // Move the string to index 1, and drop all else.
            lua.set_count(argument);
            lua.push_copy(argument);
            lua.replace(1);
            lua.set_count(1);
            return Ok(Self::OnStack);
        }
        let bytes = lua.check_bytes(argument)?.into_owned();
        // The copy is work too: one step for 256 bytes.
        lua.count_steps(bytes.len() as u64 / 256)?;
        lua.set_count(0);
        Ok(Self::Copied(bytes))
    }

    /// Pushes a range of the input as a string. The caller has checked the range.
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
