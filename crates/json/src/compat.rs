//! The rules of feature level 4. Its log entries and its stored index definitions keep them.
//!
//! | at level 4 | later |
//! |---|---|
//! | `=~` is refused | `=~` matches a regular expression |
//! | a backslash without a meaning is part of the name | the path is refused |
//! | a name without quotes may have control characters | the path is refused |
//! | `@a` is refused | `@a` means `@.a` |
//! | `[1]` differs from `[1.0]` in a filter | the arrays are equal |

use crate::{Error, Path};

/// The rules by which a path is parsed and applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rules {
    Level4,
    Latest,
}

impl Path {
    /// Parses a path as feature level 4 does.
    pub fn parse_at_level_4(text: &[u8]) -> Result<Self, Error> {
        Self::parse_by(text, Rules::Level4)
    }
}
