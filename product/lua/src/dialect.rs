//! A *dialect* is the behaviour of the engine at a group of feature levels. Each log entry names
//! its level.
//!
//! All replicas of a shard run a script, perhaps with different releases of this program, and must
//! get the same result. So a change of behaviour needs a new dialect, which only a new level
//! selects. Lua's patched C code knows a dialect by its position in the enum.

/// A group of feature levels at which scripts behave identically.
///
/// Log entries are replayed, so a released dialect keeps its replies, its `pairs` order and its
/// counted work. Only security fixes change a released dialect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Dialect {
    /// Levels 0 and 1.
    Level1,
    /// Level 2 and later.
    Level2,
}

impl Dialect {
    /// The dialect of a feature level.
    pub(crate) fn of(level: u8) -> Self {
        if level < 2 { Self::Level1 } else { Self::Level2 }
    }
}
