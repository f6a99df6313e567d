//! The rules of JSON paths at feature level 4, the first level with JSON.
//!
//! All replicas must get the same result from a log entry, also when a newer version replays an old
//! log. So a command of level 4 keeps these rules, and so does every path in a search index
//! (`search/document.rs`). The parser and the evaluator in `path/` ask for the [`Rules`] at each
//! difference:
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
    /// The rules from feature level 5 on.
    Latest,
}

impl Path {
    /// Parses a path as feature level 4 does.
    pub fn parse_at_level_4(text: &[u8]) -> Result<Self, Error> {
        Self::parse_by(text, Rules::Level4)
    }
}
