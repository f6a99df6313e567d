//! The behaviour of the engine at a feature level.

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
