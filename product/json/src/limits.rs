//! The limits on documents and paths. They decide replies, so a change needs a new feature level.
//!
//! `cargo xtask update` generates `docs/limits.md` from the comments and values here.

/// Size of a document without white space.
///
/// The command fails and changes nothing. A client must be able to send the document back.
pub const BYTES_MAX: usize = 128 << 20;

/// Size of a document below feature level 5.
///
/// The command fails and changes nothing. Such a document has no pieces, so each edit copies it.
pub const FLAT_BYTES_MAX: usize = 16 << 20;

/// Levels of nested arrays and objects.
///
/// The command fails and changes nothing. RedisJSON parses no deeper text either.
pub const DEPTH_MAX: usize = 127;

/// Size of a path.
///
/// A longer path is an error. Every replica parses the path of a write.
pub const PATH_BYTES_MAX: usize = 64 << 10;

/// Levels of nested filters and parentheses in a path.
///
/// A deeper path is an error. Each level takes room on the stack.
pub const FILTER_DEPTH_MAX: usize = 16;

/// Size of a regular expression in a path.
///
/// A longer one is an error. Each command compiles its regular expressions anew.
pub(crate) const PATTERN_BYTES_MAX: usize = 4 << 10;

/// Size of a compiled regular expression.
///
/// A larger one is an error. Each repetition in `\w{1,99}` takes 18 KiB, and `[a-z]` far less.
pub(crate) const AUTOMATON_BYTES_MAX: usize = 4 << 20;

/// Work of the regular expressions of one path, in bytes of text that take as long to match.
///
/// The command fails and changes nothing. That much work stops a shard for up to a second.
pub(crate) const PATTERN_WORK_BYTES_MAX: usize = 256 << 20;

/// Values that one step of a path selects.
///
/// The command fails and changes nothing. Each value takes 40 bytes of memory.
pub const MATCHES_MAX: usize = 1_000_000;

/// Times that a path reads a document of over 2 KiB.
///
/// The command fails and changes nothing. `$..a` needs about two for each level of the document.
pub(crate) const PASSES_MAX: usize = 512;

/// Text that one path reads in all.
///
/// The command fails and changes nothing. A path such as `$..*..*..*` could stop its shard for
/// hours.
pub(crate) const WORK_BYTES_MAX: usize = 512 << 20;
