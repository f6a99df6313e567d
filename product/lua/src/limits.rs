//! The limits that a script can reach inside the interpreter.
//!
//! `cargo xtask update` generates `docs/limits.md` from the comments and values here.

/// Memory of a script, including uncollected garbage.
///
/// The script fails. Half of the nodes' free memory is a limit too, since every replica runs it.
pub(crate) const MEMORY_BYTES_MAX: usize = 1 << 30;

/// Memory of a script below feature level 2.
///
/// The script fails, as it does on the older nodes of the cluster.
pub(crate) const LEVEL_1_MEMORY_BYTES_MAX: usize = 64 << 20;

/// Size of the arguments of one `redis.call`.
///
/// The call is an error. A script can pass one string as thousands of arguments, and the command
/// copies each.
pub(crate) const COMMAND_BYTES_MAX: usize = 1 << 30;

/// Nesting of the tables in a script's reply.
///
/// An error replaces a deeper table. A table may contain itself.
pub(crate) const REPLY_DEPTH_MAX: usize = 128;

/// Nesting in `cjson`, whatever its settings.
///
/// Deeper nesting is an error. Each level takes stack space.
pub(crate) const JSON_DEPTH_MAX: usize = 1_500;

/// Nesting in `cmsgpack.unpack`.
///
/// Deeper nesting is an error. Each level takes stack space.
pub(crate) const UNPACK_DEPTH_MAX: usize = 1_500;

/// Repetitions in a Lua pattern.
///
/// A pattern with more is an error. Each repetition takes stack space.
pub(crate) const PATTERN_REPEATS_MAX: usize = 500;

// No script that ran before an upgrade lacks memory afterwards.
const _: () = assert!(LEVEL_1_MEMORY_BYTES_MAX <= MEMORY_BYTES_MAX);
